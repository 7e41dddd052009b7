//! The block of each step, and its targets.

use super::ours::{OneBatch, TwoCalls};
use super::plain_file::PlainFile;
use super::raft_engine::RaftEngine;
use super::runs::Runs;
use super::sequence::Step;
use crate::runner::{Against, Block, Metric, Row, Target};

const OURS: &str = "Log";
const TWO_CALLS: &str = "Log, two calls";
const RAFT_ENGINE: &str = "raft-engine";
const PLAIN_FILE: &str = "plain file";

const MAX_RATIO: f64 = 1.0;
const GOAL: f64 = 0.5;

pub(crate) fn blocks() -> Vec<Block> {
    let ours = Runs::new::<OneBatch>(Step::TailReads);
    let raft_engine = Runs::new::<RaftEngine>(Step::TailReads);
    let plain_file = Runs::new::<PlainFile>(Step::LargeBatches);
    let two_calls = Runs::new::<TwoCalls>(Step::WithHardState);

    let mut blocks = Vec::new();
    for step in Step::ALL {
        let mut cases = vec![ours.case(OURS, step), raft_engine.case(RAFT_ENGINE, step)];
        if step.is_write() {
            cases.push(plain_file.case(PLAIN_FILE, step));
        }
        if step == Step::WithHardState {
            cases.push(two_calls.case(TWO_CALLS, step));
        }
        blocks.push(Block { shares_runs: true, ..Block::new(block_name(step), cases) });
    }
    blocks
}

pub(crate) fn targets() -> Vec<Target> {
    Step::ALL.into_iter().flat_map(targets_of).collect()
}

fn targets_of(step: Step) -> Vec<Target> {
    let block = block_name(step);
    let row = |case: &str| Row::case(block, case);

    let name = format!("{block}: time vs {RAFT_ENGINE}");
    let peer = Against::Row(row(RAFT_ENGINE));
    let mut targets = vec![Target::lower(name, row(OURS), peer, Metric::Wall, MAX_RATIO, GOAL)];

    if step.is_write() {
        let name = format!("{block}: time vs {PLAIN_FILE}");
        targets.push(Target::shown(name, row(OURS), row(PLAIN_FILE), Metric::Wall));
    }
    if step == Step::WithHardState {
        let name = format!("{block}: time of {TWO_CALLS} vs {RAFT_ENGINE}");
        targets.push(Target::shown(name, row(TWO_CALLS), row(RAFT_ENGINE), Metric::Wall));
    }
    targets
}

fn block_name(step: Step) -> &'static str {
    match step {
        Step::OneAppend => "node: one append",
        Step::WithHardState => "node: append with hard state",
        Step::SmallBatches => "node: 16 of 1 KiB, with trimming",
        Step::LargeBatches => "node: 64 of 16 KiB",
        Step::Reopen => "node: reopen",
        Step::CatchUpReads => "node: catch-up reads",
        Step::RandomReads => "node: random reads",
        Step::TailReads => "node: tail reads",
    }
}
