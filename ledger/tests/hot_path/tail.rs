//! Readers that wait at the tail, on real threads: nobody waits for ever, and everything is read.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::thread;

use folio_executor::OrderedExecutor;
use folio_ledger::storage::MemoryStorage;
use folio_ledger::{Handover, LedgerOptions, ManagedLedger, Policy, Position, Wait};
use folio_sync::Arc;
use folio_sync::test_util::ManualClock;

use crate::scene::{Answer, Heard, inline, manager, open_on, payload, until};

/// Reads to the end of a ledger, waiting where there is nothing; how many entries, and how often it waited.
fn follow(ledger: &ManagedLedger<i64>, waiting: &Arc<AtomicI64>) -> (i64, u64) {
    let reader = thread::current();
    let told = Arc::new(AtomicU64::new(0));
    let (tells, one_less) = (Arc::clone(&told), Arc::clone(waiting));
    let cursor = ledger.cursor(Position::EARLIEST, move || {
        one_less.fetch_sub(1, Ordering::Relaxed);
        tells.fetch_add(1, Ordering::Release);
        reader.unpark();
    });
    let (mut next, mut waits, mut last) = (0, 0, Position::EARLIEST);
    loop {
        match cursor.wait() {
            Wait::More => {
                let answer = Answer::of(&cursor, 16);
                until("the read is told", || answer.is_there());
                let entries = answer.once().unwrap();
                let positions: Vec<Position> = entries.iter().map(|entry| entry.position).collect();
                for entry in entries {
                    let follows = if entry.position.ledger == last.ledger { last.next().entry } else { 0 };
                    assert!(entry.position > last && entry.position.entry == follows);
                    assert_eq!(entry.payload, payload(next));
                    (next, last) = (next + 1, entry.position);
                }
                assert_eq!(cursor.delete(&positions), Ok(positions.len() as u64));
            }
            Wait::Waiting => {
                waits += 1;
                waiting.fetch_add(1, Ordering::Relaxed);
                until("it is told", || {
                    thread::park_timeout(std::time::Duration::from_millis(10));
                    told.load(Ordering::Acquire) == waits
                });
            }
            Wait::Closed => {
                assert_eq!(
                    (cursor.first_unacked(), told.load(Ordering::Acquire)),
                    (ledger.valid_from(last.next()), waits),
                    "told once a wait"
                );
                return (next, waits);
            }
        }
    }
}

/// I24, I25, I38: two readers follow a producer, which closes at the end: each is told once a wait, and has read every entry in order.
#[test]
fn readers_that_follow_a_producer_read_everything() {
    const ENTRIES: i64 = 20_000;
    // One ledger, and one after another.
    for (completion, most) in
        [(Policy::Inline, 50_000), (Policy::Affine, 50_000), (Policy::Inline, 700), (Policy::Affine, 700)]
    {
        let pool = OrderedExecutor::builder().threads(1).build().unwrap();
        let heard = Heard::default();
        let worker = pool.workers()[0].clone();
        let options = LedgerOptions {
            completion,
            handover: Handover::Batched { items: 16, bytes: 0 },
            max_entries_per_ledger: most,
            ..inline(worker.clone())
        };
        let cache = manager(&ManualClock::new(), 1 << 30);
        let ledger = open_on(options, MemoryStorage::new(), &cache, worker, heard.clone());
        let (mut waited, waiting) = (0, Arc::new(AtomicI64::new(0)));
        thread::scope(|scope| {
            let readers =
                [scope.spawn(|| follow(&ledger, &waiting)), scope.spawn(|| follow(&ledger, &waiting))];
            until("both readers wait", || waiting.load(Ordering::Relaxed) == 2);
            for n in 0..ENTRIES {
                if n % 1_000 == 0 {
                    // One of them has caught up, waits, and is told of this one.
                    until("all are told", || i64::try_from(heard.len()) == Ok(n));
                    until("a reader waits", || waiting.load(Ordering::Relaxed) > 0);
                }
                ledger.append(payload(n), n);
            }
            ledger.finish();
            for reader in readers {
                let (read, waits) = reader.join().unwrap();
                assert_eq!(read, ENTRIES);
                waited += waits;
            }
        });
        assert!(waited >= 10, "they waited {waited} times");
        assert_eq!(heard.len(), usize::try_from(ENTRIES).unwrap());
        drop(ledger);
        assert!(pool.join().unwrap().is_empty());
    }
}
