//! The documented bounds on a store's size, after any history.

use std::collections::BTreeSet;

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{Log, LogError, LogStore, WriteBatch, wait};
use folio_test_support::{count, env_number, wait_until};

use super::model::pick;
use crate::support::{flip, small};

const PAGE_BYTES: u64 = 4 << 10;
const HEAD_BYTES: u64 = 2 * PAGE_BYTES;
const ROW_BYTES: u64 = 16;

/// An open store whose history has ended.
pub(super) struct Subject {
    number: u64,
    directory: SimDirectory,
    disk_bytes: Option<u64>,
    store: LogStore,
    /// The weight of the entries of the damaged logs.
    unreadable_bytes: u64,
}

/// The terms of the bounds.
#[derive(Debug)]
struct Sizes {
    /// The payloads with their rows.
    retained: u64,
    snapshot: u64,
    file_count: u64,
    largest_file: u64,
    damaged_files: u64,
}

impl Sizes {
    fn new_file(&self) -> u64 {
        (self.retained / 8).clamp(32 << 10, 128 << 10).max(4 * self.snapshot)
    }

    /// Returns the limit on a file for a snapshot.
    fn state_reserve(&self) -> u64 {
        (self.snapshot * 3 / 2 + (8 << 10)) * 3 / 2 + PAGE_BYTES
    }

    /// Returns the limit on the reserves, the head, and the damaged files.
    fn overhead(&self) -> u64 {
        let merge_reserve = self.retained.min(self.largest_file) * 3 / 2 + PAGE_BYTES;
        2 * self.state_reserve() + merge_reserve + HEAD_BYTES + self.damaged_files
    }

    fn packed(&self) -> u64 {
        self.retained + self.file_count * PAGE_BYTES
    }
}

impl Subject {
    pub(super) fn open(number: u64, directory: SimDirectory, disk_bytes: Option<u64>) -> Self {
        let store = small().open_in(directory.clone()).unwrap();
        Self { number, directory, disk_bytes, store, unreadable_bytes: 0 }
    }

    /// Returns the logs that open.
    fn logs(&self) -> Vec<Log> {
        let names = wait(self.store.names()).unwrap();
        names.iter().filter_map(|name| wait(self.store.log(name)).ok()).collect()
    }

    /// Returns the weight of all entries, and the size of all names and values.
    fn measure_logs(&self) -> [u64; 2] {
        let mut retained = self.unreadable_bytes;
        let mut state_bytes = 0;
        for log in self.logs() {
            let entries = log.blocking_read(.., usize::MAX).unwrap();
            retained += entries.iter().map(|entry| entry.payload.len() as u64 + ROW_BYTES).sum::<u64>();
            state_bytes += (log.name().len() + log.value().len()) as u64;
        }
        [retained, state_bytes]
    }

    fn sizes(&self, [retained, state_bytes]: [u64; 2]) -> Sizes {
        let size_of = |file: &String| self.directory.bytes(file).len() as u64;
        let files = self.directory.list().unwrap();
        let damaged: BTreeSet<_> = self.store.recovery().damages.iter().map(|damage| &damage.file).collect();

        // The lock, the head and the three reserves hold no entries.
        let file_count = (files.len() as u64).saturating_sub(5).max(1);
        let log_count = wait(self.store.names()).unwrap().len() as u64;
        Sizes {
            retained,
            snapshot: 300 + 2 * (state_bytes + (20 * log_count + 24) * (file_count + 1)),
            file_count,
            largest_file: files.iter().map(size_of).max().unwrap(),
            damaged_files: damaged.into_iter().map(size_of).sum(),
        }
    }

    pub(super) fn check_idle_size(&self) {
        let logs = self.measure_logs();
        wait_until(&format!("the idle store of seed {} is within its size", self.number), || {
            let sizes = self.sizes(logs);
            self.directory.used() <= 2 * sizes.packed() + 4 * sizes.new_file() + sizes.overhead()
        });
    }

    /// Appends until the disk is full, and checks that little of it is then unused.
    pub(super) fn check_full_disk(&self) {
        const ENTRY_BYTES: usize = 2_000;
        let Some(disk_bytes) = self.disk_bytes else { return };

        let log = wait(self.store.log("filler")).unwrap();
        while is_stored(log.blocking_append([0; ENTRY_BYTES])) {}

        // The active segment can be a third small file, and the rest of the disk too small for the next segment.
        let sizes = self.sizes(self.measure_logs());
        let unusable = 2 * sizes.state_reserve() + sizes.snapshot + ENTRY_BYTES as u64 + PAGE_BYTES;
        let bound = sizes.packed() * 8 / 7 + sizes.overhead() + unusable;
        assert!(disk_bytes <= bound, "seed {}: {disk_bytes} bytes are full with {sizes:?}", self.number);
        wait(log.delete()).unwrap();
    }
}

