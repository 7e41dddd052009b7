//! The callbacks that complete a read.

use std::time::Duration;

use folio_sync::timers::TimerId;
use folio_sync::{Arc, Job, Mutex};

use crate::entry::Entry;
use crate::error::ReadError;
use crate::managed::LedgerCore;

/// The completion callback of a read, with or without a timeout.
pub(super) trait ReadCompletion: Send + 'static {
    /// Whether the read continues into the next ledger when it reaches the end of one.
    const CROSSES_LEDGERS: bool;
    /// Whether the read advances the read position.
    const ADVANCES: bool = true;

    /// Reserves the callback for this read. Returns `false` if the read has already timed out.
    ///
    /// Runs under the reader lock.
    fn claim(&mut self) -> bool;

    /// Returns the callback, or `None` if the read has already timed out.
    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static>;
}

pub(super) struct DirectCallback<F>(pub(super) F);

impl<F: FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> ReadCompletion for DirectCallback<F> {
    const CROSSES_LEDGERS: bool = true;

    #[inline]
    fn claim(&mut self) -> bool {
        true
    }

    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> {
        Some(self.0)
    }
}

/// The callback of a read whose receiver advances the read position.
pub(super) struct Peek<A>(pub(super) A);

impl<A: ReadCompletion> ReadCompletion for Peek<A> {
    // The part in the next ledger would start at the read position.
    const CROSSES_LEDGERS: bool = false;
    const ADVANCES: bool = false;

    fn claim(&mut self) -> bool {
        self.0.claim()
    }

    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> {
        self.0.take()
    }
}

type ReadCallback = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// A callback that is run by either the read or its timeout, whichever claims it first.
pub(super) struct TimedCallback {
    ledger: Arc<LedgerCore>,
    pending: Arc<Mutex<Option<ReadCallback>>>,
    claimed: Option<ReadCallback>,
    timer: Option<TimerId>,
}

impl TimedCallback {
    pub(super) fn new(
        ledger: &Arc<LedgerCore>,
        timeout: Duration,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) -> Self {
        let pending: Arc<Mutex<Option<ReadCallback>>> = Arc::new(Mutex::new(Some(Box::new(done))));
        let timer_slot = Arc::clone(&pending);
        let core = Arc::clone(ledger);
        let job = Job::new(move || {
            let callback = timer_slot.lock().take();
            if let Some(callback) = callback {
                core.counters.failed_reads.add(1);
                core.complete_read(Err(ReadError::TimedOut), callback);
            }
        });

        let timer = ledger.timers.once(timeout, job).ok();
        Self { ledger: Arc::clone(ledger), pending, claimed: None, timer }
    }
}

impl ReadCompletion for TimedCallback {
    const CROSSES_LEDGERS: bool = false;

    fn claim(&mut self) -> bool {
        self.claimed = self.pending.lock().take();
        self.claimed.is_some()
    }

    fn take(mut self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> {
        if self.claimed.is_none() && !self.claim() {
            return None;
        }

        if let Some(timer) = self.timer {
            let _cancelled = self.ledger.timers.cancel(timer);
        }
        self.claimed
    }
}
