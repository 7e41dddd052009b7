//! What the compacted consumers of a subscription have acknowledged.
//!
//! A cursor cannot point before the start of the log, and does not know which entries a snapshot omits. So a
//! subscription tracks its compacted deliveries itself, and advances the cursor as they are acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use folio_ledger::Position;
use roaring::RoaringTreemap;

use super::ranges::Ranges;
use crate::dispatch::batches::Selection;
use crate::dispatch::batches::renumber::Numbering;
use crate::snapshot::Summary;

/// The number of ranges and ack sets beyond which acknowledgements of unread entries are not recorded.
///
/// Nothing shows whether such an entry exists, so a client could otherwise add any number of them.
const MAX_UNREAD_ACKS: usize = 50_000;

/// A batch that is pending or partly acknowledged.
#[derive(Default)]
pub(super) struct OpenBatch {
    /// The messages that are neither acknowledged nor removed.
    pub(super) unacked: Selection,
    /// The number of indexes, if the batch was read from the snapshot.
    pub(super) size: Option<u32>,
    pub(super) numbering: Numbering,
}

/// The entries that have been read and are not acknowledged, by ledger. No set is empty.
#[derive(Default)]
struct Pending(BTreeMap<i64, RoaringTreemap>);

/// Returns the entry IDs of `ledger` that are in `range`.
fn entries_in(range: &Range<Position>, ledger: i64) -> Range<u64> {
    let bound = |position: Position| position.entry.max(0).cast_unsigned();
    let start = if ledger == range.start.ledger { bound(range.start) } else { 0 };
    let end = if ledger == range.end.ledger { bound(range.end) } else { u64::MAX };
    start..end
}

impl Pending {
    fn first(&self) -> Option<Position> {
        let (ledger, entries) = self.0.first_key_value()?;
        Some(Position { ledger: *ledger, entry: entries.min()?.cast_signed() })
    }

    fn contains(&self, position: Position) -> bool {
        self.0.get(&position.ledger).is_some_and(|entries| entries.contains(position.entry.cast_unsigned()))
    }

    fn has_any_in(&self, range: &Range<Position>) -> bool {
        self.0.range(range.start.ledger..=range.end.ledger).any(|(ledger, entries)| {
            let count_before = |entry: u64| entry.checked_sub(1).map_or(0, |last| entries.rank(last));
            let Range { start, end } = entries_in(range, *ledger);
            count_before(end) > count_before(start)
        })
    }

    fn insert(&mut self, position: Position) {
        self.0.entry(position.ledger).or_default().insert(position.entry.cast_unsigned());
    }

    fn remove(&mut self, range: &Range<Position>) {
        let mut emptied = Vec::new();
        for (&ledger, entries) in self.0.range_mut(range.start.ledger..=range.end.ledger) {
            entries.remove_range(entries_in(range, ledger));
            if entries.is_empty() {
                emptied.push(ledger);
            }
        }

        for ledger in emptied {
            self.0.remove(&ledger);
        }
    }
}

pub(crate) struct Progress {
    /// Each entry before this position is pending, or else acknowledged or not to be delivered.
    end: Position,
    pending: Pending,
    /// The entries that were acknowledged out of order, with the removed entries between them.
    pub(super) acked: Ranges,
    pub(super) batches: BTreeMap<Position, OpenBatch>,
    /// The `batches` for which a client has sent an ack set.
    pub(super) partly_acked: BTreeSet<Position>,
    /// Whether a client whose batches are renumbered has sent an ack set, and so needs no dense copies.
    pub(super) uses_ack_sets: bool,
    /// Whether `acked` or an ack set has changed since the progress was stored.
    pub(super) has_unstored_acks: bool,
    /// The position after the last entry that is acknowledged in order, if any is.
    acked_before: Option<Position>,
    /// The consumer has no older values if this is not after the topic's origin.
    start: Position,
    /// Whether a compacted consumer may have received anything since the subscription was created or moved.
    pub(super) has_delivered: bool,
    /// The number of replacements of the snapshot when a compacted consumer last attached before that.
    pub(super) attached_at: Option<u64>,
}

impl Progress {
    /// Returns the progress of a subscription that is at its cursor's first unacknowledged entry.
    pub(super) fn at_cursor(first_unacked: Position) -> Self {
        Self {
            end: first_unacked,
            pending: Pending::default(),
            acked: Ranges::default(),
            batches: BTreeMap::new(),
            partly_acked: BTreeSet::new(),
            uses_ack_sets: false,
            has_unstored_acks: false,
            acked_before: None,
            start: first_unacked,
            has_delivered: false,
            attached_at: None,
        }
    }

