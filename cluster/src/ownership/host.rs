//! The broker whose topics are unloaded when it stops owning them.

use std::fmt::Display;
use std::time::Duration;

use folio_ledger::Answer;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::error::Error;

/// A broker that takes part in a cluster's [`Ownership`](crate::Ownership). Its methods must not block.
pub trait TopicHost: Send + Sync + 'static {
    /// The error of unloading a topic.
    type Error: Display + Send + 'static;

    /// Returns the names of the topics that are open, or are being opened or closed.
    fn loaded_topics(&self) -> Vec<String>;

    /// Closes `topic` with its producers and consumers, and completes when its state is stored.
    fn unload(&self, topic: &str) -> Answer<(), Self::Error>;

    /// Returns the current load of each busy topic, for [shedding](crate::JoinOptions::shed_load). Defaults to none.
    ///
    /// The unit is the cost of one small message per second.
    fn loads(&self) -> Vec<(String, u64)> {
        Vec::new()
    }

    /// Returns `false` to suspend shedding. The broker still tells the others its load. Defaults to `true`.
    fn may_shed(&self) -> bool {
        true
    }

    /// Called when the broker has lost or given up its lease, and with it all topics, which are being unloaded.
    ///
    /// The messages in flight may stay unanswered until the stores are back. A server should therefore close
    /// its connections, so that the clients find the new owners.
    fn lease_lost(&self) {}
}

/// The results of unloading topics.
pub(super) struct Unloading(mpsc::UnboundedReceiver<Result<(), String>>);

impl Unloading {
    /// Starts unloading the topics that `is_selected` accepts. That continues if the result is dropped.
    pub(super) fn start<H: TopicHost>(host: &H, is_selected: impl Fn(&str) -> bool) -> Self {
        let (sender, results) = mpsc::unbounded_channel();
        for topic in host.loaded_topics().into_iter().filter(|topic| is_selected(topic)) {
            let (sender, name) = (sender.clone(), topic.clone());
            let report = move |result: Result<(), H::Error>| {
                let described = result.map_err(|error| format!("cannot unload the topic {name:?}: {error}"));
                let _nobody_waits = sender.send(described);
            };
            host.unload(&topic).on_complete(report);
        }
        Self(results)
    }

    /// Waits for all topics, and returns the first error. Gives up if none is closed for `stall_limit`.
    pub(super) async fn finish(mut self, stall_limit: Duration) -> Result<(), Error> {
        let mut result = Ok(());
        loop {
            match timeout(stall_limit, self.0.recv()).await {
                Ok(Some(unloaded)) => result = result.and(unloaded),
                Ok(None) => return result.map_err(Error::Storage),
                Err(_) => {
                    return Err(Error::Storage(format!(
                        "topics are still unloading after {stall_limit:?} without progress; etcd or the \
                         object store is unavailable"
                    )));
                }
            }
        }
    }
}
