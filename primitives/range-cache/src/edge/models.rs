//! Loom models of a search that misses a removed entry, and must then see the insert before the removal.
//!
//! The writers hold their pages, as inserters do, so no lookup orders them with the search.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::model;
use folio_sync::thread::JoinHandle;
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use crate::budget::Budget;
use crate::core::Core;
use crate::entry::Entry;
use crate::eviction::EvictionOptions;
use crate::index::{Direction, Owned, PageKey};
use crate::page::Reclaimed;

/// The number of the last page in the first leaf.
const END_OF_LEAF: i64 = 3;

/// A log with one entry in the page `old`, which the empty page `new` follows.
struct Log {
    core: Core<()>,
    old: Owned<Entry<()>>,
    new: Owned<Entry<()>>,
}

impl Log {
    /// Creates the log in page `number`, which also gets `unused` reservations.
    fn in_page(number: i64, unused: u32) -> Arc<Self> {
        let core = Core::new(Arc::new(Budget::new::<()>(&EvictionOptions::default())));
        let old = core.open(PageKey { ledger: 1, number }, 1 + unused);
        let new = core.open(PageKey { ledger: 1, number: number + 1 }, 1);
        insert(&old);
        Arc::new(Self { core, old, new })
    }

    /// Inserts into the new page, and then empties the old one.
    fn advance(&self) {
        insert(&self.new);
        assert_eq!(self.core.remove(&self.old, 1, &mut Reclaimed::new()).entries, 1);
    }

    fn assert_found(&self) {
        assert!(self.core.edge(Direction::Ascending).is_some(), "the log is never empty");
    }
}

fn insert(linked: &Owned<Entry<()>>) {
    assert!(linked.page.insert(0, Entry::new((), 0, 0, Instant::ORIGIN)).is_ok());
}

/// Runs `body` on a new thread. The thread returns its handle, because dropping it would synchronize.
fn spawn(log: &Arc<Log>, body: fn(&Log)) -> JoinHandle<Arc<Log>> {
    let log = Arc::clone(log);
    thread::spawn(move || {
        body(&log);
        log
    })
}

#[test]
fn search_that_misses_a_leaf_sees_the_next_entry() {
    model("search that misses a leaf", || {
        let log = Log::in_page(END_OF_LEAF, 0);
        let reader = spawn(&log, Log::assert_found);
        log.advance();
        reader.join().unwrap();
    });
}

/// The thread that releases the last reservation unlinks the page, and must pass on the other's removal.
#[test]
fn search_that_misses_a_page_sees_what_preceded_all_its_removals() {
    model("search that misses a page", || {
        let log = Log::in_page(0, 1);
        let leaver = spawn(&log, |log| log.core.settle(&log.old, log.old.page.give_back(1)));
        let reader = spawn(&log, Log::assert_found);
        log.advance();
        leaver.join().unwrap();
        reader.join().unwrap();
    });
}
