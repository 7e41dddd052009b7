//! A process that writes is killed, again and again: nothing that it was answered is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use crate::child::{self, Since, say};
use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, Hold, Mode, RealDirectory, RealFile, RealLock, StoreFile};
use folio_ledger::storage::{
    Append, Done, FileOptions, FileStorage, LogStorage, OpenReport, ReadLimits, Seed, StoreError,
};
use folio_test_support::{TempDir, count, quick_or_long};

const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };
/// Where the child is to write, how many segments the disk has room for, and which round it is, by these names in its
/// environment.
const CHILD: &str = "FOLIO_KILL_CHILD";
const ROOM: &str = "FOLIO_KILL_ROOM";
const ROUND: &str = "FOLIO_KILL_ROUND";
const LEDGERS: i64 = 3;
/// After so many rounds the ledgers are deleted and others begun: so segments are used again, and a round takes no
/// longer than those before.
fn life() -> usize {
    quick_or_long(10, 50)
}

/// More segments than any disk here is filled with.
const AMPLE: usize = 1_000_000;

/// On a tight disk the segments are small, so that it is full soon.
fn options(room: usize) -> FileOptions {
    let segment_bytes = if room < AMPLE { 64 * 1024 } else { 256 * 1024 };
    FileOptions { segment_bytes, ..FileOptions::default() }
}

fn open(path: &Path, room: usize) -> (FileStorage, OpenReport) {
    FileStorage::open(RealDirectory::new(path), options(room)).unwrap()
}

/// A directory on a disk that has room for so many segments.
struct Tight {
    real: RealDirectory,
    room: usize,
}

struct TightFile {
    real: RealFile,
    full: bool,
}

impl Directory for Tight {
    type File = TightFile;
    type Lock = RealLock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<TightFile> {
        let real = self.real.open(name, mode)?;
        // Only what is made asks for room; to look at all files for each that is there would take longer with every
        // round.
        let full = mode == Mode::Create
            && self.list()?.iter().filter(|name| name.starts_with("segment-")).count() > self.room;
        Ok(TightFile { real, full })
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

impl StoreFile for TightFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.real.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.real.read_at(offset, into)
    }

