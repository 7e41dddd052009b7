//! Runs the steps on a new store, and times each of them.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::ops::Range;

use super::store::{HardState, Store};
use crate::fixtures::Folder;
use crate::groups::wal::payload::numbered;
use crate::runner::{Effort, Mark, Sample, sample_between};

const SINGLE_ENTRY: Batch = Batch { entries: 1, entry_bytes: 128 };
const SMALL_BATCH: Batch = Batch { entries: 16, entry_bytes: 1 << 10 };
const LARGE_BATCH: Batch = Batch { entries: 64, entry_bytes: 16 << 10 };
const TAIL_BATCH: Batch = Batch { entries: 1_000, entry_bytes: 256 };

/// A timed part of the sequence. The variants are in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    OneAppend,
    WithHardState,
    SmallBatches,
    LargeBatches,
    Reopen,
    CatchUpReads,
    RandomReads,
    TailReads,
}

impl Step {
    pub(super) const ALL: [Self; 8] = [
        Self::OneAppend,
        Self::WithHardState,
        Self::SmallBatches,
        Self::LargeBatches,
        Self::Reopen,
        Self::CatchUpReads,
        Self::RandomReads,
        Self::TailReads,
    ];

    pub(super) fn is_write(self) -> bool {
        self < Self::Reopen
    }
}

/// When a run compares the stored payloads with the appended payloads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verify {
    /// Only after the last step, so that the times are not affected.
    AtEnd,
    /// Also after each write step and in each read.
    Throughout,
}

/// The measurements of one run.
pub(super) type Samples = BTreeMap<Step, Sample>;

/// The shape of one append.
#[derive(Clone, Copy)]
struct Batch {
    entries: u64,
    entry_bytes: usize,
}

/// A store, and the contents that it should have.
struct Node<S> {
    store: S,
    effort: Effort,
    verify: Verify,
    /// The indexes of the entries that have not been trimmed.
    retained: Range<u64>,
    /// For each entry size, the index after its last entry. The entries of one size are consecutive.
    ends_by_size: BTreeMap<usize, u64>,
    hard_state: Option<HardState>,
}

/// Runs the steps up to and including `last_step`.
pub(super) fn run<S: Store>(last_step: Step, effort: Effort, verify: Verify) -> Samples {
    let folder = Folder::create();
    let mut node = Node::new(S::open(folder.path()), effort, verify);
    let mut samples = Samples::new();

    for step in Step::ALL.into_iter().take_while(|&step| step <= last_step) {
        let sample = match step {
            Step::OneAppend => time(effort.scale(2_000), |_| node.append(SINGLE_ENTRY, None)),
            Step::WithHardState => node.time_appends_with_hard_state(),
            Step::SmallBatches => node.time_batches_with_trimming(),
            Step::LargeBatches => time(effort.scale(100), |_| node.append(LARGE_BATCH, None)),
            Step::Reopen => {
                drop(node.store);
                let start = Mark::now();
                node.store = S::open(folder.path());
                sample_between(start, Mark::now(), 1)
            }
            Step::CatchUpReads => node.time_catch_up_reads(),
            Step::RandomReads => node.time_random_reads(),
            Step::TailReads => node.time_tail_reads(),
        };
        samples.insert(step, sample);

        if step == last_step || (verify == Verify::Throughout && step.is_write()) {
            node.verify_contents();
        }
    }
    samples
}

impl<S: Store> Node<S> {
    fn new(store: S, effort: Effort, verify: Verify) -> Self {
        Self { store, effort, verify, retained: 0..0, ends_by_size: BTreeMap::new(), hard_state: None }
    }

    fn time_appends_with_hard_state(&mut self) -> Sample {
        time(self.effort.scale(2_000), |_| {
            self.hard_state = Some(self.retained.end.to_le_bytes());
            self.append(SINGLE_ENTRY, self.hard_state);
        })
    }

    fn time_batches_with_trimming(&mut self) -> Sample {
        let batches_per_trim = self.effort.scale(100);
        let retained_entries = self.effort.scale(20_000);

        time(self.effort.scale(3_000), |number| {
            self.append(SMALL_BATCH, None);
            if (number + 1).is_multiple_of(batches_per_trim) {
                self.retained.start = self.retained.end.saturating_sub(retained_entries);
                self.store.trim(self.retained.start);
            }
        })
    }

    fn time_catch_up_reads(&self) -> Sample {
        const ENTRIES_PER_READ: u64 = 64;

        let reads = self.effort.scale(300);
        let first = self.end_of(SMALL_BATCH) - reads * ENTRIES_PER_READ;
        time(reads, |number| self.read(first + number * ENTRIES_PER_READ, ENTRIES_PER_READ))
    }

    fn time_random_reads(&self) -> Sample {
        /// A large prime, so that no entry is read twice and consecutive reads are far apart.
        const STRIDE: u64 = 7_919;

        let window = self.effort.scale(19_000);
        let last = self.end_of(SMALL_BATCH) - 1;
        time(self.effort.scale(5_000), |number| self.read(last - (number * STRIDE) % window, 1))
    }

    fn time_tail_reads(&mut self) -> Sample {
        const ENTRIES_PER_READ: u64 = 8;
        const START_POSITIONS: u64 = 990;

        let first = self.retained.end;
        self.append(TAIL_BATCH, None);
        time(self.effort.scale(20_000), |number| {
            self.read(first + number % START_POSITIONS, ENTRIES_PER_READ);
        })
    }

    fn append(&mut self, batch: Batch, hard_state: Option<HardState>) {
        let first = self.retained.end;
        let end = first + batch.entries;
        self.store.append((first..end).map(|index| numbered(index, batch.entry_bytes)), hard_state);

        self.retained.end = end;
        self.ends_by_size.insert(batch.entry_bytes, end);
    }

    /// Returns the index after the last entry that was appended in the shape of `batch`.
    fn end_of(&self, batch: Batch) -> u64 {
        self.ends_by_size[&batch.entry_bytes]
    }

    fn read(&self, first: u64, count: u64) {
        let mut index = first;
        self.store.read(first..first + count, |stored| {
            if self.verify == Verify::Throughout {
                self.verify_entry(index, stored);
            }
            black_box(stored);
            index += 1;
        });
        assert_eq!(index - first, count, "the read should return every requested entry");
    }

    /// Panics unless the store has every retained entry and the latest hard state.
    fn verify_contents(&self) {
        let mut index = self.retained.start;
        self.store.scan(self.retained.clone(), |stored| {
            self.verify_entry(index, stored);
            index += 1;
        });

        assert_eq!(index, self.retained.end, "the store should have every retained entry");
        assert_eq!(self.store.hard_state(), self.hard_state);
    }

    fn verify_entry(&self, index: u64, stored: &[u8]) {
        let later_ends = self.ends_by_size.iter().filter(|&(_, &end)| index < end);
        let (&size, _) = later_ends.min_by_key(|&(_, &end)| end).expect("the entry was appended");
        assert!(stored == numbered(index, size), "entry {index} has the wrong payload");
    }
}

/// Calls `operation` with each number below `count`, and returns the measurements per call.
fn time(count: u64, operation: impl FnMut(u64)) -> Sample {
    let start = Mark::now();
    (0..count).for_each(operation);
    sample_between(start, Mark::now(), count)
}
