//! Finds what would make a migration lose messages or disturb Pulsar's clients, before it starts.

use folio_service::names::TopicName;
use serde_json::Value;

use super::Migration;
use super::api::{Api, Error, Result};
use super::binary::first_address;
use super::replication::{REPLICATOR_PREFIX, START_AT};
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

pub(super) fn number(side: &Api<'_>, setting: &str) -> i64 {
    side.setting(setting).and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Returns whether the copies of a Pulsar `version` state their positions, or `None` if its form is unknown.
fn has_positions(version: &str) -> Option<bool> {
    let mut numbers = version.split(['.', '-']).map(|number| number.parse::<u32>().ok());
    let version = (numbers.next()??, numbers.next()??, numbers.next()??);
    Some(matches!(version, (3, 0, 11..) | (3, 3, 6..)) || version >= (4, 0, 4))
}

impl Migration<'_> {
    async fn check_version(&self) -> Result<()> {
        let response = self.pulsar.send("GET", "brokers/version", &Value::Null).await?;
        let version = String::from_utf8_lossy(&response.body);
        let version = version.trim().trim_matches('"');

        let needed = "3.0.11, 3.3.6 or a later patch of either, or 4.0.4 or later";
        match has_positions(version) {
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
        if self.options.from_service_url.as_deref().is_some_and(|url| first_address(url).is_none()) {
            return Err(Error::new(
                "--from-service-url must be pulsar://HOST:PORT or pulsar+ssl://HOST:PORT",
            ));
        }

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
        let min_bytes = number(&self.pulsar, "maxMessageSize").unsigned_abs() + REPLICATION_METADATA_BYTES;
        if number(&self.folio, "maxMessageSize").unsigned_abs() < min_bytes {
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
        let max_bytes = number(&self.pulsar, "maxMessageSize").saturating_add(MAX_EXCESS_BYTES);
        if number(&self.folio, "maxMessageSize") > max_bytes {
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
        let settings = ["defaultRetentionTimeInMinutes", "defaultRetentionSizeInMB"];
        // As an unsigned number, the -1 that means no limit is the highest.
        let is_longer =
            |name| number(&self.pulsar, name).cast_unsigned() > number(&self.folio, name).cast_unsigned();

        let [minutes, megabytes] = settings.map(|name| number(&self.pulsar, name));
        (minutes != 0 && megabytes != 0 && settings.into_iter().any(is_longer))
            .then(|| serde_json::json!({ "retentionTimeInMinutes": minutes, "retentionSizeInMB": megabytes }))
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

        // With `applied=true`, Pulsar would add its defaults to the namespace's own policies.
        let of_topic = self.topic_policy(topic, "backlogQuotaMap").await?;
        let of_namespace: Value =
            self.pulsar.find(&format!("namespaces/{}/backlogQuotaMap", topic.namespace)).await?;
        let limit =
            |pointer| of_topic.pointer(pointer).or(of_namespace.pointer(pointer)).and_then(Value::as_i64);

        let default_gigabytes =
            self.pulsar.setting("backlogQuotaDefaultLimitGB").and_then(|text| text.parse::<f64>().ok());
        #[expect(clippy::cast_possible_truncation, reason = "Pulsar truncates it too")]
        let default_bytes = match default_gigabytes {
            Some(gigabytes) if gigabytes > 0.0 => (gigabytes * f64::from(1 << 30)) as i64,
            _ => self
                .pulsar
                .setting("backlogQuotaDefaultLimitBytes")
                .and_then(|text| text.parse().ok())
                .unwrap_or(-1),
        };
        let max_bytes = limit("/destination_storage/limitSize").unwrap_or(default_bytes);
        let max_seconds = limit("/message_age/limitTime");
        let max_seconds =
            max_seconds.unwrap_or_else(|| number(&self.pulsar, "backlogQuotaDefaultLimitSecond"));

        let excess = if (0..=ledger.total_size).contains(&max_bytes) {
            format!("{} bytes, and its backlog quota is {max_bytes}", ledger.total_size)
        } else if max_seconds > 0 && self.entry_headers(part, first).await?.is_older_than(max_seconds) {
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
