//! Explains why entries of Pulsar have no copy on Folio.

use std::collections::BTreeMap;

use folio_broker::Position;
use folio_service::names::TopicName;
use futures_util::{StreamExt, stream};

use super::Migration;
use super::api::Result;
use super::lookup::EntryInfo;
use super::rules::{Retention, effective_limit};
use super::source::{Positions, count, positions, whole_topic, without};

/// The number of missing entries of a topic after which the others are not examined, because each takes a request.
const MAX_MISSING: usize = 100;
/// The number of a topic's entries that are requested at a time.
const CONCURRENT_READS: usize = 4;

/// Returns why `entry` is missing in the cluster `folio`.
fn cause(entry: &EntryInfo, folio: &str) -> String {
    match &entry.replicated_from {
        Some(origin) => format!("Pulsar does not pass on copies from the cluster {origin}"),
        None if !entry.replicate_to.is_empty() && entry.replicate_to.iter().all(|name| name != folio) => {
            "the producer has disabled or restricted replication".to_owned()
        }
        None => "published before replication began, or already acknowledged or deleted on Folio".to_owned(),
    }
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
    /// Describes an entry on Pulsar. The fields are empty if it was trimmed.
    pub(super) async fn entry_info(&self, part: &TopicName, position: Position) -> Result<EntryInfo> {
        Ok(self.entries.find(&self.pulsar, part, position).await?.unwrap_or_default())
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
            .map(|position| async move { (position, self.entry_info(part, position).await) });
        let mut reads = reads.buffered(CONCURRENT_READS);

        let mut missing = 0;
        let mut ttl_seconds = None;
        while missing < MAX_MISSING
            && let Some((position, entry)) = reads.next().await
        {
            self.report.count_examined();
            gaps.examined.insert(position..position.next());
            let entry = entry?;
            if entry.is_hidden {
                markers.insert(position..position.next());
                continue;
            }
            if entry.replicated_from.as_ref() == Some(&self.folio.cluster) {
                gaps.from_folio.insert(position..position.next());
                continue;
            }

            if ttl_seconds.is_none() {
                ttl_seconds = Some(self.ttl_seconds(part).await?);
            }
            let is_expired = ttl_seconds.flatten().is_some_and(|seconds| entry.is_older_than(seconds));
            if !is_expired {
                let cause = cause(&entry, &self.folio.cluster);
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
    pub(super) async fn ttl_seconds(&self, part: &TopicName) -> Result<Option<u64>> {
        let of_topic = self.topic_policy(&whole_topic(part), "messageTTL").await?;
        let of_namespace = self.pulsar.find(&format!("namespaces/{}/messageTTL", part.namespace)).await?;
        Ok(effective_limit(&self.pulsar, &[&of_topic, &of_namespace], "ttlDurationDefaultInSeconds"))
    }

    /// Returns `true` if Pulsar retains the messages of `part` that no subscription needs.
    pub(super) async fn has_retention(&self, part: &TopicName) -> Result<bool> {
        let retention = match Retention::parse(&self.topic_policy(&whole_topic(part), "retention").await?) {
            Some(own) => own,
            None => Retention::of_namespace(&self.pulsar, &part.namespace).await?,
        };
        Ok(!retention.retains_nothing())
    }
}
