//! What becomes of a cursor that is moved, deleted, dropped or another's while something of it is on its way.

use std::time::Duration;

use super::{Ledger, Read, numbers};
use crate::world::{Answers, CURSOR, Fault, NAME, Op, World, ask, at, number, small};
use folio_ledger::storage::StoreError;
use folio_ledger::{
    CursorError, CursorOptions, Entry, LedgerOpenError, LedgerOptions, LedgerState, ManagedCursor,
    PersistStatus, Position, ReadError, ScanOptions, ScanOutcome, Wait,
};
use folio_sync::Arc;
use folio_sync::atomic::{AtomicUsize, Ordering};

/// Ledgers of four entries; cursors are written at once.
fn options() -> LedgerOptions {
    LedgerOptions { cursor_interval: Duration::ZERO, ..small() }
}

fn ask_for_cursor(ledger: &Ledger) -> Answers<Result<ManagedCursor, CursorError>> {
    ask(|done| ledger.open_cursor(CURSOR, CursorOptions::default(), || (), done))
}

#[track_caller]
fn cursor(world: &World, ledger: &Ledger) -> ManagedCursor {
    let opened = ask_for_cursor(ledger);
    world.worker.run_all();
    opened.once().unwrap()
}

fn read(cursor: &ManagedCursor, most: usize) -> Answers<Read> {
    let (tell, told) = std::sync::mpsc::channel();
    cursor.read(most, Vec::new(), move |read| tell.send(read).unwrap());
    Answers::new(told)
}

fn read_or_wait(cursor: &ManagedCursor, most: usize) -> Answers<Read> {
    let (tell, told) = std::sync::mpsc::channel();
    cursor.read_or_wait(most, Vec::new(), move |read| tell.send(read).unwrap());
    Answers::new(told)
}

/// What is held is answered, and what follows is done.
fn let_go(world: &World) {
    world.stores.let_go();
    world.worker.run_all();
}

/// I59: who opens a ledger while another one does so later does not write over the cursors of that one.
#[test]
fn a_late_opening_leaves_the_cursors_of_a_newer_owner() {
    let world = World::new();
    let ledger = world.open(options());
    drop(cursor(&world, &ledger));
    world.append(&ledger, 0..8);
    world.dies(ledger);
    let (other, late, newest) = (
        World::over(world.stores.clone()),
        World::over(world.stores.clone()),
        World::over(world.stores.clone()),
    );
    drop(world.stores.asked());
    let opened = other.try_open(options()).once().unwrap();
    let writes = world.stores.asked_of(Op::Commit).len();
    other.dies(opened);
    // The cursors are written last.
    (1..writes).for_each(|_| world.stores.plan(Op::Commit, Fault::Works));
    world.stores.plan(Op::Commit, Fault::Stuck);
    let late_opened = late.try_open(options());
    assert!(late_opened.none_yet());
    let ledger = newest.open(options());
    let billing = cursor(&newest, &ledger);
    let_go(&late);
    assert_eq!(late_opened.once().unwrap_err(), LedgerOpenError::Contended);
    billing.mark_delete(at(0, 2)).unwrap();
    let kept = ask(|done| billing.flush(done));
    newest.worker.run_all();
    assert_eq!(kept.once(), Ok(PersistStatus::Persisted));
}

/// A cursor that is deleted while it is written is gone, and its ledger stays whose it is.
#[test]
fn a_cursor_is_deleted_while_it_is_written() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..8);
    world.stores.plan(Op::Commit, Fault::Stuck);
    billing.delete([at(0, 0)]).unwrap();
    world.worker.run_all();
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    world.worker.run_all();
    assert_eq!(deleted.once(), Ok(()));
    // Another one of its name is left alone.
    let next = cursor(&world, &ledger);
    let_go(&world);
    assert_eq!(ledger.state(), LedgerState::Opened);
    assert_eq!(
        (next.backlog(), ask(|done| next.persist_status(done)).once()),
        (8, Ok(PersistStatus::Persisted))
    );
    world.dies(ledger);
    let again = World::over(world.stores.clone());
    assert_eq!(again.open(options()).cursors()[0].backlog, 8);
}

