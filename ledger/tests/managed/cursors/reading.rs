//! What a cursor reads: within bounds, without what is deleted, at the tail, again, and from where an entry says.

use super::{Ledger, Read, numbers};
use crate::world::{Answers, Fault, Op, World, ask, at, broken, kept, number, payload, small};
use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{
    LedgerOptions, ManagedCursor, Policy, Position, ReadBounds, ReadError, Replayed, ScanOptions, Wait,
};
use folio_sync::Arc;
use folio_sync::atomic::{AtomicUsize, Ordering};

/// Five ledgers of four entries each, whose reads complete inside the call.
fn filled() -> (World, Ledger) {
    let world = World::new();
    let ledger = world.open(LedgerOptions { completion: Policy::Inline, ..small() });
    world.append(&ledger, 0..20);
    (world, ledger)
}

fn read(world: &World, cursor: &ManagedCursor, bounds: impl Into<ReadBounds>) -> Read {
    let (tell, told) = std::sync::mpsc::channel();
    cursor.read(bounds, Vec::new(), move |read| tell.send(read).unwrap());
    world.worker.run_all();
    Answers::new(told).once()
}

fn wait(cursor: &ManagedCursor, bounds: impl Into<ReadBounds>) -> Answers<Read> {
    let (tell, told) = std::sync::mpsc::channel();
    cursor.read_or_wait(bounds, Vec::new(), move |read| tell.send(read).unwrap());
    Answers::new(told)
}

/// I25: a read ends at the bound on its bytes, but has one entry, and at the last position that it may have.
#[test]
fn a_read_keeps_to_its_bounds() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let bytes = |max_bytes| ReadBounds { max_bytes, ..100.into() };
    // Each has four bytes.
    assert_eq!(numbers(read(&world, &cursor, bytes(0))), [0]);
    assert_eq!(numbers(read(&world, &cursor, bytes(3))), [1]);
    assert_eq!(numbers(read(&world, &cursor, bytes(11))), [2, 3]);
    assert_eq!(numbers(read(&world, &cursor, bytes(24))), [4, 5, 6, 7, 8, 9]);
    let up_to = |max_position| ReadBounds { max_position, ..100.into() };
    assert_eq!(numbers(read(&world, &cursor, up_to(at(3, 0)))), [10, 11, 12]);
    for behind in [at(3, 0), at(2, 0), Position::EARLIEST] {
        assert_eq!(read(&world, &cursor, up_to(behind)), Ok(Vec::new()));
        assert_eq!(
            wait(&cursor, up_to(behind)).once(),
            Ok(Vec::new()),
            "it does not wait for what it may not have"
        );
    }
    assert_eq!(numbers(read(&world, &cursor, up_to(at(3, 700)))), [13, 14, 15]);
    assert_eq!(cursor.position(), at(4, 0));
}

/// Entries of very different sizes: the bound is on what there is, not on what there is on average.
#[test]
fn the_bound_on_bytes_is_exact() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { completion: Policy::Inline, ..kept() });
    for (n, size) in [10, 1, 1, 1, 1_000, 10, 10].into_iter().enumerate() {
        ledger.append(Bytes::from(vec![0; size]), i64::try_from(n).unwrap());
        world.worker.run_all();
    }
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let mut sizes = Vec::new();
    while cursor.wait() == Wait::More {
        let some = read(&world, &cursor, ReadBounds { max_bytes: 20, ..100.into() }).unwrap();
        sizes.push(some.iter().map(|entry| entry.payload.len()).collect::<Vec<_>>());
    }
    assert!(sizes.iter().all(|some| some.iter().sum::<usize>() <= 20 || some.len() == 1), "{sizes:?}");
    assert_eq!(sizes.concat(), [10, 1, 1, 1, 1_000, 10, 10]);
}

