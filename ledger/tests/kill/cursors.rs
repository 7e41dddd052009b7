//! Kills a process that consumes through a durable cursor.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use crate::child::{DelayFrom, needs_round, report, run_child};
use crate::process::{Process, answer, read_all};
use bytes::Bytes;
use folio_ledger::storage::Seed;
use folio_ledger::{Callbacks, CursorOptions, LedgerOptions, ManagedCursor, PersistStatus, Position};
use folio_test_support::{TempDir, count};

/// Environment variables with the child's directory and the sequence number of its first entry.
const CHILD: &str = "FOLIO_KILL_CHILD";
const FIRST: &str = "FOLIO_KILL_FIRST";
/// The number of entries that the child leaves unacknowledged, scattered among those it has read.
const BACKLOG: usize = 200;
/// The size of each child's range of sequence numbers.
const NUMBERS_PER_CHILD: u64 = 1 << 32;

/// Opens the stores in `path`, with small ledgers and a short cursor interval, so that trims and cursor
/// writes are frequent.
fn process(path: &Path) -> Process {
    let options = LedgerOptions {
        max_entries_per_ledger: 50,
        min_roll_age: Duration::ZERO,
        cursor_interval: Duration::from_millis(2),
        ..LedgerOptions::default()
    };
    Process::over(path, options)
}

fn payload(n: u64) -> Bytes {
    let size = usize::try_from(n * 29 % 300).unwrap();
    format!("{n} {}", "-".repeat(size)).into()
}

/// Reads all available entries, checks their payloads, and returns their positions and sequence numbers.
fn read_available(cursor: &ManagedCursor) -> Vec<(Position, u64)> {
    let mut all = Vec::new();
    read_all(cursor, |entry| {
        let text = std::str::from_utf8(&entry.payload).unwrap();
        let n = text.split_once(' ').unwrap().0.parse().unwrap();
        assert_eq!(entry.payload, payload(n), "at {}", entry.position);
        all.push((entry.position, n));
    });
    all
}

/// The child process; does nothing when run as a normal test. Appends, reads and acknowledges until killed.
///
/// Prints `+n` after appending entry `n`, `-n` before acknowledging it, and `=count` once the first `count`
/// acknowledgements are persisted.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    // End the line that the test harness started.
    report("");
    let mut next: u64 = std::env::var(FIRST).unwrap().parse().unwrap();
    let running = process(Path::new(&path));
    let ledger = running.open_for("orders", Callbacks);
    let cursor = answer(ledger.open_cursor("billing", CursorOptions::default(), || ())).unwrap();
    let (mut seed, mut unacked, mut acked) = (Seed::new(next), read_available(&cursor), 0);
    loop {
        let (sender, receiver) = mpsc::channel();
        let count = 1 + seed.below(30);
        for n in next..next + count {
            let sender = sender.clone();
            ledger.append(payload(n), move |appended, _| {
                report(&format!("+{n}"));
                sender.send(appended).unwrap();
            });
        }
        next += count;
        drop(sender);
        assert!(receiver.iter().all(|appended| appended.is_ok()));
        unacked.extend(read_available(&cursor));
        while unacked.len() > BACKLOG {
            let some = 1 + seed.below(4);
            let some = (0..some)
                .map(|_| unacked.swap_remove(usize::try_from(seed.below(unacked.len() as u64)).unwrap()));
            let (positions, numbers): (Vec<_>, Vec<_>) = some.unzip();
            for n in &numbers {
                report(&format!("-{n}"));
            }
            assert_eq!(cursor.delete(&positions), Ok(numbers.len() as u64));
            acked += numbers.len();
            let status = if seed.below(8) == 0 { cursor.flush() } else { cursor.persist_status() };
            status.on_complete(move |status| {
                if status.unwrap() == PersistStatus::Persisted {
                    report(&format!("={acked}"));
                }
            });
        }
    }
}

/// The parsed output of a child.
#[derive(Default)]
struct ChildOutput {
    appended: Vec<u64>,
    /// The entries that it started to acknowledge, in order.
    acked: Vec<u64>,
    /// How many of those acknowledgements were reported as persisted.
    persisted: usize,
}

fn parse_line(output: &mut ChildOutput, line: &str) -> bool {
    let Some((prefix, n)) = line.split_at_checked(1) else { return false };
    match (prefix, n.parse()) {
        ("+", Ok(n)) => output.appended.push(n),
        ("-", Ok(n)) => output.acked.push(n),
        ("=", Ok(n)) => output.persisted = output.persisted.max(usize::try_from(n).unwrap()),
        _ => return false,
    }
    prefix == "="
}

/// Kills the child during out-of-order acknowledgements, rollovers and trims. No unacknowledged entry may be
/// lost. `FOLIO_KILLS` sets the number of kills.
#[test]
fn kill_preserves_persisted_acks_and_unacked_entries() {
    let kills = count("FOLIO_KILLS", 12, 60);
    let temp = TempDir::new("cursors-kill");
    let mut seed = Seed::new(10);
    // The unacknowledged entries after the previous round.
    let mut before = BTreeSet::new();
    let (mut rounds, mut persisted, mut redelivered, mut trims, mut earliest) = (0, 0, 0, 0, 0);
    while needs_round(rounds, kills, persisted >= 100 * kills && redelivered > 0 && trims > kills / 4) {
        let round = rounds;
        let first = (round as u64 * NUMBERS_PER_CHILD).to_string();
        let environment = [(CHILD, temp.path().as_os_str()), (FIRST, first.as_ref())];
        let output: ChildOutput = run_child(
            "cursors::child",
            &environment,
            parse_line,
            DelayFrom::FirstAck,
            Duration::from_millis(seed.below(150)),
        );
        let running = process(temp.path());
        let ledger = running.open("orders");
        let options = CursorOptions { create: false, ..CursorOptions::default() };
        let cursor = answer(ledger.open_cursor("billing", options, || ())).unwrap();
        let unacked = read_available(&cursor);
        assert!(
            unacked.is_sorted_by(|one, next| one < next && one.1 < next.1),
            "entries must be in order and unique"
        );
        let first_ledger = ledger.cursor(Position::EARLIEST, || ()).position().ledger;
        trims += usize::from(earliest < first_ledger);
        earliest = first_ledger;
        let unacked: BTreeSet<_> = unacked.into_iter().map(|(_, n)| n).collect();
        let acked: BTreeSet<_> = output.acked.iter().copied().collect();
        for n in before.iter().chain(&output.appended) {
            assert!(
                unacked.contains(n) || acked.contains(n),
                "round {round}: unacknowledged entry {n} is missing"
            );
        }
        for n in &output.acked[..output.persisted] {
            assert!(
                !unacked.contains(n),
                "round {round}: entry {n} was redelivered after its ack was persisted"
            );
        }
        // An entry from an earlier round must have been unacknowledged at the end of the previous one.
        let resurrected = unacked.difference(&before).filter(|&&n| n < round as u64 * NUMBERS_PER_CHILD);
        assert_eq!(resurrected.count(), 0, "round {round}: acknowledged entries reappeared");
        rounds += 1;
        persisted += output.persisted;
        redelivered += acked.intersection(&unacked).count();
        before = unacked;
        drop((cursor, ledger));
        running.shut();
    }
    println!("{rounds} rounds, {persisted} acks persisted, {redelivered} not yet persisted, {trims} trims");
}
