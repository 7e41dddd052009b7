//! Independent channels, each with producers that send as fast as its bound allows.

use folio_executor::BatchingExecutor;
use tokio::task::JoinSet;

use super::super::channels::{Channel, Folio};
use super::super::task::{Order, Sink, Task};
use super::BOUND;
use crate::runner::Effort;

#[derive(Clone, Copy)]
pub(super) struct Funnels {
    channels: u64,
    /// The number of producers of each channel.
    producers: usize,
    bound: usize,
    /// The number of tasks of each producer.
    each: u64,
    /// The work of a producer before each task.
    steps: u64,
}

impl Funnels {
    /// Returns 61 channels with 13 producers each.
    pub(super) const fn many(bound: usize, each: u64) -> Self {
        Self { channels: 61, producers: 13, bound, each, steps: 0 }
    }

    /// Returns a single channel.
    pub(super) const fn stream(producers: usize, each: u64, steps: u64) -> Self {
        Self { channels: 1, producers, bound: BOUND, each, steps }
    }

    /// Returns `true` for a single channel whose producers do no work.
    pub(super) fn is_plain_stream(self) -> bool {
        self.channels == 1 && self.steps == 0
    }

    /// Runs the load, and returns its number of tasks.
    pub(super) async fn run<C: Channel<Task>>(self, effort: Effort) -> u64 {
        let each = effort.scale(self.each);
        let mut tasks = JoinSet::new();

        for _ in 0..self.channels {
            let (sender, receiver) = C::open(self.bound);
            for producer in 0..self.producers {
                tasks.spawn(produce::<C>(sender.clone(), producer, each, self.steps));
            }
            tasks.spawn(consume::<C>(receiver, self.producers, each));
        }

        tasks.join_all().await;
        self.channels * self.producers as u64 * each
    }

    /// Runs a single channel whose consumer is a handler on its own thread. Returns the number of tasks.
    pub(super) async fn run_with_handler(self, effort: Effort) -> u64 {
        let each = effort.scale(self.each);
        let (mut sink, finished) = Sink::new(self.producers, each);
        let builder = BatchingExecutor::builder(move |task| sink.handle(task)).max_queued(self.bound);
        let executor = builder.spawn().expect("failed to spawn a thread");

        let mut tasks = JoinSet::new();
        for producer in 0..self.producers {
            tasks.spawn(produce::<Folio>(executor.sender(), producer, each, self.steps));
        }
        tasks.join_all().await;

        executor.finish().await.expect("the handler should not fail");
        finished.try_recv().expect("the handler should receive every task");
        self.producers as u64 * each
    }
}

async fn produce<C: Channel<Task>>(sender: C::Sender, producer: usize, each: u64, steps: u64) {
    for sequence in 0..each {
        C::send(&sender, Task::produce(producer, sequence, steps)).await;
    }
}

async fn consume<C: Channel<Task>>(mut receiver: C::Receiver, producers: usize, each: u64) {
    let mut order = Order::new(producers);
    while let Some(batch) = C::recv(&mut receiver).await {
        for task in batch {
            order.check(task);
        }
    }

    order.check_complete(each);
}
