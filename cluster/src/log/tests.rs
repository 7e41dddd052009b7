//! Tests of the log store on in-memory engines.

use folio_ledger::storage::conformance;

use crate::test_util::MemoryEngines;

#[test]
fn the_store_conforms() {
    conformance::log_store(&|| MemoryEngines::new().link().connect().unwrap().log());
}
