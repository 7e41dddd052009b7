//! Applies the [`WritePause`](crate::WritePause)s that readers request.

use std::time::Duration;

use folio_sync::Arc;
use folio_sync::timers::TimerId;
use folio_turn::Turn;

use super::LedgerWriter;

/// The maximum time for which writes are paused without interruption.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The pauses in effect, and the timer that ends them all.
pub(super) struct Pauses {
    ids: Vec<Arc<()>>,
    timer: TimerId,
    /// Distinguishes this timer's handler from that of an earlier one, which was cancelled.
    request_id: u64,
}

impl LedgerWriter {
    /// Returns `true` if a reader has paused writes and the queue has room for more appends.
    pub(super) fn is_paused(&self, unsent_entries: usize) -> bool {
        self.pauses.is_some() && unsent_entries < self.options.max_queued / 2
    }

    pub(crate) fn start_pause(&mut self, turn: &Turn<Self>, id: Arc<()>) {
        if let Some(pauses) = &mut self.pauses {
            pauses.ids.push(id);
            return;
        }

        let request_id = self.next_request_id();
        let timer = self.set_delay(turn, MAX_PAUSE, move |writer| {
            writer.pauses.take_if(|pauses| pauses.request_id == request_id);
        });
        self.pauses = timer.map(|timer| Box::new(Pauses { ids: vec![id], timer, request_id }));
    }

    pub(crate) fn end_pause(&mut self, id: &Arc<()>) {
        let Some(pauses) = &mut self.pauses else { return };
        pauses.ids.retain(|other| !Arc::ptr_eq(other, id));
        if pauses.ids.is_empty() {
            let mut timer = self.pauses.take().map(|pauses| pauses.timer);
            self.cancel_timer(&mut timer);
        }
    }
}
