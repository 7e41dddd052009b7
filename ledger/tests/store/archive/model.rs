//! Random histories with archiving, I/O faults and power losses, compared with a `MemoryStorage`.
//!
//! Ledger IDs and group names are reused, so that the archive often has a deleted namesake.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Op, SimDirectory};
use folio_ledger::storage::{
    Append, FileOptions, FileStorage, LedgerInfo, LogStorage, MemoryStorage, OpenError, Seed, StoreError,
    inspect_log,
};
use folio_test_support::{count, env_number};

use super::{Store, files, with_segments};
use crate::support::ALL;

const GROUPS: u64 = 12;

#[derive(Clone, Debug)]
enum Request {
    Create { group: String, ledger: i64, epoch: u64 },
    Append(Append),
    Close { ledger: i64, epoch: u64 },
    Recover { ledger: i64, epoch: u64 },
    Delete { ledger: i64, epoch: u64 },
}

impl Request {
    /// Submits the request, calls `step`, and returns the last entry ID, if the request has one.
    fn run(self, log: &dyn LogStorage, step: impl FnOnce()) -> Result<Option<i64>, StoreError> {
        macro_rules! call {
            ($method:ident($($argument:expr),*)) => {{
                let answer = ask(|done| log.$method($($argument,)* done));
                step();
                answer.wait()
            }};
        }
        match self {
            Self::Create { group, ledger, epoch } => call!(create(&group, ledger, epoch)).map(|()| None),
            Self::Append(append) => call!(append(append)).map(|appended| Some(appended.last)),
            Self::Close { ledger, epoch } => call!(close(ledger, epoch)).map(Some),
            Self::Recover { ledger, epoch } => call!(recover(ledger, epoch)).map(Some),
            Self::Delete { ledger, epoch } => call!(delete(ledger, epoch)).map(|()| None),
        }
    }
}

fn list(log: &dyn LogStorage, group: u64) -> Vec<LedgerInfo> {
    ask(|done| log.list(&format!("g{group}"), done)).wait().unwrap()
}

struct History {
    seed: Seed,
    store: Store,
    model: MemoryStorage,
    /// The number of ledger IDs. With many, the resident table overflows.
    ids: u64,
    /// The epoch in which each ledger was created.
    epochs: BTreeMap<i64, u64>,
    counts: BTreeMap<&'static str, u64>,
}

impl History {
    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    fn random_request(&mut self) -> Request {
        let seed = &mut self.seed;
        // Some ledgers are busy, and the others are idle for long enough to be evicted.
        let range = if seed.happens(500) { 4 } else { self.ids };
        let ledger = seed.below(range).cast_signed();
        let epoch = if seed.happens(50) { 1 + seed.below(4) } else { 3 };
        let last = ask(|done| self.model.last_confirmed(ledger, done)).wait();

        match (last, seed.below(20)) {
            (Err(_), 1..) | (Ok(_), 1) => {
                Request::Create { group: format!("g{}", seed.below(GROUPS)), ledger, epoch }
            }
            (Ok(_), 2) => Request::Close { ledger, epoch },
            (Ok(_), 3) => Request::Recover { ledger, epoch },
            (Ok(last), 7..) => {
                let entry = |_| format!("{} ", seed.below(1 << 30)).repeat(1 << seed.below(9)).into();
                let entries = (0..2).map(entry).collect();
                Request::Append(Append { ledger, epoch: self.epochs[&ledger], first: last + 1, entries })
            }
            _ => Request::Delete { ledger, epoch: epoch + 1 },
        }
    }

    fn run_on_store(&mut self, request: &Request) -> Result<Option<i64>, StoreError> {
        request.clone().run(&self.store.log, || self.store.stepper.step())
    }

    fn request(&mut self) {
        let request = self.random_request();
        let result = self.run_on_store(&request);
        let is_unknown = matches!(result, Err(StoreError::Failed(_) | StoreError::Dropped));
        if !is_unknown && result.as_ref().is_err_and(StoreError::is_retryable) {
            return self.count("refusals");
        }

        let expected = request.clone().run(&self.model, || ());
        if let (Request::Create { ledger, epoch, .. }, Ok(_)) = (&request, &expected) {
            self.epochs.insert(*ledger, *epoch);
        }
        if !is_unknown {
            return assert_eq!(result, expected, "{request:?}");
        }

        // If the first attempt took effect, the second changes nothing.
        self.crash();
        let _may_be_applied = self.run_on_store(&request);
        self.compare();
    }

