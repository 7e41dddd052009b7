//! Lets a reader that is falling behind pause the ledger's writes.

use std::fmt;

use folio_sync::Arc;

use super::ManagedCursor;
use crate::managed::{LedgerCore, WriterRequest};

/// Pauses the writes of a managed ledger until dropped. Returned by [`ManagedCursor::pause_writes`].
#[must_use = "writes resume when this is dropped"]
pub struct WritePause {
    ledger: Arc<LedgerCore>,
    /// Identifies the pause by its address.
    id: Arc<()>,
}

impl ManagedCursor {
    /// Stops sending appends to storage until the returned guard is dropped, for at most 50 ms.
    ///
    /// A reader that is falling behind for lack of CPU time can use this to catch up. Appends are still
    /// accepted, and writes in flight still complete. A flush or close waits for the paused appends.
    /// Overlapping pauses share one time limit, which starts with the first.
    ///
    /// The pause starts when the ledger's worker receives the request. It is ignored while at least half of
    /// [`max_queued`](crate::LedgerOptions::max_queued) appends are waiting, or if its timer cannot be set.
    pub fn pause_writes(&self) -> WritePause {
        let id = Arc::new(());
        self.ledger.send_request(WriterRequest::Pause(Arc::clone(&id)));
        WritePause { ledger: Arc::clone(&self.ledger), id }
    }
}

impl Drop for WritePause {
    fn drop(&mut self) {
        self.ledger.send_request(WriterRequest::EndPause(Arc::clone(&self.id)));
    }
}

impl fmt::Debug for WritePause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WritePause").field("ledger", &self.ledger.name).finish_non_exhaustive()
    }
}
