//! Retains dead letters for a later subscriber, by giving a dead-letter topic without subscriptions one.
//!
//! A WebSocket session names its own subscription, as the embedded broker's consumers do. Pulsar's clients do not. By
//! default their dead letters need none, because a topic that nothing consumes keeps all messages. Where an operator's
//! policy would delete them, they get a *placeholder*. No application expects that, so it lasts only until another
//! durable subscription has a consumer.

use std::time::Duration;

use folio_broker::ledger::{MAX_CURSOR_NAME_BYTES, Properties};
use folio_broker::{Position, Subscription, Topic};
use folio_wire::protocol::command;

use super::Service;
use crate::config::UNLIMITED_RETENTION;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The key in a producer's metadata whose value is the subscription that its dead letters come from.
pub const SOURCE_KEY: &str = "folio.dead_letters_of";

pub(super) const PLACEHOLDER: &str = "folio-dead-letters";
/// Marks a placeholder that any successor replaces. An unmarked one stays until a successor has all its backlog.
const YIELDS_PROPERTY: &str = "folio.yields";
/// Ends the default name of a dead-letter topic, and the name of a dead-letter producer of Java or Go.
const SUFFIX: &str = "-DLQ";

/// Returns the subscription that should retain the messages of a producer, if they are dead letters.
///
/// A producer can name that subscription only if it `may_consume` it.
pub fn retaining_subscription(
    name: &TopicName,
    request: &command::Producer,
    may_consume: impl FnOnce(&str) -> bool,
) -> Option<String> {
    if let Some(source) = request.metadata.iter().find(|pair| pair.key == SOURCE_KEY.as_bytes()) {
        let source = std::str::from_utf8(&source.value).unwrap_or_default();
        let is_allowed = (1..=MAX_CURSOR_NAME_BYTES).contains(&source.len()) && may_consume(source);
        return Some(if is_allowed { source } else { PLACEHOLDER }.to_owned());
    }

    (has_suffix(name) || request.producer_name().ends_with(SUFFIX)).then(|| PLACEHOLDER.to_owned())
}

fn has_suffix(name: &TopicName) -> bool {
    let parent = name.parent().map(|(parent, _)| parent);
    parent.as_ref().unwrap_or(name).local.ends_with(SUFFIX)
}

impl Service {
    /// Creates the [`retaining_subscription`] of a dead-letter topic, unless the topic has a subscription.
    pub async fn retain_dead_letters(
        &self,
        (name, topic): (&TopicName, &Topic),
        subscription: &str,
    ) -> Result<(), Refusal> {
        if !name.is_persistent || !self.creates_subscriptions(name) || !topic.subscriptions().is_empty() {
            return Ok(());
        }

        if subscription == PLACEHOLDER {
            return self.create_placeholder((name, topic), Position::EARLIEST).await;
        }
        self.create_subscription(topic, subscription, Position::EARLIEST, &Properties::new()).await?;
        Ok(())
    }

    /// Creates the placeholder at `start`, if a policy would delete the topic's messages without a subscription.
    async fn create_placeholder(
        &self,
        (name, topic): (&TopicName, &Topic),
        start: Position,
    ) -> Result<(), Refusal> {
        let is_consumed = !topic.remotes().is_empty() || topic.compaction_status().is_enabled;
        let policies = topic.policies().or(self.policies.inherited(name));
        let retention = policies.retention.unwrap_or_else(|| self.settings.retention(is_consumed));

        // An inactive topic is deleted only after its retention time, for which the default also counts.
        let inactive_time = policies.retention.unwrap_or_else(|| self.settings.retention(true)).0;
        let may_expire = self.topic_limit(name).is_some() && inactive_time != Duration::MAX;

        if retention != UNLIMITED_RETENTION || may_expire {
            let properties = Properties::from([(YIELDS_PROPERTY.to_owned(), "true".to_owned())]);
            self.create_subscription(topic, PLACEHOLDER, start, &properties).await?;
        }
        Ok(())
    }

    /// Deletes the placeholder of `topic`, if the durable subscription `name` takes over from it.
    pub async fn release_dead_letters(&self, topic: &Topic, name: &str, successor: &Subscription) {
        if name == PLACEHOLDER || !topic.ledger().has_cursor(PLACEHOLDER) {
            return;
        }
        let Ok(placeholder) = topic.existing_subscription(PLACEHOLDER).await else {
            return;
        };

        let has_backlog = successor.first_unacked() <= placeholder.first_unacked();
        if has_backlog || placeholder.properties().contains_key(YIELDS_PROPERTY) {
            // This fails while the placeholder has a consumer. After any failure, the next consumer tries again.
            let _deleted = topic.unsubscribe(PLACEHOLDER).await;
        } else {
            tracing::warn!(
                topic = topic.name(),
                subscription = name,
                "this subscription starts after some dead letters; consume or delete the subscription `{PLACEHOLDER}`, \
                 which retains them and all later messages"
            );
        }
    }

    /// Creates the placeholder at `start` if a client is about to delete `name`, the last subscription of dead letters.
    pub async fn replace_dead_letters_subscription(
        &self,
        topic: &Topic,
        name: &str,
        start: Position,
    ) -> Result<(), Refusal> {
        let Some(topic_name) = TopicName::from_stored(topic.name()).filter(|name| name.is_persistent) else {
            return Ok(());
        };
        let has_producer = || topic.statistics().producers.iter().any(|(name, _)| name.ends_with(SUFFIX));

        if name != PLACEHOLDER
            && (has_suffix(&topic_name) || has_producer())
            && topic.subscriptions().len() == 1
            && self.creates_subscriptions(&topic_name)
        {
            self.create_placeholder((&topic_name, topic), start).await?;
        }
        Ok(())
    }
}
