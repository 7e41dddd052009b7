//! Benchmarks of tail inserts while another thread caches entries for a lagging reader.
//!
//! - The *tail* thread keeps 10,000 entries of ledger 2 cached. One operation inserts the next entry through
//!   a long-lived writer. Every 100 operations, it trims the oldest entries and drains the removal queue.
//! - The *run* thread works on ledger 1. One operation inserts 100 consecutive entries through a new writer,
//!   starting at a random ID below 49,900, and removes them.
//!
//! Both threads run for a fixed time and report their own CPU time.
//!
//! The two cases share a trial: whichever comes first in a round runs it and saves the other's sample.

use std::cell::Cell;
use std::hint::black_box;
use std::rc::Rc;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use super::entry::{Cut, Run, empty};
use super::ours::{InSlot, OURS};
use super::peer::{PEER, Peer};
use super::tested::{Options, Tested};
use crate::fixtures::Random;
use crate::runner::{Block, Case, Effort, Sample, ThreadMark};

const TAIL_LEDGER: i64 = 2;
const RUN_LEDGER: i64 = 1;
const CACHED: i64 = 10_000;
const EVERY: i64 = 100;
const COUNT: i64 = 100;

/// Inserts at the tail.
struct TailWriter<'a, C: Tested> {
    cache: &'a C,
    writer: C::Writer,
    data: Bytes,
    next: i64,
}

impl<'a, C: Tested> TailWriter<'a, C> {
    fn open(cache: &'a C) -> Self {
        let mut tail = Self { cache, writer: cache.writer(), data: empty(), next: 0 };
        for _ in 0..CACHED {
            tail.insert();
        }
        tail
    }

    #[inline]
    fn insert(&mut self) {
        let position = (TAIL_LEDGER, self.next);
        let value = C::value(position, black_box(&self.data));
        self.cache.insert(&mut self.writer, position, value, 0, 1);
        self.next += 1;
    }

    /// Inserts 100 entries, then trims the oldest 100 and drains them from the removal queue.
    #[inline]
    fn hundred(&mut self) {
        for _ in 0..EVERY {
            self.insert();
        }
        let end = self.next - CACHED;
        let found = Run { first: (TAIL_LEDGER, end - EVERY), count: EVERY };
        self.cache.remove(&Cut { range: (TAIL_LEDGER, 0)..(TAIL_LEDGER, end), found });
        self.cache.evict_before(0, 1);
    }
}

/// Inserts and removes runs of consecutive entries.
struct RunWriter<'a, C: Tested> {
    cache: &'a C,
    data: Bytes,
    random: Random,
}

impl<'a, C: Tested> RunWriter<'a, C> {
    fn open(cache: &'a C) -> Self {
        Self { cache, data: empty(), random: Random::new(2) }
    }

    #[inline]
    fn run(&mut self) {
        let first = (RUN_LEDGER, self.random.below(49_900).cast_signed());
        let run = Run { first, count: COUNT };
        let mut writer = self.cache.writer();
        for position in run.positions() {
            let value = C::value(position, black_box(&self.data));
            self.cache.insert(&mut writer, position, value, 0, 1);
        }
        self.cache.remove(&Cut::run(run));
    }
}

/// Runs both writers concurrently for `time`. Returns the tail sample and the run sample.
fn together<C: Tested>(time: Duration) -> (Sample, Sample) {
    let cache = C::open(Options::default());
    let (start_line, over) = (Barrier::new(3), AtomicBool::new(false));
    let mut tail = TailWriter::open(&cache);
    let mut runs = RunWriter::open(&cache);
    // Relaxed: the stop flag publishes no data.
    let is_over = || over.load(Ordering::Relaxed);
    thread::scope(|scope| {
        let tail = scope.spawn(|| {
            start_line.wait();
            let start = ThreadMark::now();
            let mut operations = 0;
            while operations == 0 || !is_over() {
                tail.hundred();
                operations += EVERY.unsigned_abs();
            }
            start.elapsed().sample(operations)
        });
        let runs = scope.spawn(|| {
            start_line.wait();
            let start = ThreadMark::now();
            let mut operations = 0;
            while operations == 0 || !is_over() {
                runs.run();
                operations += 1;
            }
            start.elapsed().sample(operations)
        });
        start_line.wait();
        thread::sleep(time);
        // Relaxed: the stop flag publishes no data.
        over.store(true, Ordering::Relaxed);
        (tail.join().expect("the tail writer panicked"), runs.join().expect("the run writer panicked"))
    })
}

fn time(effort: Effort) -> Duration {
    effort.pick(Duration::from_millis(60), Duration::from_millis(2))
}

/// A sample that one case of a pair has saved for the other.
type Left = Rc<Cell<Option<Sample>>>;

/// Returns the tail case and the run case, which share their trials.
fn pair<C: Tested>(name: &'static str) -> (Case, Case) {
    let (for_tail, for_run) = (Left::default(), Left::default());
    let case = |own: &Left, other: &Left, pick: fn((Sample, Sample)) -> (Sample, Sample)| {
        let (own, other) = (Rc::clone(own), Rc::clone(other));
        Case::new(name, move |effort| {
            own.take().unwrap_or_else(|| {
                let (mine, theirs) = pick(together::<C>(time(effort)));
                other.set(Some(theirs));
                mine
            })
        })
    };
    let tail = case(&for_tail, &for_run, |both| both);
    let run = case(&for_run, &for_tail, |(tail, run)| (run, tail));
    (tail, run)
}

pub(super) fn blocks() -> [Block; 2] {
    let (our_tail, our_run) = pair::<InSlot>(OURS);
    let (peer_tail, peer_run) = pair::<Peer>(PEER);
    [
        Block::new("catch-up: tail", vec![our_tail, peer_tail]),
        Block::new("catch-up: run of 100", vec![our_run, peer_run]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::Metric;

    #[test]
    fn paired_cases_share_a_trial_in_either_order() {
        let (mut tail, mut run) = pair::<Peer>(PEER);
        for _ in 0..2 {
            let (one, other) = (tail.trial(Effort::Smoke), run.trial(Effort::Smoke));
            assert!(one.get(Metric::Cpu) < other.get(Metric::Cpu), "a run should cost more than one insert");
            let (other, one) = (run.trial(Effort::Smoke), tail.trial(Effort::Smoke));
            assert!(one.get(Metric::Cpu) < other.get(Metric::Cpu), "a run should cost more than one insert");
        }
    }

    #[test]
    fn runs_leave_no_entries_and_the_tail_keeps_its_window() {
        let cache = Peer::open(Options::default());
        let mut tail = TailWriter::open(&cache);
        let mut runs = RunWriter::open(&cache);
        for _ in 0..30 {
            tail.hundred();
            runs.run();
        }

        let cached = |ledger| (0..50_000).filter(|&id| cache.get((ledger, id)).is_some()).collect::<Vec<_>>();
        assert!(cached(RUN_LEDGER).is_empty());
        assert!(cached(TAIL_LEDGER).into_iter().eq(3_000..13_000));
    }
}
