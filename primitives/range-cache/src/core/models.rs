//! Loom models of removal results and weight accounting. They access one page directly, without index
//! lookups.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::Ordering;
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::{Arc, thread};

use super::{Core, Counts, Removed};
use crate::entry::Entry;
use crate::index::Owned;
use crate::page::Reclaimed;
use crate::range::Span;

struct Fixture {
    core: Core<Tracked<()>>,
    page: Owned<Entry<Tracked<()>>>,
}

impl Fixture {
    /// Creates a page with `entries` entries of weights 1, 2, and so on, and one unused reservation.
    fn with(entries: u32) -> Arc<Self> {
        let core = Core::unlimited();
        let page = core.open_page(0);
        (0..entries).for_each(|slot| core.place_one(&page, slot, Tracked::new(()), u64::from(slot) + 1));
        Arc::new(Self { core, page })
    }

    /// Removes the entry in `slot` and returns the reported totals.
    fn remove(&self, slot: u32) -> Removed {
        self.core.remove(&self.page, 1 << slot, &mut Reclaimed::new())
    }

    /// Reads the entry in `slot`.
    fn read(&self, slot: u32) {
        self.core.read(&self.page, 1 << slot, |_, entry| {
            entry.value.get();
        });
    }

    /// Asserts that no entries or weight remain, and that releasing the last reservation unlinks the page.
    fn assert_empty(&self) {
        let weights = (self.core.weight(), self.core.counts.retired.get(), self.core.budget.charged());
        assert_eq!(weights, (0, 0, 0));
        assert_eq!((self.core.len(), self.core.counts.pages.get()), (0, 1));
        let fate = self.page.page.give_back(1);
        self.core.settle(&self.page, fate);
        assert_eq!(self.core.counts.pages.get(), 0);
    }
}

/// This holds even if one removal also reclaims entries that the other retired.
#[test]
fn racing_removals_report_only_their_own_entries() {
    model("racing removals report only their own entries", || {
        let fixture = Fixture::with(2);
        let removers = [0, 1].map(|slot| {
            let fixture = Arc::clone(&fixture);
            thread::spawn(move || {
                assert_eq!(fixture.remove(slot), Removed { entries: 1, weight: u64::from(slot) + 1 });
            })
        });
        // With the reader on this thread, three preemptions suffice for one remover to reclaim both entries.
        fixture.read(1);
        for remover in removers {
            remover.join().unwrap();
        }
        fixture.assert_empty();
    });
}

/// A search or a read starts again if a count has changed, so a late update must not restore an earlier value.
#[test]
fn counts_of_openings_and_truncations_lose_no_update() {
    model("counts of openings and truncations lose no update", || {
        let fixture = Fixture::with(0);
        let update = |fixture: &Fixture| {
            fixture.core.open_page(0);
            fixture.core.remove_range(Span::rest_of_ledger((1, i64::MAX)));
        };

        let other = Arc::clone(&fixture);
        let thread = thread::spawn(move || (update(&other), other));
        update(&fixture);
        thread.join().unwrap();

        // Relaxed (both): the other thread has been joined.
        let Counts { openings, truncations, .. } = &*fixture.core.counts;
        assert_eq!([openings[1].load(Ordering::Relaxed), truncations.load(Ordering::Relaxed)], [3, 2]);
    });
}

/// Otherwise a lookup through a reused leaf could find the page of the other cache.
#[test]
fn caches_that_are_created_at_once_have_different_ids() {
    Model::new("caches have different IDs").few_executions("the race is on two counters").check(|| {
        let budget = Arc::clone(&Core::<()>::unlimited().budget);
        let other = Arc::clone(&budget);
        let thread = thread::spawn(move || Core::<()>::new(other));
        let first = Core::<()>::new(budget);
        let second = thread.join().unwrap();

        assert_ne!(first.id, second.id);
        assert_ne!(first.index.id(), second.index.id());
    });
}
