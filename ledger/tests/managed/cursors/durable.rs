//! Cursors that outlive whoever reads by them, and the process: what they have deleted is kept, and comes back.

use std::time::Duration;

use crate::world::{Answers, CURSOR, Fault, Op, World, ask, at, broken, cursor, flush, payload, try_cursor};
use folio_ledger::storage::StoreError;
use folio_ledger::{
    CursorError, CursorOptions, LedgerError, LedgerOptions, ManagedCursor, PersistStatus, Position,
    Properties, ReadError, Wait,
};
use folio_sync::Arc;

/// Ledgers of four entries that go when nobody needs them; cursors are written at once.
fn options() -> LedgerOptions {
    super::trimmed(Duration::ZERO)
}

/// The payloads that are left to read.
fn rest(world: &World, cursor: &ManagedCursor) -> Vec<bytes::Bytes> {
    let mut all = Vec::new();
    while cursor.wait() == Wait::More {
        let (tell, told) = std::sync::mpsc::channel();
        cursor.read(3, Vec::new(), move |read: Result<Vec<_>, _>| tell.send(read).unwrap());
        world.worker.run_all();
        all.extend(
            told.try_recv().unwrap().unwrap().into_iter().map(|entry: folio_ledger::Entry| entry.payload),
        );
    }
    all
}

fn payloads(entries: impl IntoIterator<Item = i64>) -> Vec<bytes::Bytes> {
    entries.into_iter().map(payload).collect()
}

/// 4.9, I59, bug 52: what was kept as deleted is not read again after a crash, and all else is, whether it had been read or not.
#[test]
fn a_cursor_comes_back_as_it_was_kept() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    assert_eq!(rest(&world, &billing), payloads(0..20));
    billing.mark_delete(at(1, 2)).unwrap();
    billing.delete([at(2, 1), at(3, 0), at(3, 3)]).unwrap();
    billing.set_properties(Properties::from([("a".into(), "b".into())])).unwrap();
    flush(&world, &billing);
    billing.delete([at(4, 0)]).unwrap();
    world.dies(ledger);

    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let info = &ledger.cursors()[0];
    assert_eq!(
        (info.name.as_str(), info.mark_deleted, info.backlog, info.is_open),
        (CURSOR, at(1, 2), 11, false)
    );
    let again = cursor(&next, &ledger);
    assert_eq!(again.properties().get("a").unwrap(), "b");
    assert_eq!(rest(&next, &again), payloads([6, 7, 8, 10, 11, 13, 14, 16, 17, 18, 19]));
    drop((billing, again));
}

/// I49, I51: what a durable cursor has not deleted is kept, whether somebody reads by it or not.
#[test]
fn what_a_cursor_needs_is_kept_without_a_reader() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    drop(billing);
    world.worker.run_all();
    assert_eq!(ledger.statistics().entries, 20);
    let billing = cursor(&world, &ledger);
    assert_eq!(rest(&world, &billing), payloads(0..20));
    billing.mark_delete(at(3, 1)).unwrap();
    world.worker.run_all();
    assert_eq!((ledger.statistics().entries, billing.backlog()), (8, 7));
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    world.worker.run_all();
    assert_eq!(deleted.once(), Ok(()));
    assert_eq!((ledger.statistics().entries, ledger.cursors()), (0, Vec::new()));
    assert_eq!(billing.delete([at(4, 0)]), Err(CursorError::Deleted));
    assert_eq!(billing.wait(), Wait::Closed);
}

