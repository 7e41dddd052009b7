//! Recovery of durable cursors whose state is damaged or too large, or whose ledgers are lost.

use std::time::Duration;

use super::Ledger;
use crate::harness::{
    CURSOR, Fault, Harness, NAME, Op, at, call_sync, cursor, flush, injected_error, try_cursor, watch,
};
use folio_ledger::storage::{MetadataStore, StoreError};
use folio_ledger::{
    CursorError, CursorOptions, LedgerOptions, ManagedCursor, PersistStatus, Position, Properties, ReadError,
    ScanOptions,
};

/// Returns options with four entries per ledger, no retention and unthrottled cursor writes.
fn options() -> LedgerOptions {
    super::trimmed(Duration::ZERO)
}

/// Returns the metadata keys of all cursors.
fn keys(harness: &Harness) -> Vec<String> {
    let keys = call_sync(|done| MetadataStore::list(&harness.stores, "cursors/", done)).unwrap();
    keys.into_iter().map(|(key, _)| key).collect()
}

/// Returns a ledger of 20 entries and a durable cursor.
fn filled(options: LedgerOptions) -> (Harness, Ledger, ManagedCursor) {
    let harness = Harness::new();
    let ledger = harness.open(options);
    let cursor = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    (harness, ledger, cursor)
}

#[test]
fn batch_index_acks_survive_a_crash() {
    let (harness, ledger, billing) = filled(options());
    assert_eq!(billing.delete_batch_indexes(at(1, 1), &[0b1011]), Ok(false));
    assert_eq!(billing.delete_batch_indexes(at(1, 1), &[0b1110]), Ok(false));
    assert_eq!(billing.delete_batch_indexes(at(1, 2), &[0, 1]), Ok(false));
    assert_eq!(billing.ack_set(at(1, 1)), Some(vec![0b1010]));
    assert_eq!(billing.delete_batch_indexes(at(1, 3), &[0]), Ok(true));
    assert!(billing.is_deleted(at(1, 3)) && billing.ack_set(at(1, 3)).is_none());
    flush(&harness, &billing);
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let again = cursor(&next, &ledger);
    assert_eq!((again.ack_set(at(1, 1)), again.ack_set(at(1, 2))), (Some(vec![0b1010]), Some(vec![0, 1])));
    assert!(again.is_deleted(at(1, 3)));
    assert_eq!(again.delete_batch_indexes(at(1, 1), &[0b0101]), Ok(true));
    assert_eq!(again.backlog(), 18);
}

#[test]
fn mark_properties_survive_later_acks_and_a_crash() {
    let (harness, ledger, billing) = filled(options());
    let properties = |value: &str| Properties::from([("horizon".to_owned(), value.to_owned())]);
    billing.mark_delete_with(at(1, 0), properties("1")).unwrap();
    billing.mark_delete_with(at(0, 2), properties("late")).unwrap();
    assert_eq!(
        *billing.mark_properties(),
        properties("1"),
        "an earlier position does not replace the properties"
    );
    billing.mark_delete(at(2, 0)).unwrap();
    billing.set_properties(properties("its own")).unwrap();
    billing.delete([at(3, 0)]).unwrap();
    flush(&harness, &billing);
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let again = cursor(&next, &ledger);
    assert_eq!((&*again.mark_properties(), &*again.properties()), (&properties("1"), &properties("its own")));
    assert_eq!(again.first_unacked(), at(2, 0));
}

#[test]
fn cursor_in_a_lost_ledger_moves_to_the_next_existing_one() {
    let (harness, ledger, billing) = filled(options());
    harness.append(&ledger, 20..22);
    billing.mark_delete(at(5, 1)).unwrap();
    flush(&harness, &billing);
    harness.crash(ledger);
    // This ledger has an unacknowledged entry.
    harness.stores.lose_ledger(5);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let start = ledger.cursors()[0].mark_deleted;
    assert!(start.ledger > 5 && start.entry == 0, "{start}");
    next.crash(ledger);
    // The cursor is now in an empty ledger, which the next open deletes.
    let third = Harness::with_stores(harness.stores.clone());
    let ledger = third.open(options());
    let again = cursor(&third, &ledger);
    assert!(again.first_unacked() > start && again.backlog() == 0);
    third.append(&ledger, 22..24);
    assert_eq!(third.read_all(&again).len(), 2);
    assert_eq!(again.clear_backlog(), Ok(2));
}

