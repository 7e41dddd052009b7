//! Kills a process that writes to a `FileStorage`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use crate::child::{self, DelayFrom, report};
use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Hold, Mode, RealDirectory, RealFile, RealLock, StoreFile};
use folio_log::storage::{
    Append, Done, FileOptions, FileStorage, LogStorage, OpenReport, ReadLimits, Seed, StoreError,
};
use folio_test_support::{TempDir, count, quick_or_long};

const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };
/// Environment variables with the child's directory, the disk's capacity in segments, and the round number.
const CHILD: &str = "FOLIO_KILL_CHILD";
const CAPACITY: &str = "FOLIO_KILL_ROOM";
const ROUND: &str = "FOLIO_KILL_ROUND";
const LEDGERS: i64 = 3;
/// Returns the number of rounds after which the ledgers are replaced, so that segments are reused and rounds
/// do not get slower.
fn rounds_per_reset() -> usize {
    quick_or_long(10, 50)
}

/// A capacity in segments that no test reaches.
const UNLIMITED: usize = 1_000_000;

/// Uses smaller segments on a limited disk, so that it fills quickly.
fn options(capacity: usize) -> FileOptions {
    let segment_bytes = if capacity < UNLIMITED { 64 * 1024 } else { 256 * 1024 };
    FileOptions { segment_bytes, ..FileOptions::default() }
}

fn open(path: &Path, capacity: usize) -> (FileStorage, OpenReport) {
    FileStorage::open(RealDirectory::new(path), options(capacity)).unwrap()
}

/// A real directory that reports a full disk beyond `capacity` segments.
struct LimitedDirectory {
    real: RealDirectory,
    capacity: usize,
}

struct LimitedFile {
    real: RealFile,
    full: bool,
}

impl Directory for LimitedDirectory {
    type File = LimitedFile;
    type Lock = RealLock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<LimitedFile> {
        let real = self.real.open(name, mode)?;
        // Only a new file needs space. Listing the directory on every open would slow down each later round.
        let full = mode == Mode::Create
            && self.list()?.iter().filter(|name| name.starts_with("segment-")).count() > self.capacity;
        Ok(LimitedFile { real, full })
    }

    fn open_direct(&self, name: &str) -> io::Result<LimitedFile> {
        Ok(LimitedFile { real: self.real.open_direct(name)?, full: false })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.real.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.real.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.real.sync()
    }

    fn lock(&self, name: &str, how: Hold) -> io::Result<RealLock> {
        self.real.lock(name, how)
    }
}

