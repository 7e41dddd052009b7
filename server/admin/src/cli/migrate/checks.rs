//! Finds what would make a migration lose messages or disturb Pulsar's clients, before it starts.

use folio_service::names::TopicName;
use serde_json::Value;

use super::Migration;
use super::api::{Api, Error, Result};
use super::replication::{REPLICATOR_PREFIX, START_AT};
use super::rules::{AGE_QUOTA, QUOTAS, Quota, Retention, SIZE_QUOTA};
use super::source::Ledger;

/// An upper bound on what Pulsar's replicator adds to a message.
const REPLICATION_METADATA_BYTES: u64 = 1 << 10;
/// How far Folio's `maxMessageSize` may exceed that of a Pulsar to which it replicates.
const MAX_EXCESS_BYTES: i64 = 8 << 10;

/// The settings that decide which messages and clients a topic without its own policies keeps and accepts.
const COMPARED_SETTINGS: &[&str] = &[
    "authenticationEnabled",
    "authorizationEnabled",
    "allowAutoTopicCreation",
    "allowAutoTopicCreationType",
    "backlogQuotaDefaultLimitBytes",
    "backlogQuotaDefaultLimitGB",
    "backlogQuotaDefaultLimitSecond",
    "brokerDeduplicationEnabled",
    "brokerServiceCompactionThresholdInBytes",
    "isAllowAutoUpdateSchemaEnabled",
    "isSchemaValidationEnforced",
    "schemaCompatibilityStrategy",
    "subscriptionExpirationTimeMinutes",
    "ttlDurationDefaultInSeconds",
];

/// Returns `true` if two settings are equal. A limit of 0 or less means none.
fn is_same_setting(first: &str, second: &str) -> bool {
    match (first.parse::<f64>(), second.parse::<f64>()) {
        (Ok(first), Ok(second)) => first.max(0.0).total_cmp(&second.max(0.0)).is_eq(),
        _ => first.replace('_', "-").eq_ignore_ascii_case(&second.replace('_', "-")),
    }
}

