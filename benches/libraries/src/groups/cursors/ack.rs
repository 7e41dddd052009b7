//! Benchmarks of single-threaded acknowledgement: in order, cumulative, alternating and in random order.

use folio_ledger::{ManagedCursor, Position};

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

use super::super::ledger::Storage;
use super::{durable, fill, keeper, world};
use crate::runner::{Against, Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between};

const BLOCK: &str = "deleting an entry of a million";
const CAS: &str = "uncontended compare-and-set";
const IN_ORDER: &str = "in order";
const CUMULATIVE: &str = "all before it, in order";
const EVERY_SECOND: &str = "every second one";
const SHUFFLED: &str = "in no order";

/// The initial backlog of a full trial, in entries.
const ENTRIES: u64 = 1_000_000;

/// Returns the block of acknowledgement patterns and their compare-and-set baseline.
pub(super) fn block() -> Block {
    let cases = vec![
        compare_exchange(CAS),
        Case::new(IN_ORDER, |effort| trial(effort, |all| all, one)),
        Case::new(CUMULATIVE, |effort| trial(effort, |all| all, all_before)),
        Case::new(EVERY_SECOND, |effort| trial(effort, every_second, one)),
        Case::new(SHUFFLED, |effort| trial(effort, shuffled, one)),
    ];
    Block::new(BLOCK, cases)
}

/// Returns the CPU time targets, in multiples of an uncontended compare-and-set.
pub(super) fn targets() -> Vec<Target> {
    let row = |case: &str| Row::case(BLOCK, case);
    let judged = |case: &str, gate| {
        let name = format!("{BLOCK}, {case}: CPU time vs a compare-and-set");
        Target {
            goal: None,
            ..Target::lower(name, row(case), Against::Row(row(CAS)), Metric::Cpu, gate, gate)
        }
    };
    let shown = |case: &str| Target { gate: None, ..judged(case, 0.0) };
    vec![judged(IN_ORDER, 15.0), shown(CUMULATIVE), judged(EVERY_SECOND, 40.0), shown(SHUFFLED)]
}

fn one(cursor: &ManagedCursor, position: Position) -> u64 {
    cursor.delete([position]).expect("the position should be valid")
}

fn all_before(cursor: &ManagedCursor, position: Position) -> u64 {
    cursor.mark_delete(position).expect("the position should be valid")
}

fn every_second(all: Vec<Position>) -> Vec<Position> {
    all.into_iter().skip(1).step_by(2).collect()
}

fn shuffled(mut all: Vec<Position>) -> Vec<Position> {
    let mut state = 1_u64;
    for at in (1..all.len()).rev() {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let other = usize::try_from(state >> 33).expect("31 bits should fit in usize") % (at + 1);
        all.swap(at, other);
    }
    all
}

/// Times the acknowledgement of the chosen positions on a new cursor. The first eighth is a warm-up.
fn trial(
    effort: Effort,
    choose: fn(Vec<Position>) -> Vec<Position>,
    delete: fn(&ManagedCursor, Position) -> u64,
) -> Sample {
    let world = world(Storage::Memory, effort);
    let keeper = keeper(&world.ledger);
    let positions = choose(fill(&world.ledger, effort.scale(ENTRIES)));
    let cursor = durable(&world.ledger, "benchmark");
    let (first, rest) = positions.split_at(positions.len() / 8);
    let each =
        |positions: &[Position]| positions.iter().map(|&position| delete(&cursor, position)).sum::<u64>();
    each(first);
    let start = Mark::now();
    let deleted = each(rest);
    let sample = sample_between(start, Mark::now(), rest.len() as u64);
    assert!(deleted + 1 >= rest.len() as u64, "every position should be newly acknowledged");
    drop((cursor, keeper));
    world.shut();
    sample
}

/// Returns a case that times an uncontended, successful compare-and-set.
fn compare_exchange(name: &str) -> Case {
    Case::looped(name, 1_000_000, |turns| {
        let word = AtomicU64::new(0);
        for turn in 0..turns {
            let word = black_box(&word);
            let _ = black_box(word.compare_exchange(turn, turn + 1, Ordering::AcqRel, Ordering::Relaxed));
        }
    })
}
