//! A process that reads by a durable cursor is killed, again and again: what it was told is kept is not read again, and nothing else is missed.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use crate::child::{Since, needs_round, run_child, say};
use crate::process::{Process, answer, read_all};
use bytes::Bytes;
use folio_ledger::storage::Seed;
use folio_ledger::{Callbacks, CursorOptions, Done, LedgerOptions, ManagedCursor, PersistStatus, Position};
use folio_test_support::{TempDir, count};

/// Where the child is to write, and the number of its first entry, by these names in its environment.
const CHILD: &str = "FOLIO_KILL_CHILD";
const FIRST: &str = "FOLIO_KILL_FIRST";
/// How many entries a child leaves, here and there in what it has read.
const LEFT: usize = 200;
/// The numbers that one child may give.
const EACH: u64 = 1 << 32;

/// A process over the files of a folder. Ledgers are small, and go when the cursor has deleted them; what it has deleted is written after a short rest.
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

/// The position and the number of each entry that is left to read, which is as it was appended.
fn left(cursor: &ManagedCursor) -> Vec<(Position, u64)> {
    let mut all = Vec::new();
    read_all(cursor, |entry| {
        let text = std::str::from_utf8(&entry.payload).unwrap();
        let n = text.split_once(' ').unwrap().0.parse().unwrap();
        assert_eq!(entry.payload, payload(n), "at {}", entry.position);
        all.push((entry.position, n));
    });
    all
}

/// Not a test of its own: what the other one starts, and kills. Appends, reads and deletes for ever: says each number before it is deleted, each entry that was appended, and
/// how many of the deletions were told to be kept.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    // What the test runner has begun to say ends here.
    say("");
    let mut next: u64 = std::env::var(FIRST).unwrap().parse().unwrap();
    let running = process(Path::new(&path));
    let ledger = running.open_for("orders", Callbacks);
    let cursor = answer(|done| ledger.open_cursor("billing", CursorOptions::default(), || (), done)).unwrap();
    let (mut seed, mut there, mut deleted) = (Seed::new(next), left(&cursor), 0);
    loop {
        let (tell, told) = mpsc::channel();
        let count = 1 + seed.below(30);
        for n in next..next + count {
            let tell = tell.clone();
            ledger.append(payload(n), move |appended, _| {
                say(&format!("+{n}"));
                tell.send(appended).unwrap();
            });
        }
        next += count;
        drop(tell);
        assert!(told.iter().all(|appended| appended.is_ok()));
        there.extend(left(&cursor));
        while there.len() > LEFT {
            let some = 1 + seed.below(4);
            let some = (0..some)
                .map(|_| there.swap_remove(usize::try_from(seed.below(there.len() as u64)).unwrap()));
            let (positions, numbers): (Vec<_>, Vec<_>) = some.unzip();
            for n in &numbers {
                say(&format!("-{n}"));
            }
            assert_eq!(cursor.delete(&positions), Ok(numbers.len() as u64));
            deleted += numbers.len();
            let done = Done::new(move |kept| {
                if kept.unwrap() == PersistStatus::Persisted {
                    say(&format!("={deleted}"));
                }
            });
            if seed.below(8) == 0 { cursor.flush(done) } else { cursor.persist_status(done) }
        }
    }
}

/// What a child has said.
#[derive(Default)]
struct Heard {
    appended: Vec<u64>,
    /// What it was about to delete, in this order.
    deleted: Vec<u64>,
    /// How many of these are kept.
    kept: usize,
}

fn hear(heard: &mut Heard, line: &str) -> bool {
    let Some((what, n)) = line.split_at_checked(1) else { return false };
    match (what, n.parse()) {
        ("+", Ok(n)) => heard.appended.push(n),
        ("-", Ok(n)) => heard.deleted.push(n),
        ("=", Ok(n)) => heard.kept = heard.kept.max(usize::try_from(n).unwrap()),
        _ => return false,
    }
    what == "="
}

/// I59, bug 46, G47: with deletions in any order, rolls and trims on their way. `FOLIO_KILLS` sets the number of kills.
#[test]
fn a_process_that_is_killed_reads_no_entry_again_that_was_kept_as_deleted_and_misses_none() {
    let kills = count("FOLIO_KILLS", 12, 60);
    let temp = TempDir::new("cursors-kill");
    let mut seed = Seed::new(10);
    // What was there after the child before.
    let mut before = BTreeSet::new();
    let (mut rounds, mut kept, mut again, mut trims, mut earliest) = (0, 0, 0, 0, 0);
    while needs_round(rounds, kills, kept >= 100 * kills && again > 0 && trims > kills / 4) {
        let round = rounds;
        let first = (round as u64 * EACH).to_string();
        let environment = [(CHILD, temp.path().as_os_str()), (FIRST, first.as_ref())];
        let heard: Heard = run_child(
            "cursors::child",
            &environment,
            hear,
            Since::Answer,
            Duration::from_millis(seed.below(150)),
        );
        let running = process(temp.path());
        let ledger = running.open("orders");
        let options = CursorOptions { create: false, ..CursorOptions::default() };
        let cursor = answer(|done| ledger.open_cursor("billing", options, || (), done)).unwrap();
        let there = left(&cursor);
        assert!(there.is_sorted_by(|one, next| one < next && one.1 < next.1), "in order, and once");
        let first_ledger = ledger.cursor(Position::EARLIEST, || ()).position().ledger;
        trims += usize::from(earliest < first_ledger);
        earliest = first_ledger;
        let there: BTreeSet<_> = there.into_iter().map(|(_, n)| n).collect();
        let deleted: BTreeSet<_> = heard.deleted.iter().copied().collect();
        for n in before.iter().chain(&heard.appended) {
            assert!(there.contains(n) || deleted.contains(n), "round {round}: {n} is missed");
        }
        for n in &heard.deleted[..heard.kept] {
            assert!(!there.contains(n), "round {round}: {n} was kept as deleted, and comes again");
        }
        // What is read here was there, or was appended last and not told.
        let news = there.difference(&before).filter(|&&n| n < round as u64 * EACH);
        assert_eq!(news.count(), 0, "round {round}: what was deleted is there again");
        rounds += 1;
        kept += heard.kept;
        again += deleted.intersection(&there).count();
        before = there;
        drop((cursor, ledger));
        running.shut();
    }
    println!("{rounds} rounds, {kept} deletions kept, {again} not yet; ledgers had gone {trims} times");
}
