//! Clones of a handle, and the answers of control operations.

use std::sync::mpsc;

use folio_ledger::storage::StoreError;
use folio_ledger::unstable::{Fault, Op};
use folio_ledger::{
    AppendError, CursorError, Error, LedgerError, LedgerFactory, LedgerOpenError, ManagedLedger, wait,
};

use crate::harness::{Harness, payload, watch};

#[test]
fn only_the_last_clone_closes_the_ledger() -> Result<(), Error> {
    let factory = LedgerFactory::in_memory()?;
    let ledger: ManagedLedger = wait(factory.ledger("orders"))?;
    let clone = ledger.clone();
    drop(ledger);

    let position = wait(clone.append_future("entry".into()))?;
    assert_eq!(wait(factory.ledger("orders")).unwrap_err(), LedgerOpenError::AlreadyOpen);

    drop(clone);
    assert_eq!(wait(factory.ledger("orders"))?.last_confirmed(), position);
    Ok(wait(factory.close())?)
}

#[test]
fn close_applies_to_all_clones_but_not_to_the_next_owner() -> Result<(), Error> {
    let factory = LedgerFactory::in_memory()?;
    let ledger = wait(factory.ledger("orders"))?;
    let clone = ledger.clone();
    wait(ledger.close())?;
    assert_eq!(wait(clone.append_future("late".into())), Err(AppendError::Closed));

    let reopened = wait(factory.ledger("orders"))?;
    drop((ledger, clone));
    let position = wait(reopened.append_future("entry".into()))?;
    assert_eq!(reopened.last_confirmed(), position);
    Ok(wait(factory.close())?)
}

#[test]
fn operations_run_in_the_order_of_their_calls_even_if_their_answers_are_dropped() {
    let harness = Harness::new();
    let ledger = harness.open_small();

    drop(ledger.set_property("a", "first"));
    drop(ledger.set_property("b", "first"));
    drop(ledger.set_property("a", "second"));
    harness.worker.run_all();

    let properties = ledger.properties();
    assert_eq!((properties["a"].as_str(), properties["b"].as_str()), ("second", "first"));
}

#[test]
fn callback_gets_a_result_that_arrives_before_or_after_it() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    let (sender, results) = mpsc::channel();

    let early = ledger.set_property("a", "b");
    let late_sender = sender.clone();
    ledger.truncate().on_complete(move |result| late_sender.send(("late", result)).unwrap());
    assert_eq!(results.try_recv(), Err(mpsc::TryRecvError::Empty));

    harness.worker.run_all();
    early.on_complete(move |result| sender.send(("early", result)).unwrap());
    assert_eq!(results.iter().collect::<Vec<_>>(), [("late", Ok(())), ("early", Ok(()))]);
}

#[test]
fn flush_during_a_close_waits_for_the_pending_appends() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Append, Fault::Stall);
    ledger.append(payload(0), 0);

    let closed = harness.ask(ledger.close());
    let flushed = watch(ledger.flush());
    harness.worker.run_all();
    assert!(flushed.is_pending());

    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(harness.sink.positions().len(), 1);
    assert_eq!((flushed.result(), closed.result()), (Err(AppendError::Closed), Ok(())));
}

#[test]
fn main_error_has_the_text_of_the_converted_error() {
    let cause = CursorError::Ledger(LedgerError::Storage(StoreError::Full));
    let error = Error::from(cause.clone());

    assert_eq!(error.to_string(), cause.to_string());
    assert!(error.is_retryable());
    assert!(!Error::from(CursorError::NotFound).is_retryable());
    assert!(matches!(error, Error::Cursor(inner) if inner == cause));
}
