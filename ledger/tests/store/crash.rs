//! Random histories of a store on a disk that forgets, tears, fails and is full, held against what was answered.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use folio_ledger::storage::conformance::{Answer, ask};
use folio_ledger::storage::layer::{Directory, Op, SimDirectory};
use folio_ledger::storage::{
    Append, Appended, Durability, FileOptions, FileStorage, LedgerInfo, LogStorage, OpenError, ReadLimits,
    Seed, Stepper, StoreError, inspect_log,
};
use folio_test_support::count;

const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };

/// What is known of a ledger's being there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum There {
    Yes,
    /// Its creation or its deletion was not answered.
    Maybe,
}

/// What must be there of a ledger, and what may be.
#[derive(Debug)]
struct Model {
    there: There,
    epoch: u64,
    /// Answered well, or seen.
    sure: Vec<Bytes>,
    /// How many of these are written, where appends are answered before they are.
    written: usize,
    /// Asked after that, without an answer.
    maybe: Vec<Bytes>,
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
    reopened_alike: u64,
    reused: u64,
    compactions: u64,
    removed: u64,
    /// Answered in memory, and not known to be written at a crash.
    forgotten: u64,
}

struct Run {
    seed: Seed,
    directory: SimDirectory,
    options: FileOptions,
    store: Option<(FileStorage<SimDirectory>, Stepper<SimDirectory>)>,
    ledgers: BTreeMap<i64, Model>,
    /// The newest owner's epoch of each group, by the last digit of its ledgers' numbers.
    epochs: [u64; 3],
    next: i64,
    attempt: u64,
    counts: Counts,
}

enum Asked {
    Create(i64, Answer<()>),
    Append(i64, i64, Vec<Bytes>, Answer<Appended>),
    Close(i64, Answer<i64>),
    Recover(i64, Answer<i64>),
    Delete(i64, Answer<()>),
}

