//! Applies arbitrary edits to a store's files, then runs recovery.
#![no_main]

/// Returns each kind of edit, in each file, at a header, a snapshot and a later record.
fn seeds() -> impl Iterator<Item = Vec<u8>> {
    let edits =
        |file| (0..4).flat_map(move |kind| [0, 32, 48].map(|page| vec![file, 16, page, 0, 1, kind, 24]));
    (0..6).flat_map(edits)
}

libfuzzer_sys::fuzz_target!(
    init: folio_fuzz::write_seeds(seeds()),
    |data: &[u8]| folio_ledger::storage::fuzzing::recovery(data)
);
