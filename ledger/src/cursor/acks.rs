//! The set of entries that a cursor has acknowledged.
//!
//! All entries before `first_unacked` are acknowledged. Individual acknowledgements after it are stored in
//! *chunks*, each covering up to 2³² entries of one ledger. A chunk is compact for both sparse and
//! consecutive entries. A partially acknowledged batch entry has an *ack set*, with one bit set for each
//! unacknowledged message.

use std::collections::{BTreeMap, VecDeque};

use folio_log::storage::Position;
use roaring::RoaringBitmap;

use super::entry_set::EntrySet;
use crate::managed::LedgerSpan;

/// Acknowledged entries: all those before `first_unacked`, and individual ones after it.
///
/// # Memory
/// Individual acknowledgements take two bytes each, or one bit per entry in the range that they span,
/// whichever is less. Each ledger adds up to 8 KiB.
#[derive(Clone, Debug)]
pub(crate) struct Acks {
    /// The offset of the first unacknowledged entry.
    first_unacked: i64,
    /// The number of acknowledged entries after `first_unacked`.
    individual_count: u64,
    /// An exclusive upper bound on the individually acknowledged offsets.
    acked_end: i64,
    /// The individual acknowledgements, in offset order.
    chunks: VecDeque<AckChunk>,
    /// The partially acknowledged batch entries, by offset.
    partial_batches: BTreeMap<i64, BatchAck>,
    /// The total length of the ack sets in `partial_batches`.
    ack_set_words: usize,
}

/// A partially acknowledged batch entry.
#[derive(Clone, Debug)]
pub(crate) struct BatchAck {
    pub(crate) position: Position,
    /// One bit per message. A set bit means unacknowledged.
    pub(crate) ack_set: Box<[u64]>,
}

/// The individual acknowledgements in a range of up to 2³² entries of one ledger.
#[derive(Clone, Debug)]
pub(crate) struct AckChunk {
    pub(crate) ledger: i64,
    /// The upper 32 bits of the entry IDs in this chunk.
    pub(crate) high_bits: u32,
    /// The offset of the first entry that the chunk covers.
    pub(crate) base: i64,
    pub(crate) acked: EntrySet,
}

/// Positions that belong to one chunk, in any order and possibly repeated.
#[derive(Clone, Copy)]
pub(crate) struct AckGroup<'a> {
    positions: &'a [Position],
    pub(crate) min: Position,
    pub(crate) max: Position,
    /// Whether each position directly follows the previous one.
    is_consecutive: bool,
}

impl<'a> AckGroup<'a> {
    /// Removes and returns the longest group at the start of `positions`, or `None` if there are none.
    #[inline]
    pub(crate) fn take_first(positions: &mut &'a [Position]) -> Option<Self> {
        let first = *positions.first()?;
        let mut min = first;
        let mut max = first;
        let mut expected = first.entry;
        let mut mismatch = 0;

        let len = positions.iter().position(|&Position { ledger, entry }| {
            if ledger != first.ledger || (entry ^ first.entry) >> 32 != 0 {
                return true;
            }
            min.entry = min.entry.min(entry);
            max.entry = max.entry.max(entry);
            mismatch |= entry ^ expected;
            expected = expected.wrapping_add(1);
            false
        });

        let positions = positions.split_off(..len.unwrap_or(positions.len()))?;
        Some(Self { positions, min, max, is_consecutive: mismatch == 0 })
    }

    /// Splits `positions` into groups.
    pub(crate) fn split(mut positions: &'a [Position]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || Self::take_first(&mut positions))
    }
}

impl Acks {
    /// Creates a set in which exactly the entries before `first` are acknowledged.
    pub(crate) fn new(first: i64) -> Self {
        Self {
            first_unacked: first,
            individual_count: 0,
            acked_end: first,
            chunks: VecDeque::new(),
            partial_batches: BTreeMap::new(),
            ack_set_words: 0,
        }
    }

    /// Returns the offset of the first unacknowledged entry.
    pub(crate) fn first_unacked(&self) -> i64 {
        self.first_unacked
    }

    /// Returns the number of acknowledged entries after the first unacknowledged one.
    pub(crate) fn individual_count(&self) -> u64 {
        self.individual_count
    }

