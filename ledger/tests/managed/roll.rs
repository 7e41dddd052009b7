//! From one ledger to the next: when it is full, when it is old, and when a write fails.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, LedgerError, LedgerOptions, LedgerState, Position};

use crate::world::{Fault, KEY, NAME, Op, World, at, broken, kept, layout, payload, small};

/// 1.15, I40: entries come in the order in which they were appended, and their positions in the same.
#[test]
fn a_full_ledger_is_closed_and_the_next_one_goes_on() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..10);
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 4), (2, 2)], 0));
    let expected: Vec<_> = layout(&[(0, 4), (1, 4), (2, 2)], 0).into_iter().map(|(at, _)| at).collect();
    assert_eq!(world.heard.positions(), expected);
    let statistics = ledger.statistics();
    assert_eq!((statistics.created_ledgers, statistics.ledgers, statistics.entries), (3, 3, 10));
    assert_eq!((statistics.bytes, statistics.state), (40, LedgerState::Opened));
}

/// 1.15: A batch that does not fit is split: no ledger has more entries than it may.
#[test]
fn what_comes_at_once_is_split_among_ledgers() {
    let world = World::new();
    let ledger = world.small();
    (0..11).for_each(|n| ledger.append(payload(n), n));
    world.worker.run_all();
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 4), (2, 3)], 0));
    assert_eq!(world.heard.take().len(), 11);
}

/// 1.15: a ledger with its bytes is full and the last entry may go beyond.
#[test]
fn a_ledger_with_its_bytes_is_full_and_the_last_entry_may_go_beyond() {
    let world = World::new();
    let options = LedgerOptions { max_bytes_per_ledger: 10, max_entries_per_ledger: 100, ..small() };
    let ledger = world.open(options);
    (0..7).for_each(|n| ledger.append(payload(n), n));
    world.worker.run_all();
    assert_eq!(world.all(&ledger), layout(&[(0, 3), (1, 3), (2, 1)], 0));
}

/// 1.15: nothing is closed before it is old enough; then it is, with the next entry, however many it has.
#[test]
fn a_full_ledger_that_is_young_goes_on() {
    let world = World::new();
    let minute = Duration::from_secs(60);
    let ledger = world.open(LedgerOptions { min_roll_age: minute, ..small() });
    world.append(&ledger, 0..6);
    assert_eq!(world.all(&ledger), layout(&[(0, 6)], 0));
    world.wait(minute * 2);
    world.append(&ledger, 6..8);
    assert_eq!(world.all(&ledger), layout(&[(0, 6), (1, 2)], 0));
}

/// 1.15, bug 36: the age counts from when the ledger was made; up to 5 % more, and one without entries stays.
#[test]
fn an_old_ledger_is_closed_though_it_is_not_full() {
    let world = World::new();
    let hour = Duration::from_secs(60 * 60);
    let ledger = world.open(LedgerOptions { max_roll_age: hour, min_roll_age: Duration::ZERO, ..kept() });
    world.wait(hour * 2);
    assert_eq!(world.stores.ledgers(NAME), [0], "an empty one is as good as a new one");
    assert_eq!(world.timers.pending(), 0, "an idle ledger does not wake up");
    world.append(&ledger, 0..1);
    world.wait(hour * 21 / 20 + Duration::from_secs(1));
    world.append(&ledger, 1..2);
    world.wait(hour * 99 / 100);
    world.append(&ledger, 2..3);
    assert_eq!(world.all(&ledger), layout(&[(0, 1), (1, 2)], 0));
}

/// 4.8, I43, bug 29: a write that fails costs a ledger, and nothing that was appended: it is sent again, in order.
#[test]
fn a_failed_write_is_not_seen_by_who_appends() {
    let world = World::new();
    let ledger = world.open(kept());
    world.append(&ledger, 0..2);
    world.stores.plan(Op::Append, Fault::Fails(broken()));
    world.append(&ledger, 2..5);
    assert_eq!(world.all(&ledger), layout(&[(0, 2), (1, 3)], 0));
    assert_eq!(world.heard.positions().len(), 5);
    assert_eq!(ledger.statistics().failed_batches, 1);
}

/// 1.12, I43: what was kept though it was told to have failed is sent again, and seen once, also by who opens it later.
#[test]
fn a_write_that_was_kept_and_failed_is_seen_once() {
    let world = World::new();
    let ledger = world.open(kept());
    world.stores.plan(Op::Append, Fault::Works);
    world.stores.plan(Op::Append, Fault::Loses(StoreError::Dropped));
    world.append(&ledger, 0..4);
    let all = layout(&[(0, 1), (1, 3)], 0);
    assert_eq!(world.all(&ledger), all);
    let next = World::over(world.stores.clone());
    let ledger = next.open(kept());
    assert_eq!(next.all(&ledger), all);
}