/// 1.13, I25: what is deleted singly is passed over, and a long run of it is not asked for.
#[test]
fn what_is_deleted_is_not_read() {
    let (world, ledger) = filled();
    ledger.cache().range_cache().clear();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.delete([at(0, 1), at(0, 3)]).unwrap();
    cursor.delete((0..12).map(|n| at(1 + n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    drop(world.stores.asked());
    assert_eq!(numbers(read(&world, &cursor, 100)), [0, 2, 16, 17, 18, 19]);
    assert_eq!(world.stores.asked_of(Op::Read), [0, 4]);
    assert_eq!(cursor.wait(), Wait::Waiting);
    cursor.rewind();
    cursor.delete([at(4, 2), at(4, 3)]).unwrap();
    assert_eq!(numbers(read(&world, &cursor, 2)), [0]);
    assert_eq!(numbers(read(&world, &cursor, 2)), [2]);
    assert_eq!(numbers(read(&world, &cursor, 2)), [16, 17]);
    assert_eq!(cursor.wait(), Wait::Waiting, "what is left is deleted");
    assert_eq!((cursor.backlog(), cursor.unread()), (4, 2));
}

/// I38, I39: a read that waits is told of the next entries, once, and not the listener; what is there is read at once.
#[test]
fn a_read_waits_for_entries() {
    let (world, ledger) = filled();
    let calls = Arc::new(AtomicUsize::new(0));
    let called = Arc::clone(&calls);
    let cursor = ledger.cursor(at(4, 0), move || {
        called.fetch_add(1, Ordering::Relaxed);
    });
    assert_eq!(numbers(wait(&cursor, 3).once()), [16, 17, 18]);
    cursor.delete([at(4, 3)]).unwrap();
    let waits = wait(&cursor, 3);
    assert!(waits.none_yet(), "the last one is deleted");
    world.append(&ledger, 20..22);
    assert_eq!(numbers(waits.once()), [20]);
    assert_eq!(numbers(wait(&cursor, 3).once()), [21]);
    assert_eq!(calls.load(Ordering::Relaxed), 0);
}

/// I36, bug 20: a second read that waits is refused, with an error of its own, and harms the first one not.
#[test]
fn one_read_waits_at_a_time() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::LATEST, || ());
    let first = wait(&cursor, 3);
    assert_eq!(wait(&cursor, 3).once(), Err(ReadError::AlreadyWaiting));
    world.append(&ledger, 20..21);
    assert_eq!(numbers(first.once()), [20]);
}

/// A read that is called off is not told, and the next one is.
#[test]
fn a_read_that_waits_can_be_called_off() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::LATEST, || ());
    assert!(!cursor.cancel_read());
    let cancelled = wait(&cursor, 3);
    assert!(cursor.cancel_read() && !cursor.cancel_read());
    let next = wait(&cursor, 3);
    world.append(&ledger, 20..21);
    assert!(cancelled.none_yet());
    assert_eq!(numbers(next.once()), [20]);
}

/// bug 19: who is told of a read may call off the next one, and ask for another.
#[test]
fn who_is_told_may_call_off() {
    let (world, ledger) = filled();
    let cursor = Arc::new(ledger.cursor(Position::LATEST, || ()));
    let (tell, told) = std::sync::mpsc::channel();
    let again = Arc::clone(&cursor);
    cursor.read_or_wait(1, Vec::new(), move |read: Read| {
        assert!(!again.cancel_read(), "this one has come");
        again.read_or_wait(1, Vec::new(), |_| panic!("it is called off"));
        assert!(again.cancel_read());
        tell.send(read).unwrap();
    });
    world.append(&ledger, 20..22);
    assert_eq!(numbers(Answers::new(told).once()), [20]);
    assert_eq!(numbers(read(&world, &cursor, 10)), [21]);
}

/// trap d, trap e, bug 18: who waits is told once that nothing comes any more, whatever the reason is.
#[test]
fn a_read_that_waits_hears_of_the_end() {
    for (ends, error) in
        [("terminate", ReadError::NoMoreEntries), ("drop", ReadError::Closed), ("close", ReadError::Closed)]
    {
        let (world, ledger) = filled();
        let cursor = ledger.cursor(Position::LATEST, || ());
        let waits = wait(&cursor, 3);
        match ends {
            "terminate" => drop(world.ask(|done| ledger.terminate(done)).once().unwrap()),
            "close" => world.ask(|done| ledger.close(done)).once().unwrap(),
            _ => drop(cursor),
        }
        world.worker.run_all();
        assert_eq!(waits.once(), Err(error), "{ends}");
    }
}

