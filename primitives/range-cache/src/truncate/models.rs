//! A loom model of the truncation counts, where no other word orders a truncation with a read.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::test_util::model;
use folio_sync::{Arc, thread};

use crate::core::Core;
use crate::entry::Entry;
use crate::index::Owned;
use crate::page::Reclaimed;
use crate::range::Span;
use crate::size::{MOST_COUNTED, PAGE_SLOTS};

const LAST_SLOT: u32 = PAGE_SLOTS - 1;

/// A log whose only entry is the last of the page `low`. A value is the term that wrote it.
struct Log {
    core: Core<u8>,
    low: Owned<Entry<u8>>,
    high: Owned<Entry<u8>>,
    /// Delays the read until the log has been rewritten, which keeps the model small. It orders nothing.
    is_rewritten: AtomicBool,
}

/// A truncation does not touch the pins of a page whose entry another thread is removing. If the page's
/// reader count is full, it does not leave through the page word either.
#[test]
fn read_that_counts_a_truncation_misses_the_entries_before_it() {
    model("read that counts a truncation", || {
        let core = Core::unlimited();
        let [low, high] = [0, 1].map(|number| core.open_page(number));
        core.place_one(&low, LAST_SLOT, 1, 0);
        let from = low.key.position(LAST_SLOT);
        let log = Arc::new(Log { core, low, high, is_rewritten: AtomicBool::new(false) });
        let _readers: Vec<_> = (0..MOST_COUNTED).map(|_| log.core.index.find(log.low.key)).collect();

        let other = Arc::clone(&log);
        let writer = thread::spawn(move || {
            other.core.remove_range(Span::rest_of_ledger(from));
            other.core.place_one(&other.high, 0, 2, 0);
            // Relaxed: see `is_rewritten`.
            other.is_rewritten.store(true, Ordering::Relaxed);
            other
        });
        let other = Arc::clone(&log);
        let reader = thread::spawn(move || {
            // Relaxed: see `is_rewritten`.
            if other.is_rewritten.load(Ordering::Relaxed) {
                let terms = other.core.collect_contiguous(from, 2, |entry| entry.value);
                assert_ne!(terms, [1, 2], "the read joins two logs");
            }
            other
        });
        log.core.remove(&log.low, 1 << LAST_SLOT, &mut Reclaimed::new());
        writer.join().unwrap();
        reader.join().unwrap();
    });
}
