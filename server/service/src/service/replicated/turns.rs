//! Keeps the controllers of many topics from filling the runtime's queue.
//!
//! All streams to a broker share one task, which would otherwise run only once for each step of all controllers.

use tokio::sync::Semaphore;
use tokio::task::yield_now;

/// The controllers that may wait in the runtime's queue for their next step.
const MAX_RUNNABLE: usize = 4;

pub(super) struct Turns(Semaphore);

impl Turns {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(MAX_RUNNABLE))
    }

    /// Waits until a controller may take its next step.
    ///
    /// The turn ends before the step, so that a slow read does not delay other topics.
    pub(super) async fn wait(&self) {
        let _turn = self.0.acquire().await;
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::mpsc;

    use super::{Turns, yield_now};

    #[tokio::test]
    async fn a_connection_runs_between_the_steps_of_many_controllers() {
        const CONTROLLERS: usize = 1_000;

        let turns = Arc::new(Turns::new());
        let (sender, mut markers) = mpsc::unbounded_channel();
        for topic in 0..CONTROLLERS {
            let turns = Arc::clone(&turns);
            let sender = sender.clone();
            tokio::spawn(async move {
                turns.wait().await;
                sender.send(topic).unwrap();
            });
        }

        // This is spawned, because the test's own future does not wait in the runtime's queue.
        let connection = tokio::spawn(async move {
            let mut written = Vec::new();
            while written.len() < CONTROLLERS {
                let steps = markers.recv_many(&mut written, CONTROLLERS).await;
                assert!(steps <= 32, "the connection has waited for {steps} controllers");
                yield_now().await;
            }
        });
        connection.await.unwrap();
    }
}
