//! The table of storage reads in flight.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Done;

/// A ledger ID, a first entry ID and an inclusive last entry ID.
type Extent = (i64, i64, i64);

/// A request that waits for a subrange of a storage read.
pub(super) struct Reader<V> {
    /// The offset of the subrange within the storage read, in entries.
    skip: usize,
    count: usize,
    pub(super) done: Done<V>,
}

impl<V> Reader<V> {
    /// Returns the indexes of this reader's entries in a storage result of length `len`.
    pub(super) fn part(&self, len: usize) -> Range<usize> {
        self.skip.min(len)..self.skip.saturating_add(self.count).min(len)
    }
}

/// A storage read in flight.
struct Read<V> {
    extent: Extent,
    readers: Vec<Reader<V>>,
}

/// A subrange of a request, and the ID of the storage read that covers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) read: u64,
    pub(super) first: i64,
    pub(super) last: i64,
    /// Whether the storage read was opened for this request and has yet to be started.
    pub(super) is_new: bool,
}

impl Segment {
    /// Returns the number of entries in the subrange.
    pub(super) fn count(&self) -> usize {
        count(self.first, self.last)
    }
}

/// Returns the number of entries in `first..=last`.
fn count(first: i64, last: i64) -> usize {
    usize::try_from(last.abs_diff(first)).unwrap_or(usize::MAX).saturating_add(1)
}

/// The storage reads in flight.
pub(super) struct Open<V> {
    /// All reads by ID, including detached ones.
    reads: BTreeMap<u64, Read<V>>,
    /// The IDs of the reads that requests can join, by extent.
    joinable: BTreeMap<Extent, u64>,
    /// An upper bound on `last - first` of the joinable reads. It limits how far back a lookup searches.
    longest: u64,
    next: u64,
}

impl<V> Default for Open<V> {
    fn default() -> Self {
        Self { reads: BTreeMap::new(), joinable: BTreeMap::new(), longest: 0, next: 0 }
    }
}

impl<V> Open<V> {
    /// Returns consecutive subranges that cover `first..=last`, opening a read for each that has none.
    pub(super) fn cover(&mut self, ledger: i64, first: i64, last: i64) -> Vec<Segment> {
        if let Some(&read) = self.joinable.get(&(ledger, first, last)) {
            return vec![Segment { read, first, last, is_new: false }];
        }

        let mut segments = Vec::new();
        let mut at = first;
        loop {
            let segment = match self.reaching(ledger, at) {
                Some((read, to)) => Segment { read, first: at, last: to.min(last), is_new: false },
                None => self.begin(ledger, at, self.gap_end(ledger, at, last)),
            };
            segments.push(segment);

            if segment.last == last {
                return segments;
            }
            at = segment.last + 1;
        }
    }

    /// Returns the ID and last entry of the joinable read that contains entry `at` and extends furthest.
    fn reaching(&self, ledger: i64, at: i64) -> Option<(u64, i64)> {
        let from = at.saturating_sub_unsigned(self.longest);
        let nearby = self.joinable.range((ledger, from, i64::MIN)..=(ledger, at, i64::MAX));
        nearby
            .filter(|((.., last), _)| *last >= at)
            .map(|((.., last), read)| (*read, *last))
            .max_by_key(|(_, last)| *last)
    }

    /// Returns the last entry of the gap that starts at `at`: the one before the next joinable read, or
    /// `last`.
    fn gap_end(&self, ledger: i64, at: i64, last: i64) -> i64 {
        let mut later = self.joinable.range((ledger, at, i64::MAX)..=(ledger, last, i64::MAX));
        later.next().map_or(last, |((_, next, _), _)| next - 1)
    }

    /// Registers a new joinable read and returns its subrange.
    fn begin(&mut self, ledger: i64, first: i64, last: i64) -> Segment {
        let read = self.next;
        let extent = (ledger, first, last);
        self.next += 1;
        self.longest = self.longest.max(last.abs_diff(first));

        self.reads.insert(read, Read { extent, readers: Vec::new() });
        self.joinable.insert(extent, read);
        Segment { read, first, last, is_new: true }
    }

    /// Returns the number of entries that the storage read of `segment` has before it.
    pub(super) fn skip(&self, segment: Segment) -> usize {
        let (_, first, _) = self.reads[&segment.read].extent;
        usize::try_from(segment.first.abs_diff(first)).unwrap_or(usize::MAX)
    }

    /// Registers `done` to wait for `segment`, which `cover` must have returned in the same critical section.
    pub(super) fn join(&mut self, segment: Segment, done: Done<V>) {
        let skip = self.skip(segment);
        let read = self.reads.get_mut(&segment.read).expect("a joinable read should still be in flight");
        read.readers.push(Reader { skip, count: segment.count(), done });
    }

    /// Removes a read and returns the readers that wait for it.
    ///
    /// If it failed, the other reads of its ledger are detached, because they may fail for the same reason.
    pub(super) fn take(&mut self, read: u64, failed: bool) -> Option<Vec<Reader<V>>> {
        let Read { extent, readers } = self.reads.remove(&read)?;
        if self.reads.is_empty() {
            // An emptied map retains its root node, which every idle cache would pay for.
            self.reads.clear();
        }

        if failed {
            self.detach(extent.0);
        }

        // If this read was detached, a newer read may have the same extent.
        if self.joinable.get(&extent) == Some(&read) {
            self.joinable.remove(&extent);
            self.forget_longest();
        }

        Some(readers)
    }

    /// Prevents requests from joining the current reads of `ledger`.
    pub(super) fn detach(&mut self, ledger: i64) {
        self.joinable.retain(|(other, ..), _| *other != ledger);
        self.forget_longest();
    }

    /// Prevents requests from joining any current read.
    pub(super) fn detach_all(&mut self) {
        self.joinable.clear();
        self.forget_longest();
    }

    /// Resets `longest` if no read is joinable, so that one long read does not slow down all later lookups.
    ///
    /// Also frees the root node of the emptied map.
    fn forget_longest(&mut self) {
        if self.joinable.is_empty() {
            self.longest = 0;
            self.joinable.clear();
        }
    }
}