    /// Returns an offset at and after which no entry is acknowledged.
    pub(crate) fn acked_end(&self) -> i64 {
        self.acked_end.max(self.first_unacked)
    }

    /// Acknowledges an entry of `span`. Returns `false` if it was already acknowledged.
    pub(crate) fn ack(&mut self, offset: i64, span: &LedgerSpan) -> bool {
        if offset < self.first_unacked {
            return false;
        }

        if !self.partial_batches.is_empty() {
            self.remove_ack_set(offset);
        }
        if offset == self.first_unacked {
            self.first_unacked += 1;
            self.advance_first_unacked();
            return true;
        }

        let (high_bits, low) = split_entry_id(offset - span.base);
        let first_unacked = self.first_unacked;
        let chunk = self.get_or_insert_chunk(span.ledger, high_bits, span.base);
        let min_hint = u32::try_from((first_unacked - chunk.base).max(0)).unwrap_or(low);
        let is_new = chunk.acked.insert(low, min_hint);

        self.individual_count += u64::from(is_new);
        self.acked_end = self.acked_end.max(offset + 1);
        is_new
    }

    /// Acknowledges a group of entries of `span`. Returns the number newly acknowledged.
    pub(crate) fn ack_group(&mut self, group: &AckGroup<'_>, span: &LedgerSpan) -> u64 {
        let first = span.base + group.min.entry;
        let end = span.base + group.max.entry + 1;
        let first_unacked = self.first_unacked;
        // Such a group leaves no gap before `end`, so it amounts to a cumulative acknowledgement.
        if end <= first_unacked || first <= first_unacked && group.is_consecutive {
            return self.ack_before(end);
        }

        if !self.partial_batches.is_empty() {
            for position in group.positions {
                self.remove_ack_set(span.base + position.entry);
            }
        }

        let chunk = self.get_or_insert_chunk(span.ledger, split_entry_id(group.min.entry).0, span.base);
        let (_, min) = split_entry_id((first_unacked - chunk.base).max(0));
        let entries = group.positions.iter().map(|position| split_entry_id(position.entry).1);
        let added = chunk.acked.insert_all(entries.filter(|entry| *entry >= min), min);

        self.individual_count += added;
        self.acked_end = self.acked_end.max(end);
        if first <= first_unacked {
            self.advance_first_unacked();
        }
        added
    }

    /// Acknowledges all entries before `end`. Returns the number newly acknowledged.
    pub(crate) fn ack_before(&mut self, end: i64) -> u64 {
        let Ok(count @ 1..) = u64::try_from(end - self.first_unacked) else { return 0 };

        let mut already_acked = 0;
        while let Some(chunk) = self.chunks.front_mut()
            && chunk.base < end
        {
            already_acked += match u32::try_from(end - chunk.base) {
                Ok(low) => chunk.acked.remove_before(low),
                Err(_) => std::mem::take(&mut chunk.acked).len(),
            };
            if !chunk.acked.is_empty() {
                break;
            }
            self.chunks.pop_front();
        }

        while let Some(first) = self.partial_batches.first_entry().filter(|first| *first.key() < end) {
            self.ack_set_words -= first.remove().ack_set.len();
        }

        self.individual_count -= already_acked;
        self.first_unacked = end;
        self.advance_first_unacked();
        count - already_acked
    }

    /// Acknowledges the messages of a batch entry whose bits are clear in `ack_set`.
    ///
    /// Returns `true` if this call made the entry fully acknowledged.
    pub(crate) fn ack_batch_indexes(&mut self, offset: i64, ack_set: &[u64], span: &LedgerSpan) -> bool {
        if self.is_acked(offset) {
            return false;
        }

        let mut merged: Vec<u64> = match self.partial_batches.get(&offset) {
            Some(previous) => previous.ack_set.iter().zip(ack_set).map(|(old, new)| old & new).collect(),
            None => ack_set.to_vec(),
        };
        let words = merged.iter().rposition(|&word| word != 0).map_or(0, |last| last + 1);
        if words == 0 {
            return self.ack(offset, span);
        }

        merged.truncate(words);
        let batch_ack = BatchAck { position: span.position(offset), ack_set: merged.into() };
        self.ack_set_words += words;
        self.ack_set_words -=
            self.partial_batches.insert(offset, batch_ack).map_or(0, |old| old.ack_set.len());
        false
    }

