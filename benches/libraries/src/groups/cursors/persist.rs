//! Benchmarks of persisting acknowledgement state for 100 ledgers with 100 cursors each.

use std::sync::mpsc::channel;

use folio_ledger::{ManagedCursor, PersistStatus};

use super::super::ledger::Storage;
use super::{durable, fill, keeper, world};
use crate::runner::{Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between, with_rate};

const BLOCK: &str = "10,000 cursors written";
const MEMORY: &str = "in memory";
const REDB: &str = "by redb, synced";

/// The number of ledgers, and of cursors per ledger.
const EACH: u32 = 100;
/// Timed flushes per cursor in a trial, after one warm-up flush.
const TIMES: usize = 4;

/// Returns the block that compares the in-memory and redb metadata stores.
pub(super) fn block() -> Block {
    let case = |name, storage| Case::new(name, move |effort| trial(storage, effort));
    Block::new(BLOCK, vec![case(MEMORY, Storage::Memory), case(REDB, Storage::Synced)])
}

/// Returns a target that reports the ratio of the two stores' flush rates, without thresholds.
pub(super) fn targets() -> Vec<Target> {
    let name = format!("{BLOCK}: cursors/s, {REDB} vs {MEMORY}");
    vec![Target::shown(name, Row::case(BLOCK, REDB), Row::case(BLOCK, MEMORY), Metric::Rate)]
}

/// Times passes in which every cursor acknowledges an entry after its mark-delete position and is flushed.
fn trial(storage: Storage, effort: Effort) -> Sample {
    let each = effort.pick(EACH, EACH / 10);
    let world = world(storage, effort);
    let ledgers: Vec<_> = (0..each).map(|number| world.another(&number.to_string(), super::Note)).collect();
    let keepers: Vec<_> = ledgers.iter().map(keeper).collect();
    let places: Vec<_> = ledgers.iter().map(|ledger| fill(ledger, 2 * (TIMES as u64 + 1))).collect();
    let open = |ledger| (0..each).map(|number| durable(ledger, &number.to_string())).collect::<Vec<_>>();
    let cursors: Vec<Vec<ManagedCursor>> = std::thread::scope(|scope| {
        let opening: Vec<_> = ledgers.iter().map(|ledger| scope.spawn(move || open(ledger))).collect();
        opening.into_iter().map(|opening| opening.join().expect("opening cursors should not panic")).collect()
    });
    let write = |time: usize| {
        let (tell, told) = channel();
        for (cursors, places) in cursors.iter().zip(&places) {
            for cursor in cursors {
                cursor.delete([places[2 * time + 1]]).expect("the position should be valid");
                let tell = tell.clone();
                cursor.flush().on_complete(move |kept| {
                    let _ = tell.send(kept);
                });
            }
        }
        drop(tell);
        assert!(
            told.iter().all(|kept| kept == Ok(PersistStatus::Persisted)),
            "every cursor should be persisted"
        );
    };
    write(0);
    let start = Mark::now();
    (1..=TIMES).for_each(write);
    let sample = sample_between(start, Mark::now(), u64::from(each * each) * TIMES as u64);
    drop((cursors, keepers, ledgers));
    world.shut();
    with_rate(sample)
}
