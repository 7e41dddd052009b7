//! Plans a retention on Pulsar, which would otherwise delete the copies of a topic until that has a subscription there.

use serde_json::{Value, json};

use super::Run;
use super::prepare::Change;
use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::rules::{QUOTAS, Quota, Retention, SIZE_QUOTA};

/// The longest retention whose seconds Pulsar can compare with a quota, because it calculates them in 32 bits.
const MAX_COMPARED_MINUTES: i64 = (1 << 31) / 60;

impl Run<'_> {
    pub(super) async fn plan_retention(&self, namespace: &str, minutes: i32) -> Result<Option<Change<'_>>> {
        if !Retention::of_namespace(&self.pulsar, namespace).await?.retains_nothing() {
            return Ok(None);
        }
        if minutes == 0 {
            self.report
                .warn(namespace, "Pulsar has no retention, so it can delete what a new subscription needs");
            return Ok(None);
        }
        self.check_retention_fits(namespace, minutes.into()).await?;

        let text = format!(
            "set a retention of {minutes} minutes, for the topics and subscriptions that Folio gains"
        );
        let retention = Retention { minutes: minutes.into(), megabytes: Retention::UNLIMITED };
        let path = format!("namespaces/{namespace}/retention");
        let change = Change::post(&self.pulsar, namespace, text, path, json!(retention));
        Ok(Some(Change { is_read_back: true, ..change }))
    }

    /// Fails if Pulsar would refuse a retention of `minutes`, because it does not exceed the backlog quota.
    async fn check_retention_fits(&self, namespace: &str, minutes: i64) -> Result<()> {
        let quotas: Value = self.pulsar.find(&format!("namespaces/{namespace}/{QUOTAS}")).await?;
        if quotas.as_object().is_none_or(serde_json::Map::is_empty) {
            return Ok(());
        }

        // Pulsar compares the time of the size quota, or else its default, and ignores the namespace's age quota.
        let seconds = Quota::effective(&self.pulsar, SIZE_QUOTA, &[&quotas]).max_seconds;
        let min_minutes = seconds.max(0) / 60 + 1;
        if (min_minutes..=MAX_COMPARED_MINUTES).contains(&minutes) {
            return Ok(());
        }
        Err(Error::new(format!(
            "Pulsar would refuse a retention of {minutes} minutes because of its backlog quota; pass \
             --retention-minutes with {min_minutes} to {MAX_COMPARED_MINUTES}"
        )))
    }
}