/// One at a time reads by a cursor; names are bounded; one that is not there is not made unless it is to be.
#[test]
fn a_cursor_is_opened_once_and_only_if_it_can_be() {
    let world = World::new();
    let ledger = world.open(options());
    let must = CursorOptions { create: false, ..CursorOptions::default() };
    let missing = try_cursor(&world, &ledger, must.clone());
    assert_eq!(missing.once().unwrap_err(), CursorError::NotFound);
    let open = cursor(&world, &ledger);
    assert_eq!(try_cursor(&world, &ledger, must.clone()).once().unwrap_err(), CursorError::AlreadyOpen);
    drop(open);
    assert!(try_cursor(&world, &ledger, must).once().is_ok());
    for name in [String::new(), "x".repeat(401)] {
        let refused = ask(|done| ledger.open_cursor(&name, CursorOptions::default(), || (), done));
        assert_eq!(refused.once().unwrap_err(), CursorError::Name { bytes: name.len() });
    }
    let missing = ask(|done| ledger.delete_cursor("nobody", done));
    world.worker.run_all();
    assert_eq!(missing.once(), Err(CursorError::NotFound));
}

/// I57: those that wait are told with the write that has what they wait for: one for all that came meanwhile.
#[test]
fn all_that_came_during_a_write_is_the_next_one() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    drop(world.stores.asked());
    world.stores.plan(Op::Commit, Fault::Held);
    billing.delete([at(0, 1)]).unwrap();
    world.worker.run_all();
    let first = ask(|done| billing.persist_status(done));
    let rest: Vec<_> = (2..10)
        .map(|n| {
            billing.delete([at(n / 4, n % 4)]).unwrap();
            ask(|done| billing.persist_status(done))
        })
        .collect();
    world.worker.run_all();
    assert!(first.none_yet() && rest.iter().all(Answers::none_yet));
    world.stores.plan(Op::Commit, Fault::Held);
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(first.once(), Ok(PersistStatus::Persisted));
    assert!(rest.iter().all(Answers::none_yet));
    world.stores.let_go();
    world.worker.run_all();
    assert!(rest.iter().all(|kept| kept.once() == Ok(PersistStatus::Persisted)));
    assert_eq!(world.stores.asked_of(Op::Commit).len(), 2);
}

/// 1.16: after a write a cursor rests; what is deleted meanwhile is in memory, and is written when that time is over, or when somebody wants it.
#[test]
fn a_cursor_rests_between_two_writes() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { cursor_interval: Duration::from_secs(1), ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    drop(world.stores.asked());
    let writes = || world.stores.asked_of(Op::Commit).len();
    let kept = || ask(|done| billing.persist_status(done)).once();
    billing.delete([at(0, 1)]).unwrap();
    world.worker.run_all();
    assert_eq!((writes(), kept()), (1, Ok(PersistStatus::Persisted)));
    billing.delete([at(0, 2)]).unwrap();
    billing.delete([at(0, 3)]).unwrap();
    world.worker.run_all();
    assert_eq!((writes(), kept()), (0, Ok(PersistStatus::InMemory)));
    world.wait(Duration::from_secs(1));
    assert_eq!((writes(), kept()), (1, Ok(PersistStatus::Persisted)));
    billing.delete([at(1, 1)]).unwrap();
    flush(&world, &billing);
    assert_eq!((writes(), kept()), (1, Ok(PersistStatus::Persisted)));
    world.wait(Duration::from_secs(5));
    assert_eq!(writes(), 0, "there is nothing to write");
    billing.delete([at(1, 2)]).unwrap();
    world.worker.run_all();
    assert_eq!((writes(), kept()), (1, Ok(PersistStatus::Persisted)));
}

/// 4.8: a write that fails is told, changes nothing in memory, and is made up for.
#[test]
fn a_write_that_fails_is_told_and_made_up_for() {
    let full = StoreError::Full;
    for fault in [Fault::Fails(full.clone()), Fault::Fails(broken()), Fault::Loses(broken())] {
        let world = World::new();
        let ledger = world.open(options());
        let billing = cursor(&world, &ledger);
        world.append(&ledger, 0..20);
        let is_done = matches!(fault, Fault::Loses(_));
        world.stores.plan(Op::Commit, fault);
        billing.delete([at(0, 0)]).unwrap();
        let kept = ask(|done| billing.persist_status(done));
        world.worker.run_all();
        match kept.once() {
            Ok(kept) => assert!(is_done, "{kept:?}"),
            Err(CursorError::Ledger(LedgerError::Storage(error))) => {
                assert!(!is_done && (error == full || error == broken()));
            }
            Err(error) => panic!("{error}"),
        }
        assert_eq!(billing.first_unacked(), at(0, 1));
        world.wait(Duration::from_secs(1));
        assert_eq!(ask(|done| billing.persist_status(done)).once(), Ok(PersistStatus::Persisted));
        world.dies(ledger);
        let next = World::over(world.stores.clone());
        assert_eq!(next.open(options()).cursors()[0].mark_deleted, at(0, 1));
    }
}

