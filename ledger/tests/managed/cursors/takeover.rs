//! Taking over cursors while the previous owner is still writing them.

use std::time::Duration;

use crate::harness::{Fault, Harness, NAME, Op, at, cursor, flush, small_ledgers, watch};
use folio_ledger::{LedgerOptions, LedgerState, Position, Properties};

/// Returns options with unthrottled cursor writes.
fn options() -> LedgerOptions {
    LedgerOptions { cursor_interval: Duration::ZERO, ..small_ledgers() }
}

/// The cursor spans two metadata values, and the old owner rewrites it between the reads of the two.
#[test]
fn takeover_does_not_mix_values_from_two_cursor_writes() {
    let large = LedgerOptions { max_entries_per_ledger: 1_000_000, ..options() };
    let harness = Harness::new();
    let ledger = harness.open(large.clone());
    let billing = cursor(&harness, &ledger);
    // Large properties force the cursor into a second value.
    let properties = Properties::from([("p".to_owned(), "x".repeat(24_000))]);
    billing.set_properties(properties.clone()).unwrap();
    billing.mark_delete_with(at(0, 0), properties).unwrap();
    harness.append(&ledger, 0..3_000);
    for n in 0..3_000 {
        billing.delete_batch_indexes(at(0, n), &[0b0001]).unwrap();
    }
    flush(&harness, &billing);
    let next = Harness::with_stores(harness.stores.clone());
    // Let the first two metadata reads pass, and stall the third.
    (0..2).for_each(|_| next.stores.inject(Op::Get, Fault::Pass));
    next.stores.inject(Op::Get, Fault::Stall);
    let opened = next.try_open(large);
    assert_eq!((opened.is_pending(), next.stores.held_count()), (true, 1));
    let reset = watch(billing.reset(Position::EARLIEST));
    harness.worker.run_all();
    assert_eq!(reset.result(), Ok(()));
    for n in 0..3_000 {
        billing.delete_batch_indexes(at(0, n), &[0b0111]).unwrap();
    }
    flush(&harness, &billing);
    next.stores.release_all();
    next.worker.run_all();
    let newer = opened.result().unwrap();
    let again = cursor(&next, &newer);
    assert_eq!((0..3_000).find(|&n| again.ack_set(at(0, n)) != Some(vec![0b0111])), None);
}

#[test]
fn takeover_succeeds_while_the_old_owner_keeps_writing() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..400);
    let next = Harness::with_stores(harness.stores.clone());
    let opened = watch(next.factory.open_with(NAME, options(), next.sink.clone()));
    let mut positions = (0..400).map(|n| at(n / 4, n % 4));
    while let Some(job) = next.worker.take_next() {
        job.run();
        let _fails_once_fenced = billing.delete([positions.next().expect("the takeover finishes")]);
        harness.worker.run_all();
    }
    let newer = opened.result().unwrap();
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert!(billing.delete([at(99, 3)]).is_err());
    let again = cursor(&next, &newer);
    assert!(again.first_unacked() > at(0, 0), "persisted acknowledgements survive");
    again.clear_backlog().unwrap();
    flush(&next, &again);
}