/// A cursor that could not be made, and was to be deleted, does not take another one of its name with it.
#[test]
fn a_cursor_that_was_not_made_goes_alone() {
    let world = World::new();
    let ledger = world.open(options());
    world.stores.plan(Op::Commit, Fault::HeldAndFails(StoreError::Full));
    world.stores.plan(Op::Commit, Fault::Held);
    let first = ask_for_cursor(&ledger);
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    world.worker.run_all();
    let_go(&world);
    assert!(first.once().is_err());
    let second = ask_for_cursor(&ledger);
    world.worker.run_all();
    let_go(&world);
    assert_eq!(deleted.once(), Ok(()));
    let _second = second.once().unwrap();
    assert_eq!(ledger.cursors().len(), 1);
}

/// I55, bug 28: a read that is on its way when its cursor is moved ends with what it has, and leaves the place.
#[test]
fn a_read_over_several_ledgers_leaves_a_cursor_that_was_moved() {
    let world = World::new();
    let ledger = world.open(options());
    world.append(&ledger, 0..12);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let some = read(&cursor, 100);
    cursor.seek(at(0, 1));
    world.worker.run_all();
    assert_eq!(numbers(some.once()), [0, 1, 2, 3]);
    assert_eq!(cursor.position(), at(0, 1));
}

/// I24, trap e: a read that was to wait, and finds nothing left as it comes, does not wait for a cursor that is gone.
#[test]
fn a_read_does_not_wait_for_a_cursor_that_is_gone() {
    let world = World::uncached();
    let ledger = world.open(options());
    world.append(&ledger, 0..1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.plan(Op::Read, Fault::Held);
    let some = read_or_wait(&cursor, 1);
    cursor.delete([at(0, 0)]).unwrap();
    drop(cursor);
    let_go(&world);
    assert_eq!(some.once(), Err(ReadError::Closed));
}

/// A read whose cursor was moved before it came ends, and does not wait for what comes behind the new place.
#[test]
fn a_read_does_not_wait_for_a_cursor_that_was_moved() {
    let world = World::uncached();
    let ledger = world.open(options());
    world.append(&ledger, 0..1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.plan(Op::Read, Fault::Held);
    let some = read_or_wait(&cursor, 1);
    assert!(!cursor.cancel_read());
    cursor.mark_delete(at(0, 1)).unwrap();
    cursor.seek(Position::LATEST);
    let_go(&world);
    assert_eq!(some.once(), Ok(Vec::new()));
}

/// A read that waits for a cursor that is deleted hears that, and not that the ledger has an end.
#[test]
fn a_read_that_waits_hears_that_its_cursor_is_deleted() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    let some = read_or_wait(&billing, 1);
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    world.worker.run_all();
    assert_eq!((deleted.once(), some.once()), (Ok(()), Err(ReadError::Closed)));
}

/// I38: who waits is told when the cursor is moved to where there is something, once, and only then.
#[test]
fn who_waits_is_told_of_what_a_cursor_is_moved_to() {
    let world = World::new();
    let ledger = world.open(options());
    world.append(&ledger, 0..8);
    let calls = Arc::new(AtomicUsize::new(0));
    let called = Arc::clone(&calls);
    let count = move || {
        called.fetch_add(1, Ordering::Relaxed);
    };
    let cursor = ledger.cursor(Position::LATEST, count);
    let told = |world: &World| {
        world.worker.run_all();
        calls.swap(0, Ordering::Relaxed)
    };
    assert_eq!(cursor.wait(), Wait::Waiting);
    cursor.seek(Position::LATEST);
    assert_eq!(told(&world), 0);
    assert_eq!(ask(|done| cursor.reset(at(1, 2), done)).once(), Ok(()));
    assert_eq!((told(&world), cursor.wait()), (1, Wait::More));
    cursor.seek(Position::LATEST);
    let some = read_or_wait(&cursor, 5);
    cursor.rewind();
    assert_eq!(told(&world), 0, "the read is told");
    assert_eq!(numbers(some.once()), [6, 7]);
}

/// I62: a reset is applied to whoever reads by the cursor when it is written.
#[test]
fn a_reset_moves_who_has_opened_the_cursor_since() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..8);
    billing.mark_delete(at(1, 2)).unwrap();
    world.worker.run_all();
    world.stores.plan(Op::Commit, Fault::Held);
    let reset = ask(|done| billing.reset(at(0, 1), done));
    world.worker.run_all();
    drop(billing);
    let again = cursor(&world, &ledger);
    assert_eq!(again.position(), at(1, 2));
    let_go(&world);
    assert_eq!((reset.once(), again.position(), again.backlog()), (Ok(()), at(0, 1), 7));
}

