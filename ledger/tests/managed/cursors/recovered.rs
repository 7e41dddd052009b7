//! What a durable cursor comes back as when something was lost, trimmed, damaged, or too much.

use std::time::Duration;

use super::Ledger;
use crate::world::{CURSOR, Fault, NAME, Op, World, ask, at, broken, cursor, flush, now, try_cursor};
use folio_ledger::storage::{MetadataStore, StoreError};
use folio_ledger::{
    CursorError, CursorOptions, LedgerOptions, ManagedCursor, PersistStatus, Position, Properties, ReadError,
    ScanOptions,
};

/// Ledgers of four entries that go when nobody needs them; cursors are written at once.
fn options() -> LedgerOptions {
    super::trimmed(Duration::ZERO)
}

/// The keys of all cursors.
fn keys(world: &World) -> Vec<String> {
    let keys = now(|done| MetadataStore::list(&world.stores, "cursors/", done)).unwrap();
    keys.into_iter().map(|(key, _)| key).collect()
}

/// A ledger with a cursor and twenty entries.
fn filled(options: LedgerOptions) -> (World, Ledger, ManagedCursor) {
    let world = World::new();
    let ledger = world.open(options);
    let cursor = cursor(&world, &ledger);
    world.append(&ledger, 0..20);
    (world, ledger, cursor)
}

/// X5: of an entry that carries a batch, the messages that are left come back.
#[test]
fn messages_of_a_batch_come_back() {
    let (world, ledger, billing) = filled(options());
    assert_eq!(billing.delete_batch_indexes(at(1, 1), &[0b1011]), Ok(false));
    assert_eq!(billing.delete_batch_indexes(at(1, 1), &[0b1110]), Ok(false));
    assert_eq!(billing.delete_batch_indexes(at(1, 2), &[0, 1]), Ok(false));
    assert_eq!(billing.ack_set(at(1, 1)), Some(vec![0b1010]));
    assert_eq!(billing.delete_batch_indexes(at(1, 3), &[0]), Ok(true));
    assert!(billing.is_deleted(at(1, 3)) && billing.ack_set(at(1, 3)).is_none());
    flush(&world, &billing);
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let again = cursor(&next, &ledger);
    assert_eq!((again.ack_set(at(1, 1)), again.ack_set(at(1, 2))), (Some(vec![0b1010]), Some(vec![0, 1])));
    assert!(again.is_deleted(at(1, 3)));
    assert_eq!(again.delete_batch_indexes(at(1, 1), &[0b0101]), Ok(true));
    assert_eq!(again.backlog(), 18);
}

/// I54, I58, bug 54: properties go with the mark that they came with, and no later change without any takes them back.
#[test]
fn properties_stay_with_their_mark() {
    let (world, ledger, billing) = filled(options());
    let properties = |value: &str| Properties::from([("horizon".to_owned(), value.to_owned())]);
    billing.mark_delete_with(at(1, 0), properties("1")).unwrap();
    billing.mark_delete_with(at(0, 2), properties("late")).unwrap();
    assert_eq!(*billing.mark_properties(), properties("1"), "the mark was further");
    billing.mark_delete(at(2, 0)).unwrap();
    billing.set_properties(properties("its own")).unwrap();
    billing.delete([at(3, 0)]).unwrap();
    flush(&world, &billing);
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let again = cursor(&next, &ledger);
    assert_eq!((&*again.mark_properties(), &*again.properties()), (&properties("1"), &properties("its own")));
    assert_eq!(again.first_unacked(), at(2, 0));
}

/// I59, bug 46, bug 47: a cursor whose ledger is gone begins with the next that there is, and that is kept.
#[test]
fn a_cursor_is_never_where_nothing_is() {
    let (world, ledger, billing) = filled(options());
    world.append(&ledger, 20..22);
    billing.mark_delete(at(5, 1)).unwrap();
    flush(&world, &billing);
    world.dies(ledger);
    // With an entry that was not deleted.
    world.stores.lose(5);
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let begins = ledger.cursors()[0].mark_deleted;
    assert!(begins.ledger > 5 && begins.entry == 0, "{begins}");
    next.dies(ledger);
    // That ledger was empty, and is none any more.
    let third = World::over(world.stores.clone());
    let ledger = third.open(options());
    let again = cursor(&third, &ledger);
    assert!(again.first_unacked() > begins && again.backlog() == 0);
    third.append(&ledger, 22..24);
    assert_eq!(third.read_all(&again).len(), 2);
    assert_eq!(again.clear_backlog(), Ok(2));
}

