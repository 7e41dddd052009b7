//! Adapters for the peer maps, which store one `Arc<Entry>` per position.
//!
//! Unordered maps read a range by looking up every position in it. Each hash map uses its default hash
//! function. `quick_cache` has enough capacity that it never evicts on its own.

use std::collections::BTreeMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crossbeam_skiplist::SkipMap;
use dashmap::DashMap;
use quick_cache::UnitWeighter;

use super::entry::{Entry, Position, Run};

pub(super) type Hasher = BuildHasherDefault<DefaultHasher>;

/// A concurrent map from positions to entries.
///
/// The benchmarks never insert at an occupied position, so `insert` need not check for one.
pub(super) trait Map: Send + Sync + 'static {
    fn new() -> Self;

    fn insert(&self, position: Position, entry: Arc<Entry>);

    fn get(&self, position: Position) -> Option<Arc<Entry>>;

    fn remove(&self, position: Position) -> Option<Arc<Entry>>;

    /// Visits the entries of a run, in order.
    #[inline]
    fn visit_run(&self, run: Run, mut visit: impl FnMut(Position, &Arc<Entry>)) {
        for position in run.positions() {
            if let Some(entry) = self.get(position) {
                visit(position, &entry);
            }
        }
    }

    /// Removes the entries of a run.
    #[inline]
    fn remove_run(&self, run: Run, mut removed: impl FnMut(&Entry)) {
        for position in run.positions() {
            if let Some(entry) = self.remove(position) {
                removed(&entry);
            }
        }
    }
}

/// A lock-free ordered map with one node per entry.
impl Map for SkipMap<Position, Arc<Entry>> {
    fn new() -> Self {
        Self::new()
    }

    #[inline]
    fn insert(&self, position: Position, entry: Arc<Entry>) {
        self.insert(position, entry);
    }

    #[inline]
    fn get(&self, position: Position) -> Option<Arc<Entry>> {
        self.get(&position).map(|found| Arc::clone(found.value()))
    }

    #[inline]
    fn remove(&self, position: Position) -> Option<Arc<Entry>> {
        self.remove(&position).map(|found| Arc::clone(found.value()))
    }

    #[inline]
    fn visit_run(&self, run: Run, mut visit: impl FnMut(Position, &Arc<Entry>)) {
        for found in self.range(run.range()) {
            visit(*found.key(), found.value());
        }
    }

    #[inline]
    fn remove_run(&self, run: Run, mut removed: impl FnMut(&Entry)) {
        for found in self.range(run.range()) {
            if found.remove() {
                removed(found.value());
            }
        }
    }
}

/// A `BTreeMap` protected by an `RwLock`.
#[derive(Debug, Default)]
pub(super) struct Locked(RwLock<BTreeMap<Position, Arc<Entry>>>);

impl Locked {
    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Position, Arc<Entry>>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<Position, Arc<Entry>>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Map for Locked {
    fn new() -> Self {
        Self::default()
    }

    #[inline]
    fn insert(&self, position: Position, entry: Arc<Entry>) {
        self.write().insert(position, entry);
    }

    #[inline]
    fn get(&self, position: Position) -> Option<Arc<Entry>> {
        self.read().get(&position).cloned()
    }

    #[inline]
    fn remove(&self, position: Position) -> Option<Arc<Entry>> {
        self.write().remove(&position)
    }

    #[inline]
    fn visit_run(&self, run: Run, mut visit: impl FnMut(Position, &Arc<Entry>)) {
        for (position, entry) in self.read().range(run.range()) {
            visit(*position, entry);
        }
    }

    /// Pops from the front first: the run is nearly always a prefix of the map, which needs no search.
    #[inline]
    fn remove_run(&self, run: Run, mut removed: impl FnMut(&Entry)) {
        let mut map = self.write();
        while let Some(first) = map.first_entry().filter(|first| run.range().contains(first.key())) {
            removed(&first.remove());
        }
        let rest: Vec<Position> = map.range(run.range()).map(|(position, _)| *position).collect();
        for entry in rest.iter().filter_map(|position| map.remove(position)) {
            removed(&entry);
        }
    }
}

impl Map for DashMap<Position, Arc<Entry>, Hasher> {
    fn new() -> Self {
        Self::default()
    }

    #[inline]
    fn insert(&self, position: Position, entry: Arc<Entry>) {
        self.insert(position, entry);
    }

    #[inline]
    fn get(&self, position: Position) -> Option<Arc<Entry>> {
        self.get(&position).map(|found| Arc::clone(&found))
    }

    #[inline]
    fn remove(&self, position: Position) -> Option<Arc<Entry>> {
        self.remove(&position).map(|(_, entry)| entry)
    }
}

/// An S3-FIFO cache whose capacity is never reached.
pub(super) struct QuickCache(quick_cache::sync::Cache<Position, Arc<Entry>>);

impl Map for QuickCache {
    fn new() -> Self {
        const UNREACHED: u64 = 1 << 32;
        Self(quick_cache::sync::Cache::with_weighter(1_000, UNREACHED, UnitWeighter))
    }

    #[inline]
    fn insert(&self, position: Position, entry: Arc<Entry>) {
        self.0.insert(position, entry);
    }

    #[inline]
    fn get(&self, position: Position) -> Option<Arc<Entry>> {
        self.0.get(&position)
    }

    #[inline]
    fn remove(&self, position: Position) -> Option<Arc<Entry>> {
        self.0.remove(&position).map(|(_, entry)| entry)
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::empty;
    use super::*;

    fn check_order_and_removal<M: Map>() {
        let map = M::new();
        let put = |position| map.insert(position, Arc::new(Entry::new(position, empty())));
        (0..300).for_each(|id| put((1, id)));
        (0..10).for_each(|id| put((2, id)));
        let seen = |first, count| {
            let mut seen = Vec::new();
            map.visit_run(Run { first, count }, |position, entry| {
                assert_eq!(position, entry.position());
                seen.push(position.1);
            });
            seen
        };
        assert_eq!(seen((1, 0), 300), (0..300).collect::<Vec<_>>());

        let mut removed = Vec::new();
        map.remove_run(Run { first: (1, 0), count: 100 }, |entry| removed.push(entry.position()));
        map.remove_run(Run { first: (1, 150), count: 50 }, |entry| removed.push(entry.position()));
        removed.sort_unstable();
        assert!(removed.into_iter().eq((0..100).chain(150..200).map(|id| (1, id))));
        assert!(map.remove((2, 3)).is_some() && map.remove((2, 3)).is_none());

        assert_eq!(seen((1, 90), 70), (100..150).collect::<Vec<_>>());
        assert_eq!(seen((2, 0), 10), [0, 1, 2, 4, 5, 6, 7, 8, 9]);
        assert!(map.get((1, 99)).is_none() && map.get((2, 3)).is_none());
        assert_eq!(map.get((1, 200)).map(|entry| entry.position()), Some((1, 200)));
    }

    #[test]
    fn every_map_visits_in_order_and_removes_exact_ranges() {
        check_order_and_removal::<SkipMap<Position, Arc<Entry>>>();
        check_order_and_removal::<Locked>();
        check_order_and_removal::<DashMap<Position, Arc<Entry>, Hasher>>();
        check_order_and_removal::<QuickCache>();
    }
}
