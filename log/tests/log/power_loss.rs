//! Pipelined batches to several logs, through power losses, kills, I/O errors and full disks, against a model.
//!
//! The store's threads are real, so a seed fixes the changes and the faults, but not exactly where they meet.

mod model;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use folio_log::storage::layer::{Crash, Op, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{Log, LogError, wait};
use folio_test_support::{count, env_number};

use self::model::{Batch, LOGS, LogModel, Model, pick};
use crate::support::small;

struct Simulation<'a> {
    number: u64,
    seed: Seed,
    directory: SimDirectory,
    model: Model,
    /// The batches that failed with the store. Any prefix of them may be stored.
    interrupted: Vec<Batch>,
    /// Whether a write can find the disk full although its space was allocated.
    has_write_faults: bool,
    counts: &'a mut BTreeMap<&'static str, u64>,
}

impl Simulation<'_> {
    /// Opens the store, checks what has survived, and makes changes until it fails.
    fn run_until_crash(&mut self) {
        if self.seed.happens(300) {
            self.directory.power_off_after(self.seed.below(40));
            let is_interrupted = small().open_in(self.directory.clone()).is_err();
            self.count("interrupted open", is_interrupted);
            self.restart();
        }

        let cache_bytes = [0, 5_000, 1 << 20][pick(&mut self.seed, 3)];
        let store = small().cache_bytes(cache_bytes).open_in(self.directory.clone()).unwrap();
        assert_eq!(store.recovery().damages, [], "seed {}", self.number);
        self.count("reported cut", store.recovery().cut.is_some());
        let logs: [Log; LOGS] = std::array::from_fn(|n| wait(store.log(&n.to_string())).unwrap());
        self.check_recovered(&logs);

        self.schedule_faults();
        while self.interrupted.is_empty() && self.seed.below(100) > 0 {
            self.run_batches(&logs);
        }
        drop((logs, store));
        self.restart();
    }

    fn schedule_faults(&mut self) {
        self.directory.power_off_after(self.seed.below(400));
        if self.seed.happens(200) {
            self.directory.fail(Op::Sync, self.seed.below(60), ErrorKind::Other);
        }

        self.has_write_faults = self.seed.happens(300);
        if self.has_write_faults {
            for start in (0..200).step_by(20) {
                self.directory.fail(Op::Write, start + self.seed.below(15), ErrorKind::StorageFull);
            }
        }
    }

    fn restart(&mut self) {
        if self.seed.happens(700) {
            let crash = self.directory.crash(&mut self.seed);
            self.count("power loss that lost data", crash != Crash::default());
        } else {
            self.directory.kill();
        }
    }

    fn check_recovered(&mut self, logs: &[Log; LOGS]) {
        let found = logs.each_ref().map(LogModel::of);
        self.count("interrupted batch that was stored", found != self.model);

        for batch in std::mem::take(&mut self.interrupted) {
            if found != self.model
                && let Some(next) = batch.applied_to(&self.model)
            {
                self.model = next;
            }
        }
        assert!(found == self.model, "seed {}: no prefix of the batches gives {logs:?}", self.number);
    }

    /// Starts a few batches without waiting, and then checks their results in order.
    fn run_batches(&mut self, logs: &[Log; LOGS]) {
        let mut planned = self.model.clone();
        let mut batches = Vec::new();
        for _ in 0..=self.seed.below(4) {
            let batch = Batch::draw(&planned, &mut self.seed);
            planned = batch.applied_to(&planned).unwrap_or(planned);
            batches.push(batch);
        }

        let (queued, blocking) = batches.split_at(batches.len() - pick(&mut self.seed, 2));
        let commits: Vec<_> = queued.iter().map(|batch| batch.prepare(logs).commit()).collect();
        let last = blocking.first().map(|batch| batch.prepare(logs).blocking_commit());
        let number = pick(&mut self.seed, LOGS);
        let unsynced = self.seed.happens(200).then(|| wait(logs[number].read_unsynced(.., usize::MAX)));

        let mut went_as_planned = true;
        for (batch, result) in batches.into_iter().zip(commits.into_iter().map(wait).chain(last)) {
            went_as_planned &= !matches!(result, Err(LogError::Store(_)));
            self.check_result(batch, result);
        }

        for (log, model) in logs.iter().zip(&self.model) {
            assert_eq!(log.indexes(), model.first..model.end(), "seed {}", self.number);
            assert_eq!(log.unsynced_indexes(), log.indexes(), "seed {}", self.number);
        }
        if went_as_planned && let Some(Ok(entries)) = unsynced {
            assert!(
                entries.iter().map(|entry| &entry.payload).eq(&planned[number].entries),
                "seed {}",
                self.number
            );
            self.count("unsynced read", true);
        }
    }

    fn check_result(&mut self, batch: Batch, result: Result<(), LogError>) {
        match (result, batch.applied_to(&self.model)) {
            (Ok(()), Some(next)) if self.interrupted.is_empty() => self.model = next,
            (Err(LogError::NotNext { .. } | LogError::Truncated { .. }), None) => {
                self.count("invalid batch", true);
            }
            (Err(LogError::Store(StoreError::Full)), _) if self.has_write_faults || !batch.only_removes() => {
                self.count("refusal on a full disk", !self.has_write_faults);
            }
            (Err(LogError::Store(StoreError::Failed(_))), _) => self.interrupted.push(batch),
            (result, _) => panic!("seed {}: unexpected {result:?}", self.number),
        }
    }

    fn count(&mut self, what: &'static str, has_happened: bool) {
        *self.counts.entry(what).or_default() += u64::from(has_happened);
    }
}

#[test]
fn successful_batches_survive_and_interrupted_ones_are_atomic() {
    let seeds =
        env_number("FOLIO_SEED").map_or_else(|| 0..count("FOLIO_SEEDS", 24, 300), |seed| seed..seed + 1);
    let mut counts = BTreeMap::new();

    for number in seeds.clone() {
        let mut simulation = Simulation {
            number,
            seed: Seed::new(number),
            directory: SimDirectory::new(),
            model: Model::default(),
            interrupted: Vec::new(),
            has_write_faults: false,
            counts: &mut counts,
        };
        if number % 2 == 1 {
            simulation.directory.set_room(Some((100 + simulation.seed.below(200)) << 10));
        }
        for _ in 0..20 {
            simulation.run_until_crash();
        }
    }

    println!("{counts:#?}");
    for kind in [
        "interrupted batch that was stored",
        "interrupted open",
        "invalid batch",
        "power loss that lost data",
        "refusal on a full disk",
        "reported cut",
        "unsynced read",
    ] {
        assert!(seeds.end - seeds.start < 24 || counts.get(kind) > Some(&0), "no {kind}");
    }
}
