//! Kills a process that appends to managed ledgers and rolls them over.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use crate::child::{DelayFrom, needs_round, report, run_child};
use crate::process::{Process, answer, read_all};
use bytes::Bytes;
use folio_ledger::storage::Seed;
use folio_ledger::{LedgerOptions, ManagedLedger, Position, wait};
use folio_test_support::TempDir;

/// The environment variable with the child's directory.
const CHILD: &str = "FOLIO_KILL_CHILD";
const NAMES: [&str; 2] = ["orders", "bills"];
/// The number of appends in flight per managed ledger.
const WINDOW: usize = 8;
/// After this many rounds the managed ledgers are verified and deleted, so that rounds do not get slower.
const ROUNDS_PER_RESET: usize = 50;
const ENTRIES_PER_LEDGER: u64 = 100;

/// Opens the stores in `path`, with small ledgers and unlimited retention.
fn process(path: &Path) -> Process {
    let options = LedgerOptions {
        // Small segments limit the store to a few thousand ledgers.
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

/// The number of entries verified so far, and the position after the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Verified {
    entries: u64,
    next: Position,
}

const NONE_VERIFIED: Verified = Verified { entries: 0, next: Position::EARLIEST };

/// Returns the number of entries that `ledger` reports.
fn count(ledger: &ManagedLedger) -> u64 {
    ledger.entries_between(Position::EARLIEST, Position::LATEST)
}

/// Reads and checks the entries after `verified`, and returns the new progress.
fn verify_from(ledger: &ManagedLedger, mut verified: Verified) -> Verified {
    let cursor = ledger.cursor(verified.next, || ());
    read_all(&cursor, |entry| {
        let (name, position) = (ledger.name(), entry.position);
        assert_eq!(entry.payload, payload(name, verified.entries), "{name} at {position}");
        verified = Verified { entries: verified.entries + 1, next: position.next() };
    });
    assert_eq!(count(ledger), verified.entries, "{}", ledger.name());
    verified
}

/// Verifies the managed ledgers from the start and deletes them. Returns how many ledgers they had.
fn verify_and_delete(path: &Path, verified: &mut [Verified; 2]) -> u64 {
    let running = process(path);
    let mut ledgers = 0;
    for (name, verified) in NAMES.iter().zip(verified) {
        let ledger = running.open(name);
        assert_eq!(verify_from(&ledger, NONE_VERIFIED), *verified, "{name}");
        ledgers += ledger.statistics().ledgers;
        answer(ledger.delete()).unwrap();
        *verified = NONE_VERIFIED;
    }
    running.shut();
    ledgers
}

/// The child process; does nothing when run as a normal test. Appends until killed, and prints `+name` for
/// each acknowledged append.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    // End the line that the test harness started.
    report("");
    let running = process(Path::new(&path));
    let threads = NAMES.map(|name| {
        let ledger = running.open(name);
        std::thread::spawn(move || {
            let first = count(&ledger);
            let mut waiting = VecDeque::new();
            for n in first..u64::MAX {
                waiting.push_back(ledger.append_future(payload(name, n)));
                if waiting.len() == WINDOW {
                    wait(waiting.pop_front().unwrap()).unwrap();
                    report(&format!("+{name}"));
                }
            }
        })
    });
    for thread in threads {
        thread.join().unwrap();
    }
}

/// Counts a line of the child's output as an acknowledged append of the ledger that it names.
fn parse_line(acknowledged: &mut [u64; 2], line: &str) -> bool {
    let name = line.strip_prefix('+');
    for (one, acknowledged) in NAMES.iter().zip(&mut *acknowledged) {
        *acknowledged += u64::from(name == Some(one));
    }
    name.is_some()
}

fn parse_until_rollover(acknowledged: &mut [u64; 2], line: &str) -> bool {
    parse_line(acknowledged, line) && acknowledged.iter().any(|&count| count > ENTRIES_PER_LEDGER)
}

/// Kills the child with appends and rollovers in flight. `FOLIO_KILLS` sets the number of kills.
#[test]
fn kill_preserves_acknowledged_entries_once_and_in_order() {
    let kills = folio_test_support::count("FOLIO_KILLS", 12, 100);
    let temp = TempDir::new("managed-kill");
    let mut seed = Seed::new(9);
    let (mut verified, mut rounds, mut grew) = ([NONE_VERIFIED; 2], 0, 0);
    let (mut entries, mut ledgers, mut rollovers) = (0, 0, 0);
    while needs_round(rounds, kills, grew >= 10 && rollovers > 0) {
        let after = Duration::from_millis(seed.below(240));
        // Every fourth child fills a ledger before its time starts, however slow the disk is.
        let parse_line = if rounds % 4 == 3 { parse_until_rollover } else { parse_line };
        let acknowledged = run_child(
            "managed::child",
            &[(CHILD, temp.path().as_os_str())],
            parse_line,
            DelayFrom::FirstAck,
            after,
        );
        rounds += 1;
        let running = process(temp.path());
        for ((name, verified), acknowledged) in NAMES.iter().zip(&mut verified).zip(acknowledged) {
            let ledger = running.open(name);
            let previous = verified.entries;
            *verified = verify_from(&ledger, *verified);
            let added = verified.entries - previous;
            assert!(
                added >= acknowledged,
                "{name}: {added} entries after {previous}, but {acknowledged} acknowledged"
            );
            // Allow two windows, because the last lines of a killed child may be lost.
            let window = u64::try_from(WINDOW).unwrap();
            assert!(
                added <= acknowledged + 2 * window,
                "{name}: {added} entries after {previous}, but only {acknowledged} acknowledged"
            );
            grew += u64::from(acknowledged > 0);
            // Each child starts a new ledger, so the last one has fewer entries only after a rollover.
            rollovers += u64::from(verified.next.entry.cast_unsigned() < added && added > ENTRIES_PER_LEDGER);
            entries += added;
        }
        running.shut();
        if rounds.is_multiple_of(ROUNDS_PER_RESET) || rounds >= kills {
            ledgers += verify_and_delete(temp.path(), &mut verified);
        }
    }
    println!("{rounds} rounds, {grew} times a ledger grew, {ledgers} ledgers, {entries} entries");
}
