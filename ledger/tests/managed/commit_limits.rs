//! Managed ledgers on a metadata store that limits the size of a commit.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_ledger::storage::{MetadataLimits, MetadataStore, StoreError};
use folio_ledger::{CursorOptions, LedgerOptions, ManagedCursor, ManagedLedger, Position, wait};

use super::harness::{Fault, Harness, KEY, NAME, Op, call_sync, payload, remote_stores, retain_all, watch};

fn limited(limits: MetadataLimits) -> Harness {
    Harness::with_stores(remote_stores(1 << 20, limits))
}

fn keys(harness: &Harness, prefix: &str) -> Vec<String> {
    call_sync(|done| harness.stores.list(prefix, done)).unwrap().into_iter().map(|(key, _)| key).collect()
}

fn open_cursor(harness: &Harness, ledger: &ManagedLedger<i64>, name: &str, padding: usize) -> ManagedCursor {
    let properties = [("padding".to_owned(), "x".repeat(padding))].into();
    let options = CursorOptions { first: Position::EARLIEST, properties, ..CursorOptions::default() };
    let opened = watch(ledger.open_cursor(name, options, || ()));
    harness.worker.run_all();
    opened.result().unwrap()
}

fn persist(harness: &Harness, cursor: &ManagedCursor) {
    let flushed = watch(cursor.flush());
    harness.worker.run_all();
    flushed.result().unwrap();
}

/// Lets `commits` commits succeed and fails the next, which stands for a crash at that point.
fn crash_after(harness: &Harness, commits: usize) {
    (0..commits).for_each(|_| harness.stores.inject(Op::Commit, Fault::Pass));
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Shut));
}

/// Opens a managed ledger of 40 ledgers. Its large properties give each of them a page of its own.
fn with_many_pages(harness: &Harness) -> ManagedLedger<i64> {
    let ledger = harness.open(LedgerOptions {
        max_entries_per_ledger: 1,
        min_roll_age: Duration::ZERO,
        ..retain_all()
    });
    harness.ask(ledger.set_property("p", &"x".repeat(64_500))).result().unwrap();
    harness.append(&ledger, 0..40);
    assert!(keys(harness, "ledger-pages/").len() >= 39);
    ledger
}

#[test]
fn cursors_are_taken_over_in_batches_and_survive_a_crash_between_them() {
    // The first case reaches the limit on changes, the second the limit on bytes.
    for (limits, padding) in [(MetadataLimits::MIN, 0), (MetadataLimits::new(128, 256 << 10), 24_000)] {
        for commits in 0.. {
            let first = limited(limits);
            let ledger = first.open(retain_all());
            first.append(&ledger, 0..30);
            let positions = first.sink.positions();
            for (index, position) in positions.iter().enumerate() {
                let cursor = open_cursor(&first, &ledger, &format!("{index:02}"), padding);
                cursor.mark_delete(*position).unwrap();
                persist(&first, &cursor);
            }
            first.crash(ledger);

            let second = Harness::with_stores(first.stores.clone());
            crash_after(&second, commits);
            let interrupted = second.try_open(retain_all()).result();
            second.stores.clear_faults();
            let has_crashed = interrupted.is_err();
            let third = Harness::with_stores(first.stores.clone());
            let ledger = third.open(retain_all());
            let marks: Vec<_> = ledger.cursors().iter().map(|cursor| cursor.mark_deleted).collect();
            assert_eq!(marks, positions, "crash after {commits} commits");
            if !has_crashed {
                // An ID block, two writes of the record, and at least three batches.
                assert!(commits >= 6, "{commits} commits");
                break;
            }
        }
    }
}

#[test]
fn deletion_is_batched_and_the_next_open_finishes_an_interrupted_one() {
    for commits in 1.. {
        let harness = limited(MetadataLimits::MIN);
        let ledger = with_many_pages(&harness);
        for index in 0..20 {
            drop(open_cursor(&harness, &ledger, &index.to_string(), 0));
        }
        crash_after(&harness, commits);
        let is_deleted = harness.ask(ledger.delete()).result().is_ok();
        harness.stores.clear_faults();
        assert_eq!(harness.stores.get_metadata(KEY).is_none(), is_deleted, "the record is deleted last");

        let next = Harness::with_stores(harness.stores.clone());
        assert_eq!(wait(next.factory.list()), Ok(Vec::new()));
        let recreated = next.open(retain_all());
        assert_eq!((next.read_ledger(&recreated).len(), recreated.cursors().len()), (0, 0));
        assert_eq!([keys(&next, "ledger-pages/"), keys(&next, "cursors/")].concat(), [""; 0]);
        assert_eq!(next.stores.ledgers(NAME).len(), 1);
        if is_deleted {
            assert!(commits >= 8, "{commits} commits");
            break;
        }
    }
}