fn unknown(error: &StoreError) -> bool {
    matches!(error, StoreError::Failed(_) | StoreError::Dropped)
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

    /// Opens the store, which may take several tries while the power goes off and other things fail; with other options
    /// than before, now and then.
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
                    assert!(seen.is_none_or(|seen| seen == self.there()), "an inspection saw another store");
                    return;
                }
                Err(OpenError::Io { .. }) => self.crash(),
                Err(other) => panic!("{other}"),
            }
        }
    }

    /// Lets some operation fail, one of the next ones of its kind.
    fn fail_soon(&mut self, most: u64) {
        const OPS: [Op; 7] =
            [Op::Write, Op::Read, Op::Sync, Op::SyncDirectory, Op::Open, Op::Preallocate, Op::Remove];
        let kind = if self.seed.happens(500) { ErrorKind::StorageFull } else { ErrorKind::Other };
        let (op, after) = (OPS[self.below(OPS.len())], self.seed.below(most));
        self.directory.fail(op, after, kind);
    }

    /// What somebody sees who looks at the store before it is opened: whatever has happened, it is sound.
    fn inspect(&self) -> BTreeMap<i64, LedgerInfo> {
        match inspect_log(self.directory.clone()) {
            Ok(found) => {
                assert!(found.is_sound(), "{found}");
                found.ledgers.iter().map(|one| (one.info.ledger, one.info)).collect()
            }
            // It has yet to be made.
            Err(OpenError::NotFound { .. }) => BTreeMap::new(),
            Err(other) => panic!("{other}"),
        }
    }

    fn there(&self) -> BTreeMap<i64, LedgerInfo> {
        let (store, _) = self.store.as_ref().unwrap();
        let list = |group| ask(|done| store.list(&format!("group {group}"), done)).wait().unwrap();
        (0..3).flat_map(list).map(|info| (info.ledger, info)).collect()
    }

    fn crash(&mut self) {
        // Of what is only written the process's death is all that it survives.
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

    fn ask(&mut self) -> Vec<Asked> {
        let (store, stepper) = self.store.take().unwrap();
        let mut asked = Vec::new();
        // What is there once all that is asked here is done.
        let mut ends: BTreeMap<i64, i64> = BTreeMap::new();
        for _ in 0..=self.below(6) {
            let alive: Vec<i64> = self.ledgers.keys().copied().collect();
            let dice = self.below(100);
            if alive.len() < 2 || (dice < 8 && alive.len() < 7) {
                let ledger = self.next;
                self.next += 1;
                let group = ledger % 3;
                let epoch = self.epochs[usize::try_from(group).unwrap()];
                let model = Model {
                    there: There::Maybe,
                    epoch,
                    sure: Vec::new(),
                    written: 0,
                    maybe: Vec::new(),
                    closed: false,
                    maybe_closed: false,
                };
                self.ledgers.insert(ledger, model);
                let answer = ask(|done| store.create(&format!("group {group}"), ledger, epoch, done));
                asked.push(Asked::Create(ledger, answer));
                continue;
            }
            let ledger = alive[self.below(alive.len())];
            let group = usize::try_from(ledger % 3).unwrap();
            let epoch = self.ledgers[&ledger].epoch;
            match dice {
                8..12 => asked.push(Asked::Close(ledger, ask(|done| store.close(ledger, epoch, done)))),
                12..15 => {
                    self.epochs[group] += 1;
                    let epoch = self.epochs[group];
                    asked.push(Asked::Recover(ledger, ask(|done| store.recover(ledger, epoch, done))));
                }
                15..21 => {
                    let epoch = self.epochs[group];
                    asked.push(Asked::Delete(ledger, ask(|done| store.delete(ledger, epoch, done))));
                }
                _ => {
                    let sure = i64::try_from(self.ledgers[&ledger].sure.len()).unwrap();
                    let first = *ends.get(&ledger).unwrap_or(&sure);
                    let entries: Vec<_> = (0..=self.below(7)).map(|_| self.payload(ledger)).collect();
                    ends.insert(ledger, first + i64::try_from(entries.len()).unwrap());
                    let append = Append { ledger, epoch, first, entries: entries.clone() };
                    let answer = ask(|done| store.append(append, done));
                    asked.push(Asked::Append(ledger, first, entries, answer));
                }
            }
        }
        self.store = Some((store, stepper));
        asked
    }

    /// What the answers say.
    fn take(&mut self, asked: Vec<Asked>) {
        for one in asked {
            match one {
                Asked::Create(ledger, answer) => match answer.wait() {
                    Ok(()) => self.ledgers.get_mut(&ledger).unwrap().there = There::Yes,
                    Err(error) if unknown(&error) => self.counts.failed += 1,
                    Err(StoreError::Full | StoreError::TooManyFiles) => drop(self.ledgers.remove(&ledger)),
                    Err(other) => panic!("{other}"),
                },
                Asked::Append(ledger, first, entries, answer) => {
                    let answer = answer.wait();
                    let Some(model) = self.ledgers.get_mut(&ledger) else {
                        assert!(answer.is_err(), "it was deleted");
                        continue;
                    };
                    let fenced = model.epoch < self.epochs[usize::try_from(ledger % 3).unwrap()];
                    match answer {
                        Ok(appended) => {
                            assert!(!model.closed && first == i64::try_from(model.sure.len()).unwrap());
                            self.counts.appended += entries.len() as u64;
                            model.sure.extend(entries);
                            assert_eq!(appended.last + 1, i64::try_from(model.sure.len()).unwrap());
                        }
                        Err(error) if unknown(&error) => {
                            self.counts.failed += 1;
                            model.maybe.extend(entries);
                        }
                        Err(StoreError::Full | StoreError::TooManyFiles) => self.counts.full += 1,
                        Err(StoreError::LedgerClosed { .. }) => assert!(model.closed || model.maybe_closed),
                        Err(StoreError::Fenced { .. } | StoreError::Invalid(_)) => assert!(fenced),
                        Err(StoreError::OutOfOrder { expected }) => assert_ne!(expected, first),
                        Err(StoreError::NoSuchLedger(_)) => assert_eq!(model.there, There::Maybe),
                        Err(other) => panic!("{other}"),
                    }
                }
                Asked::Close(ledger, answer) => self.closed(ledger, answer.wait()),
                Asked::Recover(ledger, answer) => {
                    let answer = answer.wait();
                    self.counts.recovered += u64::from(answer.is_ok());
                    self.closed(ledger, answer);
                }
                Asked::Delete(ledger, answer) => match answer.wait() {
                    Ok(()) => {
                        self.counts.deleted += 1;
                        self.ledgers.remove(&ledger);
                    }
                    Err(error) if unknown(&error) => {
                        if let Some(model) = self.ledgers.get_mut(&ledger) {
                            model.there = There::Maybe;
                        }
                    }
                    Err(
                        StoreError::Full
                        | StoreError::TooManyFiles
                        | StoreError::NoSuchLedger(_)
                        | StoreError::Fenced { .. },
                    ) => {}
                    Err(other) => panic!("{other}"),
                },
            }
        }
    }

    fn closed(&mut self, ledger: i64, answer: Result<i64, StoreError>) {
        let Some(model) = self.ledgers.get_mut(&ledger) else {
            assert!(answer.is_err(), "it was deleted");
            return;
        };
        match answer {
            Ok(last) => {
                assert_eq!(last + 1, i64::try_from(model.sure.len()).unwrap());
                model.written = model.sure.len();
                model.closed = true;
            }
            Err(error) if unknown(&error) => model.maybe_closed = true,
            Err(_) => {}
        }
    }

    /// What is there must be what was answered, and may be what was asked; it is known from now on.
    fn check(&mut self) {
        let there = self.there();
        let (store, _) = self.store.as_ref().unwrap();
        for ledger in there.keys() {
            assert!(self.ledgers.contains_key(ledger), "ledger {ledger} has come back, or from nowhere");
        }
        self.ledgers.retain(|ledger, model| {
            let Some(info) = there.get(ledger) else {
                assert_eq!(model.there, There::Maybe, "ledger {ledger} is lost");
                return false;
            };
            let count = usize::try_from(info.last + 1).unwrap();
            assert!(count >= model.sure.len(), "{ledger}: {count} entries of {}", model.sure.len());
            let mut all = std::mem::take(&mut model.sure);
            all.append(&mut model.maybe);
            assert!(count <= all.len(), "{ledger}: {count} entries, {} were asked", all.len());
            all.truncate(count);
            let mut read = Vec::new();
            while read.len() < count {
                let first = i64::try_from(read.len()).unwrap();
                match ask(|done| store.read(*ledger, first, ALL, done)).wait() {
                    // What was to fail soon fails now; it may be asked again.
                    Err(StoreError::ReadFailed(_)) => {}
                    some => read.extend(some.unwrap()),
                }
            }
            assert_eq!(read, all, "ledger {ledger}");
            let bytes = all.iter().map(|entry| entry.len() as u64).sum();
            assert_eq!(ask(|done| store.payload_bytes(*ledger, done)).wait(), Ok(Some(bytes)));
            assert!(info.closed || !model.closed, "ledger {ledger} is open again");
            assert!(!info.closed || model.closed || model.maybe_closed, "ledger {ledger} was never closed");
            (model.sure, model.closed, model.maybe_closed) = (all, info.closed, false);
            model.written = model.sure.len();
            model.there = There::Yes;
            true
        });
    }

    /// Whether the store has failed behind an answer: the next one who asks for a change is told.
    fn is_failed(&mut self) -> bool {
        let (store, stepper) = self.store.as_mut().unwrap();
        // There is no such ledger, so that nothing changes.
        let asked = ask(|done| store.delete(i64::MAX, u64::MAX, done));
        stepper.step();
        let failed = matches!(asked.wait(), Err(StoreError::Failed(_)));
        if !failed {
            for model in self.ledgers.values_mut() {
                model.written = model.sure.len();
            }
        }
        failed
    }

    /// What was answered and is perhaps not written may be there or not.
    fn forget(&mut self) {
        for model in self.ledgers.values_mut() {
            let mut perhaps = model.sure.split_off(model.written);
            self.counts.forgotten += perhaps.len() as u64;
            perhaps.append(&mut model.maybe);
            model.maybe = perhaps;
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
        let asked = self.ask();
        let failed = self.counts.failed;
        self.store.as_mut().unwrap().1.step();
        self.take(asked);
        for _ in 0..self.below(3) {
            self.counts.compactions += u64::from(self.store.as_mut().unwrap().1.compact());
        }
        let behind = self.options.durability == Durability::Memory && self.is_failed();
        if behind {
            self.forget();
        }
        if fault < 12 || behind || failed != self.counts.failed {
            self.crash();
            self.store = None;
            self.open();
            self.check();
        } else if fault > 95 {
            // Shut and opened again: nothing may differ.
            let (store, stepper) = self.store.take().unwrap();
            drop(store);
            stepper.finish();
            self.directory.kill();
            self.counts.reopened_alike += 1;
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
    // More uses than files: one was used again.
    let names: Vec<_> =
        run.directory.list().unwrap().into_iter().filter(|name| name.starts_with("segment-")).collect();
    // The upper three of the eight bytes of a generation count.
    let count = |name: &String| {
        let bytes = run.directory.bytes(name);
        bytes.get(17..20).unwrap_or_default().iter().rfold(0, |count, &byte| count << 8 | usize::from(byte))
    };
    let newest = names.iter().map(count).max().unwrap();
    run.counts.removed = run.directory.count(Op::Remove);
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
        self.reopened_alike += other.reopened_alike;
        self.reused += other.reused;
        self.compactions += other.compactions;
        self.removed += other.removed;
        self.forgotten += other.forgotten;
    }
}

/// Runs `seeds` histories in a long run and a tenth of them by default. `FOLIO_SEEDS` overrides both.
///
/// What the counts are to be at least is said for each 200 seeds.
fn histories(seeds: u64, durability: Durability, floors: impl Fn(&Counts) -> Vec<(u64, u64)>) {
    // ThreadSanitizer is too slow for more.
    let seeds =
        if cfg!(tsan) { count("FOLIO_SEEDS", 10, 10) } else { count("FOLIO_SEEDS", seeds / 10, seeds) };
    let began = Instant::now();
    let stop = AtomicBool::new(false);
    let half = |from| {
        let mut all = Counts::default();
        for seed in (from..seeds).step_by(2) {
            // Relaxed: it may come a seed later.
            if stop.load(Ordering::Relaxed) {
                break;
            }
            // Of each kind its own.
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
    assert!(seeds < 200 || too_few.is_empty(), "too little of something: {too_few:?} of {all:?}");
}

/// What was answered as synced survives the loss of power, what was refused is never there, and what was deleted never comes back.
#[test]
fn what_was_synced_survives_a_loss_of_power() {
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
            (counts.reopened_alike, 200),
            (counts.reused, 20),
            (counts.compactions, 500),
            (counts.removed, 200),
        ]
    });
}

/// What was answered as written survives the end of the process.
#[test]
fn what_was_written_survives_the_end_of_the_process() {
    histories(500, Durability::Written, |counts| {
        vec![(counts.kills, 700), (counts.appended, 14_000), (counts.deleted, 350), (counts.full, 100)]
    });
}

/// What was answered from memory is there after the end of the process up to some entry, and all of it if nothing failed before.
#[test]
fn what_was_answered_from_memory_is_lost_from_some_entry_on_or_not_at_all() {
    histories(500, Durability::Memory, |counts| {
        vec![(counts.kills, 700), (counts.appended, 14_000), (counts.forgotten, 200), (counts.full, 60)]
    });
}