/// The error gives a position from which no entry is missed. Entries from there on are retained, and a repair
/// restarts the cursor there.
#[test]
fn damaged_cursor_is_reported_and_can_be_repaired() {
    let retaining = LedgerOptions { retention_time: None, retention_bytes: None, ..options() };
    let (harness, ledger, billing) = filled(retaining);
    billing.mark_delete(at(2, 1)).unwrap();
    flush(&harness, &billing);
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    let [key] = &keys(&harness)[..] else { panic!("expected one value") };
    harness.stores.put_metadata(key, b"\x01nonsense");
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let damaged = CursorError::Damaged { safe: at(0, 0) };
    assert_eq!(ledger.cursors()[0].error, Some(damaged.clone()));
    assert_eq!(try_cursor(&next, &ledger, CursorOptions::default()).result().unwrap_err(), damaged);
    assert_eq!(ledger.statistics().entries, 20, "all entries are retained");
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    next.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    assert!(try_cursor(&next, &ledger, repairs.clone()).result().is_err());
    assert_eq!(ledger.cursors()[0].error, Some(damaged), "a failed repair changes nothing");
    let again = try_cursor(&next, &ledger, repairs).result().unwrap();
    assert_eq!((again.first_unacked(), again.backlog()), (at(0, 0), 20));
    flush(&next, &again);
    next.crash(ledger);
    assert_eq!(Harness::with_stores(harness.stores.clone()).open(options()).cursors()[0].error, None);
}

