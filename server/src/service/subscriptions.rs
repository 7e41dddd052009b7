//! Finds and creates subscriptions without attaching a consumer.

use folio_broker::ledger::{CursorError, ask};
use folio_broker::{Position, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, Topic};

use super::Service;
use crate::refusal::Refusal;

impl Service {
    /// Returns a durable or non-durable subscription of a persistent topic, without affecting its consumers.
    pub(crate) async fn subscription(
        &self,
        topic: &Topic,
        name: &str,
    ) -> Result<Option<Subscription>, Refusal> {
        if let Some(transient) = self.transient.get(topic, name) {
            return Ok(Some(transient.subscription.clone()));
        }
        match ask(|done| topic.existing_subscription(name, done)).await {
            Err(SubscribeError::Cursor(CursorError::NotFound | CursorError::Deleted)) => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    /// Creates a durable subscription at `start`. Returns `false` if the name is taken.
    pub(crate) async fn create_subscription(
        &self,
        topic: &Topic,
        name: &str,
        start: Position,
    ) -> Result<bool, Refusal> {
        if self.subscription(topic, name).await?.is_some() {
            return Ok(false);
        }
        // The first consumer replaces these options.
        let options = SubscriptionOptions::new(SubscriptionType::Exclusive);
        match ask(|done| topic.subscribe_at(name, options, start, done)).await {
            Err(SubscribeError::OtherKind) => Ok(false),
            created => Ok(created.map(|_| true)?),
        }
    }
}
