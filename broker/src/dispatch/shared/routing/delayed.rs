//! Tracks entries whose delivery time has not been reached.
//!
//! The newest entries are in a heap. Whenever that is full, it is sorted and encoded as a [`Run`], in about a sixth
//! of the memory. Runs are never merged: a second heap orders them by their first entry.

mod run;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::RangeInclusive;

use folio_ledger::Position;

use self::run::{Delayed, Run};
use super::EntryInfo;

/// The number of entries in a new run.
pub(super) const RUN_LEN: usize = 512;

/// A priority queue of entries by delivery time, in milliseconds since the Unix epoch, and then by position.
#[derive(Debug, Default)]
pub(crate) struct DelayedEntries {
    newest: BinaryHeap<Reverse<Delayed>>,
    runs: BinaryHeap<Reverse<Run>>,
    len: usize,
    /// The sum of the runs' [`Run::encoded_bytes`].
    encoded_bytes: usize,
    /// The latest delivery time added since there were last no entries.
    latest: u64,
    /// Whether an entry, delayed or not, came out of delivery-time order since there were last no entries.
    is_unordered: bool,
}

impl DelayedEntries {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.newest.capacity() * size_of::<Delayed>()
            + self.runs.capacity() * size_of::<Run>()
            + self.encoded_bytes
    }

    /// Frees the capacity that is not in use.
    pub(crate) fn shrink(&mut self) {
        self.newest.shrink_to_fit();
        self.runs.shrink_to_fit();
    }

    /// Adds an entry. Of `info`, only what a replay needs is retained: see [`take_due`](Self::take_due).
    pub(crate) fn add(&mut self, due_ms: u64, position: Position, info: EntryInfo) {
        if self.len == 0 {
            self.latest = 0;
            self.is_unordered = false;
        }
        self.is_unordered |= due_ms < self.latest;
        self.latest = self.latest.max(due_ms);

        self.len += 1;
        self.newest.push(Reverse(Delayed::new(due_ms, position, info)));
        if self.newest.len() >= RUN_LEN {
            let entries = self.newest.drain().map(|Reverse(entry)| entry).collect();
            self.add_run(entries);
        }
    }

    fn add_run(&mut self, entries: Vec<Delayed>) {
        if let Some(run) = Run::new(entries) {
            self.encoded_bytes += run.encoded_bytes();
            self.runs.push(Reverse(run));
        }
    }

    /// Records that an entry without a delay was read after the tracked ones.
    pub(crate) fn on_undelayed_entry(&mut self) {
        self.is_unordered = true;
    }

    /// Returns `true` if the entries were added in delivery-time order, as they are with a fixed delay.
    ///
    /// Unread entries are then likely to be due after these, and need not be read yet.
    pub(crate) fn is_in_order(&self) -> bool {
        !self.is_unordered
    }

    fn first(&self) -> Option<&Delayed> {
        let newest = self.newest.peek().map(|Reverse(entry)| entry);
        newest.into_iter().chain(self.runs.peek().map(|Reverse(run)| run.first())).min()
    }

    /// Returns the earliest delivery time, or `None` if there are no entries.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.first().map(|entry| entry.due_ms)
    }

    /// Removes and returns the earliest entry if it is due by `cutoff_ms`. The caller must queue it.
    ///
    /// Its size is rounded up, and its number of messages is 1. The replay that delivers it corrects both.
    #[must_use]
    pub(crate) fn take_due(&mut self, cutoff_ms: u64) -> Option<(Position, EntryInfo)> {
        let first = *self.first().filter(|first| first.due_ms <= cutoff_ms)?;
        self.len -= 1;

        if let Some(mut top) = self.runs.peek_mut().filter(|top| *top.0.first() == first) {
            self.encoded_bytes -= top.0.encoded_bytes();
            if top.0.advance() {
                self.encoded_bytes += top.0.encoded_bytes();
            } else {
                PeekMut::pop(top);
            }
        } else {
            self.newest.pop();
        }
        Some((first.position, first.info()))
    }

    /// Removes the entries before `end`, without decoding the runs that have none.
    pub(crate) fn remove_before(&mut self, end: Position) {
        self.rewrite(|run| run.min_position() < end, |entry| entry.position >= end);
    }

    /// Removes the entries in `range` whose position satisfies `matches`, without decoding the runs outside it.
    pub(crate) fn remove_if(&mut self, range: &RangeInclusive<Position>, matches: impl Fn(Position) -> bool) {
        let overlaps = |run: &Run| run.min_position() <= *range.end() && *range.start() <= run.max_position();
        self.rewrite(overlaps, |entry| !(range.contains(&entry.position) && matches(entry.position)));
    }

    /// Sets the delivery time of all entries to 0.
    pub(crate) fn make_all_due(&mut self) {
        let make_due = |entry: &mut Delayed| {
            entry.due_ms = 0;
            true
        };
        self.rewrite(|_| true, make_due);
    }

    /// Lets `retain` change or remove the newest entries, and those of the runs that `is_affected` selects.
    fn rewrite(&mut self, is_affected: impl Fn(&Run) -> bool, retain: impl Fn(&mut Delayed) -> bool) {
        let mut newest = std::mem::take(&mut self.newest).into_vec();
        self.len -= newest.len();
        newest.retain_mut(|Reverse(entry)| retain(entry));
        self.len += newest.len();
        self.newest = newest.into();

        let mut runs = std::mem::take(&mut self.runs).into_vec();
        let affected: Vec<_> = runs.extract_if(.., |Reverse(run)| is_affected(run)).collect();
        self.runs = runs.into();
        for Reverse(run) in affected {
            self.encoded_bytes -= run.encoded_bytes();
            let mut entries = run.into_entries();
            self.len -= entries.len();
            entries.retain_mut(&retain);
            self.len += entries.len();
            self.add_run(entries);
        }
    }
}
