//! Checks that each entry of Pulsar's compacted view has a copy, and that Folio has missed no deletion.
//!
//! The replicator skips the entries that have expired or that their producers withhold, so each run must check the new
//! values. It saves how far it got, and the final run thus reads only what was published since.

use std::fmt;
use std::ops::Range;

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use folio_service::service::browse::Run;
use folio_service::service::failback::JsonPosition;
use folio_wire::Entry;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::MARK;
use crate::cli::migrate::Migration;
use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::options::Loss;
use crate::cli::migrate::source::{Ledger, Positions, whole_topic, without};

/// The start of the names under which the progress is saved. The index of the partition follows.
pub(in crate::cli::migrate) const COMPARED: &str = "compared.";
/// The partitions whose progress is saved, which leaves most of the topic's record to other uses.
const MAX_SAVED_PARTITIONS: u32 = 100;

/// A topic whose compacted values must be compared.
pub(in crate::cli::migrate) struct CompactedTopic {
    pub(in crate::cli::migrate) name: TopicName,
    /// Whether it has values from before its replicators started, which no run has compared yet.
    pub(in crate::cli::migrate) is_marked: bool,
    /// The last entry of each compacted part.
    pub(in crate::cli::migrate) parts: Vec<(TopicName, Position)>,
}

impl fmt::Display for CompactedTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

/// Where the next comparison of a part starts on each side.
#[derive(Serialize, Deserialize)]
struct Progress {
    pulsar: JsonPosition,
    folio: Option<JsonPosition>,
}

impl Progress {
    const START: Self = Self { pulsar: JsonPosition(Position::EARLIEST), folio: None };
}

fn saved_name(part: &TopicName) -> Option<String> {
    let index = part.parent().map_or(0, |(_, index)| index);
    (index < MAX_SAVED_PARTITIONS).then(|| format!("{COMPARED}{index}"))
}

/// Returns `true` if Pulsar's log shows that each entry in `range` has a copy, and thus each deletion too.
fn is_fully_copied(ledger: &Ledger, range: &Range<Position>, copies: &Positions) -> bool {
    ledger.has_segment(range.start.ledger) && !without(&ledger.entries(), copies).overlaps(range)
}

impl Migration<'_> {
    /// Checks that Folio has the compacted values of `topic`, and then removes any mark.
    pub(in crate::cli::migrate) async fn compare_compacted(&self, topic: &CompactedTopic) -> Result<()> {
        let mut is_settled = true;
        for (part, last) in &topic.parts {
            let start = if topic.is_marked { Progress::START } else { self.saved_progress(part).await? };
            if *last >= start.pulsar.0 {
                is_settled &= Box::pin(self.compare_values(part, start, topic.is_marked)).await?;
            }
        }

        if topic.is_marked && is_settled {
            self.save_on_topic(&topic.name, MARK, None).await?;
        }
        Ok(())
    }

    /// Returns `true` if the values of `part` from `start` on need no further comparison.
    async fn compare_values(&self, part: &TopicName, start: Progress, is_marked: bool) -> Result<bool> {
        let Some(ledger) = self.ledger(part).await? else { return Ok(true) };
        let passed = ledger.cursors.get(&self.replicator_cursor());
        let passed = passed.ok_or_else(|| Error::new("it has no replicator"))?;
        let end = passed.first().map_or(Position::EARLIEST, |range| range.end);

        let mut copies = Positions::new();
        let mut next = Progress { pulsar: JsonPosition(end), folio: start.folio };
        let mut is_past_end = false;
        let add = |run: &Run| {
            copies.insert(run.source.range());
            is_past_end |= run.source.range().end > end;
            if !is_past_end {
                next.folio = Some(JsonPosition(run.local.range().end));
            }
        };
        self.visit_copies(part, start.folio.map(|start| start.0), add).await?;

        let range = start.pulsar.0..end;
        let mut losses = Vec::new();
        let compare = async {
            let missing = self.count_missing_values(part, range.clone(), &copies).await?;
            if missing > 0 {
                losses.push(format!(
                    "Folio lacks {missing} entries that a compacted reader receives on Pulsar. Publish their values \
                     again and compact the topic there, or copy the namespace again"
                ));
            }
            if let Some(local_end) = next.folio
                && !is_fully_copied(&ledger, &range, &copies)
                && self.has_compacted(part, range.start).await?
            {
                losses.extend(self.describe_deleted_keys(part, local_end.0).await?);
            }
            Ok::<_, Error>(())
        };
        let compared = Box::pin(compare).await;
        if let Err(error) = &compared {
            losses.push(format!("its compacted values cannot be compared: {error}"));
        }

        // Only a marked topic is given up for good. For any other, the next run may be able to read the values.
        let is_accepted = self.options.accepted.contains(&Loss::Compacted) && (compared.is_ok() || is_marked);
        let is_settled = losses.is_empty() || is_accepted;
        for text in losses {
            self.report_loss(Loss::Compacted, part, text);
        }
        if is_settled {
            self.save_progress(part, &next).await?;
        }
        Ok(is_settled)
    }

    /// Returns `false` if no compaction has reached `start` by now, so that a reader has received every later deletion.
    async fn has_compacted(&self, part: &TopicName, start: Position) -> Result<bool> {
        let ledger = self.existing_ledger(part).await?;
        let compacted = ledger.cursors.get(COMPACTION_SUBSCRIPTION).and_then(Positions::first);
        Ok(compacted.is_none_or(|range| range.end > start))
    }

    async fn count_missing_values(
        &self,
        part: &TopicName,
        range: Range<Position>,
        copies: &Positions,
    ) -> Result<u64> {
        let mut reader = self.open_reader(part, range.start).await?;
        let mut missing = 0;
        while let Some((position, entry)) = reader.next().await?
            && position < range.end
        {
            self.report.count_examined();
            let is_from_folio = Entry::parse(&entry)?.metadata.replicated_from == Some(&self.folio.cluster);
            missing += u64::from(position >= range.start && !is_from_folio && !copies.contains(&position));
        }
        reader.close().await?;
        Ok(missing)
    }

    async fn describe_deleted_keys(&self, part: &TopicName, local_end: Position) -> Result<Option<String>> {
        let keys = self.find_deleted_keys(part, local_end).await?;
        Ok(keys.first().map(|first| {
            format!(
                "Folio has values for {} keys that are deleted on Pulsar, such as {:?}. Delete them again there, or \
                 copy the namespace again",
                keys.len(),
                String::from_utf8_lossy(first)
            )
        }))
    }

    async fn saved_progress(&self, part: &TopicName) -> Result<Progress> {
        let Some(name) = saved_name(part) else { return Ok(Progress::START) };
        let saved = self.saved_on_topic(&whole_topic(part), &name).await?;
        Ok(saved.and_then(|value| serde_json::from_value(value).ok()).unwrap_or(Progress::START))
    }

    async fn save_progress(&self, part: &TopicName, progress: &Progress) -> Result<()> {
        let Some(name) = saved_name(part) else { return Ok(()) };
        self.save_if_it_fits(&whole_topic(part), &name, json!(progress)).await
    }
}
