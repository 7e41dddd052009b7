//! Random histories of a `FileStorage` on a disk that loses and tears writes, fails and fills up. After each
//! crash, the store is checked against the results that it returned.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use folio_log::storage::conformance::{Answer, ask};
use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::storage::{
    Append, Appended, Done, Durability, FileOptions, FileStorage, LedgerInfo, LogStorage, OpenError,
    ReadLimits, Seed, Stepper, StoreError,
};
use folio_test_support::count;

use crate::support::inspect_log;

const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };

/// Whether a ledger must exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Existence {
    Yes,
    /// The outcome of its creation or deletion is unknown.
    Maybe,
}

/// The required and the possible contents of a ledger.
#[derive(Debug)]
struct Model {
    exists: Existence,
    epoch: u64,
    /// Entries that were acknowledged, or found after a restart.
    confirmed: Vec<Bytes>,
    /// How many of `confirmed` are known to be written. Can be fewer only with `Durability::Memory`.
    written: usize,
    /// Later entries, whose outcome is unknown.
    uncertain: Vec<Bytes>,
    closed: bool,
    maybe_closed: bool,
}

#[derive(Debug, Default)]
struct Counts {
    appended: u64,
    crashes: u64,
    kills: u64,
    cuts: u64,
    lost: u64,
    torn: u64,
    full: u64,
    failed: u64,
    deleted: u64,
    recovered: u64,
    clean_reopens: u64,
    reused: u64,
    compactions: u64,
    archive_jobs: u64,
    removed: u64,
    direct_writes: u64,
    /// Entries acknowledged from memory that were not known to be written at a crash.
    forgotten: u64,
}

struct Run {
    seed: Seed,
    directory: SimDirectory,
    options: FileOptions,
    store: Option<(FileStorage<SimDirectory>, Stepper<SimDirectory>)>,
    ledgers: BTreeMap<i64, Model>,
    /// The newest epoch of each group. A ledger's group is its ID modulo 3.
    epochs: [u64; 3],
    next: i64,
    attempt: u64,
    /// Whether sealed segments and idle ledgers are archived.
    archives: bool,
    /// Whether most appends are uncached, so that their writes repeat the last block.
    is_tailed: bool,
    counts: Counts,
}

enum Request {
    Create(i64, Answer<()>),
    Append(i64, i64, Vec<Bytes>, Answer<Appended>),
    Close(i64, Answer<i64>),
    Recover(i64, Answer<i64>),
    Delete(i64, Answer<()>),
}

fn has_unknown_outcome(error: &StoreError) -> bool {
    matches!(error, StoreError::Failed(_) | StoreError::Dropped)
}

/// Repeats a query until no injected read failure hits it.
fn retrying<T: Send + 'static>(query: impl Fn(Done<T>)) -> T {
    let mut results = (0..100).map(|_| ask(&query).wait());
    results
        .find(|result| !matches!(result, Err(StoreError::ReadFailed(_))))
        .expect("reads keep failing")
        .unwrap()
}

