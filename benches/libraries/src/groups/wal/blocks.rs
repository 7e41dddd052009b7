//! The blocks of the group, and their targets.

use super::okaywal::OkayWal;
use super::ours::{Ours, on_tasks};
use super::raft_engine::RaftEngine;
use super::trial::{case, on_threads};
use super::workload::Workload;
use super::{interleaved, node, unsynced};
use crate::runner::{Against, Block, Group, Metric, Row, Target};

const OURS: &str = "Log";
const RAFT_ENGINE: &str = "raft-engine";
const OKAYWAL: &str = "okaywal";

/// A block and its thresholds.
struct Setting {
    name: &'static str,
    /// The workload of the judged cases, whose writers are threads.
    workload: Workload,
    /// The numbers of writers in the cases that run `Log` on tokio.
    task_counts: &'static [usize],
    gate: f64,
    goal: f64,
}

const SETTINGS: [Setting; 3] = [
    Setting {
        name: "1 writer",
        workload: Workload { writers: 1, logs: 1, appends_per_stream: 500 },
        task_counts: &[1],
        gate: 1.0,
        goal: 1.1,
    },
    Setting {
        name: "64 writers, 1 log",
        workload: Workload { writers: 64, logs: 1, appends_per_stream: 300 },
        task_counts: &[64],
        gate: 1.5,
        goal: 3.0,
    },
    Setting {
        name: "1,000 logs",
        workload: Workload { writers: 64, logs: 1_000, appends_per_stream: 20 },
        task_counts: &[64, 1_000],
        gate: 1.5,
        goal: 3.0,
    },
];

pub(super) fn group() -> Group {
    let mut blocks: Vec<_> = SETTINGS.iter().map(block).collect();
    blocks.extend(node::blocks());
    blocks.extend(unsynced::blocks());
    blocks.push(interleaved::block());

    let mut targets: Vec<_> = SETTINGS.iter().flat_map(targets).collect();
    targets.extend(node::targets());
    targets.extend(unsynced::targets());
    targets.push(interleaved::target());
    Group { name: "wal", blocks, targets }
}

fn block(setting: &Setting) -> Block {
    let workload = setting.workload;
    let mut cases = vec![
        case(OURS, workload, on_threads::<Ours>),
        case(RAFT_ENGINE, workload, on_threads::<RaftEngine>),
        case(OKAYWAL, workload, on_threads::<OkayWal>),
    ];

    for &writers in setting.task_counts {
        cases.push(case(task_case_name(writers), Workload { writers, ..workload }, on_tasks()));
    }
    Block::new(setting.name, cases)
}

/// Returns the same thresholds against each peer, so that the faster peer decides.
///
/// [`Against::BestOf`] selects the lowest median, which for a rate would be the slower peer.
fn targets(setting: &Setting) -> Vec<Target> {
    let Setting { name: block, gate, goal, .. } = *setting;
    let row = |case: &str| Row::case(block, case);
    let mut targets = Vec::new();

    for peer in [RAFT_ENGINE, OKAYWAL] {
        let name = format!("{block}: appends/s vs {peer}");
        targets.push(Target::higher(name, row(OURS), Against::Row(row(peer)), Metric::Rate, gate, goal));

        for &tasks in setting.task_counts {
            let case = task_case_name(tasks);
            let name = format!("{block}: appends/s of {case} vs {peer}");
            targets.push(Target::shown(name, row(&case), row(peer), Metric::Rate));
        }
    }
    targets
}

fn task_case_name(tasks: usize) -> String {
    let plural = if tasks == 1 { "" } else { "s" };
    format!("{OURS}, {tasks} tokio task{plural}")
}
