//! Which entries a cursor has deleted.
//!
//! All before the mark are. Those behind it are in *chunks*, one for each ledger that has some, or more for a ledger of more than 2³² entries: each a set
//! in which few entries far apart cost as little as many that follow each other. Of an entry that carries a batch of messages, a part may be
//! deleted: then the messages that are left are kept, a bit each.

use std::collections::{BTreeMap, VecDeque};

use roaring::RoaringBitmap;

use super::entry_set::EntrySet;
use crate::managed::LedgerSpan;
use crate::position::Position;

/// Deleted entries: all below the mark, and single ones above it.
///
/// # Memory
/// Two bytes for a deleted entry above the mark, or a bit for each entry between, whichever is less; and up to 8 KiB for each ledger.
#[derive(Clone, Debug)]
pub(crate) struct Acks {
    /// The offset of the first entry that is not deleted.
    first_unacked: i64,
    /// How many entries behind that one are deleted.
    individual_count: u64,
    /// None from here on is deleted.
    acked_end: i64,
    /// Those, in order.
    chunks: VecDeque<AckChunk>,
    /// By offset, entries of which some messages are deleted.
    batch_acks: BTreeMap<i64, BatchAck>,
}

/// An entry of which some messages are deleted.
#[derive(Clone, Debug)]
pub(crate) struct BatchAck {
    pub(crate) position: Position,
    /// A bit for each message that is left.
    pub(crate) ack_set: Box<[u64]>,
}

/// The deleted entries of one ledger.
#[derive(Clone, Debug)]
pub(crate) struct AckChunk {
    pub(crate) ledger: i64,
    /// Which 2³² entries of it, from 0 on.
    pub(crate) high_bits: u32,
    /// The offset of the first entry that may be in it.
    pub(crate) base: i64,
    pub(crate) acked: EntrySet,
}

impl Acks {
    /// All entries before this one are deleted.
    pub(crate) fn new(first: i64) -> Self {
        Self {
            first_unacked: first,
            individual_count: 0,
            acked_end: first,
            chunks: VecDeque::new(),
            batch_acks: BTreeMap::new(),
        }
    }

    /// The offset of the first entry that is not deleted.
    pub(crate) fn first_unacked(&self) -> i64 {
        self.first_unacked
    }

    /// How many entries behind that one are deleted.
    pub(crate) fn individual_count(&self) -> u64 {
        self.individual_count
    }

    /// The offset from which on no entry is deleted.
    pub(crate) fn acked_end(&self) -> i64 {
        self.acked_end.max(self.first_unacked)
    }

    /// Deletes an entry of this ledger; whether it was not before.
    pub(crate) fn ack(&mut self, offset: i64, segment: &LedgerSpan) -> bool {
        if offset < self.first_unacked {
            return false;
        }
        if !self.batch_acks.is_empty() {
            self.batch_acks.remove(&offset);
        }
        if offset == self.first_unacked {
            self.first_unacked += 1;
            self.advance_first_unacked();
            return true;
        }
        let (high, low) = split_entry_id(offset - segment.base);
        let first_left = self.first_unacked;
        let chunk = self.get_or_insert_chunk(segment.ledger, high, segment.base);
        let least = u32::try_from((first_left - chunk.base).max(0)).unwrap_or(low);
        let fresh = chunk.acked.insert(low, least);
        self.individual_count += u64::from(fresh);
        self.acked_end = self.acked_end.max(offset + 1);
        fresh
    }

    /// Deletes so many entries of this ledger from one on; how many were not before.
    pub(crate) fn ack_range(&mut self, first: i64, count: usize, segment: &LedgerSpan) -> u64 {
        let end = first.saturating_add(i64::try_from(count).unwrap_or(i64::MAX));
        if first <= self.first_unacked {
            return self.ack_before(end);
        }
        (first..end).map(|offset| u64::from(self.ack(offset, segment))).sum()
    }

