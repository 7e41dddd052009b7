//! Retains dead letters for a later subscriber, by giving a dead-letter topic without subscriptions one.
//!
//! A WebSocket session names its own subscription, as the embedded broker's consumers do. Pulsar's clients do not, so
//! their dead letters get a placeholder. No application expects that, so it is deleted once another has taken over.

use folio_broker::ledger::{MAX_CURSOR_NAME_BYTES, Properties, ask};
use folio_broker::{Position, Subscription, Topic};
use folio_wire::protocol::command;

use super::Service;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The key in a producer's metadata whose value is the subscription that its dead letters come from.
pub const SOURCE_KEY: &str = "folio.dead_letters_of";

const PLACEHOLDER: &str = "folio-dead-letters";
/// Ends the default name of a dead-letter topic, and the name of a dead-letter producer of Java or Go.
const SUFFIX: &str = "-DLQ";

/// Returns the subscription that should retain the messages of a producer, if they are dead letters.
fn retaining_subscription<'a>(name: &TopicName, request: &'a command::Producer) -> Option<&'a str> {
    let source = request.metadata.iter().find(|pair| pair.key == SOURCE_KEY.as_bytes());
    if let Some(source) = source {
        let source = std::str::from_utf8(&source.value).ok();
        return source.filter(|source| (1..=MAX_CURSOR_NAME_BYTES).contains(&source.len()));
    }

    let parent = name.parent().map(|(parent, _)| parent);
    let has_suffix = parent.as_ref().unwrap_or(name).local.ends_with(SUFFIX);
    (has_suffix || request.producer_name().ends_with(SUFFIX)).then_some(PLACEHOLDER)
}

impl Service {
    /// Creates a subscription if the producer of `request` publishes dead letters, and `topic` has none.
    pub async fn retain_dead_letters(
        &self,
        (name, topic): (&TopicName, &Topic),
        request: &command::Producer,
    ) -> Result<(), Refusal> {
        let Some(subscription) = retaining_subscription(name, request) else { return Ok(()) };
        if name.is_persistent && self.creates_subscriptions(name) && topic.subscriptions().is_empty() {
            self.create_subscription(topic, subscription, Position::EARLIEST, &Properties::new()).await?;
        }
        Ok(())
    }

    /// Deletes the placeholder of `topic` if the durable subscription `name` retains all of its dead letters.
    pub async fn release_dead_letters(&self, topic: &Topic, name: &str, successor: &Subscription) {
        if name == PLACEHOLDER || !topic.ledger().has_cursor(PLACEHOLDER) {
            return;
        }
        let Ok(placeholder) = ask(|done| topic.existing_subscription(PLACEHOLDER, done)).await else {
            return;
        };

        if successor.first_unacked() <= placeholder.first_unacked() {
            // This fails while the placeholder has a consumer. After any failure, the next consumer tries again.
            let _deleted = ask(|done| topic.unsubscribe(PLACEHOLDER, done)).await;
        }
    }
}
