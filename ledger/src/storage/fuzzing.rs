//! Entry points for the fuzz targets that cover record decoding and recovery.

use folio_log::unstable::{check_record_round_trip, mutate_record};

use super::conformance::ask;
use super::inspect::inspect_log;
use super::layer::{Directory, SimDirectory};
use super::{Append, FileOptions, FileStorage, LogStorage, OpenError, ReadLimits, Seed};

/// Decodes `data` as a log record and, if it is valid, checks that it encodes to the same bytes.
///
/// # Panics
/// Panics if the record does not round-trip or is decoded incorrectly.
pub fn record(data: &[u8]) {
    check_record_round_trip(data);
}

/// Corrupts the files of a valid store as `data` specifies, then opens and uses the store.
///
/// Every 7 bytes encode one edit: the file, a 3-byte offset, a value, the kind of edit and a parameter for
/// record edits. An edit overwrites a byte, flips a bit, truncates the file, or changes a record and
/// recomputes its checksum.
///
/// # Panics
/// Panics if the store panics.
pub fn recovery(data: &[u8]) {
    let directory = build_valid_store();
    let mut names = directory.list().unwrap_or_default();
    names.retain(|name| name != "LOCK");
    for &[file, a, b, c, value, kind, record_offset] in data.as_chunks().0 {
        let name = &names[usize::from(file) % names.len()];
        let mut bytes = directory.bytes(name);
        if bytes.is_empty() {
            continue;
        }
        let offset = u32::from_le_bytes([a, b, c, 0]) as usize % bytes.len();
        match kind % 4 {
            0 => bytes[offset] = value,
            1 => bytes[offset] ^= 1 << (value % 8),
            2 => bytes.truncate(offset),
            _ => {
                // Change a nearby record and recompute its checksum, so that its contents get parsed.
                let generation =
                    bytes.get(12..20).and_then(|field| field.try_into().ok()).map_or(0, u64::from_le_bytes);
                mutate_record(&mut bytes, offset, generation, usize::from(record_offset) % 64, value);
            }
        }
        directory.put(name, bytes);
    }
    exercise_store(&directory);
}

/// Opens a possibly damaged store, reads, appends to and recovers each ledger, then inspects the log.
fn exercise_store(directory: &SimDirectory) {
    match FileStorage::open_stepped(
        directory.clone(),
        FileOptions { segment_bytes: SEGMENT_BYTES, ..FileOptions::default() },
    ) {
        Ok((store, mut stepper, _)) => {
            for info in ask(|done| store.list("g", done)).wait().unwrap_or_default() {
                let limits = ReadLimits { entries: 64, bytes: 1 << 16 };
                drop(ask(|done| store.read(info.ledger, 0, limits, done)).wait());
                drop(ask(|done| store.read(info.ledger, info.last, limits, done)).wait());
                let entries = vec!["more".into(); 3];
                let append = Append {
                    ledger: info.ledger,
                    epoch: info.epoch,
                    first: info.last.wrapping_add(1),
                    entries,
                };
                let appended = ask(|done| store.append(append, done));
                let recovered = ask(|done| store.recover(info.ledger, u64::MAX, done));
                stepper.step();
                drop((appended.wait(), recovered.wait()));
            }
            drop(store);
            stepper.finish();
        }
        Err(OpenError::Damaged(damages)) => assert!(!damages.is_empty()),
        Err(_) => {}
    }
    if let Ok(inspection) = inspect_log(directory.clone()) {
        assert!(!inspection.to_json().is_empty());
    }
}

const SEGMENT_BYTES: u32 = 32 * 1024;

/// Builds a store with two ledgers that span several segments.
fn build_valid_store() -> SimDirectory {
    let directory = SimDirectory::new();
    let options = FileOptions { segment_bytes: SEGMENT_BYTES, ..FileOptions::default() };
    let (store, mut stepper, _) =
        FileStorage::open_stepped(directory.clone(), options).expect("an empty directory should open");
    let mut step = |pending: super::conformance::Answer<()>| {
        stepper.step();
        pending.wait().expect("no faults are injected");
    };
    for ledger in 1..3 {
        step(ask(|done| store.create("g", ledger, 1, done)));
    }
    let mut seed = Seed::new(1);
    for n in 0..20 {
        for ledger in 1..3 {
            let size = usize::try_from(seed.below(700)).unwrap_or(0);
            let entries = vec![vec![7; size].into(); 3];
            let append = Append { ledger, epoch: 1, first: n * 3, entries };
            let appended = ask(|done| store.append(append, done));
            stepper.step();
            appended.wait().expect("no faults are injected");
        }
    }
    drop(store);
    stepper.finish();
    directory.kill();
    directory
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A short, deterministic run of the `record` fuzz target.
    #[test]
    fn decoding_random_bytes_as_a_record_does_not_panic() {
        let mut seed = Seed::new(2);
        for _ in 0..2000 {
            let length = usize::try_from(seed.below(120)).unwrap_or(0);
            let bytes: Vec<u8> = (0..length).map(|_| seed.draw().to_le_bytes()[0]).collect();
            record(&bytes);
        }
    }

    /// A corrupt entry ID can be arbitrarily large, so recovery must not iterate up to it.
    #[test]
    fn recovery_terminates_with_a_huge_entry_id() {
        recovery(&[0x77, 0xA2, 0x67, 0xA4, 0x01, 0x67, 0x5B]);
    }

    #[test]
    fn recovery_survives_random_edits() {
        let mut seed = Seed::new(4);
        for round in 0..if cfg!(tsan) { 40 } else { 400 } {
            let mut edits = Vec::new();
            for _ in 0..=seed.below(4) {
                let mut edit = seed.draw().to_le_bytes();
                if round % 2 == 0 {
                    edit[5] = 3;
                }
                edits.extend_from_slice(&edit[..7]);
            }
            recovery(&edits);
        }
    }
}
