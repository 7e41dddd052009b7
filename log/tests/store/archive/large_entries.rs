//! Entries that have a record of their own, in sorted segments.

use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::{Append, LogStorage, ReadLimits};

use super::{Store, files, with_segments};

/// The middle two are on either side of the largest record that can have several entries.
const SIZES: [usize; 6] = [20, 9_000, 32_764, 32_765, 70_001, 250_000];
const LEDGERS: i64 = 40;
const ENTRIES: i64 = 12;

/// Only the first ledger has large entries. The others make the segment worth sorting.
fn entry(ledger: i64, entry: i64) -> Bytes {
    let mut bytes = format!("<{ledger}:{entry}>").into_bytes();
    let size = if ledger == 0 { SIZES[usize::try_from(entry).unwrap() % SIZES.len()] } else { 100 };
    bytes.resize(size, 7);
    bytes.into()
}

#[test]
fn large_entries_are_read_from_a_sorted_segment_within_the_limit() {
    let mut store = Store::new(with_segments(2_048));
    store.call_each(0..LEDGERS, |log, ledger, done| log.create(&format!("topic-{ledger}"), ledger, 1, done));
    for first in 0..ENTRIES {
        store.call_each(0..LEDGERS, |log, ledger, done| {
            log.append_uncached(
                Append { ledger, epoch: 1, first, entries: vec![entry(ledger, first)] },
                done,
            );
        });
    }
    store.stepper.archive_all().unwrap();
    store.restart();
    assert_eq!(files(&store.directory, "sorted-").len(), 1);

    for first in 0..ENTRIES {
        for limit in [1, 65_530, 300_000, usize::MAX] {
            let mut total = 0;
            let fitting = (first..ENTRIES).map(|id| entry(0, id)).enumerate().take_while(|(index, entry)| {
                total += entry.len();
                *index == 0 || total <= limit
            });
            let expected: Vec<_> = fitting.map(|(_, entry)| entry).collect();

            let limits = ReadLimits { entries: 100, bytes: limit };
            let found = ask(|done| store.log.read(0, first, limits, done)).wait().unwrap();
            assert!(found == expected, "{} entries from {first} within {limit}", found.len());
        }
    }
}