/// Returns `false` if the disk is full.
fn is_stored<T>(result: Result<T, LogError>) -> bool {
    match result {
        Ok(_) => true,
        Err(LogError::Store(StoreError::Full)) => false,
        Err(error) => panic!("{error}"),
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Lets logs of different speeds take turns, and removes some of them, until the power fails or the turns are over.
fn churn(logs: &[Log], seed: &mut Seed) {
    let entry_bytes = [20, 200, 1_500][pick(seed, 3)];
    for _ in 0..seed.below(400) {
        let mut batch = WriteBatch::new();
        for _ in 0..=seed.below(12) {
            let limit = 1 + pick(seed, logs.len());
            let log = &logs[pick(seed, limit)];
            let end = log.indexes().end;
            match seed.below(300) {
                0..3 => batch.truncate_front(log, end - seed.below(end - log.indexes().start + 1)),
                3 => batch.truncate_front(log, end),
                _ => batch.append_all(log, [vec![1; pick(seed, 2 * entry_bytes)]]),
            };
        }
        if seed.happens(700) {
            batch.without_sync();
        }

        match batch.blocking_commit() {
            Err(LogError::Store(StoreError::Full)) => {
                let log = &logs[pick(seed, logs.len())];
                let truncated = wait(log.truncate_front(log.indexes().end));
                assert!(!matches!(truncated, Err(LogError::Store(StoreError::Full))));
            }
            Err(LogError::Store(StoreError::Failed(_))) => return,
            result => result.unwrap(),
        }
    }
}

impl Subject {
    fn numbered_logs(&self, count: usize) -> Vec<Log> {
        (0..count).map(|number| wait(self.store.log(&number.to_string())).unwrap()).collect()
    }

    /// Adds a log with one entry among those of others, and damages that unless the disk is full.
    fn damage_an_entry(&mut self, round: u64) {
        let text = format!("{:<100}", format!("damaged in round {round}"));
        if is_stored(wait(self.store.log(&format!("damaged {round}"))).unwrap().blocking_append(&text)) {
            wait(self.store.close()).unwrap();
            self.unreadable_bytes += text.len() as u64 + ROW_BYTES;

            // A free file can have a copy too.
            while self
                .directory
                .list()
                .unwrap()
                .iter()
                .any(|file| contains(&self.directory.bytes(file), &text))
            {
                flip(&self.directory, &text);
            }
            self.store = small().open_in(self.directory.clone()).unwrap();
        }
    }

    fn restart(&mut self, seed: &mut Seed) {
        let _closed = wait(self.store.close());
        if seed.happens(500) {
            self.directory.crash(seed);
        } else {
            self.directory.kill();
        }
        self.store = small().open_in(self.directory.clone()).unwrap();
    }
}

#[test]
fn store_of_many_logs_is_within_its_bounds_after_restarts_and_damage() {
    let seeds =
        env_number("FOLIO_SEED").map_or_else(|| 0..count("FOLIO_SEEDS", 8, 40), |seed| seed..seed + 1);
    let mut subjects = Vec::new();

    for number in seeds {
        let seed = &mut Seed::new(number);
        let directory = SimDirectory::new();
        let disk_bytes = (number % 4 > 0).then(|| (1_000 + seed.below(1_500)) << 10);
        directory.set_room(disk_bytes);

        let log_count = [2, 5, 20][pick(seed, 3)];
        let mut subject = Subject::open(number, directory, disk_bytes);

        // Values make the files for snapshots a large part of the reserves.
        let value = vec![0; pick(seed, 12_000 / log_count)];
        for log in subject.numbered_logs(log_count) {
            wait(log.set_value(&value)).unwrap();
        }

        for round in 0..12 {
            if seed.happens(150) {
                subject.damage_an_entry(round);
            }
            if seed.happens(500) {
                subject.check_full_disk();
            }

            let logs = subject.numbered_logs(log_count);
            subject.directory.power_off_after(seed.below(3_000));
            churn(&logs, seed);
            subject.restart(seed);
        }

        // Most of what was retained becomes free at once.
        subject.check_full_disk();
        for log in subject.numbered_logs(log_count).iter().take(log_count * 3 / 4) {
            wait(log.truncate_front(log.indexes().end)).unwrap();
        }
        subjects.push(subject);
    }

    subjects.iter().for_each(Subject::check_idle_size);
    subjects.iter().for_each(Subject::check_full_disk);
}
