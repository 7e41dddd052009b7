//! Measures the live heap memory of cursors.

use folio_ledger::ManagedCursor;
use folio_sync::alloc::Counts;

use super::super::ledger::Storage;
use super::{durable, fill, keeper, world};
use crate::runner::{Against, Better, Block, Case, Effort, Metric, Row, Sample, Target, to_f64};

const BLOCK: &str = "memory";
const CURSOR: &str = "a durable cursor, with its value in memory";
/// The cases with acknowledgement holes: name, and stride between acknowledged entries.
const HOLES: [(&str, usize); 2] =
    [("a million holes, every second entry", 2), ("a million holes, every twentieth entry", 20)];

/// Numbers of cursors and entries in a full trial.
const CURSORS: u32 = 1_000;
const ENTRIES: u64 = 1_000_000;

/// Returns the block that measures memory per cursor and per million acknowledgement holes.
pub(super) fn block() -> Block {
    let mut cases = vec![Case::new(CURSOR, each_cursor)];
    cases.extend(HOLES.map(|(name, apart)| Case::new(name, move |effort| a_million_holes(apart, effort))));
    Block::new(BLOCK, cases)
}

/// Returns targets that report the memory use without thresholds.
pub(super) fn targets() -> Vec<Target> {
    let shown = |case: &str| Target {
        name: format!("{BLOCK}: {case}, bytes"),
        row: Row::case(BLOCK, case),
        against: Against::Nothing,
        metric: Metric::AllocatedBytes,
        better: Better::Lower,
        gate: None,
        goal: None,
    };
    [CURSOR].into_iter().chain(HOLES.map(|(name, _)| name)).map(shown).collect()
}

/// Runs `something` and returns the increase in live heap bytes, or 0 if they decreased.
fn left_by(something: impl FnOnce()) -> f64 {
    let before = Counts::now();
    something();
    let left = (Counts::now() - before).live_bytes();
    to_f64(left.max(0).unsigned_abs())
}

fn each_cursor(effort: Effort) -> Sample {
    let count = effort.pick(CURSORS, CURSORS / 10);
    let world = world(Storage::Memory, effort);
    let mut cursors = Vec::with_capacity(count as usize);
    // Exclude the ledger's one-time allocations for its first cursor.
    cursors.push(durable(&world.ledger, "first"));
    let bytes =
        left_by(|| cursors.extend((1..count).map(|number| durable(&world.ledger, &number.to_string()))));
    drop(cursors);
    world.shut();
    Sample::new().with(Metric::AllocatedBytes, bytes / f64::from(count - 1))
}

fn a_million_holes(apart: usize, effort: Effort) -> Sample {
    let world = world(Storage::Memory, effort);
    // Use non-durable cursors, or the in-memory metadata store would hold a second copy of the state.
    let cursors = [(); 3].map(|()| keeper(&world.ledger));
    let positions = fill(&world.ledger, effort.pick(ENTRIES, ENTRIES / 5));
    let deleted: Vec<_> = positions.into_iter().skip(1).step_by(apart).collect();
    let delete = |cursor: &ManagedCursor| {
        for position in &deleted {
            assert_eq!(cursor.delete([*position]), Ok(1));
        }
    };
    // The unmeasured first pass lets in-flight append work finish. The third cursor acknowledges nothing, so
    // no entry is freed during the measurement.
    delete(&cursors[0]);
    let bytes = left_by(|| delete(&cursors[1]));
    drop(cursors);
    world.shut();
    Sample::new().with(Metric::AllocatedBytes, bytes * 1e6 / to_f64(deleted.len() as u64))
}