    /// Returns the progress of a subscription that was asked to start at `position`.
    pub(super) fn requested(position: Position, first_unacked: Position) -> Self {
        if position > first_unacked {
            return Self::at_cursor(first_unacked);
        }
        // A reader that resumes names the last message that it has.
        let start = if position.ledger < 0 { Position::EARLIEST } else { Position::LATEST };
        Self { start, ..Self::at_cursor(position) }
    }

    /// Returns `true` if the consumer needs no tombstones: it starts with an empty table, and has neither received
    /// nor been promised a message that the snapshot has since replaced.
    pub(super) fn can_skip_tombstones(&self, summary: &Summary, replacements: u64) -> bool {
        self.start <= summary.origin && self.attached_at == Some(replacements)
    }

    pub(super) fn first_unacked(&self) -> Position {
        self.pending.first().unwrap_or(self.end)
    }

    /// Returns the position before which the cursor may acknowledge all entries.
    ///
    /// An acknowledgement also covers the removed entries before its own, and the last one covers those after it.
    /// Reading alone covers nothing, because a later consumer may want the whole log.
    pub(super) fn cursor_target(&self) -> Option<Position> {
        let acked_before = self.acked_before?;
        Some(self.pending.first().map_or(self.end, |first| first.min(acked_before)))
    }

    pub(super) fn is_pending(&self, position: Position) -> bool {
        self.pending.contains(position)
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.0.is_empty()
    }

    /// Returns the messages of the entry at `position` that are not known to be acknowledged or removed.
    pub(super) fn unacked(&self, position: Position) -> Selection {
        let is_acked =
            if position < self.end { !self.is_pending(position) } else { self.acked.contains(position) };
        if is_acked {
            return Selection::NONE;
        }
        self.batches.get(&position).map_or(Selection::All, |batch| batch.unacked.clone())
    }

    /// Records that a read of `range` has found only the entries at `positions` to be unacknowledged.
    pub(super) fn record_read(
        &mut self,
        range: Range<Position>,
        positions: impl IntoIterator<Item = Position>,
    ) {
        if range.is_empty() {
            return;
        }
        self.pending.remove(&range);
        for position in positions {
            self.pending.insert(position);
            self.has_delivered = true;
        }

        self.drop_finished_batches(range.clone());
        self.skip_to(range.end);
    }

    fn drop_finished_batches(&mut self, range: Range<Position>) {
        let positions = self.batches.range(range).map(|(position, _)| *position);
        let finished: Vec<_> = positions.filter(|position| !self.pending.contains(*position)).collect();
        for position in finished {
            self.drop_batch(position);
        }
    }

    pub(super) fn drop_batch(&mut self, position: Position) {
        self.batches.remove(&position);
        self.partly_acked.remove(&position);
    }

    /// Records that nothing more is to be delivered before `position`.
    pub(super) fn skip_to(&mut self, position: Position) {
        self.end = self.end.max(position);

        // The ranges that no unacknowledged entry precedes are in order now.
        let first_unacked = self.first_unacked();
        if let Some(last) = self.acked.remove_before(first_unacked) {
            self.acked_before = self.acked_before.max(Some(last.next()));
        }
    }

    /// Acknowledges all entries before `position`.
    pub(super) fn ack_before(&mut self, position: Position) {
        self.record_read(Position::EARLIEST..position, []);
        self.acked_before = self.acked_before.max(Some(position));
    }

    /// Returns `true` if an acknowledgement of the entry at `position` must be recorded.
    ///
    /// A client that has reconnected can acknowledge an entry before it is read again.
    fn accepts_ack(&self, position: Position) -> bool {
        let is_unread = position >= self.end && (0..i64::MAX).contains(&position.entry);
        self.is_pending(position) || is_unread && self.acked.len() + self.partly_acked.len() < MAX_UNREAD_ACKS
    }

    pub(super) fn ack(&mut self, position: Position) {
        if !self.accepts_ack(position) {
            return;
        }
        self.pending.remove(&(position..position.next()));
        self.drop_batch(position);

        self.acked.insert(position, |gap| gap.end <= self.end && !self.pending.has_any_in(&gap));
        self.has_unstored_acks = true;
        self.skip_to(if position == self.end { position.next() } else { self.end });
    }

    /// Acknowledges the messages that `remaining` lacks. Returns `true` if that acknowledges the whole entry.
    pub(super) fn ack_indexes(&mut self, position: Position, remaining: &Selection) -> bool {
        if !self.accepts_ack(position) {
            return false;
        }
        let batch = self.batches.entry(position).or_default();
        batch.unacked.intersect(remaining);

        let is_acked = batch.unacked.is_empty();
        if is_acked {
            self.ack(position);
        } else {
            self.partly_acked.insert(position);
            self.has_unstored_acks = true;
        }
        is_acked
    }
}