/// 4.8, I42, I43, bug 27: several failures of one ledger are one roll; what storage says of them later is nobody's.
#[test]
fn several_failed_writes_are_one_roll() {
    let world = World::new();
    let ledger = world.open(kept());
    for _ in 0..3 {
        world.stores.plan(Op::Append, Fault::Stuck);
    }
    world.append(&ledger, 0..3);
    world.stores.plan(Op::Append, Fault::Works);
    assert_eq!(world.stores.held(), 3);
    // The first is lost; the others are told to be out of order, one after the other.
    world.stores.plan(Op::Append, Fault::Works);
    world.worker.run_all();
    world.stores.lose(0);
    assert_eq!(world.stores.let_go(), 3);
    world.worker.run_all();
    assert_eq!(world.heard.positions(), [at(1, 0), at(1, 1), at(1, 2)]);
    assert_eq!(ledger.statistics().created_ledgers, 2);
    assert_eq!(world.all(&ledger), layout(&[(1, 3)], 0));
}

/// I39, I42, bug 31: a write that had its time has failed, whatever comes of it later.
#[test]
fn a_late_success_of_an_old_ledger_is_nobodys() {
    let world = World::new();
    let most = Duration::from_secs(5);
    let ledger = world.open(LedgerOptions { append_timeout: Some(most), ..kept() });
    world.stores.plan(Op::Append, Fault::Held);
    world.append(&ledger, 0..1);
    world.wait(most / 2);
    assert!(world.heard.take().is_empty());
    world.wait(most);
    assert_eq!(world.heard.positions(), [at(1, 0)], "the next ledger has it");
    assert_eq!(world.stores.let_go(), 1);
    world.worker.run_all();
    assert!(world.heard.take().is_empty(), "it is told once");
    assert_eq!(world.all(&ledger), layout(&[(1, 1)], 0));
}

/// I44: after a roll that failed nothing is appended before the owner says so. A store that has no room for the ledger has not refused the entry: who hears that would go
/// on appending.
#[test]
fn after_a_failed_roll_nothing_is_appended_until_the_owner_is_ready() {
    let world = World::new();
    let ledger = world.open(kept());
    world.append(&ledger, 0..1);
    world.stores.plan(Op::Append, Fault::Fails(broken()));
    world.stores.plan(Op::Create, Fault::Fails(StoreError::Full));
    world.append(&ledger, 1..2);
    let failed = StoreError::Failed(format!("could not create a ledger: {}", StoreError::Full));
    let failed = Err(AppendError::Storage(failed));
    assert_eq!(ledger.state(), LedgerState::WriteFailed);
    assert_eq!(world.heard.take(), [(0, Ok(at(0, 0))), (1, failed.clone())]);
    world.append(&ledger, 2..3);
    assert_eq!(world.heard.take(), [(2, failed)], "nothing overtakes what failed");
    assert_eq!(world.ready(&ledger), LedgerState::ClosedLedger);
    world.append(&ledger, 3..4);
    assert_eq!(world.heard.positions(), [at(2, 0)]);
    assert_eq!(world.all(&ledger), [(at(0, 0), 0), (at(2, 0), 3)]);
}

/// 1.15: A roll that fails while nothing waits is tried again with the next entry.
#[test]
fn a_failed_roll_that_nobody_waits_for_is_tried_again() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Create, Fault::Fails(broken()));
    world.append(&ledger, 0..4);
    assert_eq!(ledger.state(), LedgerState::ClosedLedger);
    world.append(&ledger, 4..5);
    assert_eq!(ledger.state(), LedgerState::Opened);
    assert_eq!(world.heard.positions().len(), 5);
}

/// I44: writes that fail in one ledger after another are not tried for ever.
#[test]
fn writes_that_fail_in_ledger_after_ledger_are_given_up() {
    let world = World::new();
    let ledger = world.open(kept());
    for _ in 0..3 {
        world.stores.plan(Op::Append, Fault::Fails(broken()));
    }
    world.append(&ledger, 0..1);
    assert_eq!(world.heard.take(), [(0, Err(AppendError::Storage(broken())))]);
    assert_eq!((ledger.state(), ledger.statistics().failed_batches), (LedgerState::WriteFailed, 3));
    world.ready(&ledger);
    world.append(&ledger, 1..2);
    assert_eq!(world.heard.positions().len(), 1);
}

