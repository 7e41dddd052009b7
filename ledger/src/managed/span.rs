//! Maps between entry positions and offsets in a managed ledger.
//!
//! # Offsets
//! An entry's *offset* is its index counted from the first entry that was stored when the managed ledger was
//! opened. Each ledger covers the offsets `base..end`. These spans are contiguous even if the ledger IDs are
//! not.
//!
//! Cursors, confirmation and trimming use offsets, so a distance is a subtraction and the next entry is
//! `offset + 1`. The public API uses positions.

use std::collections::VecDeque;

use folio_log::storage::Position;
use folio_sync::Arc;
use folio_sync::atomic::{AtomicI64, AtomicU64, Ordering};

use super::sizes::SizeIndex;
use super::times::TimeIndex;

/// The end offset of a ledger that is still open.
const OPEN: i64 = i64::MAX;

/// The offset range, size and close time of one ledger.
#[derive(Debug)]
pub(crate) struct LedgerSpan {
    pub(crate) ledger: i64,
    /// The offset of the ledger's first entry.
    pub(crate) base: i64,
    /// The offset after the ledger's last entry. The writer sets it before it confirms any entry of the next
    /// ledger.
    end: AtomicI64,
    /// The total payload size. Only the writer updates it.
    bytes: AtomicU64,
    /// The close time in milliseconds since the Unix epoch, or 0 while the ledger is open.
    closed_at: AtomicU64,
}

impl LedgerSpan {
    /// Creates the span of an open ledger.
    pub(crate) fn open(ledger: i64, base: i64) -> Self {
        Self {
            ledger,
            base,
            end: AtomicI64::new(OPEN),
            bytes: AtomicU64::new(0),
            closed_at: AtomicU64::new(0),
        }
    }

    /// Creates the span of a closed ledger.
    pub(crate) fn closed(ledger: i64, base: i64, entries: i64, bytes: u64, closed_at: u64) -> Self {
        let span = Self::open(ledger, base);
        span.bytes.store(bytes, Ordering::Relaxed);
        span.close(base + entries, closed_at);
        span
    }

    pub(crate) fn close(&self, end: i64, closed_at: u64) {
        self.closed_at.store(closed_at, Ordering::Relaxed);
        // Relaxed: later entries are confirmed after this store, so a thread that learns of one through an
        // Acquire load of the confirmed offset also sees `end`.
        self.end.store(end, Ordering::Relaxed);
    }

    /// Returns the offset after the ledger's last entry, or `i64::MAX` while it is open.
    #[inline]
    pub(crate) fn end(&self) -> i64 {
        // Relaxed: see `close`.
        self.end.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes(&self) -> u64 {
        // Relaxed: the size publishes no other data.
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        // Relaxed: the size publishes no other data, and only the writer updates it.
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn closed_at(&self) -> u64 {
        // Relaxed: the timestamp publishes no other data.
        self.closed_at.load(Ordering::Relaxed)
    }

    /// Returns `true` if `offset` is in this span. An open span contains every offset from `base` onwards.
    #[inline]
    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.base <= offset && offset < self.end()
    }

    /// Returns the position of `offset`, which must be at least `base`.
    pub(crate) fn position(&self, offset: i64) -> Position {
        Position { ledger: self.ledger, entry: offset - self.base }
    }
}

/// The spans of a managed ledger, oldest first. Never empty.
#[derive(Debug)]
pub(crate) struct LedgerSpans {
    all: VecDeque<Arc<LedgerSpan>>,
    /// The total size of all ledgers but the last, which may still grow.
    bytes_before_last: u64,
    /// Allocated with the first checkpoint, to keep idle managed ledgers small.
    pub(super) sizes: Option<Box<SizeIndex>>,
    pub(super) times: TimeIndex,
}

impl LedgerSpans {
    pub(crate) fn new(spans: impl IntoIterator<Item = Arc<LedgerSpan>>) -> Self {
        let all: VecDeque<_> = spans.into_iter().collect();
        let bytes_before_last = all.iter().rev().skip(1).map(|span| span.bytes()).sum();
        Self { all, bytes_before_last, sizes: None, times: TimeIndex::default() }
    }

