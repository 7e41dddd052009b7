//! Holds the entry cache of a managed ledger, which exists only while it is in use.
//!
//! Even an empty cache takes several kilobytes, and its inserter retains a page and some of the budget. A broker can
//! have many idle managed ledgers.
//!
//! A read that is in flight keeps a released cache alive. The cursors forget that cache before the writer does anything
//! else, so it needs no invalidation.

use bytes::Bytes;
use folio_cache::EntryCache;
use folio_sync::{Mutex, OnceLock};

#[cfg(not(tsan))]
#[allow(clippy::disallowed_types, reason = "the count protects no data that loom's models check")]
pub(crate) type SharedCache = std::sync::Arc<EntryCache<Bytes>>;

// ThreadSanitizer does not see the fence in the last drop of a standard `Arc`.
#[cfg(tsan)]
pub(crate) type SharedCache = folio_sync::Arc<EntryCache<Bytes>>;

#[derive(Default)]
struct State {
    cache: Option<SharedCache>,
    /// The entries that the released caches have read from the store.
    earlier_storage_entries: u64,
    /// The entries that the released caches have served themselves.
    earlier_entries_hit: u64,
    /// The activity that the last call to `is_idle` was given.
    last_activity: Option<u64>,
    /// Whether the cache is never released.
    is_pinned: bool,
}

#[derive(Default)]
struct Inner {
    /// Lock order: a cursor's reader, then this.
    state: Mutex<State>,
    /// The same cache as in `state`, once a reference to it has been lent out.
    pinned: OnceLock<SharedCache>,
}

/// Allocates nothing until the first cache is created.
#[derive(Default)]
pub(crate) struct CacheSlot(OnceLock<Box<Inner>>);

impl CacheSlot {
    /// Returns the cache if it exists.
    pub(crate) fn get(&self) -> Option<SharedCache> {
        let inner = self.0.get()?;
        inner.pinned.get().cloned().or_else(|| inner.state.lock().cache.clone())
    }

    pub(crate) fn get_or_create(&self, create: impl FnOnce() -> EntryCache<Bytes>) -> SharedCache {
        let inner = self.0.get_or_init(Box::default);
        if let Some(cache) = inner.pinned.get() {
            return cache.clone();
        }

        inner.state.lock().cache.get_or_insert_with(|| create().into()).clone()
    }

    /// Returns the cache, and retains it from now on.
    pub(crate) fn pin(&self, create: impl FnOnce() -> EntryCache<Bytes>) -> &EntryCache<Bytes> {
        let inner = self.0.get_or_init(Box::default);
        inner.pinned.get_or_init(|| {
            let mut state = inner.state.lock();
            state.is_pinned = true;
            state.cache.get_or_insert_with(|| create().into()).clone()
        })
    }

    /// Returns the number of entries that were read from the store. It never decreases.
    pub(crate) fn storage_entries(&self) -> u64 {
        let Some(inner) = self.0.get() else { return 0 };
        let state = inner.state.lock();
        let current = state.cache.as_ref().map_or(0, |cache| cache.snapshot().storage_entries);
        state.earlier_storage_entries + current
    }

    /// Returns the number of entries that were read from the cache. It never decreases.
    pub(crate) fn entries_hit(&self) -> u64 {
        let Some(inner) = self.0.get() else { return 0 };
        let state = inner.state.lock();
        let current = state.cache.as_ref().map_or(0, |cache| cache.snapshot().entries_hit);
        state.earlier_entries_hit + current
    }

    /// Returns `true` if there is a cache to release, and the previous call had the same `activity`.
    pub(crate) fn is_idle(&self, activity: u64) -> bool {
        let Some(inner) = self.0.get() else { return false };
        let mut state = inner.state.lock();
        let previous = state.last_activity.replace(activity);
        previous == Some(activity) && state.cache.is_some() && !state.is_pinned
    }

    /// Removes the cache, unless it has entries or is pinned. The caller drops it, outside the lock.
    pub(crate) fn take_if_empty(&self) -> Option<SharedCache> {
        let mut state = self.0.get()?.state.lock();
        let is_pinned = state.is_pinned;
        let cache = state.cache.take_if(|cache| !is_pinned && cache.range_cache().is_empty())?;

        let counts = cache.snapshot();
        state.earlier_storage_entries += counts.storage_entries;
        state.earlier_entries_hit += counts.entries_hit;
        Some(cache)
    }
}