impl Run {
    fn new(seed: u64, durability: Durability) -> Self {
        let options = FileOptions { segment_bytes: 32 * 1024, durability, ..FileOptions::default() };
        let mut run = Self {
            seed: Seed::new(seed),
            directory: SimDirectory::new(),
            options,
            store: None,
            ledgers: BTreeMap::new(),
            epochs: [1; 3],
            next: 0,
            attempt: 0,
            archives: seed % 3 == 2,
            is_tailed: seed % 5 >= 3,
            counts: Counts::default(),
        };
        run.open();
        run
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.seed.below(end as u64)).unwrap()
    }

    fn payload(&mut self, ledger: i64) -> Bytes {
        self.attempt += 1;
        let size = if self.seed.happens(400) { self.below(900) } else { self.below(300) };
        let mut payload = format!("{ledger} {} ", self.attempt).into_bytes();
        payload.resize(payload.len() + size, b'.');
        payload.into()
    }

    /// Opens the store, sometimes with changed options. Retries after injected power losses and I/O errors.
    fn open(&mut self) {
        loop {
            self.directory.set_open_files(None);
            let seen = self.seed.happens(300).then(|| self.inspect());
            if self.seed.happens(100) {
                let after = self.seed.below(30);
                self.directory.power_off_after(after);
            } else if self.seed.happens(200) {
                self.fail_soon(14);
            }
            if self.seed.happens(100) {
                self.options.segment_bytes = 96 * 1024 - self.options.segment_bytes;
            }
            self.options.max_open_files = if self.seed.happens(500) { 4 } else { 256 };
            match FileStorage::open_stepped(self.directory.clone(), self.options.clone()) {
                Ok((store, stepper, report)) => {
                    self.directory.power_off_after(u64::MAX);
                    self.counts.cuts += u64::from(report.cut.is_some());
                    self.store = Some((store, stepper));
                    assert!(
                        seen.is_none_or(|seen| seen == self.list_ledgers()),
                        "the inspection and the open disagree"
                    );
                    return;
                }
                Err(OpenError::Io { .. }) => self.crash(),
                Err(other) => panic!("{other}"),
            }
        }
    }

    /// Injects a failure into one of the next `within` operations of a random kind.
    fn fail_soon(&mut self, within: u64) {
        const OPS: [Op; 7] =
            [Op::Write, Op::Read, Op::Sync, Op::SyncDirectory, Op::Open, Op::Preallocate, Op::Remove];
        let kind = if self.seed.happens(500) { ErrorKind::StorageFull } else { ErrorKind::Other };
        let (op, after) = (OPS[self.below(OPS.len())], self.seed.below(within));
        self.directory.fail(op, after, kind);
    }

    /// Inspects the closed store, which must be sound after any crash, and returns its ledgers.
    fn inspect(&self) -> BTreeMap<i64, LedgerInfo> {
        match inspect_log(self.directory.clone()) {
            Ok(found) => {
                assert!(found.is_sound(), "{found:?}");
                found.ledgers.iter().map(|one| (one.info.ledger, one.info)).collect()
            }
            // The store has not been created yet.
            Err(OpenError::NotFound { .. }) => BTreeMap::new(),
            Err(other) => panic!("{other}"),
        }
    }

    fn list_ledgers(&self) -> BTreeMap<i64, LedgerInfo> {
        let (store, _) = self.store.as_ref().unwrap();
        let list = |group| retrying(|done| store.list(&format!("group {group}"), done));
        (0..3).flat_map(list).map(|info| (info.ledger, info)).collect()
    }

    fn crash(&mut self) {
        // Unsynced writes survive a process kill, but not a power loss.
        let synced = self.options.durability == Durability::Synced;
        if !synced || self.seed.happens(250) {
            self.directory.kill();
            self.counts.kills += 1;
            if !synced {
                return;
            }
        }
        let crash = self.directory.crash(&mut self.seed);
        self.counts.crashes += 1;
        self.counts.lost += crash.lost as u64;
        self.counts.torn += crash.torn as u64;
    }

    fn submit_random(&mut self) -> Vec<Request> {
        let (store, stepper) = self.store.take().unwrap();
        let mut requests = Vec::new();
        // The next entry ID of each ledger once all of these requests succeed.
        let mut ends: BTreeMap<i64, i64> = BTreeMap::new();
        for _ in 0..=self.below(6) {
            let alive: Vec<i64> = self.ledgers.keys().copied().collect();
            let choice = self.below(100);
            if alive.len() < 2 || (choice < 8 && alive.len() < 7) {
                let ledger = self.next;
                self.next += 1;
                let group = ledger % 3;
                let epoch = self.epochs[usize::try_from(group).unwrap()];
                let model = Model {
                    exists: Existence::Maybe,
                    epoch,
                    confirmed: Vec::new(),
                    written: 0,
                    uncertain: Vec::new(),
                    closed: false,
                    maybe_closed: false,
                };
                self.ledgers.insert(ledger, model);
                let answer = ask(|done| store.create(&format!("group {group}"), ledger, epoch, done));
                requests.push(Request::Create(ledger, answer));
                continue;
            }
            let ledger = alive[self.below(alive.len())];
            let group = usize::try_from(ledger % 3).unwrap();
            let epoch = self.ledgers[&ledger].epoch;
            match choice {
                8..12 => requests.push(Request::Close(ledger, ask(|done| store.close(ledger, epoch, done)))),
                12..15 => {
                    self.epochs[group] += 1;
                    let epoch = self.epochs[group];
                    requests.push(Request::Recover(ledger, ask(|done| store.recover(ledger, epoch, done))));
                }
                15..21 => {
                    let epoch = self.epochs[group];
                    requests.push(Request::Delete(ledger, ask(|done| store.delete(ledger, epoch, done))));
                }
                _ => {
                    let confirmed = i64::try_from(self.ledgers[&ledger].confirmed.len()).unwrap();
                    let first = *ends.get(&ledger).unwrap_or(&confirmed);
                    let entries: Vec<_> = (0..=self.below(7)).map(|_| self.payload(ledger)).collect();
                    ends.insert(ledger, first + i64::try_from(entries.len()).unwrap());
                    let append = Append { ledger, epoch, first, entries: entries.clone() };
                    let answer = if self.is_tailed && self.seed.happens(850) {
                        ask(|done| store.append_uncached(append, done))
                    } else {
                        ask(|done| store.append(append, done))
                    };
                    requests.push(Request::Append(ledger, first, entries, answer));
                }
            }
        }
        self.store = Some((store, stepper));
        requests
    }

    /// Waits for the requests, checks their results and updates the model.
    fn check_results(&mut self, requests: Vec<Request>) {
        for one in requests {
            match one {
                Request::Create(ledger, answer) => match answer.wait() {
                    Ok(()) => self.ledgers.get_mut(&ledger).unwrap().exists = Existence::Yes,
                    Err(error) if has_unknown_outcome(&error) => self.counts.failed += 1,
                    Err(error) if error.is_retryable() => drop(self.ledgers.remove(&ledger)),
                    Err(other) => panic!("{other}"),
                },
                Request::Append(ledger, first, entries, answer) => {
                    let answer = answer.wait();
                    let Some(model) = self.ledgers.get_mut(&ledger) else {
                        assert!(answer.is_err(), "appended to a deleted ledger");
                        continue;
                    };
                    let fenced = model.epoch < self.epochs[usize::try_from(ledger % 3).unwrap()];
                    match answer {
                        Ok(appended) => {
                            assert!(!model.closed && first == i64::try_from(model.confirmed.len()).unwrap());
                            self.counts.appended += entries.len() as u64;
                            model.confirmed.extend(entries);
                            assert_eq!(appended.last + 1, i64::try_from(model.confirmed.len()).unwrap());
                        }
                        Err(error) if has_unknown_outcome(&error) => {
                            self.counts.failed += 1;
                            model.uncertain.extend(entries);
                        }
                        Err(error) if error.is_retryable() => self.counts.full += 1,
                        Err(StoreError::LedgerClosed { .. }) => assert!(model.closed || model.maybe_closed),
                        Err(StoreError::Fenced { .. } | StoreError::Invalid(_)) => assert!(fenced),
                        Err(StoreError::OutOfOrder { expected }) => assert_ne!(expected, first),
                        Err(StoreError::NoSuchLedger(_)) => assert_eq!(model.exists, Existence::Maybe),
                        Err(other) => panic!("{other}"),
                    }
                }
                Request::Close(ledger, answer) => self.closed(ledger, answer.wait()),
                Request::Recover(ledger, answer) => {
                    let answer = answer.wait();
                    self.counts.recovered += u64::from(answer.is_ok());
                    self.closed(ledger, answer);
                }
                Request::Delete(ledger, answer) => match answer.wait() {
                    Ok(()) => {
                        self.counts.deleted += 1;
                        self.ledgers.remove(&ledger);
                    }
                    Err(error) if has_unknown_outcome(&error) => {
                        if let Some(model) = self.ledgers.get_mut(&ledger) {
                            model.exists = Existence::Maybe;
                        }
                    }
                    Err(error) if error.is_retryable() => {}
                    Err(StoreError::NoSuchLedger(_) | StoreError::Fenced { .. }) => {}
                    Err(other) => panic!("{other}"),
                },
            }
        }
    }

    fn closed(&mut self, ledger: i64, answer: Result<i64, StoreError>) {
        let Some(model) = self.ledgers.get_mut(&ledger) else {
            assert!(answer.is_err(), "closed a deleted ledger");
            return;
        };
        match answer {
            Ok(last) => {
                assert_eq!(last + 1, i64::try_from(model.confirmed.len()).unwrap());
                model.written = model.confirmed.len();
                model.closed = true;
            }
            Err(error) if has_unknown_outcome(&error) => model.maybe_closed = true,
            Err(_) => {}
        }
    }

    /// Checks that the store has every acknowledged entry and only submitted ones, then updates the model to
    /// match it.
    fn check(&mut self) {
        let listed = self.list_ledgers();
        let (store, _) = self.store.as_ref().unwrap();
        for ledger in listed.keys() {
            assert!(self.ledgers.contains_key(ledger), "ledger {ledger} was deleted or never created");
        }
        self.ledgers.retain(|ledger, model| {
            let Some(info) = listed.get(ledger) else {
                assert_eq!(model.exists, Existence::Maybe, "ledger {ledger} is lost");
                return false;
            };
            let count = usize::try_from(info.last + 1).unwrap();
            assert!(count >= model.confirmed.len(), "{ledger}: {count} entries of {}", model.confirmed.len());
            let mut all = std::mem::take(&mut model.confirmed);
            all.append(&mut model.uncertain);
            assert!(count <= all.len(), "{ledger}: {count} entries, {} were submitted", all.len());
            all.truncate(count);
            let mut read = Vec::new();
            while read.len() < count {
                let first = i64::try_from(read.len()).unwrap();
                read.extend(retrying(|done| store.read(*ledger, first, ALL, done)));
            }
            assert_eq!(read, all, "ledger {ledger}");
            let bytes = all.iter().map(|entry| entry.len() as u64).sum();
            assert_eq!(retrying(|done| store.payload_bytes(*ledger, done)), Some(bytes));
            assert!(info.closed || !model.closed, "ledger {ledger} is open again");
            assert!(!info.closed || model.closed || model.maybe_closed, "ledger {ledger} was never closed");
            (model.confirmed, model.closed, model.maybe_closed) = (all, info.closed, false);
            model.written = model.confirmed.len();
            model.exists = Existence::Yes;
            true
        });
    }

    /// Returns whether a write failed after its appends were acknowledged. The next change reports that.
    fn is_failed(&mut self) -> bool {
        let (store, stepper) = self.store.as_mut().unwrap();
        // The ledger does not exist, so this changes nothing.
        let requests = ask(|done| store.delete(i64::MAX, u64::MAX, done));
        stepper.step();
        let failed = matches!(requests.wait(), Err(StoreError::Failed(_)));
        if !failed {
            for model in self.ledgers.values_mut() {
                model.written = model.confirmed.len();
            }
        }
        failed
    }

    /// Marks the acknowledged entries that may not have been written as uncertain.
    fn mark_unwritten_uncertain(&mut self) {
        for model in self.ledgers.values_mut() {
            let mut unwritten = model.confirmed.split_off(model.written);
            self.counts.forgotten += unwritten.len() as u64;
            unwritten.append(&mut model.uncertain);
            model.uncertain = unwritten;
        }
    }

    fn round(&mut self) {
        let fault = self.below(100);
        let operations = self.seed.below(12);
        match fault {
            0..12 => self.directory.power_off_after(operations),
            12..16 => self.directory.fail(Op::Sync, operations / 4, ErrorKind::Other),
            16..18 => self.directory.fail(Op::Write, operations / 4, ErrorKind::Other),
            18..22 => self.directory.fail(Op::Write, operations / 4, ErrorKind::StorageFull),
            22..25 => self.directory.set_room(Some(self.directory.used() + 40_000)),
            25..35 => self.directory.set_room(None),
            35..55 => self.fail_soon(4),
            55..58 => self.directory.set_open_files(Some(usize::try_from(operations).unwrap() / 3)),
            58..66 => self.directory.set_open_files(None),
            _ => {}
        }
        let requests = self.submit_random();
        let failed = self.counts.failed;
        self.store.as_mut().unwrap().1.step();
        self.check_results(requests);
        for _ in 0..self.below(3) {
            self.counts.compactions += u64::from(self.store.as_mut().unwrap().1.compact());
            if self.archives {
                self.counts.archive_jobs += u64::from(self.store.as_mut().unwrap().1.archive());
            }
        }
        let failed_after_ack = self.options.durability == Durability::Memory && self.is_failed();
        if failed_after_ack {
            self.mark_unwritten_uncertain();
        }
        if fault < 12 || failed_after_ack || failed != self.counts.failed {
            self.crash();
            self.store = None;
            self.open();
            self.check();
        } else if fault > 95 {
            // A clean shutdown and reopen must change nothing.
            let (store, stepper) = self.store.take().unwrap();
            drop(store);
            stepper.finish();
            self.directory.kill();
            self.counts.clean_reopens += 1;
            self.open();
            self.check();
        }
    }
}

