//! Appends without a sync, by one thread to one log of a new store.
//!
//! Both stores have their default options, except that raft-engine does not compress. Each syncs when it fills a file,
//! and `Log` also once a second. The time includes building the payloads, but neither the open nor the close. The plain
//! file gets one `write` of the payloads, without a header, a checksum or any sync.

use std::fs::File;
use std::io::Write;
use std::ops::Range;

use folio_log::Log;
use raft_engine::{Engine, LogBatch};

use super::payload::numbered;
use super::raft_engine::{add_entries, last_payload, uncompressed_config};
use crate::fixtures::Folder;
use crate::runner::{Against, Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between};

const OURS: &str = "Log";
const RAFT_ENGINE: &str = "raft-engine";
const PLAIN_FILE: &str = "plain file";

#[derive(Clone, Copy)]
struct Shape {
    block: &'static str,
    appends: u64,
    entries: u64,
    entry_bytes: usize,
}

const SHAPES: [Shape; 2] = [
    Shape { block: "without a sync: one append", appends: 200_000, entries: 1, entry_bytes: 128 },
    Shape { block: "without a sync: 16 of 1 KiB", appends: 10_000, entries: 16, entry_bytes: 1 << 10 },
];

impl Shape {
    /// Times the calls of `append`, each of which gets the indexes of its entries. Also returns the last index.
    fn time(self, effort: Effort, mut append: impl FnMut(Range<u64>)) -> (Sample, u64) {
        let appends = effort.scale(self.appends);
        let start = Mark::now();
        for number in 0..appends {
            append(number * self.entries..(number + 1) * self.entries);
        }
        (sample_between(start, Mark::now(), appends), appends * self.entries - 1)
    }

    fn payloads(self, indexes: Range<u64>) -> impl Iterator<Item = Vec<u8>> {
        indexes.map(move |index| numbered(index, self.entry_bytes))
    }

    fn run_ours(self, effort: Effort) -> Sample {
        let folder = Folder::create();
        let log = Log::open(folder.path()).expect("failed to open the log").without_sync();
        let (sample, last) = self.time(effort, |indexes| {
            log.blocking_append_all(self.payloads(indexes)).expect("the append should succeed");
        });

        let entries = log.blocking_read(last.., usize::MAX).expect("the read should succeed");
        assert!(entries.iter().map(|entry| &entry.payload).eq([&numbered(last, self.entry_bytes)]));
        sample
    }

    fn run_raft_engine(self, effort: Effort) -> Sample {
        let folder = Folder::create();
        let engine = Engine::open(uncompressed_config(folder.path())).expect("failed to open the engine");
        let (sample, last) = self.time(effort, |indexes| {
            let mut batch = LogBatch::default();
            add_entries(&mut batch, 1, self.payloads(indexes));
            engine.write(&mut batch, false).expect("the write should succeed");
        });

        assert_eq!(last_payload(&engine, 1), numbered(last, self.entry_bytes));
        sample
    }

    fn run_plain_file(self, effort: Effort) -> Sample {
        let folder = Folder::create();
        let mut file = File::create(folder.path().join("log")).expect("failed to create the file");
        let (sample, _) = self.time(effort, |indexes| {
            file.write_all(&self.payloads(indexes).collect::<Vec<_>>().concat())
                .expect("the write should succeed");
        });
        sample
    }
}

pub(super) fn blocks() -> [Block; 2] {
    SHAPES.map(|shape| {
        let cases = vec![
            Case::new(OURS, move |effort| shape.run_ours(effort)),
            Case::new(RAFT_ENGINE, move |effort| shape.run_raft_engine(effort)),
            Case::new(PLAIN_FILE, move |effort| shape.run_plain_file(effort)),
        ];
        Block::new(shape.block, cases)
    })
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for Shape { block, .. } in SHAPES {
        let row = |case: &str| Row::case(block, case);
        let name = |peer: &str| format!("{block}: time vs {peer}");

        let peer = Against::Row(row(RAFT_ENGINE));
        targets.push(Target::lower(name(RAFT_ENGINE), row(OURS), peer, Metric::Wall, 0.8, 0.5));
        targets.push(Target::shown(name(PLAIN_FILE), row(OURS), row(PLAIN_FILE), Metric::Wall));
    }
    targets
}
