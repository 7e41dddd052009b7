//! Entries that have a record of their own, which are read without a window and may be dropped from the page cache.

use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Mode, RealDirectory, SimDirectory, StoreFile};
use folio_log::storage::{Append, FileOptions, FileStorage, LogStorage, Position, ReadLimits, StoreError};
use folio_test_support::{Random, TempDir};

use crate::support::{create, open};

fn options() -> FileOptions {
    FileOptions { segment_bytes: 4 << 20, ..FileOptions::default() }
}

/// Appends an entry of `bytes` that is unique to its position, and returns it.
fn append<D: Directory>(store: &FileStorage<D>, ledger: i64, first: i64, bytes: usize) -> Bytes {
    let mut entry = format!("<{ledger}:{first}>").into_bytes();
    entry.resize(bytes, 7);
    let entry = Bytes::from(entry);
    let append = Append { ledger, epoch: 1, first, entries: vec![entry.clone()] };
    ask(|done| store.append_uncached(append, done)).wait().unwrap();
    entry
}

fn read<D: Directory>(
    store: &FileStorage<D>,
    from: Position,
    bytes: usize,
) -> Result<Vec<Bytes>, StoreError> {
    ask(|done| store.read(from.ledger, from.entry, ReadLimits { entries: 100, bytes }, done)).wait()
}

#[test]
fn reads_of_mixed_sizes_return_the_longest_prefix_within_their_limit() {
    // The middle two are on either side of the largest record that can have several entries.
    const SIZES: [usize; 6] = [20, 9_000, 32_764, 32_765, 70_001, 300_000];

    let directory = TempDir::new("large-entries");
    let mut random = Random::split_mix(1);
    let store = open(&RealDirectory::new(directory.path()), options());
    let mut ledgers = [Vec::new(), Vec::new(), Vec::new()];
    (0..3).for_each(|ledger| create(&store, ledger));
    for _ in 0..150 {
        let ledger = random.pick(0..3_u8).unwrap();
        // The first ledger has mostly small entries, and the last only large ones.
        let sizes = [&SIZES[..4], &SIZES[..], &SIZES[3..]][usize::from(ledger)];
        let entries = &mut ledgers[usize::from(ledger)];
        let first = i64::try_from(entries.len()).unwrap();
        entries.push(append(&store, ledger.into(), first, *random.pick(sizes).unwrap()));
    }

    for (ledger, entries) in (0..).zip(&ledgers) {
        for (entry, start) in (0..).zip(0..entries.len()) {
            let limit = random.pick([1, 32_765, 65_530, 400_000, 1 << 20]).unwrap();
            let mut total = 0;
            let fitting = entries[start..].iter().take_while(|entry| {
                total += entry.len();
                total <= limit
            });
            let expected = &entries[start..start + fitting.count().max(1)];
            let found = read(&store, Position { ledger, entry }, limit).unwrap();
            assert!(found == expected, "{} entries from {ledger}:{entry} within {limit}", found.len());
        }
    }
}

#[test]
fn a_damaged_large_entry_is_reported_and_its_neighbours_are_readable() {
    let directory = SimDirectory::new();
    let store = open(&directory, options());
    create(&store, 1);
    let entries: Vec<_> = (0..3).map(|first| append(&store, 1, first, 50_000)).collect();

    let names = directory.list().unwrap();
    let find = |name: &String| directory.bytes(name).windows(5).position(|bytes| bytes == b"<1:1>");
    let name = names.iter().find(|name| find(name).is_some()).unwrap();
    let file = directory.open(name, Mode::Write).unwrap();
    file.write_at(find(name).unwrap() as u64 + 40_000, &[0]).unwrap();

    let from = |entry| read(&store, Position { ledger: 1, entry }, usize::MAX);
    assert!(from(0).unwrap() == entries[..1] && from(2).unwrap() == entries[2..]);
    let Err(StoreError::Damaged(damage)) = from(1) else { panic!("the damage was not found") };
    assert_eq!(damage.position, Some(Position { ledger: 1, entry: 1 }));
}