/// Returns the major, minor and patch numbers of `version`, or `None` if its form is unknown.
pub(super) fn parse_version(version: &str) -> Option<[u32; 3]> {
    let mut numbers = version.split(['.', '-']).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

/// Returns `true` if the copies of a Pulsar `version` state their positions.
fn has_positions(version: [u32; 3]) -> bool {
    matches!(version, [3, 0, (11..)] | [3, 3, (6..)]) || version >= [4, 0, 4]
}

impl Migration<'_> {
    pub(super) async fn pulsar_version(&self) -> Result<String> {
        let response = self.pulsar.send("GET", "brokers/version", &Value::Null).await?;
        Ok(String::from_utf8_lossy(&response.body).trim().trim_matches('"').to_owned())
    }

    async fn check_version(&self) -> Result<()> {
        let version = self.pulsar_version().await?;

        let needed = "3.0.11, 3.3.6 or a later patch of either, or 4.0.4 or later";
        match parse_version(&version).map(has_positions) {
            Some(true) => {}
            Some(false) => {
                return Err(Error::new(format!(
                    "the copies of Pulsar {version} do not state their positions; upgrade it to {needed}"
                )));
            }
            None => self
                .report
                .warn("Pulsar", format!("its version {version:?} is unknown, and must be {needed}")),
        }
        Ok(())
    }

    pub(super) async fn check_servers(&self) -> Result<()> {
        let is_folio = |side: &Api<'_>| side.setting("etcdQuotaBytes").is_some();
        if is_folio(&self.pulsar) {
            return Err(Error::new("--from must name Apache Pulsar, but names a Folio server"));
        }
        if !is_folio(&self.folio) {
            return Err(Error::new("--to must name a Folio server"));
        }
        self.check_version().await?;
        if self.pulsar.setting(START_AT).is_none() {
            return Err(Error::new(format!(
                "this Pulsar cannot replicate a backlog, because it lacks the setting `{START_AT}`; upgrade it first"
            )));
        }

        let mut causes = Vec::new();
        if self.pulsar.cluster == self.folio.cluster {
            causes.push(format!(
                "both clusters are named {:?}, so Folio needs another `clusterName`",
                self.folio.cluster
            ));
        }
        if self.pulsar.setting("replicatorPrefix").is_some_and(|prefix| prefix != REPLICATOR_PREFIX) {
            causes.push(format!("Pulsar's `replicatorPrefix` must be {REPLICATOR_PREFIX}"));
        }
        let min_bytes = self.pulsar.number("maxMessageSize").unsigned_abs() + REPLICATION_METADATA_BYTES;
        if self.folio.number("maxMessageSize").unsigned_abs() < min_bytes {
            causes.push(format!(
                "Folio needs a `maxMessageSize` of at least {min_bytes}, because Pulsar's replicator adds metadata to \
                 each message or chunk, and skips one that is then too large"
            ));
        }
        if !causes.is_empty() {
            return Err(Error::new(causes.join("; ")));
        }

        self.compare_settings();
        Ok(())
    }

    fn compare_settings(&self) {
        let max_bytes = self.pulsar.number("maxMessageSize").saturating_add(MAX_EXCESS_BYTES);
        if self.folio.number("maxMessageSize") > max_bytes {
            let text = "a full-size message or chunk would stall replication back to Pulsar";
            self.report.warn("maxMessageSize", format!("Folio's exceeds {max_bytes}, so {text}"));
        }

        for name in COMPARED_SETTINGS {
            if let Some((old, new)) = self.pulsar.setting(name).zip(self.folio.setting(name))
                && !is_same_setting(&old, &new)
            {
                self.report.warn(name, format!("this setting is {old} on Pulsar, but {new} on Folio"));
            }
        }
        if self.pulsar.is_enabled("transactionCoordinatorEnabled")
            && !self.folio.is_enabled("transactionCoordinatorEnabled")
        {
            self.report
                .warn("transactionCoordinatorEnabled", "this setting is true on Pulsar, but false on Folio");
        }
    }

    /// Returns Pulsar's default retention as a policy, if it retains messages that Folio's default would not.
    pub(super) fn longer_default_retention(&self) -> Option<Value> {
        let old = Retention::default_of(&self.pulsar);
        let new = Retention::default_of(&self.folio);

        // As an unsigned number, the -1 that means no limit is the highest.
        let is_longer = old.minutes.cast_unsigned() > new.minutes.cast_unsigned()
            || old.megabytes.cast_unsigned() > new.megabytes.cast_unsigned();
        (is_longer && !old.retains_nothing()).then(|| serde_json::json!(old))
    }

    /// Fails if starting a replicator on `part` of `topic` could exceed a backlog quota on Pulsar.
    ///
    /// The replicator's backlog is everything that the topic retains, and Pulsar counts it like a subscription's.
    pub(super) async fn check_quota(
        &self,
        topic: &TopicName,
        part: &TopicName,
        ledger: &Ledger,
    ) -> Result<()> {
        let Some(first) = ledger.entries().first().map(|range| range.start) else { return Ok(()) };

        let of_topic = self.topic_policy(topic, QUOTAS).await?;
        let of_namespace = self.pulsar.find(&format!("namespaces/{}/{QUOTAS}", topic.namespace)).await?;
        let quota = |kind| Quota::effective(&self.pulsar, kind, &[&of_topic, &of_namespace]);
        let max_bytes = quota(SIZE_QUOTA).max_bytes;
        let max_seconds = quota(AGE_QUOTA).max_seconds.max(0).unsigned_abs();

        let excess = if (0..=ledger.total_size).contains(&max_bytes) {
            format!("{} bytes, and its backlog quota is {max_bytes}", ledger.total_size)
        } else if max_seconds > 0 && self.entry_info(part, first).await?.is_older_than(max_seconds) {
            format!("messages that are older than its backlog quota of {max_seconds} seconds")
        } else {
            return Ok(());
        };
        Err(Error::new(format!(
            "{} retains {excess}. Copying that would make Pulsar evict messages or block producers, so raise or remove \
             the quota there first",
            part.local
        )))
    }
}
