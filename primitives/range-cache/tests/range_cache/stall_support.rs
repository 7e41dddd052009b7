//! Helpers that stall one thread at a pause point and check that other threads still make progress.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

use std::thread;

use folio_range_cache::{EvictError, Position, Reason};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::time::Instant;
use folio_test_support::quick_or_long;

use crate::common::{Fixture, at, options, rejection, run_threads};

/// The rounds per unstalled thread in a long run. Two threads at three positions each insert and remove about
/// 10,000 entries.
const ROUNDS: usize = 1_700;

/// The position that the stalled thread operates on.
pub(crate) const POSITION: Position = (1, 0);

/// Creates a fixture with enough capacity for a stall test.
pub(crate) fn fixture() -> Fixture {
    Fixture::with(options(0, false), 6 * ROUNDS + 1_000)
}

/// Runs `operation` on a thread that stalls at `step`.
///
/// During the stall, checks that other threads make progress, and then runs `while_stalled`. Finally resumes
/// the thread and checks for leaks.
#[track_caller]
pub(crate) fn run_stalled(
    step: &'static str,
    when: When,
    fixture: Fixture,
    operation: impl FnOnce(&Fixture) + Send,
    while_stalled: impl FnOnce(&Fixture),
) {
    run_stalled_after(None, step, when, fixture, operation, while_stalled);
}

/// Like [`run_stalled`], but ignores `step` until the thread has passed the `earlier` one.
#[track_caller]
pub(crate) fn run_stalled_after(
    earlier: Option<&'static str>,
    step: &'static str,
    when: When,
    fixture: Fixture,
    operation: impl FnOnce(&Fixture) + Send,
    while_stalled: impl FnOnce(&Fixture),
) {
    let earlier = earlier.map(|earlier| Stop::new(earlier, When::After));
    let pause = earlier.as_ref().map_or_else(|| Stop::new(step, when), |earlier| earlier.then(step, when));
    let shared = &fixture;

    thread::scope(|scope| {
        let thread = scope.spawn(|| earlier.as_ref().unwrap_or(&pause).run(|| operation(shared)));
        if let Some(earlier) = &earlier {
            drop(earlier.stopped());
        }

        let stopped = pause.stopped();
        assert_others_make_progress(shared);
        while_stalled(shared);
        assert!(!thread.is_finished(), "the thread must be stalled {when:?} {step}");
        drop(stopped);
        thread.join().unwrap();
    });
    fixture.clear_and_check();
}

/// Runs two threads that insert, read, mark and remove entries in the stalled thread's page, in the next page
/// and in other ledgers.
pub(crate) fn assert_others_make_progress(fixture: &Fixture) {
    run_threads(2, |thread| {
        let thread = thread.cast_signed() as i64;
        let (ledger, entry) = POSITION;
        let here = (ledger, entry + 1 + thread);
        for round in 0..quick_or_long(ROUNDS / 5, ROUNDS) {
            for target in [here, (ledger, entry + 64 + thread), (5 + thread, 0)] {
                round_trip(fixture, target);
            }
            if round % 16 == 0 {
                let pass = fixture.queue.evict_before(Instant::ORIGIN, Instant::ORIGIN);
                assert!(pass.is_ok_and(|evicted| evicted.entries == 0) || pass == Err(EvictError::Busy));
            }
        }
    });
}

/// Inserts, finds and removes an entry at a position that only this thread uses.
fn round_trip(fixture: &Fixture, target: Position) {
    let cache = &fixture.cache;
    cache.insert(target, fixture.value(target, 1), 3, at(1)).unwrap();
    let found = cache.get(target).expect("no other thread removes it");
    assert_eq!(found.position, target);
    let mut visited = 0;
    cache.for_each_in_range(target..=target, |position, value| {
        assert_eq!((position, value.id), (target, found.id));
        visited += 1;
    });
    assert_eq!(visited, 1);
    assert!(cache.mark_read(target));
    assert_eq!(cache.expected_reads(target), Some(2));
    assert_eq!(cache.remove_range(target..=target).entries, 1);
    assert!(!cache.contains(target));
}

/// Inserts at `POSITION`, and returns the rejection reason, if any. Removes the entry again if the insert
/// succeeds.
pub(crate) fn try_insert(fixture: &Fixture) -> Option<Reason> {
    let rejection = rejection(fixture.cache.insert(POSITION, fixture.value(POSITION, 1), 0, at(1)));
    if rejection.is_none() {
        assert!(fixture.cache.contains(POSITION));
        assert_eq!(fixture.cache.remove_range(POSITION..=POSITION).entries, 1);
    }
    rejection
}
