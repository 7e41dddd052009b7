//! What is trimmed while no retention is set, and in a server's store.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{Change, Expected, StoreError};
use folio_ledger::unstable::{
    DefaultRetention, POLICIES_PROPERTY, claim_for_server, mark_as_servers, set_default_retention,
};
use folio_ledger::{
    AppendError, CursorOptions, DEDUPLICATION_CURSOR, INTERNAL_CURSOR_PROPERTY, LedgerFactory, LedgerOptions,
    Position, Properties, wait,
};
use folio_test_support::{TempDir, wait_until};

use crate::harness::{CURSOR, Fault, Harness, NAME, Op, cursor, flush, layout, try_cursor, watch};

const HOUR: Duration = Duration::from_hours(1);

/// Returns the default options with a rollover after every four entries.
fn unset() -> LedgerOptions {
    LedgerOptions { max_entries_per_ledger: 4, min_roll_age: Duration::ZERO, ..LedgerOptions::default() }
}

#[test]
fn the_first_cursor_reads_what_was_appended_before_a_restart() {
    let directory = TempDir::new("retention");
    let factory = LedgerFactory::open_dir(directory.path()).unwrap();
    let ledger = wait(factory.ledger(NAME)).unwrap();
    for payload in ["a", "b", "c"] {
        wait(ledger.append_future(payload.into())).unwrap();
    }
    wait(factory.close()).unwrap();

    let factory = LedgerFactory::open_dir(directory.path()).unwrap();
    let ledger = wait(factory.ledger(NAME)).unwrap();
    let entries = wait(wait(ledger.durable_cursor(CURSOR)).unwrap().try_next_entries(10)).unwrap();
    assert!(entries.iter().map(|entry| &entry.payload).eq(["a", "b", "c"]));
    wait(factory.close()).unwrap();
}

#[test]
fn only_a_durable_cursor_lets_entries_be_trimmed() {
    let harness = Harness::new();
    let ledger = harness.open(unset());
    harness.append(&ledger, 0..9);

    ledger.cursor(Position::EARLIEST, || ()).clear_backlog().unwrap();
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    harness.append(&ledger, 9..10);
    harness.advance(1_000 * HOUR);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 4), (2, 1)], 0));

    let durable = cursor(&harness, &ledger);
    assert_eq!(durable.skip(5), Ok(5));
    flush(&harness, &durable);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(1, 4), (2, 1)], 4));

    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.advance(HOUR);
    assert_eq!(deleted.result(), Ok(()));
    assert_eq!(harness.read_ledger(&ledger), layout(&[(1, 4), (2, 1)], 4));
}

#[test]
fn internal_cursors_consume_nothing() {
    let internal = Properties::from([(INTERNAL_CURSOR_PROPERTY.to_owned(), "remote".to_owned())]);
    for (name, properties) in [(DEDUPLICATION_CURSOR, Properties::new()), ("folio.remote.eu", internal)] {
        let harness = Harness::new();
        let ledger = harness.open(unset());
        harness.append(&ledger, 0..9);

        let options = CursorOptions { first: Position::LATEST, properties, ..CursorOptions::default() };
        let opened = watch(ledger.open_cursor(name, options, || ()));
        harness.worker.run_all();
        assert!(opened.result().is_ok());
        assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2], "{name}");
    }
}

/// Returns a harness whose default retention is an hour and `bytes`, and in which remotes consume.
fn with_default_retention(bytes: u64, yields_to_full_store: bool) -> Harness {
    let harness = Harness::new();
    let retention =
        DefaultRetention { time: HOUR, bytes, consuming_kinds: &["remote"], yields_to_full_store };
    set_default_retention(&harness.factory, retention);
    harness
}

