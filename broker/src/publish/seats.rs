//! Producers by number: what a message on its way says of its producer, so that nobody counts references for each message.
//!
//! A producer *sits* before it can publish, and *stands up* when nothing of it is on its way any more, nor ever will be. So whoever is to tell of messages finds all of their producers in a look that it takes then.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use super::Core;

/// How many seats are copied when one of them changes.
const ROW: usize = 32;

type Row = Arc<Vec<Option<Arc<Core>>>>;

/// Who sits at some moment.
#[derive(Clone, Default)]
pub(super) struct Look(Option<Arc<Vec<Row>>>);

impl Look {
    fn rows(&self) -> &[Row] {
        self.0.as_ref().map_or(&[], |rows| rows)
    }

    #[inline]
    pub(super) fn producer(&self, seat: u32) -> Option<&Arc<Core>> {
        let seat = seat as usize;
        self.rows().get(seat / ROW)?.get(seat % ROW)?.as_ref()
    }
}

/// The seats of a topic's producers. The lock is held for a look, or to change a row.
#[derive(Clone, Default)]
pub(crate) struct Seats(Arc<Mutex<Look>>);

impl Seats {
    pub(super) fn look(&self) -> Look {
        self.0.lock().clone()
    }

    /// The first seat that is nobody's, for a producer that sits down next: one at a time.
    pub(super) fn find(&self) -> u32 {
        let look = self.look();
        (0..=u32::MAX).find(|seat| look.producer(*seat).is_none()).unwrap_or(u32::MAX)
    }

    pub(super) fn sit(&self, producer: &Arc<Core>) {
        self.change(producer.seat, Some(Arc::clone(producer)));
    }

    /// Not under a lock: the producer may go with that.
    pub(super) fn stand_up(&self, producer: &Core) {
        self.change(producer.seat, None);
    }

    fn change(&self, seat: u32, producer: Option<Arc<Core>>) {
        let at = seat as usize;
        let mut now = self.0.lock();
        let mut rows = now.rows().to_vec();
        if rows.len() <= at / ROW {
            rows.resize_with(at / ROW + 1, Row::default);
        }
        let mut row = (*rows[at / ROW]).clone();
        if row.len() <= at % ROW {
            row.resize_with(at % ROW + 1, || None);
        }
        row[at % ROW] = producer;
        rows[at / ROW] = Arc::new(row);
        // Nothing is kept where nobody sits.
        let is_used = rows.iter().any(|row| row.iter().any(Option::is_some));
        let before = std::mem::replace(&mut *now, Look(is_used.then(|| Arc::new(rows))));
        drop(now);
        contained(|| drop(before));
    }
}