fn run(seed: u64, durability: Durability, rounds: usize) -> Counts {
    let mut run = Run::new(seed, durability);
    for _ in 0..rounds {
        run.round();
    }
    run.crash();
    run.store = None;
    run.open();
    run.check();
    // A generation counter above the number of files shows that a segment was reused.
    let names: Vec<_> =
        run.directory.list().unwrap().into_iter().filter(|name| name.starts_with("segment-")).collect();
    // The counter is in the top three of the generation's eight bytes.
    let count = |name: &String| {
        let bytes = run.directory.bytes(name);
        bytes.get(17..20).unwrap_or_default().iter().rfold(0, |count, &byte| count << 8 | usize::from(byte))
    };
    let newest = names.iter().map(count).max().unwrap();
    run.counts.removed = run.directory.count(Op::Remove);
    run.counts.direct_writes = run.directory.direct_writes();
    run.counts.reused = u64::from(newest > names.len());
    run.counts
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.appended += other.appended;
        self.crashes += other.crashes;
        self.kills += other.kills;
        self.cuts += other.cuts;
        self.lost += other.lost;
        self.torn += other.torn;
        self.full += other.full;
        self.failed += other.failed;
        self.deleted += other.deleted;
        self.recovered += other.recovered;
        self.clean_reopens += other.clean_reopens;
        self.reused += other.reused;
        self.compactions += other.compactions;
        self.archive_jobs += other.archive_jobs;
        self.removed += other.removed;
        self.direct_writes += other.direct_writes;
        self.forgotten += other.forgotten;
    }
}

