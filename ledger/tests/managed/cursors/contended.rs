//! Cursors that an owner before goes on to write while the next one takes them over.

use std::time::Duration;

use crate::world::{Fault, NAME, Op, World, ask, at, cursor, flush, small};
use folio_ledger::{LedgerOptions, LedgerState, Position, Properties};

/// Cursors are written at once.
fn options() -> LedgerOptions {
    LedgerOptions { cursor_interval: Duration::ZERO, ..small() }
}

/// I59, I60: a cursor that needs several values is taken over as it was at one moment, though it is written between the reads of two of them.
#[test]
fn values_of_two_writes_are_not_joined() {
    let large = LedgerOptions { max_entries_per_ledger: 1_000_000, ..options() };
    let world = World::new();
    let ledger = world.open(large.clone());
    let billing = cursor(&world, &ledger);
    // There is little room beside them.
    let properties = Properties::from([("p".to_owned(), "x".repeat(24_000))]);
    billing.set_properties(properties.clone()).unwrap();
    billing.mark_delete_with(at(0, 0), properties).unwrap();
    world.append(&ledger, 0..3_000);
    for n in 0..3_000 {
        billing.delete_batch_indexes(at(0, n), &[0b0001]).unwrap();
    }
    flush(&world, &billing);
    let next = World::over(world.stores.clone());
    // The list, the number of its epoch, and the first of two values.
    (0..2).for_each(|_| next.stores.plan(Op::Get, Fault::Works));
    next.stores.plan(Op::Get, Fault::Stuck);
    let opened = next.try_open(large);
    assert_eq!((opened.none_yet(), next.stores.held()), (true, 1));
    let reset = ask(|done| billing.reset(Position::EARLIEST, done));
    world.worker.run_all();
    assert_eq!(reset.once(), Ok(()));
    for n in 0..3_000 {
        billing.delete_batch_indexes(at(0, n), &[0b0111]).unwrap();
    }
    flush(&world, &billing);
    next.stores.let_go();
    next.worker.run_all();
    let newer = opened.once().unwrap();
    let again = cursor(&next, &newer);
    assert_eq!((0..3_000).find(|&n| again.ack_set(at(0, n)) != Some(vec![0b0111])), None);
}

/// I59: an owner before that writes its cursors on and on does not keep the next one from taking them over.
#[test]
fn an_owner_that_goes_on_to_write_is_fenced() {
    let world = World::new();
    let ledger = world.open(options());
    let billing = cursor(&world, &ledger);
    world.append(&ledger, 0..400);
    let next = World::over(world.stores.clone());
    let opened = ask(|done| next.factory.open_with(NAME, options(), next.heard.clone(), done));
    let mut positions = (0..400).map(|n| at(n / 4, n % 4));
    while let Some(job) = next.worker.take_next() {
        job.run();
        let _fenced_at_last = billing.delete([positions.next().expect("it ends")]);
        world.worker.run_all();
    }
    let newer = opened.once().unwrap();
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert!(billing.delete([at(99, 3)]).is_err());
    let again = cursor(&next, &newer);
    assert!(again.first_unacked() > at(0, 0), "what was kept stays so");
    again.clear_backlog().unwrap();
    flush(&next, &again);
}
