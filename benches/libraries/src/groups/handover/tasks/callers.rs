//! Callers that share one channel, and await the reply to each request.

use folio_executor::Call;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::super::channels::{Channel, Folio};
use super::BOUND;
use crate::runner::Effort;

/// A number, and the channel for its successor.
pub(super) type Request = (u64, oneshot::Sender<u64>);

#[derive(Clone, Copy)]
pub(super) struct Callers {
    pub(super) count: u64,
    /// The number of calls of each caller.
    pub(super) each: u64,
}

impl Callers {
    /// Runs the load with a tokio `oneshot` channel for each reply. Returns the number of calls.
    pub(super) async fn run<C: Channel<Request>>(self, effort: Effort) -> u64 {
        let each = effort.scale(self.each);
        let (sender, mut receiver) = C::open(BOUND);
        let mut tasks = JoinSet::new();

        for _ in 0..self.count {
            let sender = sender.clone();
            tasks.spawn(async move {
                for number in 0..each {
                    let (reply, response) = oneshot::channel();
                    C::send(&sender, (number, reply)).await;
                    assert_eq!(response.await, Ok(number + 1));
                }
            });
        }
        drop(sender);

        tasks.spawn(async move {
            while let Some(batch) = C::recv(&mut receiver).await {
                for (number, reply) in batch {
                    reply.send(number + 1).expect("the caller should be waiting");
                }
            }
        });

        tasks.join_all().await;
        self.count * each
    }

    /// Runs the load with Folio's own replies. Returns the number of calls.
    pub(super) async fn run_with_call(self, effort: Effort) -> u64 {
        let each = effort.scale(self.each);
        let (sender, mut receiver) = <Folio as Channel<Call<u64, u64>>>::open(BOUND);
        let mut tasks = JoinSet::new();

        for _ in 0..self.count {
            let sender = sender.clone();
            tasks.spawn(async move {
                for number in 0..each {
                    assert_eq!(sender.call(number).await, Ok(number + 1));
                }
            });
        }
        drop(sender);

        tasks.spawn(async move {
            while let Some(batch) = receiver.recv().await {
                for call in batch {
                    let successor = *call + 1;
                    call.reply(successor);
                }
            }
        });

        tasks.join_all().await;
        self.count * each
    }
}
