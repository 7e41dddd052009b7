//! Policies that a topic inherits from a group of topics, such as a namespace.

use std::fmt;

use super::Broker;
use crate::options::{TopicOptions, TopicPolicies};
use crate::topic::SharedOptions;

/// A function that returns the policies that the named topic inherits.
pub(super) struct InheritedPolicies(pub(super) Box<dyn Fn(&str) -> TopicPolicies + Send + Sync>);

impl fmt::Debug for InheritedPolicies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InheritedPolicies").finish_non_exhaustive()
    }
}

impl Broker {
    /// Returns the options of `topic` before its own policies are applied.
    pub(super) fn topic_defaults(&self, topic: &str) -> SharedOptions {
        let options = self.0.options.lock().topics.clone();
        match self.inherit(topic, &options.topic) {
            Some(inherited) => SharedOptions::new(&inherited),
            None => options,
        }
    }

    fn inherit(&self, topic: &str, defaults: &TopicOptions) -> Option<TopicOptions> {
        let policies = (self.0.housekeeping.as_ref()?.inherited.as_ref()?.0)(topic);
        (policies != TopicPolicies::new()).then(|| policies.apply_to(defaults))
    }
}
