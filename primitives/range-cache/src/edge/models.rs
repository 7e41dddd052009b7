//! Loom models of a search that misses a removed entry, and must then see the insert before the removal.
//!
//! The writers hold their pages, as inserters do, so no lookup orders them with the search.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::model;
use folio_sync::thread::JoinHandle;
use folio_sync::{Arc, thread};

use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Direction, Owned};
use crate::page::Reclaimed;
use crate::range::Span;

/// The number of the last page in the first leaf.
const END_OF_LEAF: i64 = 3;

/// A log with one entry in the page `old`, which the empty page `new` follows.
struct Log {
    core: Core<()>,
    old: Owned<Entry<()>>,
    new: Owned<Entry<()>>,
}

impl Log {
    /// Creates the log in page `number`. If that `is_held`, it has one more reservation.
    fn in_page(number: i64, is_held: bool) -> Arc<Self> {
        let core = Core::unlimited();
        let [old, new] = [number, number + 1].map(|number| core.open_page(number));
        core.place_one(&old, 0, (), 0);
        if !is_held {
            core.leave(&old);
        }
        Arc::new(Self { core, old, new })
    }

    /// Inserts into the new page, and then empties the old one.
    fn advance(&self) {
        self.core.place_one(&self.new, 0, (), 0);
        assert_eq!(self.core.remove(&self.old, 1, &mut Reclaimed::new()).entries, 1);
    }

    fn assert_found(&self) {
        assert!(self.core.edge(Span::ALL, Direction::Ascending).is_some(), "the log is never empty");
    }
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
        let log = Log::in_page(END_OF_LEAF, false);
        let reader = spawn(&log, Log::assert_found);
        log.advance();
        reader.join().unwrap();
    });
}

/// The thread that releases the last reservation unlinks the page, and must pass on the other's removal.
#[test]
fn search_that_misses_a_page_sees_what_preceded_all_its_removals() {
    model("search that misses a page", || {
        let log = Log::in_page(0, true);
        let leaver = spawn(&log, |log| log.core.settle(&log.old, log.old.page.give_back(1)));
        let reader = spawn(&log, Log::assert_found);
        log.advance();
        leaver.join().unwrap();
        reader.join().unwrap();
    });
}
