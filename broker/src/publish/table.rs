//! A copy-on-write table of producers.
//!
//! An in-flight message refers to its producer by index, which avoids reference counting per message. A
//! producer is inserted before it can publish, and removed only once it is closed and has nothing in flight.
//! A snapshot taken when messages complete therefore contains all of their producers.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use super::ProducerState;
use crate::util::StdArc;

/// Number of slots in a page, which is copied if one of its slots changes while a snapshot has it.
const PAGE_LEN: usize = 32;

type Page = StdArc<Vec<Option<Arc<ProducerState>>>>;

#[derive(Clone, Default)]
struct Slots {
    pages: Vec<Page>,
    /// The number of slots that have ever been used.
    len: u32,
    /// The indexes below `len` that have no producer.
    vacant: Vec<u32>,
}

impl Slots {
    /// Returns the slot `index`, which must be at most `len`.
    fn slot_mut(&mut self, index: u32) -> &mut Option<Arc<ProducerState>> {
        let page_index = index as usize / PAGE_LEN;
        if page_index == self.pages.len() {
            self.pages.push(Page::default());
        }

        let page = StdArc::make_mut(&mut self.pages[page_index]);
        if index == self.len {
            self.len += 1;
            page.push(None);
        }
        &mut page[index as usize % PAGE_LEN]
    }
}

/// An immutable snapshot of a [`ProducerTable`].
#[derive(Clone, Default)]
pub(super) struct TableSnapshot(Option<StdArc<Slots>>);

impl TableSnapshot {
    #[inline]
    pub(super) fn producer(&self, index: u32) -> Option<&Arc<ProducerState>> {
        let index = index as usize;
        self.0.as_ref()?.pages.get(index / PAGE_LEN)?.get(index % PAGE_LEN)?.as_ref()
    }
}

/// The producers of a topic, by index. The lock is held only to take a snapshot or change a slot.
#[derive(Clone, Default)]
pub(crate) struct ProducerTable(Arc<Mutex<TableSnapshot>>);

impl ProducerTable {
    pub(super) fn snapshot(&self) -> TableSnapshot {
        self.0.lock().clone()
    }

    /// Inserts the producer that `create` makes with an unused index. `create` runs under the lock.
    pub(super) fn insert(&self, create: impl FnOnce(u32) -> ProducerState) -> Arc<ProducerState> {
        let mut current = self.0.lock();
        let slots = StdArc::make_mut(current.0.get_or_insert_default());

        let index = slots.vacant.pop().unwrap_or(slots.len);
        Arc::clone(slots.slot_mut(index).insert(Arc::new(create(index))))
    }

    /// Removes `producer`. Must not be called under a lock, because it may drop the producer.
    pub(super) fn remove(&self, producer: &Arc<ProducerState>) {
        let mut current = self.0.lock();
        if !current.producer(producer.index).is_some_and(|found| Arc::ptr_eq(found, producer)) {
            return;
        }

        let slots = StdArc::make_mut(current.0.get_or_insert_default());
        let removed = slots.slot_mut(producer.index).take();
        slots.vacant.push(producer.index);
        if slots.vacant.len() == slots.len as usize {
            current.0 = None;
        }

        drop(current);
        contained(|| drop(removed));
    }
}