/// What is kept cannot be read: that is told with from where on nothing is missed, all from there on stays, and whoever wants that begins there.
#[test]
fn a_damaged_cursor_is_told_and_repaired() {
    let keeps = LedgerOptions { retention_time: None, retention_bytes: None, ..options() };
    let (world, ledger, billing) = filled(keeps);
    billing.mark_delete(at(2, 1)).unwrap();
    flush(&world, &billing);
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    let [key] = &keys(&world)[..] else { panic!("it has one value") };
    world.stores.keep(key, b"\x01nonsense");
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let damaged = CursorError::Damaged { safe: at(0, 0) };
    assert_eq!(ledger.cursors()[0].error, Some(damaged.clone()));
    assert_eq!(try_cursor(&next, &ledger, CursorOptions::default()).once().unwrap_err(), damaged);
    assert_eq!(ledger.statistics().entries, 20, "all is kept for it");
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    next.stores.plan(Op::Commit, Fault::Fails(StoreError::Full));
    assert!(try_cursor(&next, &ledger, repairs.clone()).once().is_err());
    assert_eq!(ledger.cursors()[0].error, Some(damaged), "it is as it was");
    let again = try_cursor(&next, &ledger, repairs).once().unwrap();
    assert_eq!((again.first_unacked(), again.backlog()), (at(0, 0), 20));
    flush(&next, &again);
    next.dies(ledger);
    assert_eq!(World::over(world.stores.clone()).open(options()).cursors()[0].error, None);
}

