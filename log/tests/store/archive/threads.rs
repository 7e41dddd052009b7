//! Archiving on a background thread, beside readers and a writer.

use std::sync::atomic::{AtomicI64, Ordering};

use folio_log::storage::conformance::ask;
use folio_log::storage::layer::SimDirectory;
use folio_log::storage::{Durability, FileOptions, LogStorage, Seed};

use super::{files, messages, with_segments};
use crate::support::{create, delete, last, open, read};

#[test]
fn readers_follow_entries_while_they_are_sorted_merged_and_evicted() {
    let directory = SimDirectory::new();
    let options = FileOptions { durability: Durability::Memory, max_open_files: 4, ..with_segments(32) };
    let store = open(&directory, options);
    let written = AtomicI64::new(0);

    let write = || {
        for ledger in 0..1_200 {
            create(&store, ledger);
            ask(|done| store.append(messages(ledger, 0..2), done)).wait().unwrap();
            ask(|done| store.close(ledger, 1, done)).wait().unwrap();
            if ledger >= 300 && ledger % 3 != 0 {
                delete(&store, ledger - 300);
            }
            written.store(ledger + 1, Ordering::Release);
        }
    };

    std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let mut seed = Seed::new(1);
        while !writer.is_finished() {
            let Ok(count @ 1..) = u64::try_from(written.load(Ordering::Acquire)) else { continue };
            let ledger = seed.below(count).cast_signed() / 3 * 3;
            assert_eq!(read(&store, ledger, 0), Ok(messages(ledger, 0..2).entries));
            assert_eq!(last(&store, ledger), 1);
            assert!(
                ask(|done| store.list("g", done)).wait().unwrap().iter().any(|info| info.ledger == ledger)
            );
        }
        writer.join().unwrap();
    });
    assert!(!files(&directory, "sorted-").is_empty());
}