#[test]
fn trimmed_pages_are_deleted_over_several_commits() {
    let harness = limited(MetadataLimits::MIN);
    let ledger = with_many_pages(&harness);
    ledger.set_retention(Some(Duration::ZERO), Some(0));
    harness.worker.run_all();
    assert_eq!(ledger.statistics().trimmed_ledgers, 40);
    for index in 0..14 {
        drop(open_cursor(&harness, &ledger, &index.to_string(), 0));
    }
    assert_eq!(keys(&harness, "ledger-pages/"), [""; 0]);
}

#[test]
fn cursor_size_is_capped_only_if_commits_are_limited() {
    const ENTRIES: i64 = 600;
    let by_count = MetadataLimits::new(8, usize::MAX);
    for limits in [MetadataLimits::MIN, by_count, MetadataLimits::UNLIMITED] {
        let harness = limited(limits);
        let ledger = harness.open(retain_all());
        (0..ENTRIES).for_each(|n| ledger.append(payload(n), n));
        harness.worker.run_all();
        let cursor = open_cursor(&harness, &ledger, "large", 24_000);
        // Each partly acknowledged entry takes 1 KiB.
        for position in harness.sink.positions() {
            cursor.delete_batch_indexes(position, &[1; 128]).unwrap();
        }
        persist(&harness, &cursor);
        let (pieces, left_out) = (keys(&harness, "cursors/").len() - 1, ledger.statistics().left_out_entries);
        if limits == MetadataLimits::UNLIMITED {
            assert_eq!((pieces, left_out), (9, 0));
        } else {
            assert!(
                (1..=4).contains(&pieces) && (1..600).contains(&left_out),
                "{pieces} pieces, {left_out} left out"
            );
        }

        let next = Harness::with_stores(harness.stores.clone());
        let reopened = next.open(retain_all());
        assert_eq!(reopened.cursors()[0].error, None);
        let deleted = watch(reopened.delete_cursor("large"));
        next.worker.run_all();
        assert_eq!((deleted.result(), keys(&next, "cursors/").len()), (Ok(()), 0));
    }
}

/// Holds every read, and returns how many were in flight in each round until `is_done`.
fn rounds_of_reads(harness: &Harness, mut is_done: impl FnMut() -> bool) -> Vec<usize> {
    (0..1_000).for_each(|_| harness.stores.inject(Op::Get, Fault::Stall));
    let mut rounds = Vec::new();
    while !is_done() {
        rounds.push(harness.stores.release_all());
        assert!(rounds.len() < 500, "no progress");
        harness.worker.run_all();
    }
    harness.stores.clear_faults();
    rounds
}

#[test]
fn listings_read_32_records_at_a_time() {
    let harness = limited(MetadataLimits::MIN);
    for index in 0..100 {
        let opened = watch(harness.factory.open(&index.to_string(), harness.sink.clone()));
        harness.worker.run_all();
        harness.crash(opened.result().unwrap());
    }
    let mut context = Context::from_waker(Waker::noop());
    let mut list = pin!(harness.factory.list());
    let is_listed = || matches!(list.as_mut().poll(&mut context), Poll::Ready(Ok(all)) if all.len() == 100);
    assert_eq!(rounds_of_reads(&harness, is_listed), [32, 32, 32, 4]);
    let mut sizes = pin!(harness.factory.summarize(|_| true));
    let is_read = || matches!(sizes.as_mut().poll(&mut context), Poll::Ready(Ok(all)) if all.len() == 100);
    assert_eq!(rounds_of_reads(&harness, is_read), [32, 32, 32, 4]);

    assert_eq!(wait(harness.factory.find("7")).unwrap().unwrap().name, "7");
    for missing in ["100", "", &"x".repeat(1_000)] {
        assert_eq!(wait(harness.factory.find(missing)), Ok(None));
    }
}

#[test]
fn opening_reads_32_pages_or_cursors_at_a_time() {
    let harness = limited(MetadataLimits::MIN);
    let ledger = with_many_pages(&harness);
    for index in 0..50 {
        drop(open_cursor(&harness, &ledger, &index.to_string(), 0));
    }
    let (next, pages) = (Harness::with_stores(harness.stores.clone()), keys(&harness, "ledger-pages/").len());
    let mut opening = None;
    let rounds =
        rounds_of_reads(&next, || !opening.get_or_insert_with(|| next.try_open(retain_all())).is_pending());
    // The record, its pages, the next ledger ID and the cursors.
    assert_eq!(rounds, [1, 32, pages - 32, 1, 32, 18]);
}