/// I60, bug 56, X13, G46: deleted entries that there is no room for are counted; after a restart they come again, and nothing is missed.
#[test]
fn what_is_not_kept_comes_again() {
    let few = LedgerOptions { max_cursor_bytes: 100, ..options() };
    let (world, ledger, billing) = filled(few.clone());
    billing.delete((0..16).filter(|n| n % 2 == 1).map(|n| at(n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    let kept = ask(|done| billing.flush(done));
    world.worker.run_all();
    let left_out = ledger.cursors()[0].left_out;
    assert!((1..8).contains(&left_out), "{left_out}");
    assert_eq!((billing.unpersisted_acks(), ledger.statistics().left_out_entries), (left_out, left_out));
    // Also who asks when all is written.
    let again = ask(|done| billing.persist_status(done));
    assert_eq!(
        [kept.once(), again.once()],
        [Ok(PersistStatus::Partly { left_out }), Ok(PersistStatus::Partly { left_out })]
    );
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(few);
    let again = cursor(&next, &ledger);
    assert_eq!(again.backlog(), 12 + left_out);
    assert!((0..20).all(|n| billing.is_deleted(at(n / 4, n % 4)) || !again.is_deleted(at(n / 4, n % 4))));
    // Then there is room for all.
    again.delete((0..16).map(|n| at(n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    flush(&next, &again);
    assert_eq!((again.unpersisted_acks(), ledger.statistics().left_out_entries), (0, 0));
}

/// A managed ledger that is deleted takes its cursors with it, and another one of the same name has none of them.
#[test]
fn a_deleted_ledger_leaves_no_cursor() {
    let (world, ledger, billing) = filled(options());
    flush(&world, &billing);
    assert_eq!(world.ask(|done| ledger.delete(done)).once(), Ok(()));
    assert_eq!(keys(&world), [""; 0]);
    let again = world.open(options());
    assert_eq!(again.cursors(), []);
    drop(billing);
}

/// trap c: a cursor that a store may have made, or not, is there once; one that may have gone is gone, or can be deleted again.
#[test]
fn what_the_store_does_not_say_is_found_out() {
    let conflict = || StoreError::Conflict { key: String::new(), found: None };
    for fault in [Fault::Loses(broken()), Fault::Loses(conflict()), Fault::Fails(conflict())] {
        let world = World::new();
        let ledger = world.open(options());
        world.stores.plan(Op::Commit, fault.clone());
        let billing = cursor(&world, &ledger);
        world.append(&ledger, 0..4);
        world.stores.plan(Op::Commit, fault.clone());
        billing.delete([at(0, 1)]).unwrap();
        flush(&world, &billing);
        world.stores.plan(Op::Commit, fault);
        let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
        let too = ask(|done| ledger.delete_cursor(CURSOR, done));
        world.worker.run_all();
        assert_eq!((deleted.once(), too.once()), (Ok(()), Ok(())), "both are told");
        assert_eq!((keys(&world).len(), ledger.cursors().len()), (0, 0));
        let first = CursorOptions { first: Position::LATEST, ..CursorOptions::default() };
        assert!(try_cursor(&world, &ledger, first).once().is_ok());
    }
}

/// 4.8: a cursor whose deletion fails is still there for the next owner, and can be deleted again.
#[test]
fn a_cursor_whose_deletion_fails_is_deleted_again() {
    let (world, ledger, billing) = filled(options());
    drop(billing);
    world.worker.run_all();
    world.stores.plan(Op::Commit, Fault::Fails(StoreError::Full));
    let delete = || {
        let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
        world.worker.run_all();
        deleted.once()
    };
    assert_eq!(delete(), Err(folio_ledger::LedgerError::Storage(StoreError::Full).into()));
    assert_eq!((keys(&world).len(), ledger.statistics().entries), (1, 20), "what it needs is kept");
    assert_eq!(
        try_cursor(&world, &ledger, CursorOptions::default()).once().unwrap_err(),
        CursorError::Deleted
    );
    assert_eq!(delete(), Ok(()));
    assert_eq!((keys(&world).len(), ledger.statistics().entries), (0, 0));
}

/// bug 18: who still has a cursor that is deleted reads nothing by it, in whatever way; its place is where something is, though what it needed has gone.
#[test]
fn a_deleted_cursor_reads_nothing() {
    let (world, ledger, billing) = filled(options());
    billing.skip(1).unwrap();
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    world.worker.run_all();
    assert_eq!(deleted.once(), Ok(()));
    assert_eq!(world.stores.ledgers(NAME), [5]);
    assert_eq!((billing.position(), billing.first_unacked()), (at(5, 0), at(5, 0)));
    assert_eq!(world.read(&billing, 1), Err(ReadError::Closed));
    let (tell, told) = std::sync::mpsc::channel();
    let tells = tell.clone();
    billing.scan(ScanOptions::default(), |_| true, move |end| tells.send(end.unwrap_err().error).unwrap());
    billing.replay([at(4, 0)], move |read| tell.send(read.err()).unwrap());
    world.worker.run_all();
    assert_eq!(told.iter().collect::<Vec<_>>(), [const { Some(ReadError::Closed) }; 2]);
}

/// Properties that do not fit are refused, and leave all as it was.
#[test]
fn too_many_properties_are_refused() {
    let (world, ledger, billing) = filled(options());
    let properties = |bytes| Properties::from([("a".to_owned(), "b".repeat(bytes))]);
    let refused = |bytes: usize| CursorError::TooLarge { bytes: bytes + 7 };
    assert_eq!(billing.set_properties(properties(30_000)), Err(refused(30_000)));
    assert_eq!(billing.mark_delete_with(at(1, 0), properties(30_000)), Err(refused(30_000)));
    assert_eq!((billing.properties().len(), billing.first_unacked()), (0, at(0, 0)));
    let large = CursorOptions { properties: properties(30_000), ..CursorOptions::default() };
    assert_eq!(
        ask(|done| ledger.open_cursor("other", large, || (), done)).once().unwrap_err(),
        refused(30_000)
    );
    let most = folio_ledger::MAX_PROPERTIES_BYTES - 7;
    billing.set_properties(properties(most)).unwrap();
    billing.mark_delete_with(at(1, 0), properties(most)).unwrap();
    billing.delete([at(2, 0), at(3, 1)]).unwrap();
    flush(&world, &billing);
}

/// bug 56: what a smaller limit leaves out as a ledger is opened is counted, too.
#[test]
fn a_smaller_limit_is_counted_at_the_opening() {
    let (world, ledger, billing) = filled(options());
    billing.delete((0..16).filter(|n| n % 2 == 1).map(|n| at(n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    flush(&world, &billing);
    assert_eq!(ledger.cursors()[0].left_out, 0);
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(LedgerOptions { max_cursor_bytes: 100, ..options() });
    let left_out = ledger.cursors()[0].left_out;
    assert!((1..8).contains(&left_out), "{left_out}");
    assert_eq!(ledger.statistics().left_out_entries, left_out);
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    next.worker.run_all();
    assert_eq!((deleted.once(), ledger.statistics().left_out_entries), (Ok(()), 0));
}

/// I58: what can be read of a damaged cursor comes back with its repair: its properties, when only what it has deleted behind the mark is lost.
#[test]
fn a_repaired_cursor_has_the_properties_that_can_be_read() {
    let world = World::new();
    let large = LedgerOptions { max_entries_per_ledger: 1_000_000, ..options() };
    let ledger = world.open(large.clone());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..3_000);
    // There is little room beside them.
    let properties = Properties::from([("p".to_owned(), "x".repeat(24_000))]);
    billing.set_properties(properties.clone()).unwrap();
    billing.mark_delete_with(at(0, 2), properties.clone()).unwrap();
    (3..3_000).for_each(|n| assert_eq!(billing.delete_batch_indexes(at(0, n), &[1]), Ok(false)));
    flush(&world, &billing);
    world.dies(ledger);
    let [_, piece] = &keys(&world)[..] else { panic!("it has two values") };
    world.stores.keep(piece, b"nonsense");
    let next = World::over(world.stores.clone());
    let ledger = next.open(large);
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    let again = try_cursor(&next, &ledger, repairs).once().unwrap();
    assert_eq!((again.first_unacked(), again.ack_set(at(0, 3))), (at(0, 2), None));
    assert_eq!((&*again.properties(), &*again.mark_properties()), (&properties, &properties));
}

/// A damaged cursor that is deleted while it is repaired is gone, though the repair fails.
#[test]
fn a_damaged_cursor_is_deleted_while_it_is_repaired() {
    let (world, ledger, billing) = filled(options());
    flush(&world, &billing);
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    world.stores.keep(&keys(&world)[0], b"\x01nonsense");
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    next.stores.plan(Op::Commit, Fault::HeldAndFails(StoreError::Full));
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    let repaired = try_cursor(&next, &ledger, repairs);
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    next.worker.run_all();
    next.stores.let_go();
    next.worker.run_all();
    assert!(repaired.once().is_err());
    assert_eq!((deleted.once(), keys(&next), ledger.cursors()), (Ok(()), Vec::new(), Vec::new()));
}

/// I60, bug 56: what there is no room for is what is farthest from the mark, whether entries are deleted as a whole or in part.
#[test]
fn what_is_near_the_mark_is_kept_first() {
    let few = LedgerOptions { max_cursor_bytes: 300, ..options() };
    let (world, ledger, billing) = filled(few.clone());
    world.append(&ledger, 20..200);
    let of = |n| at(n / 4, n % 4);
    // Some of each, in turns.
    for n in (0..200).step_by(4) {
        billing.delete_batch_indexes(of(n), &[1]).unwrap();
        billing.delete([of(n + 2)]).unwrap();
    }
    let kept = ask(|done| billing.flush(done));
    world.worker.run_all();
    assert!(kept.once().is_ok());
    let left_out = ledger.cursors()[0].left_out;
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let again = cursor(&next, &next.open(few));
    let is_kept = |n: i64| again.is_deleted(of(n)) || again.ack_set(of(n)).is_some();
    let kept = (0..200).step_by(2).take_while(|&n| is_kept(n)).count();
    assert!((4..100).contains(&kept), "{kept}");
    assert!(!(0..200).step_by(2).skip(kept).any(is_kept), "only what is behind them is not");
    assert_eq!(kept as u64 + left_out, 100);
}

/// bug 58: positions of a ledger that is lost are done with, as those of one that was trimmed are: others beside them are deleted, and read again.
#[test]
fn positions_of_a_lost_ledger_are_done_with() {
    let (world, ledger, _billing) = filled(options());
    world.append(&ledger, 20..22);
    world.dies(ledger);
    // It was open.
    world.stores.lose(5);
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let again = cursor(&next, &ledger);
    assert_eq!(again.delete([at(0, 0), at(5, 0)]), Ok(1));
    assert_eq!((again.is_deleted(at(5, 0)), again.is_deleted(at(4, 0))), (true, false));
    assert_eq!(again.delete_batch_indexes(at(5, 1), &[1]), Ok(false));
    let (tell, told) = std::sync::mpsc::channel();
    again.replay([at(5, 0), at(4, 0)], move |read| tell.send(read).unwrap());
    next.worker.run_all();
    let replayed = told.try_recv().unwrap().unwrap();
    assert_eq!((replayed.entries.len(), replayed.deleted), (1, vec![at(5, 0)]));
}

/// A cursor of a newer format is told as such: it is not repaired, all is kept for it, and it can be deleted.
#[test]
fn a_cursor_of_a_newer_format_is_left_alone() {
    let (world, ledger, billing) = filled(options());
    flush(&world, &billing);
    world.dies(ledger);
    let all = keys(&world);
    world.stores.keep(&all[0], b"\x02whatever that says");
    let next = World::over(world.stores.clone());
    let ledger = next.open(options());
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    let newer = CursorError::Version { found: 2, known: 1 };
    assert_eq!(try_cursor(&next, &ledger, repairs).once().unwrap_err(), newer);
    assert_eq!(world.stores.kept(&all[0]).unwrap().value, b"\x02whatever that says"[..]);
    assert_eq!(ledger.statistics().entries, 20);
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    next.worker.run_all();
    assert_eq!((deleted.once(), ledger.cursors()), (Ok(()), Vec::new()));
}
