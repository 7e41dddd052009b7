//! The conformance suites of both stores.

use std::time::Duration;

use folio_ledger::storage::conformance;

use super::builder;

#[test]
#[ignore = "needs servers"]
fn log_store_conforms() {
    conformance::log_store(&|| builder().flush_interval(Duration::from_millis(2)).connect().unwrap().log());
}

#[test]
#[ignore = "needs servers"]
fn metadata_store_conforms() {
    conformance::metadata_store(&|| builder().connect().unwrap().metadata());
}

#[test]
#[ignore = "needs servers"]
fn batched_transactions_behave_as_if_sent_alone() {
    let (threads, kv, _) = super::engines();
    threads.handle.block_on(crate::kv::batching::tests::check_concurrent_transactions(kv));
}
