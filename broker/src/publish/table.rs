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
        self.0.as_ref().map_or(&[], |rows| rows)
    }

    #[inline]
    pub(super) fn producer(&self, seat: u32) -> Option<&Arc<ProducerState>> {
        let seat = seat as usize;
        self.pages().get(seat / PAGE_LEN)?.get(seat % PAGE_LEN)?.as_ref()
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
        let look = self.snapshot();
        (0..=u32::MAX).find(|seat| look.producer(*seat).is_none()).unwrap_or(u32::MAX)
    }

    pub(super) fn insert(&self, producer: &Arc<ProducerState>) {
        self.set(producer.index, Some(Arc::clone(producer)));
    }

    /// Removes `producer`. Must not be called under a lock, because it may drop the producer.
    pub(super) fn remove(&self, producer: &ProducerState) {
        self.set(producer.index, None);
    }

    fn set(&self, seat: u32, producer: Option<Arc<ProducerState>>) {
        let at = seat as usize;
        let mut now = self.0.lock();
        let mut rows = now.pages().to_vec();
        if rows.len() <= at / PAGE_LEN {
            rows.resize_with(at / PAGE_LEN + 1, Page::default);
        }
        let mut row = (*rows[at / PAGE_LEN]).clone();
        if row.len() <= at % PAGE_LEN {
            row.resize_with(at % PAGE_LEN + 1, || None);
        }
        row[at % PAGE_LEN] = producer;
        rows[at / PAGE_LEN] = Arc::new(row);
        // An empty table frees all of its pages.
        let is_used = rows.iter().any(|row| row.iter().any(Option::is_some));
        let before = std::mem::replace(&mut *now, TableSnapshot(is_used.then(|| Arc::new(rows))));
        drop(now);
        contained(|| drop(before));
    }
}
