//! Restricts an Exclusive consumer to the entries whose keys hash into its ranges.

use std::ops::RangeInclusive;

use folio_ledger::Position;
use folio_sync::Mutex;
use folio_sync::unwind::{contained, drop_all};

use super::DispatchState;
use super::reader::ReadOutcome;
use super::shared::RoutingParser;
use super::snapshot::CompactedEntries;
use crate::consumer::Message;
use crate::options::{KeyShared, PayloadFormat};
use crate::snapshot::{LastMessages, MessageId};
use crate::util::mask;

/// The result of a search of the log for the last message that passes a filter.
#[derive(Clone, Copy)]
pub(crate) struct LogSearch {
    /// The last entry that the search has covered.
    pub(crate) up_to: Position,
    pub(crate) found: Option<MessageId>,
}

/// The result of the same search in a snapshot.
#[derive(Clone, Copy)]
pub(crate) struct SnapshotSearch {
    /// The number of times that the topic's snapshot had been replaced, which identifies the snapshot.
    pub(crate) replacements: u64,
    pub(crate) found: LastMessages,
}

/// The hash ranges of a consumer.
///
/// Clients poll for their last message, so the filter also caches the latest searches for it.
pub(crate) struct KeyFilter {
    /// Sorted and disjoint.
    ranges: Vec<RangeInclusive<u16>>,
    pub(crate) log_search: Mutex<Option<LogSearch>>,
    pub(crate) snapshot_search: Mutex<Option<SnapshotSearch>>,
}

impl KeyFilter {
    /// Returns `None` unless there is at least one range, and no range is empty or overlaps another.
    pub(crate) fn new(ranges: &[RangeInclusive<u16>]) -> Option<Self> {
        let mut ranges = ranges.to_vec();
        ranges.sort_unstable_by_key(|range| *range.start());

        let has_overlap = ranges.windows(2).any(|pair| pair[0].end() >= pair[1].start());
        if has_overlap || ranges.is_empty() || ranges.iter().any(RangeInclusive::is_empty) {
            return None;
        }
        Some(Self { ranges, log_search: Mutex::default(), snapshot_search: Mutex::default() })
    }

    /// Returns a function that checks whether the consumer receives an encoded entry.
    pub(crate) fn matcher(&self) -> impl FnMut(&[u8]) -> bool + Send + use<'_> {
        let sticky = KeyShared { is_sticky: true, ..KeyShared::default() };
        let mut parser = RoutingParser::new(PayloadFormat::Entries, Some(sticky), false);

        move |entry| {
            let metadata = parser.parse(entry);
            let index = self.ranges.partition_point(|range| *range.end() < metadata.hash);
            !metadata.is_marker && self.ranges.get(index).is_some_and(|range| range.contains(&metadata.hash))
        }
    }

    /// Removes the entries of other keys from the result of a read, and acknowledges them.
    #[cold]
    pub(super) fn apply(&self, state: &DispatchState, outcome: &mut ReadOutcome) {
        match outcome {
            ReadOutcome::Messages(messages) => self.apply_to_log(state, messages),
            ReadOutcome::Compacted(entries) => self.apply_to_snapshot(state, entries),
            ReadOutcome::Replayed(_) | ReadOutcome::Nothing | ReadOutcome::Failed(_) => {}
        }
    }

    fn apply_to_log(&self, state: &DispatchState, messages: &mut Vec<Message>) {
        let mut matches = self.matcher();
        let mut skipped = Vec::new();

        let others = messages.extract_if(.., |message| !matches(&message.payload));
        drop_all(others.inspect(|message| skipped.push(message.position)));
        state.skip_markers(&skipped);
    }

    fn apply_to_snapshot(&self, state: &DispatchState, entries: &mut CompactedEntries) {
        let mut matches = self.matcher();
        let mut skipped = Vec::new();

        let read = std::mem::take(entries);
        for (message, ack_set) in read.messages.into_iter().zip(read.ack_sets) {
            if !matches(&message.payload) {
                skipped.push(message.position);
                contained(|| drop(message));
                continue;
            }

            let entry = folio_wire::Entry::parse_trusted(&message.payload);
            let size = entry.map_or(1, |entry| entry.metadata.messages());
            let permits = if ack_set.is_empty() { size } else { mask::count(&ack_set).min(size) };
            entries.permits += i64::from(permits);
            entries.messages.push(message);
            entries.ack_sets.push(ack_set);
        }
        state.ack_compacted(&skipped);
    }
}
