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