/// Runs `seeds` histories in a long run and a tenth of them by default. `FOLIO_SEEDS` overrides both.
///
/// `floors` pairs each count with its minimum per 200 seeds.
fn histories(seeds: u64, durability: Durability, floors: impl Fn(&Counts) -> Vec<(u64, u64)>) {
    // ThreadSanitizer is too slow for more.
    let seeds =
        if cfg!(tsan) { count("FOLIO_SEEDS", 10, 10) } else { count("FOLIO_SEEDS", seeds / 10, seeds) };
    let began = Instant::now();
    let stop = AtomicBool::new(false);
    let half = |from| {
        let mut all = Counts::default();
        for seed in (from..seeds).step_by(2) {
            // Relaxed: stopping one seed late is harmless.
            if stop.load(Ordering::Relaxed) {
                break;
            }
            // Each durability level gets its own seeds.
            let seed = seed ^ (durability as u64) << 32;
            let ran = std::panic::catch_unwind(|| run(seed, durability, 60));
            let Ok(counts) = ran else {
                // Relaxed: as above.
                stop.store(true, Ordering::Relaxed);
                panic!("with seed {seed}")
            };
            all += counts;
        }
        all
    };
    let all = std::thread::scope(|scope| {
        let other = scope.spawn(|| half(1));
        let mut all = half(0);
        all += other.join().unwrap();
        all
    });
    println!("{durability}: {seeds} seeds in {:?}: {all:?}", began.elapsed());
    let too_few: Vec<_> =
        floors(&all).into_iter().filter(|&(count, floor)| count * 200 < floor * seeds).collect();
    assert!(seeds < 200 || too_few.is_empty(), "coverage is too low: {too_few:?} of {all:?}");
}