    /// Returns the total payload size.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_before_last + self.last().bytes()
    }

    /// Estimates the payload size from offset `first` to `confirmed`, using each ledger's average entry size.
    pub(crate) fn estimate_bytes(&self, first: i64, confirmed: i64) -> u64 {
        let bytes = self.iter().rev().take_while(|span| span.end() > first).map(|span| {
            let end = span.end().min(confirmed);
            let total = u64::try_from(end - span.base).unwrap_or(0);
            let remaining = u64::try_from(end - first.max(span.base)).unwrap_or(0);

            let remaining = u128::from(span.bytes()) * u128::from(remaining);
            remaining
                .checked_div(total.into())
                .and_then(|remaining| u64::try_from(remaining).ok())
                .unwrap_or(0)
        });
        bytes.sum()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<LedgerSpan>> {
        self.all.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn first(&self) -> &Arc<LedgerSpan> {
        self.all.front().expect("a managed ledger always has at least one ledger")
    }

    pub(crate) fn last(&self) -> &Arc<LedgerSpan> {
        self.all.back().expect("a managed ledger always has at least one ledger")
    }

    /// Appends `span`. If the previous last span is empty, removes and returns it.
    pub(crate) fn push(&mut self, span: Arc<LedgerSpan>) -> Option<Arc<LedgerSpan>> {
        let is_empty = self.all.back().is_some_and(|last| last.end() == last.base);
        self.bytes_before_last = self.bytes();
        let removed = if is_empty { self.all.pop_back() } else { None };
        self.all.push_back(span);
        removed
    }

    /// Removes and returns the last span if it is closed, empty and not the only one.
    pub(crate) fn pop_empty_last(&mut self) -> Option<Arc<LedgerSpan>> {
        let is_empty = self.len() > 1 && self.last().end() == self.last().base;
        if !is_empty {
            return None;
        }

        let removed = self.all.pop_back();
        self.bytes_before_last -= self.last().bytes();
        removed
    }

    /// Removes and returns up to `count` of the oldest spans, but never the last span.
    pub(crate) fn remove_oldest(&mut self, count: usize) -> Vec<Arc<LedgerSpan>> {
        let count = count.min(self.all.len() - 1);
        self.bytes_before_last -= self.all.range(..count).map(|span| span.bytes()).sum::<u64>();
        self.all.drain(..count).collect()
    }

    /// Returns the span that contains `offset`, or the nearest span if `offset` is out of range.
    pub(crate) fn span_at(&self, offset: i64) -> &Arc<LedgerSpan> {
        let next_index = self.all.partition_point(|span| span.base <= offset);
        self.all.get(next_index.saturating_sub(1)).unwrap_or_else(|| self.last())
    }

    /// Returns the offset of the first existing or future entry at or after `position`.
    pub(crate) fn offset_at_or_after(&self, position: Position) -> i64 {
        let index = self.all.partition_point(|span| span.ledger < position.ledger);
        match self.all.get(index) {
            Some(span) if span.ledger == position.ledger => {
                span.base.saturating_add(position.entry.max(0)).min(span.end())
            }
            Some(next) => next.base,
            None => self.last().end(),
        }
    }

    /// Returns an offset before which all entries are known to have been stored at or before `cutoff_ms`.
    ///
    /// `confirmed` must have been read under the lock of these spans.
    pub(crate) fn stored_by(&self, cutoff_ms: u64, confirmed: i64) -> i64 {
        let is_old =
            |span: &&Arc<LedgerSpan>| (1..=cutoff_ms).contains(&span.closed_at()) && span.end() != i64::MAX;
        let closed_end = self.iter().take_while(is_old).last().map(|span| span.end());
        let checkpoint = self.sizes.as_ref().and_then(|sizes| sizes.stored_by(cutoff_ms));
        closed_end
            .max(checkpoint)
            .max(self.times.stored_by(cutoff_ms, confirmed))
            .unwrap_or(self.first().base)
    }

    /// Returns a time at or after which the entry at `position` is known to have been stored.
    pub(crate) fn stored_since(&self, position: Position) -> Option<u64> {
        let index = self.all.binary_search_by_key(&position.ledger, |span| span.ledger).ok()?;
        let span = &self.all[index];
        let offset = span.base.saturating_add(position.entry);

        // A repair gives its own time to a ledger whose close time is lost, which then says nothing about the next.
        let previous_close = index.checked_sub(1).map(|previous| self.all[previous].closed_at());
        let previous_close = previous_close.filter(|time| span.closed_at() == 0 || *time < span.closed_at());
        let checkpoint = self.sizes.as_ref().and_then(|sizes| sizes.stored_since(offset));
        previous_close.max(checkpoint).max(self.times.stored_since(offset))
    }

    /// Returns the span with the given ledger ID, if any.
    pub(crate) fn by_ledger_id(&self, ledger: i64) -> Option<&Arc<LedgerSpan>> {
        let index = self.all.binary_search_by_key(&ledger, |span| span.ledger).ok()?;
        self.all.get(index)
    }

    /// Returns `true` if `ledger` is absent but a later ledger exists, meaning that it was trimmed or lost.
    pub(crate) fn is_removed(&self, ledger: i64) -> bool {
        ledger < self.last().ledger && self.by_ledger_id(ledger).is_none()
    }

    /// Returns the offset of `position`, or `None` if no span contains it. The entry need not exist yet.
    pub(crate) fn exact_offset(&self, position: Position) -> Option<i64> {
        let span = self.by_ledger_id(position.ledger)?;
        let offset = span.base.checked_add(position.entry)?;
        span.contains(offset).then_some(offset)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn at(ledger: i64, entry: i64) -> Position {
        Position { ledger, entry }
    }

    /// Returns the spans of ledger 3 (three entries), ledger 5 (two entries) and ledger 9 (open).
    fn three() -> LedgerSpans {
        let closed = [LedgerSpan::closed(3, 0, 3, 30, 1), LedgerSpan::closed(5, 3, 2, 20, 2)];
        let all = closed.into_iter().chain([LedgerSpan::open(9, 5)]);
        LedgerSpans::new(all.map(Arc::new))
    }

    #[test]
    fn offsets_and_positions_convert_both_ways() {
        let spans = three();
        let entries = [at(3, 0), at(3, 1), at(3, 2), at(5, 0), at(5, 1), at(9, 0), at(9, 1)];
        for (offset, position) in (0..).zip(entries) {
            assert_eq!(spans.span_at(offset).position(offset), position);
            assert_eq!(
                (spans.offset_at_or_after(position), spans.exact_offset(position)),
                (offset, Some(offset))
            );
        }
    }

    /// A position before the first entry, past the end of a ledger or in a removed ledger maps to the next
    /// entry.
    #[test]
    fn missing_position_maps_to_the_next_entry() {
        let spans = three();
        for (position, offset) in [
            (Position::EARLIEST, 0),
            (at(3, -1), 0),
            (at(3, 3), 3),
            (at(4, 17), 3),
            (at(5, i64::MAX), 5),
            (at(7, 0), 5),
        ] {
            assert_eq!(spans.offset_at_or_after(position), offset, "{position}");
            assert_eq!(spans.exact_offset(position), None, "{position}");
        }
        assert_eq!(spans.offset_at_or_after(Position::LATEST), i64::MAX);
    }

    #[test]
    fn push_replaces_an_empty_ledger_and_trim_keeps_the_last_one() {
        let mut spans = three();
        spans.last().close(5, 7);
        let removed = spans.push(Arc::new(LedgerSpan::open(10, 5)));
        assert_eq!(removed.map(|span| span.ledger), Some(9));
        assert_eq!(spans.span_at(5).ledger, 10);
        assert_eq!(spans.remove_oldest(7).len(), 2);
        assert_eq!((spans.len(), spans.first().ledger), (1, 10));
    }
}
