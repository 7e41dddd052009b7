//! A copy-on-write table of producers.
//!
//! An in-flight message refers to its producer by index, which avoids reference counting per message. A
//! producer is inserted before it can publish, and removed only once it is closed and has nothing in flight.
//! A snapshot taken when messages complete therefore contains all of their producers.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use super::ProducerState;

/// Number of slots in a page, which is copied whenever one of its slots changes.
const PAGE_LEN: usize = 32;

type Page = Arc<Vec<Option<Arc<ProducerState>>>>;

/// An immutable snapshot of a [`ProducerTable`].
#[derive(Clone, Default)]
pub(super) struct TableSnapshot(Option<Arc<Vec<Page>>>);

impl TableSnapshot {
    fn pages(&self) -> &[Page] {
        self.0.as_ref().map_or(&[], |pages| pages)
    }

    #[inline]
    pub(super) fn producer(&self, index: u32) -> Option<&Arc<ProducerState>> {
        let index = index as usize;
        self.pages().get(index / PAGE_LEN)?.get(index % PAGE_LEN)?.as_ref()
    }
}

/// The producers of a topic, by index. The lock is held only to take a snapshot or replace a page.
#[derive(Clone, Default)]
pub(crate) struct ProducerTable(Arc<Mutex<TableSnapshot>>);

impl ProducerTable {
    pub(super) fn snapshot(&self) -> TableSnapshot {
        self.0.lock().clone()
    }

    /// Returns the lowest unused index, without reserving it. The caller must serialize insertions.
    pub(super) fn free_index(&self) -> u32 {
        let snapshot = self.snapshot();
        (0..=u32::MAX).find(|index| snapshot.producer(*index).is_none()).unwrap_or(u32::MAX)
    }

    pub(super) fn insert(&self, producer: &Arc<ProducerState>) {
        self.set(producer.index, Some(Arc::clone(producer)));
    }

    /// Removes `producer`. Must not be called under a lock, because it may drop the producer.
    pub(super) fn remove(&self, producer: &ProducerState) {
        self.set(producer.index, None);
    }

    fn set(&self, index: u32, producer: Option<Arc<ProducerState>>) {
        let slot = index as usize;
        let mut current = self.0.lock();
        let mut pages = current.pages().to_vec();
        if pages.len() <= slot / PAGE_LEN {
            pages.resize_with(slot / PAGE_LEN + 1, Page::default);
        }
        let mut page = (*pages[slot / PAGE_LEN]).clone();
        if page.len() <= slot % PAGE_LEN {
            page.resize_with(slot % PAGE_LEN + 1, || None);
        }
        page[slot % PAGE_LEN] = producer;
        pages[slot / PAGE_LEN] = Arc::new(page);
        // An empty table frees all of its pages.
        let is_used = pages.iter().any(|page| page.iter().any(Option::is_some));
        let previous = std::mem::replace(&mut *current, TableSnapshot(is_used.then(|| Arc::new(pages))));
        drop(current);
        contained(|| drop(previous));
    }
}
