//! Parses arbitrary bytes as a record of the file store.
#![no_main]

/// Returns a generation and a record of `kind` with an 8-byte payload. The target corrects its checksums.
fn seed(kind: u8) -> Vec<u8> {
    let mut record = [0; 64];
    (record[44], record[46], record[48]) = (kind, 1, 8);
    [&[0; 8][..], &record].concat()
}

libfuzzer_sys::fuzz_target!(
    init: folio_fuzz::write_seeds((0..12).map(seed)),
    |data: &[u8]| folio_ledger::storage::fuzzing::record(data)
);