    fn remove_ack_set(&mut self, offset: i64) {
        self.ack_set_words -= self.partial_batches.remove(&offset).map_or(0, |old| old.ack_set.len());
    }

    /// Returns the total size of the ack sets.
    pub(crate) fn ack_set_bytes(&self) -> usize {
        self.ack_set_words * size_of::<u64>()
    }

    /// Returns the ack set of an entry, or `None` if the entry is not partially acknowledged.
    pub(crate) fn ack_set(&self, offset: i64) -> Option<&[u64]> {
        self.partial_batches.get(&offset).map(|batch_ack| &*batch_ack.ack_set)
    }

    /// Returns `true` if the entry is fully acknowledged.
    pub(crate) fn is_acked(&self, offset: i64) -> bool {
        offset < self.first_unacked || self.acked_run_end(offset) > offset
    }

    /// Returns the offset of the first unacknowledged entry at or after `offset`.
    pub(crate) fn next_unacked(&self, offset: i64) -> i64 {
        self.acked_run_end(offset.max(self.first_unacked))
    }

    /// Returns the offset reached by skipping `count` unacknowledged entries, starting at `offset`.
    pub(crate) fn offset_after_unacked(&self, offset: i64, count: u64) -> i64 {
        let mut offset = offset.max(self.first_unacked);
        let mut count = i64::try_from(count).unwrap_or(i64::MAX);

        for chunk in &self.chunks {
            let low = u32::try_from((offset - chunk.base).max(0)).unwrap_or(u32::MAX);
            for run in chunk.acked.runs(low) {
                let first = chunk.base + i64::from(*run.start());
                let last = chunk.base + i64::from(*run.end());
                if first >= offset.saturating_add(count) {
                    return offset + count;
                }
                count -= (first - offset).max(0);
                offset = offset.max(last + 1);
            }
        }

        offset.saturating_add(count)
    }

    /// Returns the number of unacknowledged entries before the offset `end`.
    pub(crate) fn unacked_before(&self, end: i64) -> u64 {
        let mut unacked = end - self.first_unacked;
        for chunk in &self.chunks {
            for run in chunk.acked.runs(0) {
                let first = chunk.base + i64::from(*run.start());
                if first >= end {
                    break;
                }
                let run_end = chunk.base + i64::from(*run.end()) + 1;
                unacked -= run_end.min(end) - first;
            }
        }
        u64::try_from(unacked).unwrap_or(0)
    }

    /// Returns a flag for each of the `count` entries from `first`, which is `true` if it is unacknowledged.
    pub(crate) fn unacked_mask(&self, first: i64, count: usize) -> Vec<bool> {
        let mut mask = vec![true; count];
        let index_of = |offset: i64| usize::try_from(offset - first).unwrap_or(0).min(count);
        mask[..index_of(self.first_unacked)].fill(false);

        let next_chunk = self.chunks.partition_point(|chunk| chunk.base <= first);
        for chunk in self.chunks.range(next_chunk.saturating_sub(1)..) {
            let Ok(low) = u32::try_from((first - chunk.base).max(0)) else { continue };
            for run in chunk.acked.runs(low) {
                let begin = index_of(chunk.base + i64::from(*run.start()));
                let end = index_of(chunk.base + i64::from(*run.end()));
                if begin == count {
                    return mask;
                }
                mask[begin..count.min(end + 1)].fill(false);
            }
        }
        mask
    }

    /// Returns the exclusive end of the individually acknowledged run at `offset`, or `offset` if there is
    /// none.
    fn acked_run_end(&self, mut offset: i64) -> i64 {
        let next_chunk = self.chunks.partition_point(|chunk| chunk.base <= offset);
        for chunk in self.chunks.range(next_chunk.saturating_sub(1)..) {
            let Ok(low) = u32::try_from(offset - chunk.base) else { break };
            match chunk.acked.next_run(low) {
                Some(run) if *run.start() == low => offset = chunk.base + i64::from(*run.end()) + 1,
                _ => break,
            }
        }
        offset
    }

