//! Reports the values that only a compacted ledger may have, which Pulsar's replicator does not read.
//!
//! Only a compaction before the replicator's start matters, because its cursor retains all later entries. Pulsar does
//! not show whether a log was trimmed, so such a topic is marked on Folio until the user accepts the loss.

use serde_json::{Value, json};

use super::Migration;
use super::api::{Result, topic_path};
use super::change::SAVED_PREFIX;
use super::options::Loss;
use super::source::Topic;

impl Migration<'_> {
    /// Reports `topic` if it `was_compacted` before its replicator started, or if an earlier run has found that.
    pub(super) async fn report_compacted(&self, topic: &Topic, was_compacted: bool) -> Result<()> {
        if !topic.name.is_persistent {
            return Ok(());
        }

        let path = format!("{}/properties", topic_path(&topic.name));
        let key = format!("{SAVED_PREFIX}compacted");
        let is_marked = self.folio.find::<Value>(&path).await?.get(&key).is_some();
        if !is_marked && !was_compacted {
            return Ok(());
        }

        let text = "some values may be only in its compacted ledger, which Pulsar does not replicate. Unless it \
                    retains all its messages, publish each key's value again";
        self.report_loss(Loss::Compacted, topic, text);
        if !self.options.apply {
            return Ok(());
        }

        if !self.options.accepted.contains(&Loss::Compacted) {
            self.folio.send("PUT", &path, &json!({ key: "true" })).await?;
        } else if is_marked {
            self.folio.send("DELETE", &format!("{path}?key={key}"), &Value::Null).await?;
        }
        Ok(())
    }
}