/// Also, rejected appends never appear and deleted ledgers never return.
#[test]
fn synced_entries_survive_power_loss() {
    histories(2000, Durability::Synced, |counts| {
        vec![
            (counts.appended, 20_000),
            (counts.crashes, 1000),
            (counts.kills, 100),
            (counts.cuts, 50),
            (counts.lost, 500),
            (counts.torn, 50),
            (counts.full, 100),
            (counts.failed, 500),
            (counts.deleted, 500),
            (counts.recovered, 200),
            (counts.clean_reopens, 200),
            (counts.reused, 20),
            (counts.compactions, 500),
            (counts.archive_jobs, 300),
            (counts.removed, 200),
            (counts.direct_writes, 500),
        ]
    });
}

#[test]
fn written_entries_survive_a_process_kill() {
    histories(500, Durability::Written, |counts| {
        vec![(counts.kills, 700), (counts.appended, 14_000), (counts.deleted, 350), (counts.full, 100)]
    });
}

/// With `Durability::Memory`, acknowledged entries are lost only if a write failed, and then only from some
/// entry on.
#[test]
fn memory_durability_loses_at_most_a_suffix() {
    histories(500, Durability::Memory, |counts| {
        vec![(counts.kills, 700), (counts.appended, 14_000), (counts.forgotten, 200), (counts.full, 60)]
    });
}