    fn sync(&self) -> io::Result<()> {
        self.real.sync()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        if self.full {
            // Some of it is there already.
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
    let first = i64::try_from(round / life()).unwrap() * LEDGERS;
    first..first + LEDGERS
}

fn payload(ledger: i64, entry: i64) -> Bytes {
    // Those of one ledger are larger, so that a write may end in the middle of one.
    let times = if ledger % LEDGERS == 2 { 10 } else { 1 };
    let size = usize::try_from((ledger * 13 + entry * 29) % 400 * times).unwrap();
    let mut payload = format!("{ledger}:{entry} ").into_bytes();
    payload.resize(payload.len() + size, b'-');
    payload.into()
}

fn next<S: LogStorage>(store: &S, ledger: i64) -> Option<i64> {
    match ask(|done| store.last_confirmed(ledger, done)).wait() {
        Ok(last) => Some(last + 1),
        Err(StoreError::NoSuchLedger(_)) => None,
        Err(other) => panic!("{other}"),
    }
}

/// Not a test of its own: what the others start, and kill. Appends for ever, and says what it was answered.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    // What the test runner has begun to say ends here.
    say("");
    let [room, round] = [ROOM, ROUND].map(|name| std::env::var(name).unwrap().parse().unwrap());
    let real = RealDirectory::new(Path::new(&path));
    let store = FileStorage::open(Tight { real, room }, options(room)).unwrap().0;
    let mut nexts = BTreeMap::new();
    for ledger in ledgers(round) {
        if next(&store, ledger).is_none() {
            ask(|done| store.create("g", ledger, 1, done)).wait().unwrap();
        }
        nexts.insert(ledger, next(&store, ledger).unwrap());
    }
    // A ledger that comes and goes; each has a number of its own.
    let mut passing = 0;
    let mut numbers = (i64::try_from(round).unwrap() + 1) * 1_000_000..;
    for there in ask(|done| store.list("passing", done)).wait().unwrap() {
        ask(|done| store.delete(there.ledger, 1, done)).wait().unwrap();
        say(&format!("-{}", there.ledger));
    }
    for round in 0_i64.. {
        let (tell, told) = mpsc::channel();
        for (&ledger, first) in &mut nexts {
            let count = 1 + (round + ledger) % 5;
            let entries = (*first..*first + count).map(|entry| payload(ledger, entry)).collect();
            let tell = tell.clone();
            let done = Done::new(move |answer: Result<_, StoreError>| {
                match answer {
                    Ok(_) => say(&format!("+{ledger}:{count}")),
                    Err(StoreError::Full) => say("full"),
                    // What is behind one that found no room.
                    Err(StoreError::OutOfOrder { .. }) => {}
                    Err(other) => panic!("{other}"),
                }
                tell.send(()).unwrap();
            });
            store.append(Append { ledger, epoch: 1, first: *first, entries }, done);
            *first += count;
        }
        if round % 20 == 0 {
            if passing > 0 {
                ask(|done| store.delete(passing, 1, done)).wait().unwrap();
                say(&format!("-{passing}"));
            }
            passing = numbers.next().unwrap();
            if ask(|done| store.create("passing", passing, 1, done)).wait() == Err(StoreError::Full) {
                passing = 0;
            }
        }
        for _ in 0..LEDGERS {
            told.recv().unwrap();
        }
        for (&ledger, first) in &mut nexts {
            *first = next(&store, ledger).unwrap();
        }
    }
}

/// What a child was answered.
#[derive(Default)]
struct Said {
    /// How many entries of each ledger.
    entries: BTreeMap<i64, i64>,
    /// Ledgers that are deleted.
    deleted: Vec<i64>,
    /// How often the disk was full.
    full: u64,
}

impl Said {
    /// Whether a line is an answer.
    fn hear(&mut self, line: &str) -> bool {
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

fn run_child(path: &Path, round: usize, room: usize, since: Since, after: Duration) -> Said {
    let (round, room) = (round.to_string(), room.to_string());
    let environment = [(CHILD, path.as_os_str()), (ROUND, OsStr::new(&round)), (ROOM, OsStr::new(&room))];
    child::run_child("store::child", &environment, Said::hear, since, after)
}

/// Nothing that was answered is lost, nothing is there twice, and the order is kept, however often the process is killed.
#[test]
fn a_process_that_is_killed_loses_nothing_that_it_was_answered() {
    let full = kill_rounds(100, 0, |_| AMPLE);
    assert_eq!(full, 0);
}

/// The same where the disk is full most of the time, and has a little more room now and then.
#[test]
fn a_process_that_is_killed_on_a_full_disk_loses_nothing_either() {
    kill_rounds(100, 6, |round| 2 + round % life() / 4 + round / 25);
}

/// Reads all that is known to be there.
fn holds(store: &FileStorage, known: &BTreeMap<i64, i64>) {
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
fn kill_rounds(long: usize, min_full: u64, room: impl Fn(usize) -> usize) -> u64 {
    let kills = count("FOLIO_KILLS", long / 5, long);
    let temp = TempDir::new("kill");
    let mut seed = Seed::new(5);
    let (mut known, mut rounds, mut cuts, mut grew) = (BTreeMap::<i64, i64>::new(), 0, 0, 0);
    let (mut full, mut entries, mut deleted) = (0, 0, BTreeSet::new());
    // On a full disk, most rounds append nothing.
    while child::needs_round(rounds, kills, grew > kills / 20 && full >= min_full) {
        let round = rounds;
        // Extra rounds get no extra room, so that the disk still fills up.
        let room = room(if round < kills || full >= min_full { round } else { 0 });
        if round > 0 && round.is_multiple_of(life()) {
            let (store, _) = open(temp.path(), room);
            holds(&store, &known);
            for ledger in std::mem::take(&mut known).into_keys() {
                ask(|done| store.delete(ledger, 1, done)).wait().unwrap();
                deleted.insert(ledger);
            }
        }
        // One in eight is killed as it starts.
        let (since, most) = if seed.happens(125) { (Since::Start, 100_000) } else { (Since::Answer, 60_000) };
        let after = seed.below(most);
        let said = run_child(temp.path(), round, room, since, Duration::from_micros(after));
        full += said.full;
        rounds += 1;
        let (store, report) = open(temp.path(), room);
        cuts += i32::from(report.cut.is_some());
        for ledger in ledgers(round) {
            let was = known.get(&ledger).copied().unwrap_or(0);
            let more = said.entries.get(&ledger).copied().unwrap_or(0);
            let Some(there) = next(&store, ledger) else {
                assert_eq!(was + more, 0, "ledger {ledger} is lost");
                continue;
            };
            assert!(there >= was + more, "{ledger}: {there} entries, {was} and {more} were answered");
            assert!(there <= was + more + 5, "{ledger}: {there} entries, {was} and {more} were answered");
            let mut read = Vec::new();
            while i64::try_from(read.len()).unwrap() < there - was {
                let first = was + i64::try_from(read.len()).unwrap();
                read.extend(ask(|done| store.read(ledger, first, ALL, done)).wait().unwrap());
            }
            let expected: Vec<_> = (was..there).map(|entry| payload(ledger, entry)).collect();
            assert_eq!(read, expected, "ledger {ledger}");
            grew += usize::from(more > 0);
            entries += there - was;
            known.insert(ledger, there);
        }
        deleted.extend(said.deleted);
        for info in ["g", "passing"].map(|group| ask(|done| store.list(group, done)).wait().unwrap()).concat()
        {
            assert!(!deleted.contains(&info.ledger), "ledger {} has come back", info.ledger);
        }
    }
    println!(
        "{rounds} rounds, {cuts} tails cut, {grew} times a ledger grew, {entries} entries, {} ledgers deleted, {full} times full",
        deleted.len()
    );
    holds(&open(temp.path(), room(0)).0, &known);
    full
}
