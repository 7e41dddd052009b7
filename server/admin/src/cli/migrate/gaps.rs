//! Explains why entries of Pulsar have no copy on Folio.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use folio_broker::Position;
use folio_service::names::TopicName;
use futures_util::{StreamExt, stream};
use hyper::HeaderMap;
use serde_json::Value;

use super::Migration;
use super::api::{Result, topic_path};
use super::checks::number;
use super::source::{Positions, count, positions, whole_topic, without};

/// The number of missing entries of a topic after which the others are not examined, because each takes a request.
const MAX_MISSING: usize = 100;
/// The number of a topic's entries that are requested at a time.
const CONCURRENT_READS: usize = 4;

/// The metadata of an entry, as the headers with which Pulsar returns it.
#[derive(Default)]
pub(super) struct Headers(HeaderMap);

impl Headers {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.to_str().ok()
    }

    /// Returns the key of an entry that has one message.
    pub(super) fn key(&self) -> Option<&str> {
        let is_single = self.get("x-pulsar-num-batch-message").is_none_or(|count| count == "1");
        self.get("x-pulsar-partition-key").filter(|_| is_single)
    }

    /// Returns `true` for an entry that no consumer receives.
    fn is_hidden(&self) -> bool {
        self.get("x-pulsar-marker-type").is_some() || self.get("x-pulsar-txn-aborted") == Some("true")
    }

    pub(super) fn is_older_than(&self, seconds: i64) -> bool {
        let age = self.get("x-pulsar-publish-time").and_then(parse_time).and_then(|time| time.elapsed().ok());
        age > Some(Duration::from_secs(seconds.unsigned_abs()))
    }

    /// Returns why the entry is missing in the cluster `folio`, or `None` if no consumer needs it there.
    fn cause(&self, folio: &str, ttl_seconds: i64) -> Option<String> {
        let origin = self.get("x-pulsar-replicated-from");
        if ttl_seconds > 0 && self.is_older_than(ttl_seconds) {
            return None;
        }

        let targets = self.0.get_all("x-pulsar-replicated-to").iter().filter_map(|value| value.to_str().ok());
        let targets: Vec<_> = targets.flat_map(|list| list.split(',')).collect();
        Some(match origin {
            Some(origin) => format!("Pulsar does not pass on copies from the cluster {origin}"),
            None if !targets.is_empty() && !targets.contains(&folio) => {
                "the producer has disabled or restricted replication".to_owned()
            }
            None => {
                "published before replication began, or already acknowledged or deleted on Folio".to_owned()
            }
        })
    }
}

/// Parses a time such as `2026-01-02T03:04:05.678+01:00`. Pulsar uses the time zone of its machine.
pub(in crate::cli) fn parse_time(text: &str) -> Option<SystemTime> {
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(text).ok();
    }

    let (local, zone) = text.split_at(text.rfind(['+', '-'])?);
    let local = humantime::parse_rfc3339_weak(local).ok()?;
    let (hours, minutes) = zone[1..].split_once(':')?;
    let minutes = u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes.parse::<u8>().ok()?);
    let offset = Duration::from_secs(minutes * 60);
    if zone.starts_with('+') { local.checked_sub(offset) } else { local.checked_add(offset) }
}

#[derive(Default)]
pub(super) struct Gaps {
    examined: Positions,
    /// The examined entries that consumers need, by the cause of their absence.
    missing: BTreeMap<String, Positions>,
    /// The examined messages that Folio has replicated to Pulsar.
    pub(super) from_folio: Positions,
}

impl Gaps {
    /// Describes the entries among `absent` that are not known to be unneeded, with one text for each cause.
    pub(super) fn describe(&self, absent: &Positions) -> Vec<String> {
        let explained = self.missing.iter().map(|(cause, entries)| (cause.as_str(), entries & absent));
        let groups = explained.chain([("not examined", without(absent, &self.examined))]);

        let texts = groups.filter_map(|(cause, entries)| {
            let first = entries.first()?.start;
            Some(match count(&entries) {
                1 => format!("Pulsar's entry {first}: {cause}"),
                count => format!("{count} of Pulsar's entries, from {first} on: {cause}"),
            })
        });
        texts.collect()
    }
}

impl Migration<'_> {
    /// Reads an entry from Pulsar. It has no headers if it was trimmed.
    pub(super) async fn entry_headers(&self, part: &TopicName, position: Position) -> Result<Headers> {
        let path = format!("{}/ledger/{}/entry/{}", topic_path(part), position.ledger, position.entry);
        match self.pulsar.send("GET", &path, &Value::Null).await {
            Err(error) if error.status == Some(404) => Ok(Headers::default()),
            result => Ok(Headers(result?.headers)),
        }
    }

    pub(super) async fn explain_gaps(&self, part: &TopicName, absent: &Positions) -> Result<Gaps> {
        let mut gaps = Gaps::default();
        if absent.is_empty() {
            return Ok(gaps);
        }

        let saved = self.saved_markers(part).await?;
        let unknown = without(absent, &saved);
        let mut markers = absent & &saved;
        gaps.examined.clone_from(&markers);

        let reads = stream::iter(positions(&unknown))
            .map(|position| async move { (position, self.entry_headers(part, position).await) });
        let mut reads = reads.buffered(CONCURRENT_READS);

        let mut missing = 0;
        let mut ttl_seconds = None;
        while missing < MAX_MISSING
            && let Some((position, headers)) = reads.next().await
        {
            self.report.count_examined();
            gaps.examined.insert(position..position.next());
            let headers = headers?;
            if headers.is_hidden() {
                markers.insert(position..position.next());
                continue;
            }
            if headers.get("x-pulsar-replicated-from") == Some(&self.folio.cluster) {
                gaps.from_folio.insert(position..position.next());
                continue;
            }

            if ttl_seconds.is_none() {
                ttl_seconds = Some(self.ttl_seconds(part).await?);
            }
            if let Some(cause) = headers.cause(&self.folio.cluster, ttl_seconds.unwrap_or_default()) {
                gaps.missing.entry(cause).or_default().insert(position..position.next());
                missing += 1;
            }
        }

        if !self.options.is_final && markers != saved {
            self.save_markers(part, &markers).await?;
        }
        Ok(gaps)
    }

    /// Returns the TTL on Pulsar, whose replicator skips an expired message before the subscriptions do.
    pub(super) async fn ttl_seconds(&self, part: &TopicName) -> Result<i64> {
        let topic = whole_topic(part);
        let of_topic = self.topic_policy(&topic, "messageTTL").await?.as_i64();
        let of_namespace: Option<i64> =
            self.pulsar.find(&format!("namespaces/{}/messageTTL", part.namespace)).await?;
        let default = self.pulsar.setting("ttlDurationDefaultInSeconds").and_then(|text| text.parse().ok());

        Ok(of_topic.or(of_namespace).or(default).unwrap_or_default())
    }

    /// Returns `true` if Pulsar retains the messages of `part` that no subscription needs.
    pub(super) async fn has_retention(&self, part: &TopicName) -> Result<bool> {
        let topic = whole_topic(part);
        let mut policy = self.topic_policy(&topic, "retention").await?;
        if policy.is_null() {
            policy = self.pulsar.find(&format!("namespaces/{}/retention", part.namespace)).await?;
        }

        let minutes = policy["retentionTimeInMinutes"].as_i64();
        Ok(minutes.unwrap_or_else(|| number(&self.pulsar, "defaultRetentionTimeInMinutes")) != 0)
    }
}
