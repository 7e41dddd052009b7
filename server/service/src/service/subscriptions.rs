//! Finds and creates subscriptions without attaching a consumer.

use std::collections::{BTreeMap, BTreeSet};

use folio_broker::ledger::{CursorError, Properties};
use folio_broker::{Position, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, Topic};

use super::Service;
use super::steps::Step;
use crate::names::TopicName;
use crate::policy::table::admission::SUBSCRIPTION_CREATION;
use crate::refusal::Refusal;

/// The maximum size of a subscription's properties as JSON. They then fit in its cursor, and in one step.
const MAX_PROPERTIES_BYTES: usize = 8 << 10;
/// The number of subscriptions in one step, which keeps a call to another broker within the body limit.
const SUBSCRIPTIONS_PER_STEP: usize = 8;

/// Checks the size of a subscription's properties.
pub fn check_properties(properties: &Properties) -> Result<(), Refusal> {
    if serde_json::json!(properties).to_string().len() > MAX_PROPERTIES_BYTES {
        return Err(Refusal::permanent(format!(
            "the properties of a subscription must be at most {MAX_PROPERTIES_BYTES} bytes long as JSON"
        )));
    }
    Ok(())
}

impl Service {
    /// Returns a durable or non-durable subscription of a persistent topic, without affecting its consumers.
    pub async fn subscription(&self, topic: &Topic, name: &str) -> Result<Option<Subscription>, Refusal> {
        if let Some(transient) = self.transient.get(topic, name) {
            return Ok(Some(transient.subscription.clone()));
        }
        match topic.existing_subscription(name).await {
            Err(SubscribeError::Cursor(CursorError::NotFound | CursorError::Deleted)) => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    /// Returns `true` if the first use of a durable subscription of `name` may create it.
    pub fn creates_subscriptions(&self, name: &TopicName) -> bool {
        self.policies.get(&SUBSCRIPTION_CREATION, name) != Some(false)
    }

    /// Creates a durable subscription at `start`. Returns `false` if the name is taken.
    pub(crate) async fn create_subscription(
        &self,
        topic: &Topic,
        name: &str,
        start: Position,
        properties: &Properties,
    ) -> Result<bool, Refusal> {
        if self.subscription(topic, name).await?.is_some() {
            return Ok(false);
        }
        // The first consumer replaces these options.
        let options = SubscriptionOptions::new(SubscriptionType::Exclusive);
        match topic.subscribe_with_properties(name, options, start, properties).await {
            Err(SubscribeError::OtherKind) => Ok(false),
            created => Ok(created.map(|_| true)?),
        }
    }

    /// Gives the new partitions `added` the durable subscriptions that any of `existing` has.
    ///
    /// Each gets the properties that it has in the first of those partitions, and is replicated if it is in any.
    pub(super) async fn copy_subscriptions(
        &self,
        existing: &[TopicName],
        added: &[TopicName],
    ) -> Result<(), Refusal> {
        // For each subscription, the partition to read its properties from, if it has any.
        let mut sources = BTreeMap::new();
        let mut replicated = BTreeSet::new();
        for (partition, state) in self.inspect(existing).await? {
            replicated.extend(state.replicated);
            for name in state.durable.into_keys() {
                let has_properties = state.with_properties.contains(&name);
                sources.entry(name).or_insert_with(|| has_properties.then(|| partition.clone()));
            }
        }
        let mut plain = Vec::new();
        for (name, source) in sources {
            let Some(source) = source else {
                plain.push(name);
                continue;
            };
            let mut read: Vec<Option<_>> =
                self.on_owners(&[source], Step::GetProperties(name.clone())).await?;
            let properties = read.pop().flatten().unwrap_or_default();
            let step = Step::AddPartition { subscriptions: vec![name] }.with_properties(properties);
            self.on_owners::<()>(added, step).await?;
        }
        for names in plain.chunks(SUBSCRIPTIONS_PER_STEP) {
            self.on_owners::<()>(added, Step::AddPartition { subscriptions: names.to_vec() }).await?;
        }
        for subscription in replicated {
            let step = Step::SetReplicated { subscription, is_enabled: true, releases_hold: false };
            self.on_owners::<bool>(added, step).await?;
        }
        Ok(())
    }
}
