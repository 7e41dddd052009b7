//! Reopening a store of 1,000 logs that have taken 2,000 turns.
//!
//! Each turn is one synced batch, with an entry of 128 bytes for every log. The first trial of a case fills its store.
//! Each trial then times one open, with a warm page cache, and checks the last entry of every log afterwards. Both
//! stores have their default options, except that raft-engine does not compress.

use std::path::Path;

use folio_log::{Log, LogStore, WriteBatch, wait};
use raft_engine::{Engine, LogBatch};

use super::payload::numbered;
use super::raft_engine::{add_entries, last_payload, uncompressed_config};
use crate::fixtures::Folder;
use crate::runner::{Against, Block, Case, Mark, Metric, Row, Target, sample_between};

const BLOCK: &str = "reopen 1,000 interleaved logs";
const OURS: &str = "Log";
const RAFT_ENGINE: &str = "raft-engine";

const LOGS: u64 = 1_000;
const TURNS: u64 = 2_000;
const ENTRY_BYTES: usize = 128;

trait Store {
    fn open(directory: &Path) -> Self;

    fn fill(&self, turns: u64);

    fn last_payload(&self, log: u64) -> Vec<u8>;
}

fn log_of(store: &LogStore, number: u64) -> Log {
    wait(store.log(&number.to_string())).expect("failed to open a log")
}

impl Store for LogStore {
    fn open(directory: &Path) -> Self {
        Self::open(directory).expect("failed to open the store")
    }

    fn fill(&self, turns: u64) {
        let logs: Vec<_> = (0..LOGS).map(|number| log_of(self, number)).collect();
        for turn in 0..turns {
            let mut batch = WriteBatch::new();
            for log in &logs {
                batch.append_at(log, turn, [numbered(turn, ENTRY_BYTES)]);
            }
            batch.blocking_commit().expect("the commit should succeed");
        }
    }

    fn last_payload(&self, log: u64) -> Vec<u8> {
        let log = log_of(self, log);
        let entries =
            log.blocking_read(log.indexes().end - 1.., usize::MAX).expect("the read should succeed");
        entries[0].payload.to_vec()
    }
}

impl Store for Engine {
    fn open(directory: &Path) -> Self {
        Self::open(uncompressed_config(directory)).expect("failed to open the engine")
    }

    fn fill(&self, turns: u64) {
        for turn in 0..turns {
            let mut batch = LogBatch::default();
            for region in 1..=LOGS {
                add_entries(&mut batch, region, [numbered(turn, ENTRY_BYTES)]);
            }
            self.write(&mut batch, true).expect("the write should succeed");
        }
    }

    fn last_payload(&self, log: u64) -> Vec<u8> {
        last_payload(self, log + 1)
    }
}

fn case<S: Store>(name: &str) -> Case {
    let mut folder = None;
    Case::new(name, move |effort| {
        let turns = effort.scale(TURNS);
        let folder = folder.get_or_insert_with(|| {
            let folder = Folder::create();
            S::open(folder.path()).fill(turns);
            folder
        });

        let start = Mark::now();
        let store = S::open(folder.path());
        let sample = sample_between(start, Mark::now(), 1);

        assert!((0..LOGS).all(|log| store.last_payload(log) == numbered(turns - 1, ENTRY_BYTES)));
        sample
    })
}

pub(super) fn block() -> Block {
    Block::new(BLOCK, vec![case::<LogStore>(OURS), case::<Engine>(RAFT_ENGINE)])
}

pub(super) fn target() -> Target {
    let peer = Against::Row(Row::case(BLOCK, RAFT_ENGINE));
    Target::lower(
        format!("{BLOCK}: time vs {RAFT_ENGINE}"),
        Row::case(BLOCK, OURS),
        peer,
        Metric::Wall,
        1.0,
        0.5,
    )
}