/// I48: a ledger that was made too late is deleted, and there is never more than one on its way.
#[test]
fn a_ledger_that_is_made_too_late_is_deleted() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Create, Fault::Held);
    world.append(&ledger, 0..6);
    assert_eq!(ledger.state(), LedgerState::CreatingLedger);
    assert_eq!(world.stores.asked_of(Op::Create), [1]);
    world.wait(LedgerOptions::default().metadata_timeout * 2);
    assert_eq!(ledger.state(), LedgerState::WriteFailed);
    assert_eq!(world.heard.take().iter().filter(|(_, told)| told.is_err()).count(), 2);
    world.ready(&ledger);
    world.append(&ledger, 6..7);
    assert_eq!(world.stores.let_go_of(Op::Create), 1);
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [0, 2]);
    assert_eq!(world.all(&ledger), [layout(&[(0, 4)], 0), vec![(at(2, 0), 6)]].concat());
}

/// I47, bug 41: nothing is appended to a ledger before the list has it, and the list in memory is as the one that is kept.
#[test]
fn the_list_changes_when_it_is_written() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Commit, Fault::Stuck);
    world.append(&ledger, 0..6);
    assert_eq!(ledger.statistics().ledgers, 1);
    assert_eq!(world.stores.asked_of(Op::Append), [0; 4]);
    assert_eq!(world.stores.let_go(), 1);
    world.worker.run_all();
    assert_eq!(ledger.statistics().ledgers, 2);
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 2)], 0));
}

/// I48: A list that was certainly not written has no new ledger: it is deleted, and made again.
#[test]
fn a_ledger_that_the_list_refuses_is_deleted() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Commit, Fault::Fails(StoreError::Full));
    world.append(&ledger, 0..4);
    assert_eq!((ledger.state(), world.stores.ledgers(NAME)), (LedgerState::ClosedLedger, vec![0]));
    world.append(&ledger, 4..5);
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (2, 1)], 0));
}

/// I47, bug 43: a change that was written and not answered is found to be written.
#[test]
fn a_lost_answer_of_the_metadata_store_is_found_out() {
    for lost in [StoreError::Dropped, broken(), StoreError::Conflict { key: KEY.to_owned(), found: None }] {
        let world = World::new();
        let ledger = world.small();
        world.stores.plan(Op::Commit, Fault::Loses(lost));
        world.append(&ledger, 0..6);
        assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 2)], 0));
        assert_eq!(ledger.state(), LedgerState::Opened);
        world.append(&ledger, 6..12);
        assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 4), (2, 4)], 0));
    }
}

/// I47: A change that did not come to be written in time fails the roll; one that is written after that is found.
#[test]
fn a_metadata_store_that_does_not_answer_fails_the_roll() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Commit, Fault::Stuck);
    world.stores.plan(Op::Get, Fault::Stuck);
    world.append(&ledger, 0..5);
    let most = LedgerOptions::default().metadata_timeout;
    world.wait(most);
    world.wait(most);
    assert_eq!(ledger.state(), LedgerState::WriteFailed);
    assert_eq!(world.stores.let_go(), 2);
    world.worker.run_all();
    world.ready(&ledger);
    world.append(&ledger, 5..7);
    assert_eq!(world.all(&ledger)[4..].iter().map(|(_, n)| *n).collect::<Vec<_>>(), [5, 6]);
    let next = World::over(world.stores.clone());
    let next_ledger = next.small();
    assert_eq!(next.all(&next_ledger).iter().map(|(_, n)| *n).collect::<Vec<_>>(), [0, 1, 2, 3, 5, 6]);
}

/// A list that is written after all, long after nobody waits for it, names a ledger that is there; that one goes once another list is written.
#[test]
fn a_ledger_whose_list_may_still_be_written_stays_until_it_cannot_be() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Commit, Fault::Stuck);
    world.append(&ledger, 0..4);
    world.wait(LedgerOptions::default().metadata_timeout);
    assert_eq!(ledger.state(), LedgerState::ClosedLedger, "the old list was found");
    assert_eq!(world.stores.let_go(), 1);
    assert_eq!(world.stores.ledgers(NAME), [0, 1], "the new list has it");
    world.append(&ledger, 4..5);
    assert_eq!(world.stores.ledgers(NAME), [0, 2]);
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (2, 1)], 0));
}

/// I47, bug 40: who finds that another owner has written changes nothing any more.
#[test]
fn an_owner_that_finds_another_one_is_fenced_for_good() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..3);
    let other = World::over(world.stores.clone());
    let taken = other.small();
    world.append(&ledger, 3..5);
    assert_eq!(ledger.state(), LedgerState::Fenced);
    let heard = world.heard.take();
    assert_eq!(heard[3..], [(3, Err(AppendError::Fenced)), (4, Err(AppendError::Fenced))]);
    world.ready(&ledger);
    world.append(&ledger, 5..6);
    assert_eq!(world.heard.take(), [(5, Err(AppendError::Fenced))]);
    other.append(&taken, 10..11);
    assert_eq!(other.all(&taken).len(), 4);
}

