//! Benchmarks of inserts at the tail of a log whose oldest entries are trimmed.
//!
//! One operation creates an entry and inserts it at the next position, with 50,000 entries per ledger. Every
//! 100 operations, a range removal that starts before the first ledger trims the cache to its configured
//! size, and the removed entries are drained from the removal queue. Nothing expires by age.
//!
//! *Trimmed at every insert* models a caught-up reader: one entry is cached, and each removal covers only the
//! previous entry.

use std::hint::black_box;

use bytes::Bytes;

use super::entry::{Cut, Run, empty, numbered};
use super::ours::{InSlot, OURS};
use super::peer::{PEER, Peer};
use super::tested::{Options, Tested};
use crate::runner::{Block, Case, Mark, sample_between};

/// Operations per full trial, for `RangeCache` and for the peer.
const OPERATIONS: u64 = 1_000_000;
const PEER_OPERATIONS: u64 = 100_000;

/// The cache size, trim interval and trial length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    /// Entries that are cached after a trim.
    pub(super) cached: u64,
    /// Inserts per trim.
    pub(super) every: u64,
    /// Operations per full trial.
    pub(super) operations: u64,
}

/// The state of the writer that inserts and trims.
pub(super) struct Head<C: Tested> {
    writer: C::Writer,
    data: Bytes,
    /// Entries inserted so far.
    total: u64,
    setting: Setting,
}

impl<C: Tested> Head<C> {
    #[inline]
    fn insert(&mut self, cache: &C) {
        let position = numbered(self.total);
        let value = C::value(position, black_box(&self.data));
        cache.insert(&mut self.writer, position, value, 0, 1);
        self.total += 1;
    }

    /// Trims the cache to its configured size and drains the removed entries from the queue.
    #[inline]
    fn trim(&self, cache: &C) {
        let end = self.total - self.setting.cached;
        let count = self.setting.every.min(end);
        if count == 0 {
            return;
        }
        let found = Run { first: numbered(end - count), count: count.cast_signed() };
        let cut = if self.setting.every == 1 {
            Cut::run(found)
        } else {
            Cut { range: (-1, 0)..numbered(end), found }
        };
        cache.remove(&cut);
        cache.evict_before(0, 1);
    }

    /// Inserts the entries of one trim interval.
    #[inline]
    fn insert_some(&mut self, cache: &C) {
        for _ in 0..self.setting.every {
            self.insert(cache);
        }
    }

    /// Inserts `operations` entries, trimming periodically. The count is rounded down to whole trim
    /// intervals.
    #[inline]
    pub(super) fn run(&mut self, cache: &C, operations: u64) {
        for _ in 0..operations / self.setting.every {
            self.insert_some(cache);
            self.trim(cache);
        }
    }
}

/// A cache and its writer.
pub(super) struct Tail<C: Tested> {
    pub(super) cache: C,
    pub(super) head: Head<C>,
}

impl<C: Tested> Tail<C> {
    /// Creates a cache that holds `setting.cached` entries.
    pub(super) fn open(setting: Setting) -> Self {
        let cache = C::open(Options::default());
        let mut head = Head { writer: cache.writer(), data: empty(), total: 0, setting };
        for _ in 0..setting.cached.div_ceil(setting.every) {
            head.insert_some(&cache);
        }
        head.trim(&cache);
        Self { cache, head }
    }

    fn run(&mut self, operations: u64) {
        self.head.run(&self.cache, operations);
    }
}

pub(super) fn blocks() -> Vec<Block> {
    let with_peer = |name: &str, cached| {
        let ours = Setting { cached, every: 100, operations: OPERATIONS };
        let peer = Setting { operations: PEER_OPERATIONS, ..ours };
        Block::new(name, vec![case::<InSlot>(OURS, ours), case::<Peer>(PEER, peer)])
    };
    let caught_up = Setting { cached: 1, every: 1, operations: OPERATIONS };

    vec![
        with_peer("tail, 1k cached", 1_000),
        with_peer("tail, 100k cached", 100_000),
        Block::new("tail, trimmed at every insert", vec![case::<InSlot>(OURS, caught_up)]),
    ]
}

fn case<C: Tested>(name: &str, setting: Setting) -> Case {
    let mut tail = None;
    Case::new(name, move |effort| {
        let tail: &mut Tail<C> = tail.get_or_insert_with(|| Tail::open(setting));
        let operations = effort.scale(setting.operations).next_multiple_of(setting.every);
        tail.run(operations.div_ceil(8).next_multiple_of(setting.every));

        let start = Mark::now();
        tail.run(operations);
        sample_between(start, Mark::now(), operations)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_trimming<C: Tested>() {
        for (cached, every) in [(1_000, 100), (1, 1)] {
            let mut tail = Tail::<C>::open(Setting { cached, every, operations: 0 });
            tail.run(51_300);

            let total = tail.head.total;
            let found = (0..total).filter(|&number| tail.cache.get(numbered(number)).is_some());
            assert!(found.eq(total - cached..total), "trimmed after {every}");
        }
    }

    #[test]
    fn tail_is_trimmed_to_the_configured_size() {
        check_trimming::<InSlot>();
        check_trimming::<Peer>();
    }
}