/// I62, bug 53: a reset is told when it is so and kept, whatever was deleted before and meanwhile; while it is on its way nothing is deleted.
#[test]
fn a_reset_that_is_told_is_applied() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    billing.mark_delete(at(3, 0)).unwrap();
    billing.delete([at(4, 0)]).unwrap();
    world.worker.run_all();
    world.stores.plan(Op::Commit, Fault::Held);
    billing.delete([at(4, 1)]).unwrap();
    world.worker.run_all();
    let reset = ask(|done| billing.reset(at(1, 1), done));
    assert_eq!(billing.delete([at(4, 2)]), Err(CursorError::Resetting));
    assert_eq!(ask(|done| billing.reset(at(1, 1), done)).once(), Err(CursorError::Resetting));
    world.worker.run_all();
    assert!(reset.none_yet(), "what was being written goes first");
    assert_eq!(billing.first_unacked(), at(3, 0));
    world.stores.plan(Op::Commit, Fault::Held);
    world.stores.let_go();
    world.worker.run_all();
    assert!(reset.none_yet(), "it is being written");
    assert_eq!(billing.first_unacked(), at(3, 0));
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(reset.once(), Ok(()));
    assert_eq!((billing.first_unacked(), billing.position(), billing.backlog()), (at(1, 1), at(1, 1), 15));
    assert_eq!(rest(&world, &billing), payloads(5..20));
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    assert_eq!(rest(&next, &cursor(&next, &ledger)), payloads(5..20));
}

