//! Managed ledgers on a metadata store that limits the size of a commit.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_ledger::storage::{MetadataLimits, MetadataStore, StoreError};
use folio_ledger::{CursorOptions, LedgerOptions, ManagedCursor, ManagedLedger, Position, wait};

use super::world::{Fault, KEY, NAME, Op, Stores, World, ask, kept, now, payload};

fn limited(limits: MetadataLimits) -> World {
    World::over(Stores::remote(1 << 20, limits))
}

fn keys(world: &World, prefix: &str) -> Vec<String> {
    now(|done| world.stores.list(prefix, done)).unwrap().into_iter().map(|(key, _)| key).collect()
}

fn open_cursor(world: &World, ledger: &ManagedLedger<i64>, name: &str, padding: usize) -> ManagedCursor {
    let properties = [("padding".to_owned(), "x".repeat(padding))].into();
    let options = CursorOptions { first: Position::EARLIEST, properties, ..CursorOptions::default() };
    let opened = ask(|done| ledger.open_cursor(name, options, || (), done));
    world.worker.run_all();
    opened.once().unwrap()
}

fn persist(world: &World, cursor: &ManagedCursor) {
    let flushed = ask(|done| cursor.flush(done));
    world.worker.run_all();
    flushed.once().unwrap();
}

/// Lets `commits` commits succeed and fails the next, which stands for a crash at that point.
fn crash_after(world: &World, commits: usize) {
    (0..commits).for_each(|_| world.stores.plan(Op::Commit, Fault::Works));
    world.stores.plan(Op::Commit, Fault::Fails(StoreError::Shut));
}

/// Opens a managed ledger of 40 ledgers. Its large properties give each of them a page of its own.
fn with_many_pages(world: &World) -> ManagedLedger<i64> {
    let ledger =
        world.open(LedgerOptions { max_entries_per_ledger: 1, min_roll_age: Duration::ZERO, ..kept() });
    world.ask(|done| ledger.set_property("p", &"x".repeat(64_500), done)).once().unwrap();
    world.append(&ledger, 0..40);
    assert!(keys(world, "ledger-pages/").len() >= 39);
    ledger
}

