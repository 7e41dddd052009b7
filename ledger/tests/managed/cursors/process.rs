//! A process that has one ledger open, over any stores.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use folio_ledger::storage::{LogStorage, MetadataStore};
use folio_ledger::{
    CacheManager, CacheOptions, Callbacks, CursorError, CursorOptions, FactoryParts, LedgerFactory,
    LedgerOptions, ManagedCursor, ManagedLedger, PersistStatus, Position, Workers,
};
use folio_sync::Arc;
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};

pub(crate) type Call = fn(Result<Position, folio_ledger::AppendError>, folio_sync::time::Instant);

/// Runs the worker until an answer comes: stores may answer on threads of their own.
fn heard<A>(worker: &ManualExecutor, told: &Receiver<A>) -> A {
    loop {
        worker.run_all();
        match told.recv_timeout(Duration::from_millis(1)) {
            Ok(answer) => return answer,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => panic!("it is not answered"),
        }
    }
}

/// A process that has a ledger open, whose worker the test steps; cursors are written at once, and nothing goes.
pub(crate) struct Process {
    pub(crate) worker: ManualExecutor,
    pub(crate) ledger: ManagedLedger<Call>,
}

impl Process {
    pub(crate) fn begin(log: impl LogStorage, metadata: &Arc<impl MetadataStore>) -> Self {
        let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
        let timers = ManualTimers::new(&clock);
        let cache =
            CacheManager::new(CacheOptions::default(), worker.clone(), timers.clone(), clock).unwrap();
        let workers = Workers::one(worker.clone());
        let parts = FactoryParts::new(log, Arc::clone(metadata), &cache, timers, workers);
        let options = LedgerOptions {
            cursor_interval: Duration::ZERO,
            retention_time: None,
            retention_bytes: None,
            ..LedgerOptions::default()
        };
        let factory = LedgerFactory::new(options, parts).unwrap();
        let (tell, told) = channel();
        factory.open("huge", Callbacks, folio_ledger::Done::new(move |ledger| tell.send(ledger).unwrap()));
        Self { ledger: heard(&worker, &told).unwrap(), worker }
    }

    pub(crate) fn try_cursor(&self, options: CursorOptions) -> Result<ManagedCursor, CursorError> {
        let (tell, told) = channel();
        let done = folio_ledger::Done::new(move |cursor| tell.send(cursor).unwrap());
        self.ledger.open_cursor("reader", options, || (), done);
        heard(&self.worker, &told)
    }

    pub(crate) fn cursor(&self) -> ManagedCursor {
        self.try_cursor(CursorOptions::default()).unwrap()
    }

    pub(crate) fn flush(&self, cursor: &ManagedCursor) {
        let (tell, told) = channel();
        cursor.flush(folio_ledger::Done::new(move |kept| tell.send(kept).unwrap()));
        assert_eq!(heard(&self.worker, &told), Ok(PersistStatus::Persisted));
    }

    pub(crate) fn end(self) {
        let (tell, told) = channel();
        self.ledger.close(folio_ledger::Done::new(move |closed| tell.send(closed).unwrap()));
        assert_eq!(heard(&self.worker, &told), Ok(()));
        drop(self.ledger);
        self.worker.run_all();
    }
}