#[test]
fn a_default_retention_applies_once_a_cursor_consumes() {
    for (kind, left) in [(None, 1), (Some("remote"), 1), (Some("sequences"), 9)] {
        let harness = with_default_retention(u64::MAX, false);
        let ledger = harness.open(unset());
        harness.append(&ledger, 0..9);
        harness.advance(HOUR / 2);

        let properties = kind.iter().map(|kind| (INTERNAL_CURSOR_PROPERTY.to_owned(), (*kind).to_owned()));
        let properties = properties.collect();
        let options = CursorOptions { first: Position::LATEST, properties, ..CursorOptions::default() };
        let _opened = try_cursor(&harness, &ledger, options);
        harness.advance(HOUR / 4);
        assert_eq!(harness.read_ledger(&ledger).len(), 9, "{kind:?}");

        harness.advance(HOUR);
        assert_eq!(harness.read_ledger(&ledger).len(), left, "{kind:?}");
    }
}

#[test]
fn without_a_consumer_only_the_limits_that_are_set_apply() {
    for (options, at_once, later) in [
        (unset(), 9, 9),
        (LedgerOptions { retention_time: None, ..unset() }, 9, 9),
        (LedgerOptions { retention_time: Some(2 * HOUR), ..unset() }, 9, 1),
        (LedgerOptions { retention_bytes: Some(20), ..unset() }, 5, 5),
    ] {
        let harness = with_default_retention(1, false);
        let ledger = harness.open(options.clone());
        harness.append(&ledger, 0..9);
        assert_eq!(harness.read_ledger(&ledger).len(), at_once, "{options:?}");

        harness.advance(1_000 * HOUR);
        assert_eq!(harness.read_ledger(&ledger).len(), later, "{options:?}");
    }
}

#[test]
fn only_consumed_entries_under_a_default_retention_yield_to_a_full_store() {
    let chosen = LedgerOptions { retention_time: Some(HOUR), ..unset() };
    for (options, yields, consumed, left) in [
        (unset(), true, Some(5), 5),
        (unset(), true, None, 9),
        (unset(), false, Some(5), 9),
        (chosen, true, Some(5), 9),
    ] {
        let harness = with_default_retention(u64::MAX, yields);
        let ledger = harness.open(options);
        harness.append(&ledger, 0..9);
        if let Some(count) = consumed {
            let durable = cursor(&harness, &ledger);
            assert_eq!(durable.skip(count), Ok(count));
            flush(&harness, &durable);
        }

        harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
        harness.append(&ledger, 9..10);
        harness.advance(HOUR / 60);
        assert_eq!(harness.read_ledger(&ledger).len(), left, "{yields} {consumed:?}");
    }
}

#[test]
fn a_cursor_that_is_not_stored_consumes_nothing() {
    let harness = Harness::new();
    let ledger = harness.open(unset());
    harness.append(&ledger, 0..9);

    // A trim waits between a commit and the creation of the cursor.
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let _property = harness.ask(ledger.set_property("owner", "shop"));
    ledger.trim();
    let at_the_end = CursorOptions { first: Position::LATEST, ..CursorOptions::default() };
    let opened = try_cursor(&harness, &ledger, at_the_end);

    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    harness.stores.release_all();
    harness.advance(HOUR);
    assert!(opened.result().is_err());
    assert_eq!(harness.read_ledger(&ledger).len(), 9);
}

#[test]
fn a_limit_that_is_set_applies_alone() {
    for (options, at_once, later) in [
        (LedgerOptions { retention_time: Some(HOUR), ..unset() }, 9, 1),
        (LedgerOptions { retention_time: Some(Duration::ZERO), ..unset() }, 1, 1),
        (LedgerOptions { retention_time: None, ..unset() }, 9, 9),
        (LedgerOptions { retention_bytes: Some(20), ..unset() }, 5, 5),
        (LedgerOptions { retention_bytes: Some(0), ..unset() }, 1, 1),
    ] {
        let harness = Harness::new();
        let ledger = harness.open(options.clone());
        harness.append(&ledger, 0..9);
        assert_eq!(ledger.statistics().entries, at_once, "{options:?}");
        harness.advance(2 * HOUR);
        assert_eq!(ledger.statistics().entries, later, "{options:?}");
    }
}

