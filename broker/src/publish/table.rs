//! Producers by number: what a message on its way says of its producer, so that nobody counts references for each message.
//!
//! A producer *sits* before it can publish, and *stands up* when nothing of it is on its way any more, nor ever will be. So whoever is to tell of messages finds all of their producers in a look that it takes then.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use super::ProducerState;

/// How many seats are copied when one of them changes.
const PAGE_LEN: usize = 32;

type Page = Arc<Vec<Option<Arc<ProducerState>>>>;

/// Who sits at some moment.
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

/// The seats of a topic's producers. The lock is held for a look, or to change a row.
#[derive(Clone, Default)]
pub(crate) struct ProducerTable(Arc<Mutex<TableSnapshot>>);

impl ProducerTable {
    pub(super) fn snapshot(&self) -> TableSnapshot {
        self.0.lock().clone()
    }

    /// The first seat that is nobody's, for a producer that sits down next: one at a time.
    pub(super) fn free_index(&self) -> u32 {
        let look = self.snapshot();
        (0..=u32::MAX).find(|seat| look.producer(*seat).is_none()).unwrap_or(u32::MAX)
    }

    pub(super) fn insert(&self, producer: &Arc<ProducerState>) {
        self.set(producer.index, Some(Arc::clone(producer)));
    }

    /// Not under a lock: the producer may go with that.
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
        // Nothing is kept where nobody sits.
        let is_used = rows.iter().any(|row| row.iter().any(Option::is_some));
        let before = std::mem::replace(&mut *now, TableSnapshot(is_used.then(|| Arc::new(rows))));
        drop(now);
        contained(|| drop(before));
    }
}
