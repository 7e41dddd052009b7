//! Random changes to several logs, through power losses, kills and full disks, against a model.
//!
//! The store's threads are real, so a seed fixes the changes and the faults, but not exactly where they meet.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;

use folio_log::storage::layer::{Crash, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{Log, LogError, wait};
use folio_test_support::{count, env_number};

use crate::support::{contents, payloads, small};

const LOGS: usize = 3;

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    first: u64,
    entries: VecDeque<String>,
    value: String,
}

#[derive(Debug)]
enum Change {
    Append(Vec<String>),
    TruncateFront(u64),
    TruncateBack(u64),
    SetValue(String),
    Delete,
}

impl Model {
    fn of(log: &Log) -> Self {
        let value = String::from_utf8(log.value().into()).unwrap();
        Self { first: log.indexes().start, entries: contents(log).into(), value }
    }

    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn after(&self, change: &Change) -> Self {
        let mut next = self.clone();
        let count_before =
            |index: u64| usize::try_from(index.clamp(self.first, self.end()) - self.first).unwrap();
        match change {
            Change::Append(entries) => next.entries.extend(entries.iter().cloned()),
            Change::TruncateFront(index) => {
                next.entries.drain(..count_before(*index));
                next.first = self.first.max(*index);
            }
            Change::TruncateBack(index) => next.entries.truncate(count_before(*index)),
            Change::SetValue(value) => next.value.clone_from(value),
            Change::Delete => next = Self::default(),
        }
        next
    }

    /// Returns `true` if `found` is a state that the documentation allows after `change` has failed.
    fn allows_after_failure(&self, change: &Change, found: &Self, was_full: bool) -> bool {
        let has_lost_oldest_before =
            |index: u64| found.first <= index && *found == self.after(&Change::TruncateFront(found.first));
        let is_partly_applied = match change {
            Change::Append(entries) => (1..entries.len())
                .any(|count| *found == self.after(&Change::Append(entries[..count].to_vec()))),
            Change::TruncateFront(index) => was_full && has_lost_oldest_before(*index),
            Change::Delete => {
                has_lost_oldest_before(self.end()) || (found.entries.is_empty() && found.value == self.value)
            }
            Change::TruncateBack(_) | Change::SetValue(_) => false,
        };
        found == self || *found == self.after(change) || is_partly_applied
    }

    /// Draws a change. `term` makes its payloads unique.
    fn draw_change(&self, term: u64, seed: &mut Seed) -> Change {
        let length = self.entries.len() as u64;
        match seed.below(100) {
            0..66 => Change::Append(payloads(term, self.end()..self.end() + 1 + seed.below(12))),
            66..74 => Change::TruncateFront(self.first + seed.below(length / 4 + 1)),
            74..76 => Change::TruncateFront(self.end() + seed.below(3)),
            76..86 => Change::TruncateBack(self.end() - seed.below(length.min(20) + 1)),
            86..88 => Change::TruncateBack(self.first + seed.below(length + 1)),
            88..99 => Change::SetValue(format!("{term:<300}")),
            _ => Change::Delete,
        }
    }
}

impl Change {
    fn start(&self, log: &Log) -> Pin<Box<dyn Future<Output = Result<(), LogError>>>> {
        match self {
            Self::Append(entries) if entries.len() % 3 == 0 => {
                Box::pin(std::future::ready(log.blocking_append_all(entries).map(drop)))
            }
            Self::Append(entries) => {
                let append = log.append_all(entries);
                Box::pin(async { append.await.map(drop) })
            }
            Self::TruncateFront(index) => Box::pin(log.truncate_front(*index)),
            Self::TruncateBack(index) => Box::pin(log.truncate_back(*index)),
            Self::SetValue(value) => Box::pin(log.set_value(value)),
            Self::Delete => Box::pin(log.delete()),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Append(_) => "interrupted append",
            Self::TruncateFront(_) => "interrupted front truncation",
            Self::TruncateBack(_) => "interrupted back truncation",
            Self::SetValue(_) => "interrupted value",
            Self::Delete => "interrupted deletion",
        }
    }
}

/// What is known about one log.
#[derive(Default)]
struct Tracked {
    model: Model,
    /// The change that failed when the power went, and may or may not be stored.
    interrupted: Option<Change>,
}

struct Simulation<'a> {
    number: u64,
    seed: Seed,
    directory: SimDirectory,
    tracked: [Tracked; LOGS],
    has_small_disk: bool,
    next_term: u64,
    counts: &'a mut BTreeMap<&'static str, u64>,
}