    /// Advances `first_unacked` past consecutive individual acknowledgements and removes them from the
    /// chunks.
    fn advance_first_unacked(&mut self) {
        while self.individual_count > 0 {
            let Some(chunk) = self.chunks.front_mut() else { return };
            let Ok(low) = u32::try_from(self.first_unacked - chunk.base) else { return };
            match chunk.acked.next_run(low) {
                Some(run) if *run.start() == low => {
                    self.first_unacked = chunk.base + i64::from(*run.end()) + 1;
                    self.individual_count -= match run.end().checked_add(1) {
                        Some(end) => chunk.acked.remove_before(end),
                        None => std::mem::take(&mut chunk.acked).len(),
                    };
                }
                _ => return,
            }
            if chunk.acked.is_empty() {
                self.chunks.pop_front();
            }
        }
    }

    /// Returns the chunk for `high_bits` of the ledger that starts at offset `base`, creating it if needed.
    fn get_or_insert_chunk(&mut self, ledger: i64, high_bits: u32, base: i64) -> &mut AckChunk {
        let base = base + (i64::from(high_bits) << 32);
        // Most acknowledgements fall into the last chunk.
        let index = match self.chunks.back() {
            Some(last) if last.base == base => self.chunks.len() - 1,
            _ => self.chunks.partition_point(|chunk| chunk.base < base),
        };

        if self.chunks.get(index).is_none_or(|chunk| chunk.base != base) {
            self.chunks.insert(index, AckChunk { ledger, high_bits, base, acked: EntrySet::default() });
        }
        &mut self.chunks[index]
    }

    /// Returns the chunks in offset order.
    #[cfg(all(test, not(any(loom, shuttle, tsan))))]
    fn chunks(&self) -> impl ExactSizeIterator<Item = &AckChunk> {
        self.chunks.iter()
    }

    /// Returns the chunks in offset order, each with the batch acknowledgements up to the next chunk.
    ///
    /// If there are no chunks, yields an empty one with all batch acknowledgements.
    pub(crate) fn into_chunks(self) -> impl Iterator<Item = (AckChunk, BTreeMap<i64, BatchAck>)> {
        let Self { first_unacked, mut chunks, mut partial_batches, .. } = self;
        if chunks.is_empty() {
            chunks.push_back(AckChunk {
                ledger: 0,
                high_bits: 0,
                base: first_unacked,
                acked: EntrySet::default(),
            });
        }

        let ends: Vec<_> = chunks.iter().skip(1).map(|chunk| chunk.base).chain([i64::MAX]).collect();
        chunks.into_iter().zip(ends).map(move |(chunk, end)| {
            let rest = partial_batches.split_off(&end);
            (chunk, std::mem::replace(&mut partial_batches, rest))
        })
    }

    /// Returns the partially acknowledged entries in offset order.
    pub(crate) fn batch_acks(&self) -> impl ExactSizeIterator<Item = &BatchAck> {
        self.partial_batches.values()
    }

    /// Merges a persisted chunk, ignoring entries that are outside `span` or at or after offset `end`.
    pub(crate) fn restore(&mut self, span: &LedgerSpan, end: i64, high_bits: u32, mut stored: RoaringBitmap) {
        let base = span.base + (i64::from(high_bits) << 32);
        let end = end.min(span.end());

        if let Ok(low) = u32::try_from(end - base) {
            stored.remove_range(low..);
        } else if end < base {
            return;
        }
        match u32::try_from(self.first_unacked - base) {
            Ok(low) => {
                stored.remove_range(..low);
            }
            Err(_) if self.first_unacked > base => return,
            Err(_) => {}
        }

        if !stored.is_empty() {
            let chunk = self.get_or_insert_chunk(span.ledger, high_bits, span.base);
            let bitmap = chunk.acked.flush_to_bitmap();
            let previous = bitmap.len();
            *bitmap |= stored;
            let added = bitmap.len() - previous;
            let last = bitmap.max().map_or(0, i64::from);

            self.acked_end = self.acked_end.max(base + last + 1);
            self.individual_count += added;
            self.advance_first_unacked();
        }
    }
}

/// Splits an entry ID into its upper and lower 32 bits.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "splits a non-negative value into its two halves"
)]
fn split_entry_id(entry: i64) -> (u32, u32) {
    ((entry >> 32) as u32, entry as u32)
}

// Skipped under ThreadSanitizer: the tests are single-threaded, and it cannot see the lock on the state that
// `proptest` shares between tests.
#[cfg(all(test, not(any(loom, shuttle, tsan))))]
mod tests;
