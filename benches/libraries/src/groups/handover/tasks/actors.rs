//! Groups of actors that pass tokens to each other at random, through channels that never fill.
//!
//! A message is the number of hops that its token has left. With few tokens, most batches have one message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::task::JoinSet;

use super::super::channels::Channel;
use crate::fixtures::Random;
use crate::runner::Effort;

const GROUPS: usize = 61;
const ACTORS_PER_GROUP: usize = 13;
const HOPS_PER_GROUP: u64 = 10_000;

/// The message that ends an actor.
const STOP: u64 = 0;
/// The message of a token that goes no further.
const LAST_HOP: u64 = 1;

#[derive(Clone, Copy)]
pub(super) struct Actors {
    /// The number of tokens in each group.
    pub(super) tokens: usize,
}

impl Actors {
    /// Runs the load, and returns its number of hops.
    pub(super) async fn run<C: Channel<u64>>(self, effort: Effort) -> u64 {
        let hops = effort.scale(HOPS_PER_GROUP / self.tokens as u64);
        let mut tasks = JoinSet::new();

        for group in 0..GROUPS {
            // A channel has capacity for every token and for `STOP`.
            let (senders, receivers): (Vec<_>, Vec<_>) =
                (0..ACTORS_PER_GROUP).map(|_| C::open(self.tokens + 1)).unzip();
            let live_tokens = Arc::new(AtomicUsize::new(self.tokens));

            for (index, receiver) in receivers.into_iter().enumerate() {
                let actor = Actor::<C> {
                    index,
                    senders: senders.clone(),
                    live_tokens: Arc::clone(&live_tokens),
                    random: Random::new((group * ACTORS_PER_GROUP + index) as u64),
                };
                tasks.spawn(actor.run(receiver, self.tokens, hops));
            }
        }

        tasks.join_all().await;
        (GROUPS * self.tokens) as u64 * hops
    }
}

struct Actor<C: Channel<u64>> {
    index: usize,
    /// A sender to each actor of the group, including this one.
    senders: Vec<C::Sender>,
    /// The number of the group's tokens that have hops left.
    live_tokens: Arc<AtomicUsize>,
    random: Random,
}

impl<C: Channel<u64>> Actor<C> {
    async fn run(mut self, mut receiver: C::Receiver, tokens: usize, hops: u64) {
        // The tokens start spread evenly over the group.
        for _ in (self.index..tokens).step_by(ACTORS_PER_GROUP) {
            C::send(&self.senders[self.index], hops).await;
        }

        while let Some(batch) = C::recv(&mut receiver).await {
            for message in batch {
                match message {
                    STOP => return,
                    LAST_HOP => self.retire_token().await,
                    hops_left => {
                        let next = self.pick_other();
                        C::send(&self.senders[next], hops_left - 1).await;
                    }
                }
            }
        }
    }

    /// Stops the whole group if this was its last token.
    async fn retire_token(&self) {
        // Relaxed: the counter publishes nothing.
        if self.live_tokens.fetch_sub(1, Ordering::Relaxed) == 1 {
            for sender in &self.senders {
                C::send(sender, STOP).await;
            }
        }
    }

    /// Returns the index of another actor of the group.
    fn pick_other(&mut self) -> usize {
        let skipped = self.random.below(ACTORS_PER_GROUP as u64 - 1);
        let skipped = usize::try_from(skipped).expect("the number is below the size of a group");
        (self.index + 1 + skipped) % ACTORS_PER_GROUP
    }
}