/// A clean close keeps what is deleted while an earlier state is written, or until it is closed.
#[test]
fn a_close_keeps_what_was_deleted_during_a_write() {
    let world = World::new();
    let options = || LedgerOptions { cursor_interval: Duration::from_secs(60), ..options() };
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..8);
    world.stores.plan(Op::Commit, Fault::Held);
    billing.delete([at(0, 0)]).unwrap();
    world.worker.run_all();
    billing.delete([at(0, 1)]).unwrap();
    let closed = world.ask(|done| ledger.close(done));
    billing.delete([at(0, 2)]).unwrap();
    let_go(&world);
    assert_eq!(closed.once(), Ok(()));
    let next = World::over(world.stores.clone());
    assert_eq!(next.open(options()).cursors()[0].mark_deleted, at(0, 3));
}

/// I25: what is deleted while it is read does not come, whether the mark has passed it or not.
#[test]
fn what_the_mark_has_passed_meanwhile_does_not_come() {
    let world = World::uncached();
    let ledger = world.open(options());
    world.append(&ledger, 0..8);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    for (left, expected) in [(at(0, 1), vec![1]), (at(1, 0), vec![4, 5])] {
        world.stores.plan(Op::Read, Fault::Held);
        let some = read(&cursor, 2);
        cursor.mark_delete(left).unwrap();
        let_go(&world);
        assert_eq!(numbers(some.once()), expected);
    }
}

/// A read that comes after its time leaves the place, though all that it brings is deleted.
#[test]
fn a_read_that_is_too_late_does_not_move_the_cursor_back() {
    let world = World::uncached();
    let ledger = world.open(LedgerOptions { read_timeout: Some(Duration::from_secs(1)), ..options() });
    world.append(&ledger, 0..8);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.plan(Op::Read, Fault::Held);
    let late = read(&cursor, 2);
    world.wait(Duration::from_secs(1));
    assert_eq!(late.once(), Err(ReadError::TimedOut));
    cursor.mark_delete(at(0, 2)).unwrap();
    cursor.delete([at(1, 3)]).unwrap();
    let some = read(&cursor, 2);
    world.worker.run_all();
    assert_eq!(numbers(some.once()), [2, 3]);
    let_go(&world);
    assert_eq!(cursor.position(), at(1, 0));
}

/// Entries are read again however few of them the store answers at once.
#[test]
fn entries_are_read_again_though_the_store_answers_few_at_once() {
    let world = World::uncached();
    let ledger = world.open(options());
    world.append(&ledger, 0..8);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.read_at_most(1);
    let (tell, told) = std::sync::mpsc::channel();
    cursor.replay([at(0, 1), at(0, 2), at(0, 3), at(1, 1)], move |read| tell.send(read).unwrap());
    world.worker.run_all();
    let replayed = Answers::new(told).once().unwrap();
    assert_eq!(replayed.entries.iter().map(number).collect::<Vec<_>>(), [1, 2, 3, 5]);
}

/// What is kept of cursors goes with their ledger, though its owner dies as it deletes that.
#[test]
fn cursors_of_a_ledger_that_was_not_deleted_to_the_end_are_gone() {
    let world = World::new();
    let ledger = world.open(options());
    let _billing = cursor(&world, &ledger);
    let key = "cursors/0000000000000001/0000/billing";
    assert!(world.stores.kept(key).is_some());
    world.stores.plan(Op::Delete, Fault::Stuck);
    let deleted = world.ask(|done| ledger.delete(done));
    assert!(deleted.none_yet());
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    assert_eq!(next.open(options()).cursors(), Vec::new());
    assert!(world.stores.kept(key).is_none());
}

/// Ledgers go when nobody needs them.
fn going() -> LedgerOptions {
    let retention = LedgerOptions::default();
    LedgerOptions {
        retention_time: retention.retention_time,
        retention_bytes: retention.retention_bytes,
        ..options()
    }
}