    fn inject_fault(&mut self) {
        const OPS: [Op; 6] = [Op::Write, Op::Read, Op::Sync, Op::SyncDirectory, Op::Open, Op::Remove];
        let seed = &mut self.seed;
        let directory = &self.store.directory;
        let op = OPS[usize::try_from(seed.below(6)).unwrap()];
        match seed.below(5) {
            0 | 1 => directory.power_off_after(seed.below(30)),
            2 => directory.fail(op, seed.below(6), ErrorKind::Other),
            3 => directory.fail(op, seed.below(6), ErrorKind::StorageFull),
            _ => directory.set_room(seed.happens(400).then(|| directory.used() + seed.below(20_000))),
        }
    }

    fn crash(&mut self) {
        let directory = self.store.directory.clone();
        directory.set_room(None);
        if self.seed.happens(300) {
            // The process is restarted before the power fails, possibly while it opens the store.
            directory.kill();
            directory.power_off_after(self.seed.below(80));
            let opened = FileStorage::open_stepped(directory.clone(), self.store.options.clone());
            assert!(matches!(opened, Ok(_) | Err(OpenError::Io { .. })), "{opened:?}");
        }

        directory.crash(&mut self.seed);
        if files(&directory, "manifest-").len() > 1 {
            self.count("crashes with two manifests");
        }
        self.inspect(&directory);
        self.store.restart();
        assert!(files(&directory, "manifest-").len() <= 1);
        self.count("crashes");
    }

    fn inspect(&mut self, directory: &SimDirectory) {
        if self.seed.happens(300) {
            let inspection = inspect_log(directory.clone()).unwrap();
            assert!(inspection.is_sound(), "{inspection}");

            let options = FileOptions { read_only: true, ..self.store.options.clone() };
            let (log, _, report) = FileStorage::open_stepped(directory.clone(), options).unwrap();
            let listed: usize = (0..GROUPS).map(|group| list(&log, group).len()).sum();
            assert_eq!((report.ledgers, inspection.ledgers.len()), (listed, listed));
        }
    }

    fn compare(&self) {
        let mut groups = Vec::new();
        for group in 0..GROUPS {
            let expected = list(&self.model, group);
            assert_eq!(list(&self.store.log, group), expected);
            if !expected.is_empty() {
                groups.push(format!("g{group}"));
            }
        }
        groups.sort();
        assert_eq!(ask(|done| self.store.log.summary(done)).wait().unwrap().unwrap().groups, groups);

        for ledger in 0..self.ids.cast_signed() {
            let observe = |log: &dyn LogStorage| {
                let last = ask(|done| log.last_confirmed(ledger, done)).wait();
                let bytes = ask(|done| log.payload_bytes(ledger, done)).wait();
                (last, bytes, ask(|done| log.read(ledger, 0, ALL, done)).wait())
            };
            assert_eq!(observe(&self.store.log), observe(&self.model), "ledger {ledger}");
        }
    }

    fn work_in_background(&mut self) {
        match self.seed.below(4) {
            0 => drop(self.store.stepper.compact()),
            1 => {
                self.store.now = self.store.now + Duration::from_secs(self.seed.below(60));
                self.store.stepper.maintain(self.store.now);
            }
            _ if self.store.stepper.archive() => self.count("jobs"),
            _ => {}
        }
    }
}

fn run(seed: u64) -> BTreeMap<&'static str, u64> {
    let mut history = History {
        seed: Seed::new(seed),
        store: Store::new(FileOptions { max_open_files: 4, ..with_segments(32) }),
        model: MemoryStorage::new(),
        ids: [8, 24, 24, 300][usize::try_from(seed % 4).unwrap()],
        epochs: BTreeMap::new(),
        counts: BTreeMap::new(),
    };
    let has_faults = !seed.is_multiple_of(3);
    // With rare background work, a job stays pending across rolls.
    let background_rate = 30 + 60 * (seed % 5);

    for round in 0..800 {
        history.request();
        if history.seed.happens(background_rate) {
            if has_faults && history.seed.happens(150) {
                history.inject_fault();
            }
            history.work_in_background();
        }
        if !has_faults && round % 100 == 0 {
            history.compare();
        }
    }

    history.crash();
    history.compare();
    history.counts
}

#[test]
fn archived_store_matches_the_model_through_power_losses() {
    let seeds = env_number("FOLIO_SEED").map_or(0..count("FOLIO_SEEDS", 12, 120), |seed: u64| seed..seed + 1);
    let mut totals = BTreeMap::<_, u64>::new();
    for seed in seeds.clone() {
        let counts =
            std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("with FOLIO_SEED={seed}"));
        for (event, count) in counts {
            *totals.entry(event).or_default() += count;
        }
    }

    println!("{totals:?}");
    for (event, per_dozen) in
        [("jobs", 100), ("crashes", 30), ("crashes with two manifests", 5), ("refusals", 1)]
    {
        let floor = (seeds.end - seeds.start) / 12 * per_dozen;
        assert!(totals.get(event).copied().unwrap_or(0) >= floor, "fewer than {floor} {event}");
    }
}
