//! Benchmarks of inserts at the tail of a log whose oldest entries are trimmed.
//!
//! One operation creates an entry and inserts it at the next position, with 50,000 entries per ledger. Every
//! 100 operations, a range removal that starts before the first ledger trims the cache to its configured
//! size, and the removed entries are drained from the removal queue. Nothing expires by age.
//!
//! - *Trimmed at every insert* models a caught-up reader: one entry is cached, and each removal covers only
//!   the previous entry.
//! - *Two readers*: every entry expects one read, and two threads follow the tail and mark alternate entries
//!   as read. Only the writer thread is timed.

use std::hint::{black_box, spin_loop};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use bytes::Bytes;
use crossbeam_utils::CachePadded;

use super::entry::{Cut, Run, empty, numbered};
use super::tested::{Make, Options, Tested};
use crate::runner::{Case, Effort, Mark, Sample, ThreadMark, ThreadTime, sample_between};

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
    fn insert(&mut self, cache: &C, expected: u32) {
        let position = numbered(self.total);
        let value = C::value(position, black_box(&self.data));
        cache.insert(&mut self.writer, position, value, expected, 1);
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
    pub(super) fn insert_some(&mut self, cache: &C, expected: u32) {
        for _ in 0..self.setting.every {
            self.insert(cache, expected);
        }
    }

    /// Inserts `operations` entries, trimming periodically. The count is rounded down to whole trim
    /// intervals.
    #[inline]
    pub(super) fn run(&mut self, cache: &C, operations: u64) {
        for _ in 0..operations / self.setting.every {
            self.insert_some(cache, 0);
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
            head.insert_some(&cache, 0);
        }
        head.trim(&cache);
        Self { cache, head }
    }

    fn run(&mut self, operations: u64) {
        self.head.run(&self.cache, operations);
    }
}

/// Returns the number of operations per trial, rounded up to whole trim intervals.
fn whole(setting: Setting, effort: Effort) -> u64 {
    effort.scale(setting.operations).next_multiple_of(setting.every)
}

/// Builds a case of tail inserts.
impl Make for Setting {
    type Made = Case;

    fn make<C: Tested>(&self, name: &'static str) -> Case {
        let setting = *self;
        let mut tail = None;
        Case::new(name, move |effort| {
            let tail: &mut Tail<C> = tail.get_or_insert_with(|| Tail::open(setting));
            let operations = whole(setting, effort);
            tail.run(operations.div_ceil(8).next_multiple_of(setting.every));
            let start = Mark::now();
            tail.run(operations);
            sample_between(start, Mark::now(), operations)
        })
    }
}

/// A reader that marks every other entry as read.
struct Marking<'a, C> {
    cache: &'a C,
    written: &'a AtomicU64,
    over: &'a AtomicBool,
    /// The index of the first entry that this reader has not processed.
    marked: &'a AtomicU64,
    parity: u64,
}

impl<C: Tested> Marking<'_, C> {
    fn run(&self, from: u64) {
        let mut next = from;
        let mut idle = 0_u32;
        // Relaxed: the stop flag publishes no data.
        while !self.over.load(Ordering::Relaxed) {
            // Acquire: pairs with the writer's Release, so the entries before `end` are visible.
            let end = self.written.load(Ordering::Acquire);
            if next == end {
                idle += 1;
                if idle.is_multiple_of(64) {
                    thread::yield_now();
                } else {
                    spin_loop();
                }
                continue;
            }
            (next..end)
                .filter(|number| number % 2 == self.parity)
                .for_each(|number| self.cache.mark_read(numbered(number)));
            next = end;
            // Release: pairs with the writer's Acquire, after which it may remove these entries.
            self.marked.store(next, Ordering::Release);
        }
    }
}

/// Returns a case that inserts entries while two readers mark them as read.
///
/// The writer waits when a reader lags by more than half the cache size, so every entry is marked before it
/// is trimmed. The wait is not timed.
pub(super) fn read_by_two<C: Tested>(name: &'static str, setting: Setting) -> Case {
    let mut tail = None;
    Case::new(name, move |effort| {
        let tail: &mut Tail<C> = tail.get_or_insert_with(|| Tail::open(setting));
        trial_with_readers(tail, whole(setting, effort))
    })
}

fn trial_with_readers<C: Tested>(tail: &mut Tail<C>, operations: u64) -> Sample {
    let Tail { cache, head } = tail;
    let (cache, from, half, every) = (&*cache, head.total, head.setting.cached / 2, head.setting.every);
    let written = CachePadded::new(AtomicU64::new(from));
    let over = AtomicBool::new(false);
    let marked = [(); 2].map(|()| CachePadded::new(AtomicU64::new(from)));
    let start_line = Barrier::new(3);
    thread::scope(|scope| {
        for (parity, marked) in (0..).zip(&marked) {
            let reader = Marking { cache, written: &written, over: &over, marked, parity };
            let start_line = &start_line;
            scope.spawn(move || {
                start_line.wait();
                reader.run(from);
            });
        }
        start_line.wait();
        let mut waited = ThreadTime::default();
        let counted = Mark::now();
        let start = ThreadMark::now();
        for _ in 0..operations / every {
            head.insert_some(cache, 1);
            // Release: publishes the inserts. Pairs with the readers' Acquire.
            written.store(head.total, Ordering::Release);
            head.trim(cache);
            // Acquire: pairs with the readers' Release.
            let is_behind =
                |marked: &CachePadded<AtomicU64>| marked.load(Ordering::Acquire) + half < head.total;
            if marked.iter().any(is_behind) {
                let since = ThreadMark::now();
                while marked.iter().any(is_behind) {
                    thread::yield_now();
                }
                waited = waited.and(since.elapsed());
            }
        }
        let used = start.elapsed().without(waited).sample(operations);
        let counted = sample_between(counted, Mark::now(), operations);
        // Relaxed: the stop flag publishes no data.
        over.store(true, Ordering::Relaxed);
        let counted = counted.iter().filter(|(metric, _)| metric.is_counted());
        counted.fold(used, |sample, (metric, value)| sample.with(metric, value))
    })
}

#[cfg(test)]
mod tests {
    use super::super::peers::{Dash, Skip, Tree};
    use super::*;

    fn check_trimming<C: Tested>() {
        // `Cut::found` cannot span ledgers, so only settings whose trims align with the ledger boundary cross
        // it.
        for (cached, every, operations) in
            [(1_000, 100, 51_300), (1, 100, 700), (63, 100, 700), (1, 1, 51_300)]
        {
            let mut tail = Tail::<C>::open(Setting { cached, every, operations: 0 });
            tail.run(operations);
            let ledgers = 0..=numbered(tail.head.total).0;
            let found = ledgers
                .map(|ledger| tail.cache.owned(Run { first: (ledger, 0), count: 50_000 }).len() as u64);
            assert_eq!(found.sum::<u64>(), cached, "trimmed after {every}");
        }
    }

    #[test]
    fn tail_is_trimmed_to_the_configured_size() {
        check_trimming::<Tree>();
        check_trimming::<Skip>();
        check_trimming::<Dash>();
    }

    #[test]
    fn readers_mark_entries_as_read() {
        let setting = Setting { cached: 1_000, every: 100, operations: 0 };
        let mut tail = Tail::<Tree>::open(setting);
        trial_with_readers(&mut tail, 10_000);
        let run = Run { first: numbered(tail.head.total - 1_000), count: 500 };
        let left = tail.cache.owned(run).iter().filter(|(_, entry)| entry.is_expected()).count();
        assert_eq!(left, 0, "the writer waited for the readers to be at most 500 behind");
    }
}
