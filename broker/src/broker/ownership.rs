//! Keeps a broker that shares its stores from opening the topics of other brokers.

use std::fmt;
use std::pin::Pin;

use super::Broker;

type Verdict = Pin<Box<dyn Future<Output = bool> + Send>>;

/// A function that decides whether this broker may open the named topic.
pub(super) struct OwnershipCheck(pub(super) Box<dyn Fn(&str) -> Verdict + Send + Sync>);

impl fmt::Debug for OwnershipCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnershipCheck").finish_non_exhaustive()
    }
}

impl Broker {
    /// Returns the ownership check, or `None` if the broker may open any topic.
    pub(super) fn ownership_check(&self) -> Option<&OwnershipCheck> {
        self.0.housekeeping.as_ref()?.ownership.as_ref()
    }

    /// Returns the names of the topics that are open, or are being opened or closed.
    ///
    /// To give up a topic, make the [ownership check](crate::BrokerBuilder::ownership_check) refuse it, and
    /// then [unload](Self::unload) it if it is listed here.
    pub fn loaded_topics(&self) -> Vec<String> {
        self.0.registry.lock().names("")
    }
}
