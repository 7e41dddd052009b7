//! Applies arbitrary edits to a store's files, then runs recovery.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| folio_ledger::storage::fuzzing::recovery(data));
