//! The ledgers that a managed ledger is made of.
//!
//! # Offsets
//! Each entry has an *offset*: how many entries come before it since the managed ledger was opened, with what was there then. A ledger has the offsets
//! from its `base` to its `end`; they follow each other without a gap, whatever the numbers of the ledgers are. Cursors, the mark that is confirmed, and trimming count
//! in offsets, so that how far one is behind another is a difference, and the next entry is the next number. Positions are for those outside.

use std::collections::VecDeque;

use folio_sync::Arc;
use folio_sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::position::Position;

/// The end of a ledger that is not closed.
const OPEN: i64 = i64::MAX;

/// One ledger.
#[derive(Debug)]
pub(crate) struct LedgerSpan {
    pub(crate) ledger: i64,
    /// The offset of its first entry.
    pub(crate) base: i64,
    /// The offset after its last entry; written once, by the owner, before an entry of the next ledger is confirmed.
    end: AtomicI64,
    /// Of payload; the owner's.
    bytes: AtomicU64,
    /// When it was closed, in milliseconds since 1970; 0 before.
    closed_at: AtomicU64,
}

impl LedgerSpan {
    /// A ledger that entries are appended to.
    pub(crate) fn open(ledger: i64, base: i64) -> Self {
        Self {
            ledger,
            base,
            end: AtomicI64::new(OPEN),
            bytes: AtomicU64::new(0),
            closed_at: AtomicU64::new(0),
        }
    }

    /// A ledger that nothing more comes to.
    pub(crate) fn closed(ledger: i64, base: i64, entries: i64, bytes: u64, closed_at: u64) -> Self {
        let segment = Self::open(ledger, base);
        segment.bytes.store(bytes, Ordering::Relaxed);
        segment.close(base + entries, closed_at);
        segment
    }

    pub(crate) fn close(&self, end: i64, closed_at: u64) {
        self.closed_at.store(closed_at, Ordering::Relaxed);
        // Relaxed: whoever knows of an entry beyond it by an Acquire of the count sees it, since that was confirmed later.
        self.end.store(end, Ordering::Relaxed);
    }

    /// The offset after its last entry; `i64::MAX` while it is open.
    #[inline]
    pub(crate) fn end(&self) -> i64 {
        // Relaxed: as where it is written.
        self.end.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes(&self) -> u64 {
        // Relaxed: a number.
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        // Relaxed: a number; the owner's alone.
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn closed_at(&self) -> u64 {
        // Relaxed: a number.
        self.closed_at.load(Ordering::Relaxed)
    }

    /// Whether this offset is in it, as far as is known.
    #[inline]
    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.base <= offset && offset < self.end()
    }

    /// The position of an offset from its base on.
    pub(crate) fn position(&self, offset: i64) -> Position {
        Position { ledger: self.ledger, entry: offset - self.base }
    }
}

/// All of them, in order; there is always one.
#[derive(Debug)]
pub(crate) struct LedgerSpans {
    all: VecDeque<Arc<LedgerSpan>>,
    /// The total size of all ledgers but the last, which may still grow.
    bytes_before_last: u64,
}

impl LedgerSpans {
    pub(crate) fn new(segments: impl IntoIterator<Item = Arc<LedgerSpan>>) -> Self {
        let all: VecDeque<_> = segments.into_iter().collect();
        Self { bytes_before_last: all.iter().rev().skip(1).map(|segment| segment.bytes()).sum(), all }
    }

    /// Returns the total payload size.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_before_last + self.last().bytes()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<LedgerSpan>> {
        self.all.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn first(&self) -> &Arc<LedgerSpan> {
        self.all.front().expect("a managed ledger has a ledger")
    }

    pub(crate) fn last(&self) -> &Arc<LedgerSpan> {
        self.all.back().expect("a managed ledger has a ledger")
    }

    /// Puts a new one behind the last, which goes if it has no entries.
    pub(crate) fn push(&mut self, segment: Arc<LedgerSpan>) -> Option<Arc<LedgerSpan>> {
        let is_empty = self.all.back().is_some_and(|last| last.end() == last.base);
        self.bytes_before_last = self.bytes();
        let gone = if is_empty { self.all.pop_back() } else { None };
        self.all.push_back(segment);
        gone
    }

    /// Takes the last one away if it has no entries and is not the only one.
    pub(crate) fn pop_empty_last(&mut self) -> Option<Arc<LedgerSpan>> {
        let is_empty = self.len() > 1 && self.last().end() == self.last().base;
        let gone = is_empty.then(|| self.all.pop_back())?;
        self.bytes_before_last -= self.last().bytes();
        gone
    }

