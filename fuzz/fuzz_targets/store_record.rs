//! Parses arbitrary bytes as a record of the file store.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| folio_ledger::storage::fuzzing::record(data));