    /// Deletes all entries before this one; how many were not before.
    pub(crate) fn ack_before(&mut self, end: i64) -> u64 {
        let Ok(count @ 1..) = u64::try_from(end - self.first_unacked) else { return 0 };
        let mut before = 0;
        while let Some(chunk) = self.chunks.front_mut()
            && chunk.base < end
        {
            before += match u32::try_from(end - chunk.base) {
                Ok(low) => chunk.acked.remove_before(low),
                Err(_) => std::mem::take(&mut chunk.acked).len(),
            };
            if !chunk.acked.is_empty() {
                break;
            }
            self.chunks.pop_front();
        }
        self.batch_acks = self.batch_acks.split_off(&end);
        self.individual_count -= before;
        self.first_unacked = end;
        self.advance_first_unacked();
        count - before
    }

    /// Deletes messages of an entry, a bit each for those that are `left`; whether there are none, so that the entry is deleted.
    pub(crate) fn ack_batch_indexes(&mut self, offset: i64, left: &[u64], segment: &LedgerSpan) -> bool {
        if self.is_acked(offset) {
            return false;
        }
        let mut both: Vec<u64> = match self.batch_acks.get(&offset) {
            Some(before) => before.ack_set.iter().zip(left).map(|(before, left)| before & left).collect(),
            None => left.to_vec(),
        };
        let words = both.iter().rposition(|&word| word != 0).map_or(0, |last| last + 1);
        if words == 0 {
            return self.ack(offset, segment);
        }
        both.truncate(words);
        self.batch_acks.insert(offset, BatchAck { position: segment.position(offset), ack_set: both.into() });
        false
    }

    /// The messages that are left of an entry, a bit each, if some of it are deleted.
    pub(crate) fn ack_set(&self, offset: i64) -> Option<&[u64]> {
        self.batch_acks.get(&offset).map(|part| &*part.ack_set)
    }

    /// Whether an entry is deleted.
    pub(crate) fn is_acked(&self, offset: i64) -> bool {
        offset < self.first_unacked || self.acked_run_end(offset) > offset
    }

    /// The first entry from this one on that is not deleted.
    pub(crate) fn next_unacked(&self, offset: i64) -> i64 {
        self.acked_run_end(offset.max(self.first_unacked))
    }

    /// The entry behind so many from this one on that are not deleted.
    pub(crate) fn offset_after_unacked(&self, offset: i64, count: u64) -> i64 {
        let (mut offset, mut count) =
            (offset.max(self.first_unacked), i64::try_from(count).unwrap_or(i64::MAX));
        for chunk in &self.chunks {
            let low = u32::try_from((offset - chunk.base).max(0)).unwrap_or(u32::MAX);
            for run in chunk.acked.runs(low) {
                let (first, last) =
                    (chunk.base + i64::from(*run.start()), chunk.base + i64::from(*run.end()));
                if first >= offset.saturating_add(count) {
                    return offset + count;
                }
                count -= (first - offset).max(0);
                offset = offset.max(last + 1);
            }
        }
        offset.saturating_add(count)
    }

    /// Which of so many entries from this one on are not deleted.
    pub(crate) fn unacked_mask(&self, first: i64, count: usize) -> Vec<bool> {
        let mut left = vec![true; count];
        let at = |offset: i64| usize::try_from(offset - first).unwrap_or(0).min(count);
        left[..at(self.first_unacked)].fill(false);
        let behind = self.chunks.partition_point(|chunk| chunk.base <= first);
        for chunk in self.chunks.range(behind.saturating_sub(1)..) {
            let Ok(low) = u32::try_from((first - chunk.base).max(0)) else { continue };
            for run in chunk.acked.runs(low) {
                let [begin, end] = [*run.start(), *run.end()].map(|low| at(chunk.base + i64::from(low)));
                if begin == count {
                    return left;
                }
                left[begin..count.min(end + 1)].fill(false);
            }
        }
        left
    }

