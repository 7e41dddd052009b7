//! What the loom models of several modules need to set up a cache step by step.

use folio_sync::Arc;
use folio_sync::time::Instant;

use crate::budget::Budget;
use crate::core::Core;
use crate::entry::Entry;
use crate::eviction::EvictionOptions;
use crate::index::{Linked, Owned};
use crate::page::Single;
use crate::range::PageKey;

/// Returns the key of page `number` in ledger 1.
pub(crate) fn key(number: i64) -> PageKey {
    PageKey { ledger: 1, number }
}

impl<V> Core<V> {
    /// Creates a cache with a shared budget that has no limit.
    pub(crate) fn unlimited() -> Self {
        Self::new(Arc::new(Budget::shared::<V>(&EvictionOptions::default())))
    }

    /// Opens page `number` of ledger 1, as an inserter does.
    pub(crate) fn open_page(&self, number: i64) -> Owned<Entry<V>> {
        let mut held = None;
        self.hold_to_insert(&mut held, key(number));
        held.expect("the page is held").linked
    }

    /// Charges and places an entry in a page that the caller has opened, without evicting.
    pub(crate) fn place_one(&self, page: &Linked<Entry<V>>, slot: u32, value: V, weight: u64) {
        assert!(weight == 0 || self.charge(weight).is_ok());
        let mut entry = Single::new(slot, Entry::new(value, weight, 0, Instant::ORIGIN));
        assert!(self.place(page, &mut entry, &mut 0).is_empty());
    }
}
