//! A process that appends and rolls is killed, again and again: what it was answered is there, in order, once.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use crate::child::{Since, needs_round, run_child, say};
use crate::process::{Process, answer, read_all};
use bytes::Bytes;
use folio_ledger::storage::Seed;
use folio_ledger::{LedgerOptions, ManagedLedger, Position, Promise, wait};
use folio_test_support::TempDir;

/// Where the child is to write, by this name in its environment.
const CHILD: &str = "FOLIO_KILL_CHILD";
const NAMES: [&str; 2] = ["orders", "bills"];
/// How many appends are on their way at a time.
const WINDOW: usize = 8;
/// After so many rounds the ledgers are read as a whole, deleted, and begun anew: so a round takes no longer than those
/// before.
const LIFE: usize = 50;
const ENTRIES_PER_LEDGER: u64 = 100;

/// A process over the files of a folder.
fn process(path: &Path) -> Process {
    let options = LedgerOptions {
        // A store of small segments has room for some thousand ledgers.
        max_entries_per_ledger: ENTRIES_PER_LEDGER,
        min_roll_age: Duration::ZERO,
        retention_time: None,
        retention_bytes: None,
        ..LedgerOptions::default()
    };
    Process::over(path, options)
}

fn payload(name: &str, n: u64) -> Bytes {
    let size = usize::try_from(n * 29 % 300).unwrap();
    format!("{name} {n} {}", "-".repeat(size)).into()
}

/// What was found of a ledger: how many entries, and the place behind the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    entries: u64,
    next: Position,
}

const NOTHING: Known = Known { entries: 0, next: Position::EARLIEST };

/// How many entries a ledger says that it has.
fn count(ledger: &ManagedLedger<Promise>) -> u64 {
    ledger.entries_between(Position::EARLIEST, Position::LATEST)
}

/// Reads what is behind that which is known: all of it is as it was appended.
fn read_on(ledger: &ManagedLedger<Promise>, mut known: Known) -> Known {
    let cursor = ledger.cursor(known.next, || ());
    read_all(&cursor, |entry| {
        let (name, position) = (ledger.name(), entry.position);
        assert_eq!(entry.payload, payload(name, known.entries), "{name} at {position}");
        known = Known { entries: known.entries + 1, next: position.next() };
    });
    assert_eq!(count(ledger), known.entries, "{}", ledger.name());
    known
}

/// Reads the managed ledgers as a whole, and deletes them; how many ledgers they had.
fn end(path: &Path, known: &mut [Known; 2]) -> u64 {
    let running = process(path);
    let mut ledgers = 0;
    for (name, known) in NAMES.iter().zip(known) {
        let ledger = running.open(name);
        assert_eq!(read_on(&ledger, NOTHING), *known, "{name}");
        ledgers += ledger.statistics().ledgers;
        answer(|done| ledger.delete(done)).unwrap();
        *known = NOTHING;
    }
    running.shut();
    ledgers
}

/// Not a test of its own: what the other one starts, and kills. Appends for ever, and says what it was answered.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    // What the test runner has begun to say ends here.
    say("");
    let running = process(Path::new(&path));
    let threads = NAMES.map(|name| {
        let ledger = running.open(name);
        std::thread::spawn(move || {
            let first = count(&ledger);
            let mut waiting = VecDeque::new();
            for n in first.. {
                waiting.push_back(ledger.append_future(payload(name, n)));
                if waiting.len() == WINDOW {
                    wait(waiting.pop_front().unwrap()).unwrap();
                    say(&format!("+{name}"));
                }
            }
        })
    });
    for thread in threads {
        thread.join().unwrap();
    }
}

/// How many appends of each ledger a child was answered.
fn hear(answered: &mut [u64; 2], line: &str) -> bool {
    let name = line.strip_prefix('+');
    for (one, answered) in NAMES.iter().zip(&mut *answered) {
        *answered += u64::from(name == Some(one));
    }
    name.is_some()
}

fn hear_rollover(answered: &mut [u64; 2], line: &str) -> bool {
    hear(answered, line) && answered.iter().any(|&count| count > ENTRIES_PER_LEDGER)
}

/// 1.15, I40: with appends and rolls on their way. `FOLIO_KILLS` sets the number of kills.
#[test]
fn a_process_that_is_killed_has_all_that_it_was_answered_in_order_and_once() {
    let kills = folio_test_support::count("FOLIO_KILLS", 12, 100);
    let temp = TempDir::new("managed-kill");
    let mut seed = Seed::new(9);
    let (mut known, mut rounds, mut grew) = ([NOTHING; 2], 0, 0);
    let (mut entries, mut ledgers, mut rollovers) = (0, 0, 0);
    while needs_round(rounds, kills, grew >= 10 && rollovers > 0) {
        let after = Duration::from_millis(seed.below(240));
        // Every fourth child fills a ledger before its time starts, however slow the disk is.
        let hear = if rounds % 4 == 3 { hear_rollover } else { hear };
        let answered =
            run_child("managed::child", &[(CHILD, temp.path().as_os_str())], hear, Since::Answer, after);
        rounds += 1;
        let running = process(temp.path());
        for ((name, known), answered) in NAMES.iter().zip(&mut known).zip(answered) {
            let ledger = running.open(name);
            let was = known.entries;
            *known = read_on(&ledger, *known);
            let more = known.entries - was;
            assert!(more >= answered, "{name}: {more} entries more than {was}, {answered} were answered");
            // Twice: the last lines of a child that is killed may be lost.
            let window = u64::try_from(WINDOW).unwrap();
            assert!(
                more <= answered + 2 * window,
                "{name}: {more} more than {was}, {answered} were answered"
            );
            grew += u64::from(answered > 0);
            // Each child starts a new ledger, so the last one has fewer entries only after a rollover.
            rollovers += u64::from(known.next.entry.cast_unsigned() < more && more > ENTRIES_PER_LEDGER);
            entries += more;
        }
        running.shut();
        if rounds.is_multiple_of(LIFE) || rounds >= kills {
            ledgers += end(temp.path(), &mut known);
        }
    }
    println!("{rounds} rounds, {grew} times a ledger grew, {ledgers} ledgers, {entries} entries");
}