/// I25, I49: entries that are deleted and go while they are read are passed over, by a read, by a scan, and where they are read again.
#[test]
fn what_goes_while_it_is_read_is_passed_over() {
    let filled = || {
        let world = World::uncached();
        let ledger = world.open(going());
        let billing = cursor(&world, &ledger);
        world.append(&ledger, 0..10);
        world.stores.plan(Op::Read, Fault::Stuck);
        (world, ledger, billing)
    };
    let goes = |world: &World, billing: &ManagedCursor| {
        billing.mark_delete(at(2, 0)).unwrap();
        world.worker.run_all();
        assert_eq!(world.stores.ledgers(NAME), [2]);
        let_go(world);
    };
    let (world, _ledger, billing) = filled();
    let some = read(&billing, 4);
    goes(&world, &billing);
    assert_eq!(numbers(some.once()), [8, 9]);

    let (world, _ledger, billing) = filled();
    let (tell, told) = std::sync::mpsc::channel();
    let (see, seen) = std::sync::mpsc::channel();
    let look = move |entry: &Entry| see.send(entry.position).is_ok();
    billing.scan(ScanOptions::default(), look, move |end| tell.send(end).unwrap());
    goes(&world, &billing);
    assert_eq!(told.try_recv().unwrap(), Ok(ScanOutcome::Completed));
    assert_eq!(seen.try_iter().collect::<Vec<_>>(), [at(2, 0), at(2, 1)]);

    let (world, _ledger, billing) = filled();
    let (tell, told) = std::sync::mpsc::channel();
    let gone = vec![at(0, 1), at(0, 2)];
    billing.replay([&gone[..], &[at(2, 1)]].concat(), move |read| tell.send(read).unwrap());
    goes(&world, &billing);
    let replayed = told.try_recv().unwrap().unwrap();
    assert_eq!((numbers(Ok(replayed.entries)), replayed.deleted), (vec![9], gone));
}

/// 1.16: a search by time goes on though the entry that it reads goes meanwhile.
#[test]
fn an_entry_is_found_though_others_go_meanwhile() {
    let time = Duration::from_secs(10);
    let world = World::uncached();
    let ledger = world.open(LedgerOptions { retention_time: Some(time), retention_bytes: None, ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    billing.mark_delete(at(4, 0)).unwrap();
    world.worker.run_all();
    world.stores.plan(Op::Read, Fault::Stuck);
    let reset = ask(|done| billing.reset_to_first(|entry| number(entry) >= 18, done));
    world.worker.run_all();
    world.wait(time * 2);
    assert!(ledger.statistics().entries < 12, "the middle has gone");
    let_go(&world);
    assert_eq!((reset.once(), billing.first_unacked()), (Ok(()), at(4, 2)));
}

/// A read that was to wait, and could not be called off since its entries came, is told, though they were deleted meanwhile.
#[test]
fn a_read_that_could_not_be_called_off_is_told() {
    let world = World::uncached();
    let ledger = world.open(options());
    world.append(&ledger, 0..1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.stores.plan(Op::Read, Fault::Held);
    let some = read_or_wait(&cursor, 1);
    assert!(!cursor.cancel_read(), "its entries come");
    cursor.delete([at(0, 0)]).unwrap();
    let_go(&world);
    assert_eq!(numbers(some.once()), [0; 0]);
    // The next one waits.
    let next = read_or_wait(&cursor, 1);
    world.append(&ledger, 1..2);
    assert_eq!(numbers(next.once()), [1]);
}

#[test]
fn late_commit_response_does_not_set_the_version_of_another_cursor() {
    let world = World::new();
    let ledger = world.open(options());
    world.stores.plan(Op::Commit, Fault::Held);
    let first = ask(|done| ledger.open_cursor("first", CursorOptions::default(), || (), done));
    world.worker.run_all();
    world.wait(options().metadata_timeout);
    drop(first.once().unwrap());

    world.stores.plan(Op::Commit, Fault::HeldLoses(StoreError::Dropped));
    let second = ask_for_cursor(&ledger);
    world.worker.run_all();
    let_go(&world);
    let second = second.once().unwrap();
    world.append(&ledger, 0..2);
    drop(world.stores.asked());
    second.delete([at(0, 0)]).unwrap();
    world.worker.run_all();
    assert_eq!(world.stores.asked(), [(Op::Get, -1), (Op::Commit, -1)], "the unknown version is read first");
}