/// 1.16: entries are read again by their positions; deleted ones are told as such, and not read.
#[test]
fn entries_are_read_again_by_their_positions() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.delete([at(2, 1)]).unwrap();
    cursor.mark_delete(at(0, 2)).unwrap();
    let replay = |positions: &[Position]| {
        let (tell, told) = std::sync::mpsc::channel();
        cursor.replay(positions, move |read: Result<Replayed, _>| tell.send(read).unwrap());
        world.worker.run_all();
        Answers::new(told).once()
    };
    ledger.cache().range_cache().clear();
    drop(world.stores.asked());
    let wanted = [at(4, 3), at(2, 0), at(2, 1), at(0, 0), at(2, 2), at(2, 3), at(4, 3)];
    let Replayed { entries, deleted } = replay(&wanted).unwrap();
    assert_eq!(entries.iter().map(number).collect::<Vec<_>>(), [8, 10, 11, 19]);
    assert_eq!(deleted, [at(0, 0), at(2, 1)]);
    assert_eq!(world.stores.asked_of(Op::Read), [2, 2, 4], "what follows each other is one read");
    assert_eq!(cursor.position(), at(0, 2), "the place stays");
    assert_eq!(replay(&[]), Ok(Replayed::default()));
    let missing = Err(ReadError::Storage(StoreError::NoSuchEntry(at(5, 0))));
    assert_eq!(replay(&[at(4, 0), at(5, 0)]), missing);
    world.stores.plan(Op::Read, Fault::Works);
    world.stores.plan(Op::Read, Fault::Fails(broken()));
    ledger.cache().range_cache().clear();
    assert_eq!(replay(&[at(1, 0), at(2, 0), at(3, 0)]), Err(ReadError::Storage(broken())), "all or none");
}

/// I25: if recovery could not determine a ledger's size, a small read still does not load all of it.
#[test]
fn a_read_of_a_ledger_of_unknown_size_brings_few_bytes() {
    let world = World::new();
    let ledger = world.open(kept());
    (0..20).for_each(|n| ledger.append(vec![0; 1 << 20].into(), n));
    world.worker.run_all();
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    next.stores.plan(Op::Read, Fault::Fails(broken()));
    let ledger = next.open(LedgerOptions { completion: Policy::Inline, ..kept() });
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let few = ReadBounds { max_bytes: 2 << 20, ..100.into() };
    assert_eq!(read(&next, &cursor, few).unwrap().len(), 2);
    assert_eq!(ledger.cache().snapshot().storage_entries, 5);
    // Without a bound all come, some at a time.
    let mut count = 2;
    while cursor.wait() == Wait::More {
        count += read(&next, &cursor, 100).unwrap().len();
    }
    assert_eq!(count, 20);
}

/// I35, bug 15: a store that answers without an entry, though there are some, fails whoever reads; nothing waits for ever, or takes that for the end.
#[test]
fn a_store_that_gives_nothing_fails_who_reads() {
    let world = World::uncached();
    let ledger = world.open(LedgerOptions { completion: Policy::Inline, ..kept() });
    world.append(&ledger, 0..3);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.read_at_most(0);
    let none = |entry| ReadError::Storage(StoreError::NoSuchEntry(at(0, entry)));
    assert_eq!(read(&world, &cursor, 3), Err(none(0)));
    assert_eq!(wait(&cursor, 3).once(), Err(none(0)));
    let (tell, told) = std::sync::mpsc::channel();
    let tells = tell.clone();
    cursor.scan(
        ScanOptions::default(),
        |_| true,
        move |outcome| tells.send(outcome.unwrap_err().error).unwrap(),
    );
    let tells = tell.clone();
    cursor.replay([at(0, 0)], move |read| tells.send(read.err()).unwrap());
    cursor.find(|_| true, move |found| tell.send(found.err()).unwrap());
    assert_eq!(told.iter().collect::<Vec<_>>(), [Some(none(0)), Some(none(0)), Some(none(1))]);
    assert_eq!(cursor.position(), at(0, 0));
}