#[test]
fn the_default_does_not_replace_the_policies_of_a_topic() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { retention_time: None, ..unset() });
    harness.append(&ledger, 0..9);
    harness.ask(ledger.set_property(POLICIES_PROPERTY, "retention=1,2")).result().unwrap();
    cursor(&harness, &ledger).clear_backlog().unwrap();
    harness.ask(ledger.close()).result().unwrap();

    assert_eq!(harness.open(unset()).statistics().entries, 9);
}

#[test]
fn a_consumed_ledger_is_freed_within_seconds() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions::default());
    let cursor = cursor(&harness, &ledger);
    let entry = Bytes::from(vec![0; 1 << 20]);

    for token in 0..600 {
        ledger.append(entry.clone(), token);
        harness.worker.run_all();
        assert_eq!(cursor.skip(1), Ok(1));
        harness.advance(Duration::from_millis(50));
        assert!(ledger.statistics().bytes < 128 << 20);
    }
    harness.advance(Duration::from_secs(5));
    assert!(ledger.statistics().bytes < 16 << 20);
}

#[test]
fn a_store_in_memory_refuses_appends_until_some_are_consumed() {
    let factory = LedgerFactory::in_memory().unwrap();
    let ledger = wait(factory.ledger(NAME)).unwrap();
    // All entries share this buffer, so the test needs little memory.
    let entry = Bytes::from(vec![0; 1 << 20]);
    let append = || wait(ledger.append_future(entry.clone()));

    let refusal = (0..2_048).find_map(|_| append().err());
    assert_eq!(refusal, Some(AppendError::Storage(StoreError::Full)));
    assert_eq!(ledger.statistics().entries, 1_023);

    let cursor = wait(ledger.durable_cursor(CURSOR)).unwrap();
    assert_eq!(cursor.skip(32), Ok(32));
    wait_until("an append succeeds", || append().is_ok());
}

/// Returns how many of three acknowledged entries are left after an open that retains nothing.
fn left_after_open(prepare: impl FnOnce(&LedgerFactory), is_server: bool) -> u64 {
    let directory = TempDir::new("retention");
    let factory = LedgerFactory::open_dir(directory.path()).unwrap();
    let ledger = wait(factory.ledger(NAME)).unwrap();
    for _ in 0..3 {
        wait(ledger.append_future("entry".into())).unwrap();
    }
    wait(ledger.durable_cursor(CURSOR)).unwrap().clear_backlog().unwrap();
    prepare(&factory);
    wait(factory.close()).unwrap();

    let options = LedgerOptions { retention_bytes: Some(0), ..LedgerOptions::default() };
    let factory = LedgerFactory::builder().options(options).open(directory.path()).unwrap();
    if is_server {
        claim_for_server(&factory);
    }
    let ledger = wait(factory.ledger(NAME)).unwrap();
    ledger.set_retention(Some(Duration::ZERO), Some(0));

    // This commit follows the trims.
    wait(ledger.set_property("owner", "shop")).unwrap();
    let entries = ledger.statistics().entries;
    wait(factory.close()).unwrap();
    entries
}

#[test]
fn only_the_server_trims_in_its_store() {
    let mark = |factory: &LedgerFactory| wait(mark_as_servers(factory)).unwrap();
    assert_eq!(left_after_open(mark, false), 3);
    assert_eq!(left_after_open(mark, true), 0);
    assert_eq!(left_after_open(|_| (), false), 0);
}

#[test]
fn the_store_of_an_earlier_server_is_recognized_by_its_records() {
    let with_ledger = |name| move |factory: &LedgerFactory| drop(wait(factory.ledger(name)).unwrap());
    assert_eq!(left_after_open(with_ledger("folio://namespace/shop/eu"), false), 3);
    assert_eq!(left_after_open(with_ledger("folio://server/schemas"), false), 3);
    assert_eq!(left_after_open(with_ledger("folio://server/transactions/1-2"), false), 0);

    let with_catalog = |factory: &LedgerFactory| {
        let head =
            Change { key: "catalog/head".to_owned(), expected: Expected::Any, value: Some("{}".into()) };
        wait(folio_ledger::ask(|done| factory.parts().metadata.commit(vec![head], done))).unwrap();
    };
    assert_eq!(left_after_open(with_catalog, false), 3);
}
