//! The log store: entries in the bucket, and commits, fences and ledger states in etcd.
//!
//! Each process has a *writer*, which gathers the appends of all its ledgers into numbered objects. It commits
//! them by raising its *head* in etcd. Recovery stores the current head as the ledger's *cut*, and the ledger
//! ends with its last entry below the cut. etcd orders each commit against the cut, so no clock or lease is
//! involved. `docs/internals/formats.md` has the layout and the full argument.

mod attempts;
mod backup;
mod budget;
mod collect;
mod commit;
mod deleted;
mod import;
mod ledgers;
mod lifecycle;
mod lookup;
mod names;
mod options;
mod outage;
mod outdated;
mod pack;
mod progress;
mod reader;
mod registration;
mod repair;
mod retire;
mod row;
mod scratch;
mod seal;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod tombstone;
mod uncommitted;
mod upload;
mod usage;
mod window;
mod writer;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use folio_ledger::storage::StoreError;
use quick_cache::sync::Cache;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout};

pub(crate) use self::names::ALIVE;
pub(crate) use self::options::LogOptions;
use self::outage::Outage;
pub(crate) use self::outdated::{ACCEPTED, check_current};
use self::reader::{Reader, View};
pub(crate) use self::repair::NOTES;
pub(crate) use self::store::ObjectLog;
use self::window::Window;
use self::writer::Writer;
use crate::census::Census;
use crate::error::Error;
use crate::kv::Kv;
use crate::objects::Objects;

/// How long [`Log::close`] waits for the engines.
const CLOSE_TIME: Duration = Duration::from_secs(5);

/// The number of ledgers whose state is cached for reads.
const CACHED_LEDGERS: usize = 16_384;

/// The maximum number of requests other than appends and reads that are in progress. Others wait.
const MAX_REQUESTS: usize = 128;

/// How long such a request waits before it fails with [`StoreError::Busy`].
const MAX_QUEUE_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    Closing,
    Closed,
}

pub(crate) struct Log {
    kv: Arc<dyn Kv>,
    objects: Arc<dyn Objects>,
    options: LogOptions,
    /// `None` while no writer is registered.
    writer: watch::Sender<Option<Arc<Writer>>>,
    phase: watch::Sender<Phase>,
    reader: Arc<Reader>,
    /// By ledger ID, with the time at which each was read from etcd.
    views: Cache<i64, (Instant, View)>,
    requests: Semaphore,
    window: Window,
    /// Notified when the own writer has committed the end of a span.
    span_ended: Notify,
    uploading: Outage,
    committing: Outage,
    pub(crate) census: Arc<Census>,
    /// When the log was started, and the time since the Unix epoch then.
    started: (Instant, Duration),
}

impl Log {
    /// Starts a writer, a garbage collector and the copying of etcd on `runtime`.
    pub(crate) fn start(
        runtime: &Handle,
        kv: Arc<dyn Kv>,
        objects: Arc<dyn Objects>,
        options: LogOptions,
    ) -> Arc<Self> {
        let log = Arc::new(Self {
            kv,
            reader: Arc::new(Reader::new(Arc::clone(&objects), options.cache_bytes)),
            objects,
            options,
            writer: watch::Sender::new(None),
            phase: watch::Sender::new(Phase::Running),
            views: Cache::new(CACHED_LEDGERS),
            requests: Semaphore::new(MAX_REQUESTS),
            window: Window::new(),
            span_ended: Notify::new(),
            uploading: Outage::new("uploading to the bucket"),
            committing: Outage::new("committing to etcd"),
            census: Arc::default(),
            started: (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default()),
        });
        let (writing, collecting) = (Arc::clone(&log), Arc::clone(&log));
        runtime.spawn(async move {
            tokio::select! {
                () = lifecycle::run(&writing) => {}
                () = writing.reaching(Phase::Closed) => {}
            }
            writing.stop_writer();
            writing.phase.send_replace(Phase::Closed);
        });
        runtime.spawn(async move {
            let log = &*collecting;
            tokio::select! {
                () = collect::run(log), if !log.options.is_repairing => {}
                () = backup::run(log), if !log.options.is_repairing && !log.options.backup_interval.is_zero() => {}
                () = log.closing() => {}
            }
        });
        log
    }

    /// Commits the accepted appends, ends the span, and stops the writer and the collector.
    ///
    /// If that takes too long, the remaining appends complete with `Dropped`.
    pub(crate) async fn close(&self) -> Result<(), Error> {
        self.phase.send_modify(|phase| *phase = Phase::Closing.max(*phase));
        let closed = timeout(CLOSE_TIME, self.reaching(Phase::Closed)).await;
        self.phase.send_replace(Phase::Closed);
        closed
            .map_err(|_| Error::Stopped(format!("the bucket or etcd did not respond within {CLOSE_TIME:?}")))
    }

    pub(crate) fn objects(&self) -> &dyn Objects {
        &*self.objects
    }

    pub(crate) fn are_uploads_failing(&self) -> bool {
        self.uploading.lasting_failure().is_some()
    }

    pub(crate) fn check_writes(&self) -> Result<(), Error> {
        let failure = self.uploading.lasting_failure().map(Error::Storage);
        failure.or_else(|| self.committing.lasting_failure().map(Error::Etcd)).map_or(Ok(()), Err)
    }

    /// Runs `request` once fewer than [`MAX_REQUESTS`] others are in progress.
    async fn in_turn<T>(
        &self,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let _slot = timeout(MAX_QUEUE_TIME, self.requests.acquire()).await.map_err(|_| StoreError::Busy)?;
        request.await
    }

    /// Returns the time in Unix seconds. Setting the clock of a running process does not expire anything.
    fn unix_seconds(&self) -> u64 {
        (self.started.1 + self.started.0.elapsed()).as_secs()
    }

    fn current_writer(&self) -> Option<Arc<Writer>> {
        self.writer.borrow().clone()
    }

    fn stop_writer(&self) {
        if let Some(writer) = self.writer.send_replace(None) {
            writer.stop();
        }
    }

    fn is_closing(&self) -> bool {
        *self.phase.borrow() >= Phase::Closing
    }

    async fn closing(&self) {
        self.reaching(Phase::Closing).await;
    }

    async fn reaching(&self, phase: Phase) {
        // This cannot fail, because `self` has the sender.
        drop(self.phase.subscribe().wait_for(|current| *current >= phase).await);
    }
}
