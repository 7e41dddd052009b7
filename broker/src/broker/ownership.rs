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

/// Divides the background work on stored topics among brokers. See [`crate::BrokerBuilder::assigned_topics`].
pub(super) struct Assignment {
    pub(super) is_assigned: Box<dyn Fn(&str) -> bool + Send + Sync>,
    pub(super) generation: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl fmt::Debug for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Assignment").finish_non_exhaustive()
    }
}

impl Broker {
    pub(super) fn assignment(&self) -> Option<&Assignment> {
        self.0.housekeeping.as_ref()?.assignment.as_ref()
    }

    /// Returns `false` if another broker does the background work for `name`.
    pub(super) fn is_assigned(&self, name: &str) -> bool {
        self.assignment().is_none_or(|assignment| (assignment.is_assigned)(name))
    }

    /// Returns `true` if other brokers can change any topic without this one noticing.
    pub(super) fn shares_all_topics(&self) -> bool {
        self.ownership_check().is_some() && self.assignment().is_none()
    }

    /// Returns the ownership check, or `None` if the broker may open any topic.
    pub(super) fn ownership_check(&self) -> Option<&OwnershipCheck> {
        self.0.housekeeping.as_ref()?.ownership.as_ref()
    }

    /// Returns the names of the topics that are open, or are being opened or closed.
    ///
    /// To give up a topic, make the [ownership check](crate::BrokerBuilder::ownership_check) refuse it, and
    /// then [unload](Self::unload_topic) it if it is listed here.
    pub fn loaded_topics(&self) -> Vec<String> {
        self.0.registry.lock().names("")
    }
}