impl StoreFile for LimitedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.real.write_at(offset, bytes)
    }

    fn write_vectored_at(&self, offset: u64, slices: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        self.real.write_vectored_at(offset, slices)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.real.read_at(offset, into)
    }

    fn sync(&self) -> io::Result<()> {
        self.real.sync()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        if self.full {
            // Fail after allocating part of the space.
            self.real.preallocate(bytes / 3)?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.real.preallocate(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.real.size()
    }
}

/// The ledgers that are written in a round.
fn ledgers(round: usize) -> Range<i64> {
    let first = i64::try_from(round / rounds_per_reset()).unwrap() * LEDGERS;
    first..first + LEDGERS
}

fn payload(ledger: i64, entry: i64) -> Bytes {
    // One ledger has larger entries, so that a kill can interrupt a write in the middle of one.
    let times = if ledger % LEDGERS == 2 { 10 } else { 1 };
    let size = usize::try_from((ledger * 13 + entry * 29) % 400 * times).unwrap();
    let mut payload = format!("{ledger}:{entry} ").into_bytes();
    payload.resize(payload.len() + size, b'-');
    payload.into()
}

fn next_entry<S: LogStorage>(store: &S, ledger: i64) -> Option<i64> {
    match ask(|done| store.last_confirmed(ledger, done)).wait() {
        Ok(last) => Some(last + 1),
        Err(StoreError::NoSuchLedger(_)) => None,
        Err(other) => panic!("{other}"),
    }
}

/// The child process; does nothing when run as a normal test. Appends until killed.
///
/// Prints `+ledger:count` after an append, `-ledger` after a deletion, and `full` if the disk is full.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    // End the line that the test harness started.
    report("");
    let [capacity, round] = [CAPACITY, ROUND].map(|name| std::env::var(name).unwrap().parse().unwrap());
    let real = RealDirectory::new(Path::new(&path));
    let store = FileStorage::open(LimitedDirectory { real, capacity }, options(capacity)).unwrap().0;
    let mut nexts = BTreeMap::new();
    for ledger in ledgers(round) {
        if next_entry(&store, ledger).is_none() {
            ask(|done| store.create("g", ledger, 1, done)).wait().unwrap();
        }
        nexts.insert(ledger, next_entry(&store, ledger).unwrap());
    }
    // A short-lived ledger is repeatedly created and deleted, each time with a new ID.
    let mut short_lived = 0;
    let mut numbers = (i64::try_from(round).unwrap() + 1) * 1_000_000..;
    for info in ask(|done| store.list("passing", done)).wait().unwrap() {
        ask(|done| store.delete(info.ledger, 1, done)).wait().unwrap();
        report(&format!("-{}", info.ledger));
    }
    for round in 0..i64::MAX {
        let (sender, receiver) = mpsc::channel();
        for (&ledger, first) in &mut nexts {
            let count = 1 + (round + ledger) % 5;
            let entries = (*first..*first + count).map(|entry| payload(ledger, entry)).collect();
            let sender = sender.clone();
            let done = Done::new(move |result: Result<_, StoreError>| {
                match result {
                    Ok(_) => report(&format!("+{ledger}:{count}")),
                    Err(StoreError::Full) => report("full"),
                    // This append followed one that was rejected as `Full`.
                    Err(StoreError::OutOfOrder { .. }) => {}
                    Err(other) => panic!("{other}"),
                }
                sender.send(()).unwrap();
            });
            let append = Append { ledger, epoch: 1, first: *first, entries };
            if *first % 8 == 0 {
                store.append(append, done);
            } else {
                store.append_uncached(append, done);
            }
            *first += count;
        }
        if round % 20 == 0 {
            if short_lived > 0 {
                ask(|done| store.delete(short_lived, 1, done)).wait().unwrap();
                report(&format!("-{short_lived}"));
            }
            short_lived = numbers.next().unwrap();
            if ask(|done| store.create("passing", short_lived, 1, done)).wait() == Err(StoreError::Full) {
                short_lived = 0;
            }
        }
        for _ in 0..LEDGERS {
            receiver.recv().unwrap();
        }
        for (&ledger, first) in &mut nexts {
            *first = next_entry(&store, ledger).unwrap();
        }
    }
}

/// The parsed output of a child.
#[derive(Default)]
struct ChildOutput {
    /// The number of acknowledged entries of each ledger.
    entries: BTreeMap<i64, i64>,
    /// The ledgers whose deletion completed.
    deleted: Vec<i64>,
    /// How often the disk was full.
    full: u64,
}

impl ChildOutput {
    /// Parses one line. Returns `true` if it reports the result of an append.
    fn parse_line(&mut self, line: &str) -> bool {
        if let Some((ledger, count)) = line.strip_prefix('+').and_then(|rest| rest.split_once(':')) {
            let (Ok(ledger), Ok(count)) = (ledger.parse::<i64>(), count.parse::<i64>()) else { return false };
            *self.entries.entry(ledger).or_insert(0) += count;
            return true;
        }
        if let Some(ledger) = line.strip_prefix('-').and_then(|rest| rest.parse().ok()) {
            self.deleted.push(ledger);
        }
        self.full += u64::from(line == "full");
        line == "full"
    }
}

fn run_child(
    path: &Path,
    round: usize,
    capacity: usize,
    delay_from: DelayFrom,
    after: Duration,
) -> ChildOutput {
    let (round, capacity) = (round.to_string(), capacity.to_string());
    let environment =
        [(CHILD, path.as_os_str()), (ROUND, OsStr::new(&round)), (CAPACITY, OsStr::new(&capacity))];
    child::run_child("store::child", &environment, ChildOutput::parse_line, delay_from, after)
}

/// Entries are also neither duplicated nor reordered.
#[test]
fn kill_loses_no_acknowledged_entry() {
    let full = kill_rounds(100, 0, |_| UNLIMITED);
    assert_eq!(full, 0);
}

