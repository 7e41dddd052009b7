//! A simulated process with one open managed ledger, on arbitrary stores.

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

/// Runs the worker until a result arrives. Stores may respond from their own threads.
fn run_until_result<A>(worker: &ManualExecutor, rx: &Receiver<A>) -> A {
    loop {
        worker.run_all();
        match rx.recv_timeout(Duration::from_millis(1)) {
            Ok(answer) => return answer,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => panic!("the operation was dropped without a result"),
        }
    }
}

/// An open ledger with a manually driven worker, unthrottled cursor writes and unlimited retention.
pub(crate) struct Process {
    pub(crate) worker: ManualExecutor,
    pub(crate) ledger: ManagedLedger<Call>,
}

impl Process {
    pub(crate) fn start(log: impl LogStorage, metadata: &Arc<impl MetadataStore>) -> Self {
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
        let (tx, rx) = channel();
        factory.open("huge", Callbacks).on_complete(move |ledger| tx.send(ledger).unwrap());
        Self { ledger: run_until_result(&worker, &rx).unwrap(), worker }
    }

    pub(crate) fn try_cursor(&self, options: CursorOptions) -> Result<ManagedCursor, CursorError> {
        let (tx, rx) = channel();
        let done = move |cursor| tx.send(cursor).unwrap();
        self.ledger.open_cursor("reader", options, || ()).on_complete(done);
        run_until_result(&self.worker, &rx)
    }

    pub(crate) fn cursor(&self) -> ManagedCursor {
        self.try_cursor(CursorOptions::default()).unwrap()
    }

    pub(crate) fn flush(&self, cursor: &ManagedCursor) {
        let (tx, rx) = channel();
        cursor.flush().on_complete(move |status| tx.send(status).unwrap());
        assert_eq!(run_until_result(&self.worker, &rx), Ok(PersistStatus::Persisted));
    }

    pub(crate) fn close(self) {
        let (tx, rx) = channel();
        self.ledger.close().on_complete(move |closed| tx.send(closed).unwrap());
        assert_eq!(run_until_result(&self.worker, &rx), Ok(()));
        drop(self.ledger);
        self.worker.run_all();
    }
}