impl Simulation<'_> {
    /// Opens the store, checks what has survived, and makes changes until the power goes.
    fn run_until_crash(&mut self) {
        // The disk may be too full for the files that a start needs.
        self.directory.set_room(None);
        let cache_bytes = [0, 2_000, 1 << 20][usize::try_from(self.seed.below(3)).unwrap()];
        let store = small().cache_bytes(cache_bytes).open_in(self.directory.clone()).unwrap();
        let logs: [Log; LOGS] = std::array::from_fn(|n| wait(store.log(&n.to_string())).unwrap());
        self.check_recovered(&logs);

        if self.has_small_disk {
            self.directory.set_room(Some(self.directory.used()));
        }
        self.directory.power_off_after(self.seed.below(250));
        while self.change_each(&logs) {}

        drop((logs, store));
        if self.seed.happens(800) {
            let crash = self.directory.crash(&mut self.seed);
            self.count("power loss that lost data", crash != Crash::default());
        } else {
            self.directory.kill();
        }
    }

    fn check_recovered(&mut self, logs: &[Log]) {
        for (Tracked { model, interrupted }, log) in self.tracked.iter_mut().zip(logs) {
            let found = Model::of(log);
            let is_allowed = match &interrupted {
                Some(change) => model.allows_after_failure(change, &found, self.has_small_disk),
                None => found == *model,
            };
            assert!(is_allowed, "seed {}: {interrupted:?} turned {model:?} into {found:?}", self.number);

            *model = found;
            *interrupted = None;
        }
    }

    /// Makes one change to each log at once. Returns `false` if the store has failed.
    fn change_each(&mut self, logs: &[Log]) -> bool {
        let mut started = Vec::new();
        for (tracked, log) in self.tracked.iter().zip(logs) {
            self.next_term += 1;
            let change = tracked.model.draw_change(self.next_term, &mut self.seed);
            started.push((change.start(log), change));
        }

        let mut is_alive = true;
        for (n, (future, change)) in started.into_iter().enumerate() {
            let result = wait(future);
            let model = &mut self.tracked[n].model;
            match result {
                Ok(()) => *model = model.after(&change),
                Err(LogError::Store(StoreError::Full)) => {
                    let first = logs[n].indexes().start;
                    let is_partial = first != model.first;
                    assert!(!is_partial || matches!(change, Change::TruncateFront(index) if first <= index));

                    *model = model.after(&Change::TruncateFront(first));
                    self.count("refusal on a full disk", true);
                    self.count("truncation by deleting chunks", is_partial);
                }
                Err(LogError::Store(
                    StoreError::Failed(_) | StoreError::ReadFailed(_) | StoreError::Dropped,
                )) => {
                    self.count(change.kind(), true);
                    self.tracked[n].interrupted = Some(change);
                    is_alive = false;
                    continue;
                }
                Err(error) => panic!("seed {}: {change:?} failed: {error}", self.number),
            }
            let model = &self.tracked[n].model;
            assert_eq!(logs[n].indexes(), model.first..model.end(), "seed {}", self.number);
        }
        is_alive && self.seed.below(200) > 0
    }

    fn count(&mut self, what: &'static str, has_happened: bool) {
        *self.counts.entry(what).or_default() += u64::from(has_happened);
    }
}

#[test]
fn successful_changes_survive_and_interrupted_ones_are_atomic() {
    let seeds =
        env_number("FOLIO_SEED").map_or_else(|| 0..count("FOLIO_SEEDS", 9, 300), |seed| seed..seed + 1);
    let mut counts = BTreeMap::new();

    for number in seeds.clone() {
        let mut simulation = Simulation {
            number,
            seed: Seed::new(number),
            directory: SimDirectory::new(),
            tracked: Default::default(),
            has_small_disk: number % 3 == 2,
            next_term: 0,
            counts: &mut counts,
        };
        for _ in 0..12 {
            simulation.run_until_crash();
        }
    }

    println!("{counts:#?}");
    let seed_count = seeds.end - seeds.start;
    for (kind, min_seeds) in [
        ("interrupted append", 9),
        ("interrupted back truncation", 9),
        ("interrupted front truncation", 9),
        ("interrupted value", 9),
        ("power loss that lost data", 9),
        ("refusal on a full disk", 9),
        ("interrupted deletion", 100),
        ("truncation by deleting chunks", 100),
    ] {
        assert!(seed_count < min_seeds || counts.get(kind) > Some(&0), "no {kind}");
    }
}