    /// Behind the deleted entries that begin with this one.
    fn acked_run_end(&self, mut offset: i64) -> i64 {
        let behind = self.chunks.partition_point(|chunk| chunk.base <= offset);
        for chunk in self.chunks.range(behind.saturating_sub(1)..) {
            let Ok(low) = u32::try_from(offset - chunk.base) else { break };
            match chunk.acked.next_run(low) {
                Some(run) if *run.start() == low => offset = chunk.base + i64::from(*run.end()) + 1,
                _ => break,
            }
        }
        offset
    }

    /// Moves the mark behind what is deleted from there on.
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

    /// The chunk with these entries of a ledger that begins at `base`.
    fn get_or_insert_chunk(&mut self, ledger: i64, high: u32, base: i64) -> &mut AckChunk {
        let base = base + (i64::from(high) << 32);
        // Most entries go to the last ledger that has some.
        let at = match self.chunks.back() {
            Some(last) if last.base == base => self.chunks.len() - 1,
            _ => self.chunks.partition_point(|chunk| chunk.base < base),
        };
        if self.chunks.get(at).is_none_or(|chunk| chunk.base != base) {
            self.chunks.insert(at, AckChunk { ledger, high_bits: high, base, acked: EntrySet::default() });
        }
        &mut self.chunks[at]
    }

    /// What is deleted behind the mark, in order.
    #[cfg(all(test, not(any(loom, shuttle, tsan))))]
    fn chunks(&self) -> impl ExactSizeIterator<Item = &AckChunk> {
        self.chunks.iter()
    }

    /// What is deleted behind the mark, in order: each chunk with the entries of which a part is, up to the next chunk.
    pub(crate) fn into_chunks(self) -> impl Iterator<Item = (AckChunk, BTreeMap<i64, BatchAck>)> {
        let Self { first_unacked: first_left, mut chunks, batch_acks: mut parts, .. } = self;
        if chunks.is_empty() {
            chunks.push_back(AckChunk {
                ledger: 0,
                high_bits: 0,
                base: first_left,
                acked: EntrySet::default(),
            });
        }
        let ends: Vec<_> = chunks.iter().skip(1).map(|chunk| chunk.base).chain([i64::MAX]).collect();
        chunks.into_iter().zip(ends).map(move |(chunk, end)| {
            let behind = parts.split_off(&end);
            (chunk, std::mem::replace(&mut parts, behind))
        })
    }

    /// The entries of which a part is deleted, in order.
    pub(crate) fn batch_acks(&self) -> impl ExactSizeIterator<Item = &BatchAck> {
        self.batch_acks.values()
    }

    /// Deletes what was deleted of a ledger when it was kept, as far as that has it: it has entries up to `end`.
    pub(crate) fn restore(&mut self, segment: &LedgerSpan, end: i64, high: u32, mut deleted: RoaringBitmap) {
        let base = segment.base + (i64::from(high) << 32);
        let end = end.min(segment.end());
        if let Ok(low) = u32::try_from(end - base) {
            deleted.remove_range(low..);
        } else if end < base {
            return;
        }
        match u32::try_from(self.first_unacked - base) {
            Ok(low) => {
                deleted.remove_range(..low);
            }
            Err(_) if self.first_unacked > base => return,
            Err(_) => {}
        }
        if !deleted.is_empty() {
            let chunk = self.get_or_insert_chunk(segment.ledger, high, segment.base);
            let all = chunk.acked.flush_to_bitmap();
            let before = all.len();
            *all |= deleted;
            let (more, last) = (all.len() - before, all.max().map_or(0, i64::from));
            self.acked_end = self.acked_end.max(base + last + 1);
            self.individual_count += more;
            self.advance_first_unacked();
        }
    }
}

/// Which 2³² entries of a ledger, and which of these.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "both halves are wanted, of a number that is not negative"
)]
fn split_entry_id(entry: i64) -> (u32, u32) {
    ((entry >> 32) as u32, entry as u32)
}

// ThreadSanitizer has nothing to see in one thread, and does not see into the lock of what `proptest` shares between tests.
#[cfg(all(test, not(any(loom, shuttle, tsan))))]
mod tests;