#[test]
fn cursors_are_taken_over_in_batches_and_survive_a_crash_between_them() {
    // The first limits bind by count, the second by size.
    for (limits, padding) in [(MetadataLimits::MIN, 0), (MetadataLimits::new(128, 256 << 10), 24_000)] {
        for commits in 0.. {
            let first = limited(limits);
            let ledger = first.open(kept());
            first.append(&ledger, 0..30);
            let positions = first.heard.positions();
            for (index, position) in positions.iter().enumerate() {
                let cursor = open_cursor(&first, &ledger, &format!("{index:02}"), padding);
                cursor.mark_delete(*position).unwrap();
                persist(&first, &cursor);
            }
            first.dies(ledger);

            let second = World::over(first.stores.clone());
            crash_after(&second, commits);
            let interrupted = second.try_open(kept()).once();
            second.stores.forget_plan();
            let has_crashed = interrupted.is_err();
            let third = World::over(first.stores.clone());
            let ledger = third.open(kept());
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
        let world = limited(MetadataLimits::MIN);
        let ledger = with_many_pages(&world);
        for index in 0..20 {
            drop(open_cursor(&world, &ledger, &index.to_string(), 0));
        }
        crash_after(&world, commits);
        let is_deleted = world.ask(|done| ledger.delete(done)).once().is_ok();
        world.stores.forget_plan();
        assert_eq!(world.stores.kept(KEY).is_none(), is_deleted, "the record goes last");

        let next = World::over(world.stores.clone());
        assert_eq!(wait(next.factory.list()), Ok(Vec::new()));
        let recreated = next.open(kept());
        assert_eq!((next.all(&recreated).len(), recreated.cursors().len()), (0, 0));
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
    let world = limited(MetadataLimits::MIN);
    let ledger = with_many_pages(&world);
    ledger.set_retention(Some(Duration::ZERO), Some(0));
    world.worker.run_all();
    assert_eq!(ledger.statistics().trimmed_ledgers, 40);
    for index in 0..14 {
        drop(open_cursor(&world, &ledger, &index.to_string(), 0));
    }
    assert_eq!(keys(&world, "ledger-pages/"), [""; 0]);
}

#[test]
fn cursor_size_is_capped_only_if_commits_are_limited() {
    const ENTRIES: i64 = 600;
    let by_count = MetadataLimits::new(8, usize::MAX);
    for limits in [MetadataLimits::MIN, by_count, MetadataLimits::UNLIMITED] {
        let world = limited(limits);
        let ledger = world.open(kept());
        (0..ENTRIES).for_each(|n| ledger.append(payload(n), n));
        world.worker.run_all();
        let cursor = open_cursor(&world, &ledger, "large", 24_000);
        // Each partly acknowledged entry takes 1 KiB.
        for position in world.heard.positions() {
            cursor.delete_batch_indexes(position, &[1; 128]).unwrap();
        }
        persist(&world, &cursor);
        let (pieces, left_out) = (keys(&world, "cursors/").len() - 1, ledger.statistics().left_out_entries);
        if limits == MetadataLimits::UNLIMITED {
            assert_eq!((pieces, left_out), (9, 0));
        } else {
            assert!(
                (1..=4).contains(&pieces) && (1..600).contains(&left_out),
                "{pieces} pieces, {left_out} left out"
            );
        }

        let next = World::over(world.stores.clone());
        let reopened = next.open(kept());
        assert_eq!(reopened.cursors()[0].error, None);
        let deleted = ask(|done| reopened.delete_cursor("large", done));
        next.worker.run_all();
        assert_eq!((deleted.once(), keys(&next, "cursors/").len()), (Ok(()), 0));
    }
}

/// Holds every read, and returns how many were in flight in each round until `is_done`.
fn rounds_of_reads(world: &World, mut is_done: impl FnMut() -> bool) -> Vec<usize> {
    (0..1_000).for_each(|_| world.stores.plan(Op::Get, Fault::Stuck));
    let mut rounds = Vec::new();
    while !is_done() {
        rounds.push(world.stores.let_go());
        assert!(rounds.len() < 500, "no progress");
        world.worker.run_all();
    }
    world.stores.forget_plan();
    rounds
}

#[test]
fn listings_read_32_records_at_a_time() {
    let world = limited(MetadataLimits::MIN);
    for index in 0..100 {
        let opened = ask(|done| world.factory.open(&index.to_string(), world.heard.clone(), done));
        world.worker.run_all();
        world.dies(opened.once().unwrap());
    }
    let mut context = Context::from_waker(Waker::noop());
    let mut list = pin!(world.factory.list());
    let is_listed = || matches!(list.as_mut().poll(&mut context), Poll::Ready(Ok(all)) if all.len() == 100);
    assert_eq!(rounds_of_reads(&world, is_listed), [32, 32, 32, 4]);
    let mut sizes = pin!(world.factory.summarize(|_| true));
    let is_read = || matches!(sizes.as_mut().poll(&mut context), Poll::Ready(Ok(all)) if all.len() == 100);
    assert_eq!(rounds_of_reads(&world, is_read), [32, 32, 32, 4]);

    assert_eq!(wait(world.factory.find("7")).unwrap().unwrap().name, "7");
    for missing in ["100", "", &"x".repeat(1_000)] {
        assert_eq!(wait(world.factory.find(missing)), Ok(None));
    }
}

#[test]
fn opening_reads_32_pages_or_cursors_at_a_time() {
    let world = limited(MetadataLimits::MIN);
    let ledger = with_many_pages(&world);
    for index in 0..50 {
        drop(open_cursor(&world, &ledger, &index.to_string(), 0));
    }
    let (next, pages) = (World::over(world.stores.clone()), keys(&world, "ledger-pages/").len());
    let mut opening = None;
    let rounds = rounds_of_reads(&next, || !opening.get_or_insert_with(|| next.try_open(kept())).none_yet());
    // The record, its pages, the next ledger ID and the cursors.
    assert_eq!(rounds, [1, 32, pages - 32, 1, 32, 18]);
}
