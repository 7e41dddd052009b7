//! A thread that stands still at a step, while others go on.
#![allow(dead_code, reason = "each test binary uses a part")]

use std::thread;

use folio_range_cache::{EvictError, Position, Reason};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::time::Instant;

use crate::common::{Scene, at, options, outcome, threads};

/// Rounds of each of the two threads that go on, at three places each: ten thousand entries come and go.
const ROUNDS: usize = 1_700;

/// Where the thread stands that is stopped: its operation is about this place.
pub(crate) const PLACE: Position = (1, 0);

/// A cache for such a test.
pub(crate) fn scene() -> Scene {
    Scene::with(options(0, false), 6 * ROUNDS + 1_000)
}

/// Runs an operation that stops at a step; while it stands two others run all operations ten thousand times, then `meanwhile` runs. When it has gone
/// on, nothing is left.
#[track_caller]
pub(crate) fn stalled(
    step: &'static str,
    when: When,
    scene: Scene,
    operation: impl FnOnce(&Scene) + Send,
    meanwhile: impl FnOnce(&Scene),
) {
    let (pause, shown) = (Stop::new(step, when), &scene);
    thread::scope(|scope| {
        let thread = scope.spawn(|| pause.run(|| operation(shown)));
        let stopped = pause.stopped();
        others_go_on(shown);
        meanwhile(shown);
        assert!(!thread.is_finished(), "it stands {when:?} {step}");
        drop(stopped);
        thread.join().unwrap();
    });
    scene.end();
}

/// Two threads insert, read, mark and remove in the page of the stopped thread's place, in the next one, and in ledgers of their own.
pub(crate) fn others_go_on(scene: &Scene) {
    threads(2, |thread| {
        let thread = thread.cast_signed() as i64;
        let (ledger, entry) = PLACE;
        let here = (ledger, entry + 1 + thread);
        for round in 0..ROUNDS {
            for place in [here, (ledger, entry + 64 + thread), (5 + thread, 0)] {
                round_trip(scene, place);
            }
            if round % 16 == 0 {
                let pass = scene.queue.evict_before(Instant::ORIGIN, Instant::ORIGIN);
                assert!(pass.is_ok_and(|evicted| evicted.entries == 0) || pass == Err(EvictError::Busy));
            }
        }
    });
}

/// Inserts, finds and removes an entry at a position that only this thread uses.
fn round_trip(scene: &Scene, place: Position) {
    let cache = &scene.cache;
    cache.insert(place, scene.value(place, 1), 3, at(1)).unwrap();
    let found = cache.get(place).expect("nobody else removes it");
    assert_eq!(found.position, place);
    let mut visited = 0;
    cache.for_each_in_range(place..=place, |position, value| {
        assert_eq!((position, value.id), (place, found.id));
        visited += 1;
    });
    assert_eq!(visited, 1);
    assert!(cache.mark_read(place));
    assert_eq!(cache.expected_reads(place), Some(2));
    assert_eq!(cache.remove_range(place..=place).entries, 1);
    assert!(!cache.contains(place));
}

/// What an insert at the stopped thread's place comes to; what is taken is removed again if it can be.
pub(crate) fn insert_there(scene: &Scene) -> Option<Reason> {
    let outcome = outcome(scene.cache.insert(PLACE, scene.value(PLACE, 1), 0, at(1)));
    if outcome.is_none() {
        assert!(scene.cache.contains(PLACE));
        assert_eq!(scene.cache.remove_range(PLACE..=PLACE).entries, 1);
    }
    outcome
}