/// I47: the owner whose ledger nobody has fenced in the store finds the other one by the list.
#[test]
fn an_owner_is_fenced_by_the_list_too() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..4);
    let other = World::over(world.stores.clone());
    let taken = other.small();
    // The ledger that it had was empty and is gone: its next write finds none, and the list another epoch.
    world.append(&ledger, 4..5);
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert_eq!(world.heard.take()[4], (4, Err(AppendError::Fenced)));
    assert_eq!(other.all(&taken), layout(&[(0, 4)], 0));
}

/// What was refused would have filled the ledger. It has room again: what waits behind is sent, also if nothing else comes.
#[test]
fn what_waits_behind_a_refused_batch_that_would_have_filled_the_ledger_is_sent() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
    (0..7).for_each(|n| ledger.append(payload(n), n));
    world.worker.run_all();
    let (full, told) = (Err(AppendError::Storage(StoreError::Full)), world.heard.take());
    assert_eq!(told[..4], [0, 1, 2, 3].map(|n| (n, full.clone())));
    assert_eq!(told[4..], [(4, Ok(at(0, 0))), (5, Ok(at(0, 1))), (6, Ok(at(0, 2)))]);
}

/// 1.15: A disk that is full refuses, and costs no ledger.
#[test]
fn a_full_store_refuses_and_the_ledger_stays() {
    let world = World::new();
    let ledger = world.open(kept());
    world.append(&ledger, 0..1);
    world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
    world.append(&ledger, 1..3);
    let heard = world.heard.take();
    assert_eq!(heard[1], (1, Err(AppendError::Storage(StoreError::Full))));
    assert_eq!(heard[2], (2, Ok(at(0, 1))));
    assert_eq!(ledger.statistics().created_ledgers, 1);
}

#[test]
fn largest_properties_do_not_limit_the_number_of_ledgers() {
    let world = World::new();
    let ledger = world.small();
    let of = |bytes: usize| [("name".to_owned(), "x".repeat(bytes))].into();
    let hour = Duration::from_secs(60 * 60);
    assert_eq!(world.ask(|done| ledger.set_properties(of(63 * 1024 - 40), done)).once(), Ok(()));
    // By its entries, and by its age.
    world.append(&ledger, 0..100);
    for n in 100..120 {
        world.append(&ledger, n..n + 1);
        world.wait(hour * 5);
    }
    assert_eq!(ledger.state(), LedgerState::Opened);
    assert_eq!(ledger.statistics().ledgers, 46);
    let numbers: Vec<_> = world.all(&ledger).into_iter().map(|(_, n)| n).collect();
    assert!(numbers.into_iter().eq(0..120));
    let too_large = world.ask(|done| ledger.set_properties(of(63 * 1024), done)).once();
    assert!(matches!(too_large, Err(LedgerError::Storage(StoreError::TooLarge { .. }))), "{too_large:?}");
    assert_eq!(world.ask(|done| ledger.set_properties(of(0), done)).once(), Ok(()));
    let before = ledger.statistics().ledgers;
    world.append(&ledger, 120..130);
    assert!(ledger.statistics().ledgers > before);
    assert_eq!(ledger.entries_between(Position::EARLIEST, Position::LATEST), 130);
}

/// bug 35: a timer of the age that fires while a ledger is being made makes no other one.
#[test]
fn an_age_that_comes_during_a_roll_is_no_other_roll() {
    let world = World::new();
    let hour = Duration::from_secs(60 * 60);
    let ledger = world.open(LedgerOptions { max_roll_age: hour, metadata_timeout: hour * 10, ..small() });
    for op in [Op::Close, Op::Create, Op::Commit] {
        world.stores.plan(op, Fault::Held);
        world.append(&ledger, 0..4);
        world.wait(hour * 2);
        world.stores.let_go();
        world.worker.run_all();
    }
    assert_eq!((ledger.state(), ledger.statistics().created_ledgers), (LedgerState::Opened, 4));
    assert_eq!(world.stores.asked_of(Op::Create), [1, 2, 3]);
}

/// I48: a ledger that was made, though that was told otherwise and too late, is deleted, too.
#[test]
fn a_ledger_that_was_made_and_told_otherwise_too_late_is_deleted() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Create, Fault::HeldLoses(StoreError::Dropped));
    world.append(&ledger, 0..6);
    world.wait(LedgerOptions::default().metadata_timeout * 2);
    world.stores.let_go();
    world.worker.run_all();
    world.ready(&ledger);
    world.append(&ledger, 6..7);
    assert_eq!(world.stores.ledgers(NAME), [0, 2]);
}
