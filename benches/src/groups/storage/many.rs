//! Benchmarks of many ledgers that share one store.
//!
//! One operation is one entry. Appends of ten 128-byte entries go to the ledgers round-robin, with 1,000
//! appends in flight. Each sync covers all appends that arrived since the previous one. Nothing is deleted
//! between trials.

use bytes::Bytes;
use folio_ledger::storage::{Append, Done, FileStorage, LogStorage};

use super::OURS;
use super::commit::{count, payloads};
use super::ours::{Appends, EPOCH, read};
use crate::fixtures::{Folder, open_store};
use crate::runner::{Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between, with_rate};

const BLOCK: &str = "ledgers that share a store";

const LEDGERS: [i64; 3] = [1, 100, 10_000];

/// Entries per append, maximum appends in flight, and appends per full trial.
const ENTRIES: usize = 10;
const UNDER_WAY: usize = 1_000;
const APPENDS: u64 = 20_000;

fn name(ledgers: i64) -> String {
    format!("{OURS}, {ledgers} ledgers")
}

/// Returns the block of cases with 1, 100 and 10,000 ledgers.
pub(super) fn block() -> Block {
    Block::new(BLOCK, LEDGERS.map(case).into())
}

/// Returns targets that report throughput relative to one ledger, without thresholds.
pub(super) fn targets() -> Vec<Target> {
    LEDGERS[1..]
        .iter()
        .map(|&ledgers| {
            let what = format!("{BLOCK}: entries/s, {ledgers} ledgers vs 1 ledger");
            let row = |ledgers| Row::case(BLOCK, name(ledgers));
            Target::shown(what, row(ledgers), row(LEDGERS[0]), Metric::Rate)
        })
        .collect()
}

/// A store and the next entry ID of each of its ledgers, which are numbered from 0.
struct Ledgers {
    store: FileStorage,
    next: Vec<i64>,
    turn: usize,
    /// Declared last so that the store closes before its directory is removed.
    _folder: Folder,
}

impl Ledgers {
    fn open(ledgers: i64, effort: Effort) -> Self {
        let folder = Folder::create();
        let store = open_store(&folder, effort);
        let (tell, told) = std::sync::mpsc::channel();
        for ledger in 0..ledgers {
            let tell = tell.clone();
            let done = Done::new(move |made| drop(tell.send(made)));
            store.create("benchmark", ledger, EPOCH, done);
        }
        drop(tell);
        assert!(told.iter().all(|made| made.is_ok()), "every ledger should be created");
        Self { store, next: vec![0; usize::try_from(ledgers).unwrap_or(0)], turn: 0, _folder: folder }
    }

    /// Distributes `appends` appends round-robin over the ledgers and waits for them.
    fn append(&mut self, payloads: &[Bytes], appends: u64) {
        let mut under_way = Appends::new();
        for _ in 0..appends {
            let first = self.next[self.turn];
            self.next[self.turn] += count(ENTRIES);
            let ledger = count(self.turn);
            self.turn = (self.turn + 1) % self.next.len();
            let append = Append { ledger, epoch: EPOCH, first, entries: payloads.to_vec() };
            under_way.ask(&self.store, append, UNDER_WAY, |_| {});
        }
        under_way.finish();
    }
}

fn case(ledgers: i64) -> Case {
    let payloads = payloads(128, ENTRIES);
    let mut open = None;
    Case::new(name(ledgers), move |effort| {
        let ledgers = open.get_or_insert_with(|| {
            let ledgers = effort.pick(ledgers, ledgers.min(50));
            Ledgers::open(ledgers, effort)
        });
        trial(ledgers, &payloads, effort.scale(APPENDS))
    })
}

fn trial(ledgers: &mut Ledgers, payloads: &[Bytes], appends: u64) -> Sample {
    ledgers.append(payloads, appends.div_ceil(8));
    let start = Mark::now();
    ledgers.append(payloads, appends);
    let sample = sample_between(start, Mark::now(), appends * ENTRIES as u64);
    for (ledger, &next) in (0..).zip(&ledgers.next).step_by(97).filter(|(_, next)| **next > 0) {
        let last = read(&ledgers.store, ledger, next - count(ENTRIES), ENTRIES);
        assert_eq!(last, payloads, "ledger {ledger}");
    }
    with_rate(sample)
}
