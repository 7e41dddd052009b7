//! Policies that a topic inherits from a group of topics, such as a namespace.

use std::fmt;

use folio_ledger::{Done, ask};

use super::Broker;
use crate::error::{Error, TopicError};
use crate::options::TopicPolicies;
use crate::topic::{PolicyChange, SharedOptions, Topic};

/// A function that returns the policies that the named topic inherits.
pub(super) struct InheritedPolicies(pub(super) Box<dyn Fn(&str) -> TopicPolicies + Send + Sync>);

impl fmt::Debug for InheritedPolicies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InheritedPolicies").finish_non_exhaustive()
    }
}

impl Broker {
    /// Applies the current [inherited policies](crate::BrokerBuilder::inherited_policies) to the open topics
    /// whose names `is_affected` accepts, including those that are being opened.
    ///
    /// Call it after the inherited policies have changed. The change takes effect as described for
    /// [`set_policies`](Self::set_policies), except that a new age quota is checked in the background. Other topics
    /// stay unloaded, until the periodic sweep finds that their messages have expired.
    ///
    /// # Errors
    /// Fails if a topic could not enable deduplication, and then could not be unloaded cleanly. The others are
    /// updated anyway.
    ///
    /// # Cancel safety
    /// If the future is dropped, some topics may keep their previous policies until they are reloaded.
    pub async fn refresh_policies(&self, is_affected: impl Fn(&str) -> bool) -> Result<(), Error> {
        self.refresh_policies_with_prefix("", is_affected).await
    }

    /// Like [`refresh_policies`](Self::refresh_policies), but visits only the names that start with `prefix`.
    ///
    /// # Errors
    /// Fails like that method, and has its cancel safety.
    pub async fn refresh_policies_with_prefix(
        &self,
        prefix: &str,
        is_affected: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        if let Some(housekeeping) = &self.0.housekeeping {
            housekeeping.sweep.lock().restart();
        }
        self.apply_to_open_topics(prefix, is_affected).await
    }

    /// Starts checking the backlog quotas and TTLs of the open topics, ahead of their periodic check.
    ///
    /// # Errors
    /// Fails like [`refresh_policies`](Self::refresh_policies), and has its cancel safety.
    pub async fn check_backlogs(&self) -> Result<(), Error> {
        self.apply_to_open_topics("", |_| true).await
    }

    async fn apply_to_open_topics(
        &self,
        prefix: &str,
        is_affected: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        // A topic is registered before its policies are read, so one that is missing here gets the new ones.
        let names = self.0.registry.lock().names(prefix);
        let mut result = Ok(());
        for name in names.iter().filter(|name| is_affected(name)) {
            if let Some(topic) = self.loaded_topic(name).await {
                let applied = ask(|done| self.apply_policies(topic, PolicyChange::Inherited, done)).await;
                result = result.and(applied.map_err(Error::of_topic(name)));
            }
        }
        result
    }

    /// Makes the current policies of `topic` take effect. Unloads it if that fails, so that the next open
    /// applies them.
    pub(super) fn apply_policies(&self, topic: Topic, change: PolicyChange, done: Done<(), TopicError>) {
        let broker = self.clone();
        self.0.context.policy_changes.run(move || {
            let (defaults, changed) = (broker.topic_defaults(topic.name()), topic.clone());
            let on_applied = Done::new(move |applied: Result<(), TopicError>| {
                broker.schedule_maintenance();
                match applied {
                    Err(error) if changed.is_usable() => {
                        tracing::warn!(topic = changed.name(), %error, "cannot enable deduplication; unloading");
                        broker.unload_then(changed.name(), done);
                    }
                    _ => done.complete(Ok(())),
                }
            });
            topic.apply_policies(&defaults, change, on_applied);
        });
    }

    /// Returns the options of `topic` before its own policies are applied.
    pub(super) fn topic_defaults(&self, topic: &str) -> SharedOptions {
        let mut options = self.0.options.lock().topics.clone();
        let Some(housekeeping) = &self.0.housekeeping else { return options };
        let policies = housekeeping.inherited.as_ref().map_or_default(|inherit| inherit.0(topic));
        options.deduplication = housekeeping.deduplication.unwrap_or(options.deduplication);
        if policies != TopicPolicies::new() {
            let deduplication = options.deduplication;
            options = SharedOptions::new(&options.with_policies(&policies));
            options.deduplication = deduplication;
        }
        options.policies = policies.or(housekeeping.policies);
        options
    }
}