/// The disk is full most of the time, and gains a little capacity every few rounds.
#[test]
fn kill_on_a_full_disk_loses_no_acknowledged_entry() {
    kill_rounds(100, 6, |round| 2 + round % rounds_per_reset() / 4 + round / 25);
}

/// Checks the payloads of the first `known[ledger]` entries of each ledger.
fn assert_contains(store: &FileStorage, known: &BTreeMap<i64, i64>) {
    for (&ledger, &count) in known {
        let mut at = 0;
        while at < count {
            for one in ask(|done| store.read(ledger, at, ALL, done)).wait().unwrap() {
                assert_eq!(one, payload(ledger, at));
                at += 1;
            }
        }
    }
}

/// Kills children and checks the new entries after each kill, and the whole log before deleting ledgers.
///
/// A long run has `long` kills; `FOLIO_KILLS` overrides that. The disk must be full `min_full` times.
/// Returns how often it was.
fn kill_rounds(long: usize, min_full: u64, capacity: impl Fn(usize) -> usize) -> u64 {
    let kills = count("FOLIO_KILLS", long / 5, long);
    let temp = TempDir::new("kill");
    let mut seed = Seed::new(5);
    let (mut known, mut rounds, mut cuts, mut grew) = (BTreeMap::<i64, i64>::new(), 0, 0, 0);
    let (mut full, mut entries, mut deleted) = (0, 0, BTreeSet::new());
    // On a full disk, most rounds append nothing.
    while child::needs_round(rounds, kills, grew > kills / 20 && full >= min_full) {
        let round = rounds;
        // Extra rounds get no extra capacity, so that the disk still fills up.
        let capacity = capacity(if round < kills || full >= min_full { round } else { 0 });
        if round > 0 && round.is_multiple_of(rounds_per_reset()) {
            let (store, _) = open(temp.path(), capacity);
            assert_contains(&store, &known);
            for ledger in std::mem::take(&mut known).into_keys() {
                ask(|done| store.delete(ledger, 1, done)).wait().unwrap();
                deleted.insert(ledger);
            }
        }
        // One in eight is killed as it starts.
        let (delay_from, max_micros) =
            if seed.happens(125) { (DelayFrom::Start, 100_000) } else { (DelayFrom::FirstAck, 60_000) };
        let after = seed.below(max_micros);
        let output = run_child(temp.path(), round, capacity, delay_from, Duration::from_micros(after));
        full += output.full;
        rounds += 1;
        let (store, open_report) = open(temp.path(), capacity);
        cuts += i32::from(open_report.cut.is_some());
        for ledger in ledgers(round) {
            let previous = known.get(&ledger).copied().unwrap_or(0);
            let added = output.entries.get(&ledger).copied().unwrap_or(0);
            let Some(stored) = next_entry(&store, ledger) else {
                assert_eq!(previous + added, 0, "ledger {ledger} is lost");
                continue;
            };
            assert!(
                stored >= previous + added,
                "{ledger}: {stored} entries, {previous} + {added} acknowledged"
            );
            assert!(
                stored <= previous + added + 5,
                "{ledger}: {stored} entries, {previous} + {added} acknowledged"
            );
            let mut read = Vec::new();
            while i64::try_from(read.len()).unwrap() < stored - previous {
                let first = previous + i64::try_from(read.len()).unwrap();
                read.extend(ask(|done| store.read(ledger, first, ALL, done)).wait().unwrap());
            }
            let expected: Vec<_> = (previous..stored).map(|entry| payload(ledger, entry)).collect();
            assert_eq!(read, expected, "ledger {ledger}");
            grew += usize::from(added > 0);
            entries += stored - previous;
            known.insert(ledger, stored);
        }
        deleted.extend(output.deleted);
        for info in ["g", "passing"].map(|group| ask(|done| store.list(group, done)).wait().unwrap()).concat()
        {
            assert!(!deleted.contains(&info.ledger), "deleted ledger {} reappeared", info.ledger);
        }
    }
    println!(
        "{rounds} rounds, {cuts} tails cut, {grew} times a ledger grew, {entries} entries, {} ledgers deleted, {full} times full",
        deleted.len()
    );
    assert_contains(&open(temp.path(), capacity(0)).0, &known);
    full
}
