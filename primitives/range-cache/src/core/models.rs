//! Loom models of removal results and weight accounting. They access one page directly, without index
//! lookups.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::{Tracked, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use super::{Core, Removed};
use crate::budget::Budget;
use crate::entry::Entry;
use crate::eviction::EvictionOptions;
use crate::index::{Owned, PageKey};
use crate::page::Reclaimed;

struct Fixture {
    core: Core<Tracked<()>>,
    page: Owned<Entry<Tracked<()>>>,
}

impl Fixture {
    /// Creates a page with `entries` entries of weights 1, 2, and so on, and one unused reservation.
    fn with(entries: u32) -> Arc<Self> {
        let core = Core::new(Arc::new(Budget::new::<()>(&EvictionOptions::default())));
        let page = core.open(PageKey { ledger: 1, number: 0 }, entries + 1);
        let mut credit = core.charge(1 << 10, 0).unwrap();
        for slot in 0..entries {
            let weight = u64::from(slot) + 1;
            let entry = Entry::new(Tracked::new(()), weight, 0, Instant::ORIGIN);
            assert!(page.page.insert(slot, entry).is_ok());
            credit -= weight;
        }
        core.discharge(credit);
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
        let weights = (self.core.weight(), self.core.retired_weight(), self.core.budget.charged());
        assert_eq!(weights, (0, 0, 0));
        assert_eq!((self.core.len(), self.core.pages()), (0, 1));
        let fate = self.page.page.give_back(1);
        self.core.settle(&self.page, fate);
        assert_eq!(self.core.pages(), 0);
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
