//! Pipelined batches to several logs, through power losses, kills, I/O errors and full disks, against a model.
//!
//! Half of the runs also make changes without a sync. Each history ends with a check of the store's [`space`].
//!
//! The store's threads are real, so a seed fixes the changes and the faults, but not exactly where they meet.

mod model;
mod space;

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
    /// The states before the batches that have succeeded without a sync, to which a power loss may return.
    unsynced_states: Vec<Model>,
    /// Whether the power has failed since the store was last checked.
    has_lost_power: bool,
    /// The share of the batches that skip their sync, in thousandths.
    unsynced_share: u64,
    /// The batches that failed with the store. Any prefix of them may be stored.
    interrupted: Vec<Batch>,
    /// Whether a write can find the disk full although its space was allocated.
    has_write_faults: bool,
    counts: &'a mut BTreeMap<&'static str, u64>,
}

impl Simulation<'_> {
    /// Opens the store, checks what has survived, and makes changes until it fails.
    fn run_until_crash(&mut self) {
        let mut is_loss_reported = false;
        if self.seed.happens(300) {
            self.directory.power_off_after(self.seed.below(40));
            let recovery = small().open_in(self.directory.clone()).map(|store| store.recovery().clone());
            self.count("interrupted open", recovery.is_err());
            is_loss_reported = recovery.is_ok_and(|recovery| recovery.may_lack_unsynced_changes);
            self.restart();
        }

        let cache_bytes = [0, 5_000, 1 << 20][pick(&mut self.seed, 3)];
        let store = small().cache_bytes(cache_bytes).open_in(self.directory.clone()).unwrap();
        assert_eq!(store.recovery().damages, [], "seed {}", self.number);
        self.count("reported cut", store.recovery().cut.is_some());
        self.count(
            "cut before intact records",
            store.recovery().cut.as_ref().is_some_and(|cut| cut.records > 0),
        );
        let logs: [Log; LOGS] = std::array::from_fn(|n| wait(store.log(&n.to_string())).unwrap());
        self.check_recovered(&logs, is_loss_reported || store.recovery().may_lack_unsynced_changes);

        self.unsynced_share = [0, 0, 600, 970][pick(&mut self.seed, 4)];
        self.schedule_faults();
        while self.interrupted.is_empty() && self.seed.below(100) > 0 {
            self.run_batches(&logs);
            if self.seed.happens(20) && wait(logs[0].flush()).is_ok() {
                self.count("flush of unsynced batches", !self.unsynced_states.is_empty());
                self.unsynced_states.clear();
            }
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
            self.has_lost_power = true;
            self.count("power loss that lost data", crash != Crash::default());
        } else {
            self.directory.kill();
        }
    }

    fn check_recovered(&mut self, logs: &[Log; LOGS], is_loss_reported: bool) {
        let found = logs.each_ref().map(LogModel::of);
        let has_lost_power = std::mem::take(&mut self.has_lost_power);
        let is_earlier = std::mem::take(&mut self.unsynced_states).contains(&found) && found != self.model;
        self.count("interrupted batch that was stored", found != self.model && !is_earlier);

        // The store's failure hides the refusal of an invalid batch, and of the appends that follow one of its own.
        let mut has_refused_append = [false; LOGS];
        for batch in std::mem::take(&mut self.interrupted) {
            if found == self.model {
                break;
            }

            let follows_refusal = batch.appended_logs().any(|number| has_refused_append[number]);
            match batch.applied_to(&self.model) {
                Some(next) if !follows_refusal => self.model = next,
                _ => batch.appended_logs().for_each(|number| has_refused_append[number] = true),
            }
        }
        if is_earlier && found != self.model {
            assert!(has_lost_power, "seed {}: a kill has lost batches", self.number);
            assert!(is_loss_reported, "seed {}: batches are lost without a report", self.number);
            self.count("lost unsynced batch", true);
            self.model.clone_from(&found);
        }
        assert!(found == self.model, "seed {}: no prefix of the batches gives {logs:?}", self.number);
    }

    /// Starts a few batches without waiting, and then checks their results in order.
    fn run_batches(&mut self, logs: &[Log; LOGS]) {
        let mut planned = self.model.clone();
        let mut batches = Vec::new();
        for _ in 0..=self.seed.below(4) {
            let mut batch = Batch::draw(&planned, &mut self.seed);
            batch.skips_sync = self.seed.happens(self.unsynced_share);
            planned = batch.applied_to(&planned).unwrap_or(planned);
            batches.push(batch);
        }

        let (queued, blocking) = batches.split_at(batches.len() - pick(&mut self.seed, 2));
        let commits: Vec<_> = queued.iter().map(|batch| batch.prepare(logs).commit()).collect();
        let last = blocking.first().map(|batch| batch.prepare(logs).blocking_commit());
        let number = pick(&mut self.seed, LOGS);
        let unsynced = self.seed.happens(200).then(|| wait(logs[number].read_unsynced(.., usize::MAX)));

        let mut went_as_planned = true;
        let mut has_failed_append = [false; LOGS];
        for (batch, result) in batches.into_iter().zip(commits.into_iter().map(wait).chain(last)) {
            let must_fail = batch.appended_logs().any(|number| has_failed_append[number]);
            assert!(!must_fail || result.is_err(), "seed {}: an append follows a failed one", self.number);
            for number in batch.appended_logs() {
                has_failed_append[number] |= result.is_err();
            }

            let follows_failure = matches!(result, Err(LogError::EarlierAppendFailed(_)));
            went_as_planned &= !follows_failure && !matches!(result, Err(LogError::Store(_)));
            if follows_failure && must_fail {
                self.count("batch after a failed append", true);
            } else {
                self.check_result(batch, result);
            }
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
            (Ok(()), Some(next)) if self.interrupted.is_empty() => {
                let previous = std::mem::replace(&mut self.model, next);
                if batch.skips_sync {
                    self.unsynced_states.push(previous);
                } else {
                    self.unsynced_states.clear();
                }
            }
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
    let mut stores = Vec::new();

    for number in seeds.clone() {
        let mut simulation = Simulation {
            number,
            seed: Seed::new(number),
            directory: SimDirectory::new(),
            model: Model::default(),
            unsynced_states: Vec::new(),
            has_lost_power: false,
            unsynced_share: 0,
            interrupted: Vec::new(),
            has_write_faults: false,
            counts: &mut counts,
        };
        let disk_bytes = (number % 2 == 1).then(|| (100 + simulation.seed.below(200)) << 10);
        simulation.directory.set_room(disk_bytes);
        for _ in 0..20 {
            simulation.run_until_crash();
        }
        stores.push(space::Subject::open(number, simulation.directory, disk_bytes));
    }

    // The stores wait for their ticks side by side.
    stores.iter().for_each(space::Subject::check_idle_size);
    stores.iter().for_each(space::Subject::check_full_disk);

    println!("{counts:#?}");
    for kind in [
        "batch after a failed append",
        "cut before intact records",
        "flush of unsynced batches",
        "interrupted batch that was stored",
        "interrupted open",
        "invalid batch",
        "lost unsynced batch",
        "power loss that lost data",
        "refusal on a full disk",
        "reported cut",
        "unsynced read",
    ] {
        assert!(seeds.end - seeds.start < 24 || counts.get(kind) > Some(&0), "no {kind}");
    }
}