    /// Takes the first ones away, but never the last.
    pub(crate) fn remove_oldest(&mut self, count: usize) -> Vec<Arc<LedgerSpan>> {
        let count = count.min(self.all.len() - 1);
        self.bytes_before_last -= self.all.range(..count).map(|segment| segment.bytes()).sum::<u64>();
        self.all.drain(..count).collect()
    }

    /// The ledger that an offset is in, the first or the last one for what is before or behind all.
    pub(crate) fn span_at(&self, offset: i64) -> &Arc<LedgerSpan> {
        let behind = self.all.partition_point(|segment| segment.base <= offset);
        self.all.get(behind.saturating_sub(1)).unwrap_or_else(|| self.last())
    }

    /// The offset of a position, or of the first entry behind it that there is or will be.
    pub(crate) fn offset_at_or_after(&self, position: Position) -> i64 {
        let at = self.all.partition_point(|segment| segment.ledger < position.ledger);
        match self.all.get(at) {
            Some(segment) if segment.ledger == position.ledger => {
                segment.base.saturating_add(position.entry.max(0)).min(segment.end())
            }
            Some(behind) => behind.base,
            None => self.last().end(),
        }
    }

    /// The ledger of this number.
    pub(crate) fn by_ledger_id(&self, ledger: i64) -> Option<&Arc<LedgerSpan>> {
        let at = self.all.binary_search_by_key(&ledger, |segment| segment.ledger).ok()?;
        self.all.get(at)
    }

    /// Whether a ledger is not there though a later one is: it was trimmed, or is lost.
    pub(crate) fn is_removed(&self, ledger: i64) -> bool {
        ledger < self.last().ledger && self.by_ledger_id(ledger).is_none()
    }

    /// The offset of an entry, if there is or will be one there.
    pub(crate) fn exact_offset(&self, position: Position) -> Option<i64> {
        let segment = self.by_ledger_id(position.ledger)?;
        let offset = segment.base.checked_add(position.entry)?;
        segment.contains(offset).then_some(offset)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn at(ledger: i64, entry: i64) -> Position {
        Position { ledger, entry }
    }

    /// Ledgers 3 with three entries, 5 with two, 9 open.
    fn three() -> LedgerSpans {
        let closed = [LedgerSpan::closed(3, 0, 3, 30, 1), LedgerSpan::closed(5, 3, 2, 20, 2)];
        let all = closed.into_iter().chain([LedgerSpan::open(9, 5)]);
        LedgerSpans::new(all.map(Arc::new))
    }

    #[test]
    fn offsets_and_positions_are_each_others() {
        let segments = three();
        let entries = [at(3, 0), at(3, 1), at(3, 2), at(5, 0), at(5, 1), at(9, 0), at(9, 1)];
        for (offset, position) in (0..).zip(entries) {
            assert_eq!(segments.span_at(offset).position(offset), position);
            assert_eq!(
                (segments.offset_at_or_after(position), segments.exact_offset(position)),
                (offset, Some(offset))
            );
        }
    }

    /// What is not there is the next that is: before the first, past the end of a ledger, in a ledger that is gone.
    #[test]
    fn a_position_that_is_not_there_is_the_next_one() {
        let segments = three();
        for (position, offset) in [
            (Position::EARLIEST, 0),
            (at(3, -1), 0),
            (at(3, 3), 3),
            (at(4, 17), 3),
            (at(5, i64::MAX), 5),
            (at(7, 0), 5),
        ] {
            assert_eq!(segments.offset_at_or_after(position), offset, "{position}");
            assert_eq!(segments.exact_offset(position), None, "{position}");
        }
        assert_eq!(segments.offset_at_or_after(Position::LATEST), i64::MAX);
    }

    #[test]
    fn an_empty_ledger_goes_when_the_next_comes_and_the_last_one_stays() {
        let mut segments = three();
        segments.last().close(5, 7);
        let gone = segments.push(Arc::new(LedgerSpan::open(10, 5)));
        assert_eq!(gone.map(|segment| segment.ledger), Some(9));
        assert_eq!(segments.span_at(5).ledger, 10);
        assert_eq!(segments.remove_oldest(7).len(), 2);
        assert_eq!((segments.len(), segments.first().ledger), (1, 10));
    }
}
