//! The steps that start, report and drop the compaction of a topic.

use folio_broker::{CompactionStatus, ErrorKind, Topic};
use serde_json::{Value, json};

use super::Service;
use crate::names::{COMPACTION_SUBSCRIPTION, TopicName};
use crate::refusal::Refusal;

impl Service {
    /// Starts compacting the topic `name`, without waiting. Returns `false` if a run is already in progress.
    pub(super) async fn start_compaction(&self, name: &TopicName) -> Result<bool, Refusal> {
        match self.open(name, false).await?.compact() {
            Ok(_detached) => Ok(true),
            Err(error) if error.kind() == ErrorKind::InUse => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the body of the route `compaction`.
    pub(super) async fn compaction_status(&self, name: &TopicName) -> Result<Value, Refusal> {
        let status = self.topics.stored(name).await?.as_ref().map_or_default(Topic::compaction_status);

        let body = |status: &str, last_error: &str| json!({ "status": status, "lastError": last_error });
        Ok(match status {
            CompactionStatus { is_running: true, .. } => body("RUNNING", ""),
            CompactionStatus { last_error: Some(error), .. } => body("ERROR", &error.to_string()),
            CompactionStatus { succeeded_at_ms: Some(_), .. } => body("SUCCESS", ""),
            _ => body("NOT_RUN", ""),
        })
    }

    /// Handles the deletion of the subscription `__compaction`, which drops the compacted values of `name`.
    ///
    /// Returns `false` if the caller must delete `subscription` like any other subscription.
    pub(super) async fn drop_compacted(&self, name: &TopicName, subscription: &str) -> Result<bool, Refusal> {
        if subscription != COMPACTION_SUBSCRIPTION {
            return Ok(false);
        }
        let Some(topic) = self.topics.stored(name).await? else { return Ok(false) };

        // A real subscription with this name takes precedence.
        if self.transient.contains(&topic, subscription)
            || topic.subscriptions().iter().any(|info| info.name == subscription)
        {
            return Ok(false);
        }

        topic.drop_compacted().await?;
        Ok(true)
    }
}