/// As many as there are: a store that gives one at a time, at once, does not nest.
#[test]
fn thousands_are_read_again_though_they_come_singly() {
    let world = World::uncached();
    let ledger = world.open(LedgerOptions { completion: Policy::Inline, ..kept() });
    (0..20_000).for_each(|n| ledger.append(payload(n), n));
    world.worker.run_all();
    world.stores.read_at_most(1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let (tell, told) = std::sync::mpsc::channel();
    let all: Vec<_> = (0..20_000).map(|n| at(0, n)).collect();
    cursor.replay(all, move |read| tell.send(read).unwrap());
    // Completions that are nested too deeply go to a pool of threads.
    let read = told.recv_timeout(std::time::Duration::from_secs(60)).unwrap().unwrap();
    assert!(read.entries.iter().map(number).eq(0..20_000));
}

/// 1.16: the first entry that is not before a time is found, and a cursor goes there.
#[test]
fn an_entry_is_found_by_what_it_says() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    for first in 0..=20 {
        let (tell, told) = std::sync::mpsc::channel();
        cursor.find(move |entry| number(entry) >= first, move |found| tell.send(found).unwrap());
        world.worker.run_all();
        let found = Answers::new(told).once().unwrap();
        let expected = if first == 20 { at(5, 0) } else { at(first / 4, first % 4) };
        assert_eq!(found, expected);
    }
    cursor.clear_backlog().unwrap();
    let reset = ask(|done| cursor.reset_to_first(|entry| number(entry) >= 13, done));
    world.worker.run_all();
    assert_eq!(reset.once(), Ok(()));
    assert_eq!(numbers(read(&world, &cursor, 100)), (13..20).collect::<Vec<_>>());
    assert_eq!(cursor.backlog(), 7);
}

/// A read that is on its way as the cursor is moved has what it has, and leaves the place as it is.
#[test]
fn a_cursor_that_is_moved_stays_there() {
    let (world, ledger) = filled();
    ledger.cache().range_cache().clear();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.plan(Op::Read, Fault::Held);
    let (tell, told) = std::sync::mpsc::channel();
    cursor.read(2, Vec::new(), move |read: Read| tell.send(read).unwrap());
    cursor.seek(at(3, 0));
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(numbers(Answers::new(told).once()), [0, 1]);
    assert_eq!(cursor.position(), at(3, 0));
}

/// 1.16: entries are skipped from the first on that is not deleted, deleted ones not counted.
#[test]
fn entries_are_skipped() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.delete([at(0, 1), at(0, 2)]).unwrap();
    assert_eq!((cursor.skip(0), cursor.first_unacked()), (Ok(0), at(0, 0)));
    assert_eq!((cursor.skip(2), cursor.first_unacked()), (Ok(2), at(1, 0)));
    assert_eq!((cursor.skip(100), cursor.first_unacked(), cursor.backlog()), (Ok(16), at(5, 0), 0));
    assert_eq!(read(&world, &cursor, 10), Ok(Vec::new()));
    assert_eq!(payload(3), "0003");
}

/// 1.16, bug 58: a search by time passes over a ledger that is lost.
#[test]
fn an_entry_is_found_beside_a_lost_ledger() {
    for lost in 0..5 {
        for (first, found) in [(0, at(0, 0)), (6, at(1, 2)), (9, at(2, 1)), (16, at(4, 0)), (20, at(5, 0))] {
            let (world, ledger) = filled();
            world.append(&ledger, 20..21);
            ledger.cache().range_cache().clear();
            world.stores.lose(lost);
            let cursor = ledger.cursor(Position::EARLIEST, || ());
            let (tell, told) = std::sync::mpsc::channel();
            cursor.find(move |entry| number(entry) >= first, move |found| tell.send(found).unwrap());
            world.worker.run_all();
            // The next one that is there.
            let found = if found.ledger == lost { at(lost + 1, 0) } else { found };
            assert_eq!(told.try_recv().unwrap(), Ok(found), "{first} without ledger {lost}");
        }
    }
}

/// A read that may have nothing more brings nothing at once, also at the tail.
#[test]
fn a_read_does_not_wait_behind_its_last_position() {
    let (world, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(world.read_all(&cursor).len(), 20);
    let bound = |max_position| ReadBounds { max_position, ..10.into() };
    assert_eq!(numbers(wait(&cursor, bound(at(4, 3))).once()), [0; 0]);
    let some = wait(&cursor, bound(at(5, 0)));
    assert!(some.none_yet(), "there will be one");
    world.append(&ledger, 20..22);
    assert_eq!(numbers(some.once()), [20]);
}