#[test]
fn acks_beyond_max_cursor_bytes_are_counted_and_redelivered() {
    let limited = LedgerOptions { max_cursor_bytes: 100, ..options() };
    let (harness, ledger, billing) = filled(limited.clone());
    billing.delete((0..16).filter(|n| n % 2 == 1).map(|n| at(n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    let status = watch(billing.flush());
    harness.worker.run_all();
    let left_out = ledger.cursors()[0].left_out;
    assert!((1..8).contains(&left_out), "{left_out}");
    assert_eq!((billing.unpersisted_acks(), ledger.statistics().left_out_entries), (left_out, left_out));
    // A request made after the write reports the same status.
    let again = watch(billing.persist_status());
    assert_eq!(
        [status.result(), again.result()],
        [Ok(PersistStatus::Partly { left_out }), Ok(PersistStatus::Partly { left_out })]
    );
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(limited);
    let again = cursor(&next, &ledger);
    assert_eq!(again.backlog(), 12 + left_out);
    assert!((0..20).all(|n| billing.is_deleted(at(n / 4, n % 4)) || !again.is_deleted(at(n / 4, n % 4))));
    // With the holes closed, the whole state fits.
    again.delete((0..16).map(|n| at(n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    flush(&next, &again);
    assert_eq!((again.unpersisted_acks(), ledger.statistics().left_out_entries), (0, 0));
}

#[test]
fn deleting_a_ledger_deletes_its_cursors() {
    let (harness, ledger, billing) = filled(options());
    flush(&harness, &billing);
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    assert_eq!(keys(&harness), [""; 0]);
    let again = harness.open(options());
    assert_eq!(again.cursors(), []);
    drop(billing);
}

#[test]
fn cursor_create_write_and_delete_resolve_ambiguous_commits() {
    let conflict = || StoreError::Conflict { key: String::new(), found: None };
    for fault in
        [Fault::ApplyThenFail(injected_error()), Fault::ApplyThenFail(conflict()), Fault::Fail(conflict())]
    {
        let harness = Harness::new();
        let ledger = harness.open(options());
        harness.stores.inject(Op::Commit, fault.clone());
        let billing = cursor(&harness, &ledger);
        harness.append(&ledger, 0..4);
        harness.stores.inject(Op::Commit, fault.clone());
        billing.delete([at(0, 1)]).unwrap();
        flush(&harness, &billing);
        harness.stores.inject(Op::Commit, fault);
        let deleted = watch(ledger.delete_cursor(CURSOR));
        let deleted_again = watch(ledger.delete_cursor(CURSOR));
        harness.worker.run_all();
        assert_eq!((deleted.result(), deleted_again.result()), (Ok(()), Ok(())), "both deletions succeed");
        assert_eq!((keys(&harness).len(), ledger.cursors().len()), (0, 0));
        let first = CursorOptions { first: Position::LATEST, ..CursorOptions::default() };
        assert!(try_cursor(&harness, &ledger, first).result().is_ok());
    }
}

#[test]
fn failed_cursor_deletion_keeps_the_record_and_can_be_retried() {
    let (harness, ledger, billing) = filled(options());
    drop(billing);
    harness.worker.run_all();
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    let delete = || {
        let deleted = watch(ledger.delete_cursor(CURSOR));
        harness.worker.run_all();
        deleted.result()
    };
    assert_eq!(delete(), Err(folio_ledger::LedgerError::Storage(StoreError::Full).into()));
    assert_eq!((keys(&harness).len(), ledger.statistics().entries), (1, 20), "its backlog is retained");
    assert_eq!(
        try_cursor(&harness, &ledger, CursorOptions::default()).result().unwrap_err(),
        CursorError::Deleted
    );
    assert_eq!(delete(), Ok(()));
    assert_eq!((keys(&harness).len(), ledger.statistics().entries), (0, 0));
}

/// Its positions stay valid, although its backlog is trimmed.
#[test]
fn deleted_cursor_fails_read_scan_and_replay() {
    let (harness, ledger, billing) = filled(options());
    billing.skip(1).unwrap();
    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.worker.run_all();
    assert_eq!(deleted.result(), Ok(()));
    assert_eq!(harness.stores.ledgers(NAME), [5]);
    assert_eq!((billing.position(), billing.first_unacked()), (at(5, 0), at(5, 0)));
    assert_eq!(harness.read(&billing, 1), Err(ReadError::Closed));
    let (tx, rx) = std::sync::mpsc::channel();
    let tx_clone = tx.clone();
    billing
        .scan(ScanOptions::default(), |_| true)
        .on_complete(move |end| tx_clone.send(end.unwrap_err().error).unwrap());
    billing.replay([at(4, 0)]).on_complete(move |read| tx.send(read.err()).unwrap());
    harness.worker.run_all();
    assert_eq!(rx.iter().collect::<Vec<_>>(), [const { Some(ReadError::Closed) }; 2]);
}

#[test]
fn oversized_properties_are_rejected_and_change_nothing() {
    let (harness, ledger, billing) = filled(options());
    let properties = |bytes| Properties::from([("a".to_owned(), "b".repeat(bytes))]);
    let refused = |bytes: usize| CursorError::TooLarge { bytes: bytes + 7 };
    assert_eq!(billing.set_properties(properties(30_000)), Err(refused(30_000)));
    assert_eq!(billing.mark_delete_with(at(1, 0), properties(30_000)), Err(refused(30_000)));
    assert_eq!((billing.properties().len(), billing.first_unacked()), (0, at(0, 0)));
    let large = CursorOptions { properties: properties(30_000), ..CursorOptions::default() };
    assert_eq!(watch(ledger.open_cursor("other", large, || ())).result().unwrap_err(), refused(30_000));
    let max_bytes = folio_ledger::MAX_PROPERTIES_BYTES - 7;
    billing.set_properties(properties(max_bytes)).unwrap();
    billing.mark_delete_with(at(1, 0), properties(max_bytes)).unwrap();
    billing.delete([at(2, 0), at(3, 1)]).unwrap();
    flush(&harness, &billing);
}

#[test]
fn acks_left_out_by_a_lowered_limit_are_counted_at_open() {
    let (harness, ledger, billing) = filled(options());
    billing.delete((0..16).filter(|n| n % 2 == 1).map(|n| at(n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    flush(&harness, &billing);
    assert_eq!(ledger.cursors()[0].left_out, 0);
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(LedgerOptions { max_cursor_bytes: 100, ..options() });
    let left_out = ledger.cursors()[0].left_out;
    assert!((1..8).contains(&left_out), "{left_out}");
    assert_eq!(ledger.statistics().left_out_entries, left_out);
    let deleted = watch(ledger.delete_cursor(CURSOR));
    next.worker.run_all();
    assert_eq!((deleted.result(), ledger.statistics().left_out_entries), (Ok(()), 0));
}

/// Only the value with the individual acknowledgements is damaged.
#[test]
fn repair_preserves_a_readable_mark_and_properties() {
    let harness = Harness::new();
    let large = LedgerOptions { max_entries_per_ledger: 1_000_000, ..options() };
    let ledger = harness.open(large.clone());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..3_000);
    // Large properties force the cursor into a second value.
    let properties = Properties::from([("p".to_owned(), "x".repeat(24_000))]);
    billing.set_properties(properties.clone()).unwrap();
    billing.mark_delete_with(at(0, 2), properties.clone()).unwrap();
    (3..3_000).for_each(|n| assert_eq!(billing.delete_batch_indexes(at(0, n), &[1]), Ok(false)));
    flush(&harness, &billing);
    harness.crash(ledger);
    let [_, piece] = &keys(&harness)[..] else { panic!("expected two values") };
    harness.stores.put_metadata(piece, b"nonsense");
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(large);
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    let again = try_cursor(&next, &ledger, repairs).result().unwrap();
    assert_eq!((again.first_unacked(), again.ack_set(at(0, 3))), (at(0, 2), None));
    assert_eq!((&*again.properties(), &*again.mark_properties()), (&properties, &properties));
}

#[test]
fn damaged_cursor_can_be_deleted_during_a_failing_repair() {
    let (harness, ledger, billing) = filled(options());
    flush(&harness, &billing);
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    harness.stores.put_metadata(&keys(&harness)[0], b"\x01nonsense");
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    next.stores.inject(Op::Commit, Fault::HoldError(StoreError::Full));
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    let repaired = try_cursor(&next, &ledger, repairs);
    let deleted = watch(ledger.delete_cursor(CURSOR));
    next.worker.run_all();
    next.stores.release_all();
    next.worker.run_all();
    assert!(repaired.result().is_err());
    assert_eq!((deleted.result(), keys(&next), ledger.cursors()), (Ok(()), Vec::new(), Vec::new()));
}

#[test]
fn acks_nearest_the_mark_are_persisted_first() {
    let limited = LedgerOptions { max_cursor_bytes: 300, ..options() };
    let (harness, ledger, billing) = filled(limited.clone());
    harness.append(&ledger, 20..200);
    let position_of = |n| at(n / 4, n % 4);
    // Alternate between batch index acknowledgements and whole entries.
    for n in (0..200).step_by(4) {
        billing.delete_batch_indexes(position_of(n), &[1]).unwrap();
        billing.delete([position_of(n + 2)]).unwrap();
    }
    let status = watch(billing.flush());
    harness.worker.run_all();
    assert!(status.result().is_ok());
    let left_out = ledger.cursors()[0].left_out;
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let again = cursor(&next, &next.open(limited));
    let is_persisted = |n: i64| again.is_deleted(position_of(n)) || again.ack_set(position_of(n)).is_some();
    let persisted = (0..200).step_by(2).take_while(|&n| is_persisted(n)).count();
    assert!((4..100).contains(&persisted), "{persisted}");
    assert!(!(0..200).step_by(2).skip(persisted).any(is_persisted), "the persisted acks form a prefix");
    assert_eq!(persisted as u64 + left_out, 100);
}

#[test]
fn positions_in_a_lost_ledger_count_as_deleted() {
    let (harness, ledger, _billing) = filled(options());
    harness.append(&ledger, 20..22);
    harness.crash(ledger);
    // This was the open ledger.
    harness.stores.lose_ledger(5);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let again = cursor(&next, &ledger);
    assert_eq!(again.delete([at(0, 0), at(5, 0)]), Ok(1));
    assert_eq!((again.is_deleted(at(5, 0)), again.is_deleted(at(4, 0))), (true, false));
    assert_eq!(again.delete_batch_indexes(at(5, 1), &[1]), Ok(false));
    let (tx, rx) = std::sync::mpsc::channel();
    again.replay([at(5, 0), at(4, 0)]).on_complete(move |read| tx.send(read).unwrap());
    next.worker.run_all();
    let replayed = rx.try_recv().unwrap().unwrap();
    assert_eq!((replayed.entries.len(), replayed.deleted), (1, vec![at(5, 0)]));
}

/// It is not repaired and its entries are retained, but it can be deleted.
#[test]
fn cursor_of_a_newer_format_is_reported_and_left_intact() {
    let (harness, ledger, billing) = filled(options());
    flush(&harness, &billing);
    harness.crash(ledger);
    let all = keys(&harness);
    harness.stores.put_metadata(&all[0], b"\x02whatever that says");
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let repairs = CursorOptions { repair: true, ..CursorOptions::default() };
    let newer = CursorError::Version { found: 2, known: 1 };
    assert_eq!(try_cursor(&next, &ledger, repairs).result().unwrap_err(), newer);
    assert_eq!(harness.stores.get_metadata(&all[0]).unwrap().value, b"\x02whatever that says"[..]);
    assert_eq!(ledger.statistics().entries, 20);
    let deleted = watch(ledger.delete_cursor(CURSOR));
    next.worker.run_all();
    assert_eq!((deleted.result(), ledger.cursors()), (Ok(()), Vec::new()));
}
