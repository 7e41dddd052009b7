//! Benchmarks of reads while a writer saturates the disk.
//!
//! The writer keeps four appends in flight, each of 1,000 entries of 128 bytes. After a confirmation, the
//! reader reads the newest or the first 1,000 entries of the ledger in batches of 100. Confirmations that
//! arrive in the meantime are coalesced. In the reader-only case, it reads an idle ledger continuously.
//!
//! Rates count written entries, and latencies are per read of 100 entries. Before timing starts, each trial
//! deletes the previous ledger and creates a new one.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use folio_ledger::storage::{Append, FileStorage, LogStorage};

use super::OURS;
use super::commit::{Times, count, payloads};
use super::ours::{Appends, EPOCH, read, wait};
use crate::fixtures::{Folder, open_store};
use crate::runner::{Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between, with_rate};

const BLOCK: &str = "a reader beside a writer";

/// Entries per append, entries per read, maximum appends in flight, and appends per full trial.
const ENTRIES: i64 = 1_000;
const READ: i64 = 100;
const UNDER_WAY: usize = 4;
const APPENDS: u64 = 300;

/// The end of the ledger that the reader reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Newest,
    First,
}

/// Selects whether a case runs the writer, the reader or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    Writer,
    Reader,
    Both(Place),
}

impl Who {
    const ALL: [Self; 4] = [Self::Writer, Self::Reader, Self::Both(Place::Newest), Self::Both(Place::First)];

    fn name(self) -> String {
        let who = match self {
            Self::Writer => "the writer alone",
            Self::Reader => "the reader alone",
            Self::Both(Place::Newest) => "both, the newest read",
            Self::Both(Place::First) => "both, the first read",
        };
        format!("{OURS}, {who}")
    }
}

/// Returns the block of writer-only, reader-only and concurrent cases.
pub(super) fn block() -> Block {
    Block::new(BLOCK, Who::ALL.map(case).into())
}

/// Returns targets that report the concurrent cases relative to each side alone, without thresholds.
pub(super) fn targets() -> Vec<Target> {
    let row = |who: Who| Row::case(BLOCK, who.name());
    let mut targets = Vec::new();
    for (place, what) in [(Place::Newest, "newest"), (Place::First, "first")] {
        let both = row(Who::Both(place));
        let name = format!("{BLOCK}, reading the {what} entries: entries/s vs the writer alone");
        targets.push(Target::shown(name, both.clone(), row(Who::Writer), Metric::Rate));
        for (metric, label) in [(Metric::P50, "p50"), (Metric::P99, "p99")] {
            let name = format!("{BLOCK}, reading the {what} entries: read {label} vs the reader alone");
            targets.push(Target::shown(name, both.clone(), row(Who::Reader), metric));
        }
    }
    targets
}

/// A store and its newest ledger.
struct Log {
    store: FileStorage,
    ledger: i64,
    payloads: Vec<Bytes>,
    /// Declared last so that the store closes before its directory is removed.
    _folder: Folder,
}

impl Log {
    fn open(effort: Effort) -> Self {
        let folder = Folder::create();
        let payloads = payloads(128, usize::try_from(ENTRIES).unwrap_or(0));
        Self { store: open_store(&folder, effort), ledger: 0, payloads, _folder: folder }
    }

    fn begin(&mut self) {
        if self.ledger > 0 {
            wait(|done| self.store.delete(self.ledger, EPOCH, done));
        }
        self.ledger += 1;
        wait(|done| self.store.create("benchmark", self.ledger, EPOCH, done));
    }

    /// Makes `appends` appends and waits for them. Calls `confirmed` with the last entry ID of each.
    fn write(&self, appends: u64, confirmed: impl Fn(i64) + Clone + Send + 'static) {
        let mut under_way = Appends::new();
        for append in 0..appends.cast_signed() {
            let first = append * ENTRIES;
            let append = Append { ledger: self.ledger, epoch: EPOCH, first, entries: self.payloads.clone() };
            under_way.ask(&self.store, append, UNDER_WAY, confirmed.clone());
        }
        under_way.finish();
    }

    /// Reads and verifies 1,000 entries starting at `from`, and records the latency of each batch.
    fn read(&self, from: i64, times: &mut Times) {
        for part in 0..ENTRIES / READ {
            let began = Instant::now();
            let entries =
                read(&self.store, self.ledger, from + part * READ, usize::try_from(READ).unwrap_or(1));
            times.took(began);
            let expected = &self.payloads[usize::try_from(part * READ).unwrap_or(0)..];
            assert_eq!(entries, expected[..entries.len()]);
            assert_eq!(count(entries.len()), READ);
        }
    }

    /// Reads after each confirmation until the channel closes, and returns the read latencies.
    fn follow(&self, place: Place, confirmed: &Receiver<i64>) -> Times {
        let mut times = Times::new();
        while let Ok(last) = confirmed.recv() {
            let last = confirmed.try_iter().last().unwrap_or(last);
            let from = match place {
                Place::Newest => last + 1 - ENTRIES,
                Place::First => 0,
            };
            self.read(from, &mut times);
        }
        times
    }
}

fn case(who: Who) -> Case {
    let mut log = None;
    Case::new(who.name(), move |effort| {
        let log = log.get_or_insert_with(|| Log::open(effort));
        log.begin();
        trial(log, who, effort)
    })
}

fn trial(log: &Log, who: Who, effort: Effort) -> Sample {
    let appends = effort.pick(APPENDS, 3);
    let operations = appends * ENTRIES.cast_unsigned();
    match who {
        Who::Writer => {
            let start = Mark::now();
            log.write(appends, |_| {});
            with_rate(sample_between(start, Mark::now(), operations))
        }
        Who::Reader => {
            log.write(3, |_| {});
            let mut times = Times::new();
            for turn in 0..appends.cast_signed() {
                log.read(turn % 3 * ENTRIES, &mut times);
            }
            times.add_to(Sample::new())
        }
        Who::Both(place) => {
            let (tell, confirmed) = channel();
            thread::scope(|scope| {
                let reader = scope.spawn(|| log.follow(place, &{ confirmed }));
                let start = Mark::now();
                // The send cannot fail: the reader runs until every sender is dropped.
                log.write(appends, move |last| {
                    let _ = tell.send(last);
                });
                let sample = with_rate(sample_between(start, Mark::now(), operations));
                reader.join().expect("the reader panicked").add_to(sample)
            })
        }
    }
}