/// I49: what a reset goes back to is not trimmed while that is being written, though nobody needed it until then.
#[test]
fn what_a_reset_goes_back_to_stays() {
    let time = Duration::from_secs(10);
    let world = World::new();
    let ledger = world.open(LedgerOptions { retention_time: Some(time), retention_bytes: None, ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    billing.clear_backlog().unwrap();
    world.worker.run_all();
    world.stores.plan(Op::Commit, Fault::Held);
    let reset = ask(|done| billing.reset(at(1, 0), done));
    world.worker.run_all();
    world.wait(time * 2);
    assert!(reset.none_yet() && ledger.statistics().entries < 20, "what is before it goes");
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(reset.once(), Ok(()));
    assert_eq!(rest(&world, &billing), payloads(4..20));
}

/// 1.16: a reset that cannot be kept has changed nothing.
#[test]
fn a_reset_that_is_not_kept_is_none() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    billing.mark_delete(at(3, 0)).unwrap();
    world.worker.run_all();
    world.stores.plan(Op::Commit, Fault::Fails(StoreError::Full));
    let reset = ask(|done| billing.reset(Position::EARLIEST, done));
    world.worker.run_all();
    assert_eq!(reset.once(), Err(LedgerError::Storage(StoreError::Full).into()));
    assert_eq!((billing.first_unacked(), billing.position()), (at(3, 0), at(3, 0)));
    assert_eq!(billing.delete([at(3, 0)]), Ok(1));
}

/// An owner that was fenced keeps nothing more, and says so.
#[test]
fn a_cursor_of_an_owner_before_is_fenced() {
    let world = World::new();
    let ledger = world.open(options());
    let old = cursor(&world, &ledger);
    world.append(&ledger, 0..8);
    let next = World::over(world.stores.clone());
    let newer = next.open(options());
    old.delete([at(0, 0)]).unwrap();
    let kept = ask(|done| old.flush(done));
    world.worker.run_all();
    assert_eq!(kept.once(), Err(CursorError::Ledger(LedgerError::Fenced)));
    assert_eq!(old.delete([at(0, 1)]), Err(CursorError::Ledger(LedgerError::Fenced)));
    assert_eq!(rest(&next, &cursor(&next, &newer)), payloads(0..8));
}

/// A clean close keeps all that was deleted.
#[test]
fn a_close_keeps_what_was_deleted() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { cursor_interval: Duration::from_secs(60), ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    billing.delete([at(0, 0)]).unwrap();
    world.worker.run_all();
    billing.delete([at(0, 1), at(4, 3)]).unwrap();
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    assert_eq!(billing.delete([at(0, 2)]), Err(CursorError::Ledger(LedgerError::Closed)));
    assert_eq!(world.timers.pending(), 0, "no timer keeps the stores");
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    assert_eq!(rest(&next, &cursor(&next, &ledger)), payloads(2..19));
}

/// trap g: who is told may ask for the next thing, as often as it likes.
#[test]
fn who_is_told_may_ask_again() {
    fn go_on(cursor: &Arc<ManagedCursor>, n: i64, ends: std::sync::mpsc::Sender<i64>) {
        let next = Arc::clone(cursor);
        cursor.flush(folio_ledger::Done::new(move |kept: Result<PersistStatus, _>| {
            assert_eq!(kept, Ok(PersistStatus::Persisted));
            if n == 20 {
                return ends.send(n).unwrap();
            }
            next.delete([at(n / 4, n % 4)]).unwrap();
            next.set_properties(Properties::from([("n".to_owned(), n.to_string())])).unwrap();
            go_on(&next, n + 1, ends);
        }));
    }
    let world = World::new();
    let ledger = world.open(options());
    let billing = Arc::new(cursor(&world, &ledger));
    world.append(&ledger, 0..20);
    let (ends, ended) = std::sync::mpsc::channel();
    go_on(&billing, 0, ends);
    world.worker.run_all();
    assert_eq!((ended.try_recv(), billing.backlog()), (Ok(20), 0));
}

/// bug 50: a write that is given up and comes after another one changes nothing.
#[test]
fn a_write_that_comes_late_changes_nothing() {
    let world = World::new();
    // The ledgers stay, so that the mark could go back.
    let ledger = world.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    world.stores.plan(Op::Commit, Fault::Stuck);
    billing.mark_delete(at(0, 2)).unwrap();
    let first = ask(|done| billing.persist_status(done));
    world.worker.run_all();
    world.wait(Duration::from_secs(60));
    assert!(matches!(first.once(), Err(CursorError::Ledger(LedgerError::Storage(_)))));
    billing.mark_delete(at(2, 0)).unwrap();
    flush(&world, &billing);
    world.stores.let_go();
    world.worker.run_all();
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    assert_eq!(next.open(options()).cursors()[0].mark_deleted, at(2, 0));
}

/// bug 59: a new cursor begins where it was told to, also for who opens it after a crash.
#[test]
fn a_new_cursor_begins_where_it_is_kept() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    world.append(&ledger, 0..6);
    let latest = CursorOptions { first: Position::LATEST, ..CursorOptions::default() };
    let billing = try_cursor(&world, &ledger, latest).once().unwrap();
    world.append(&ledger, 6..9);
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    assert_eq!(rest(&next, &cursor(&next, &ledger)), payloads(6..9));
    drop(billing);
}

/// bug 58: what is lost is told; who passes it over deletes it as anything else, and reads on.
#[test]
fn a_lost_ledger_is_told_and_passed_over() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..12);
    ledger.cache().range_cache().clear();
    world.stores.lose(1);
    assert_eq!(world.read(&billing, 100).unwrap().len(), 4);
    let lost = ReadError::Storage(StoreError::NoSuchLedger(1));
    assert_eq!(world.read(&billing, 100).unwrap_err(), lost);
    assert_eq!(billing.mark_delete(at(2, 0)), Ok(8));
    assert_eq!(rest(&world, &billing), payloads(8..12));
    assert_eq!((billing.backlog(), ledger.statistics().entries), (4, 4));
}
