//! Compacts a topic: replaces its [snapshot](crate::snapshot) with one that also covers the newer entries.
//!
//! A durable cursor retains the log after the horizon. Each pass of a run has these steps:
//!
//! 1. Scan the log from the horizon on, and find the last message of each key. Only these keys need memory.
//! 2. Write a new snapshot: the previous one without those keys, and then the messages that the scan found.
//! 3. *Commit*: name the new snapshot in the manifest. A former owner of the topic fails here.
//! 4. Make the new snapshot current, advance the cursor, and delete the previous snapshot.
//!
//! Each complete snapshot is a correct view of the topic, so a crash between any two steps loses nothing.

mod decode;
mod filter;
mod keys;
mod pass;
mod range;
mod recover;
mod run;
mod status;
mod threshold;
mod writer;

use folio_ledger::{
    CursorError, CursorOptions, Done, FILLER_PROPERTY, ManagedCursor, ManagedLedger, Position, detach,
};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex};

use self::run::Run;
use self::threshold::Threshold;
use crate::backlog::{CursorKind, subscription_cursors};
use crate::delivery_limits::DeliveryLimits;
use crate::error::{CompactionError, Error};
use crate::options::CompactionOptions;
use crate::publish::PendingPublish;
use crate::snapshot::{MANIFEST_PROPERTY, Manifest, Snapshots, Version, filler};
use crate::util::StdArc;
use crate::util::lock::AsyncLock;
use crate::util::time::unix_millis;

pub use self::status::CompactionStatus;

/// The settings and services that all compactors of a broker share.
pub(crate) struct Shared {
    pub(crate) options: CompactionOptions,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timers: Arc<dyn Timers>,
    /// Whether the store has a high latency, so that runs read and write more at a time.
    pub(crate) is_store_remote: bool,
    /// Locked for the duration of a run, so that the broker compacts one topic at a time.
    pub(crate) turn: AsyncLock,
}

#[derive(Default)]
struct State {
    /// Whether the manifest and the cursor are known to be stored.
    has_cursor: bool,
    /// The number of the latest pass since the topic was opened, or 0 before the first pass.
    last_pass: u64,
    /// Incremented to stop the current run, which fails at its next yield.
    stops: u64,
    is_closed: bool,
    threshold: Threshold,
    /// The results of runs. [`Compactor::status`] fills in the fields about the snapshot.
    status: CompactionStatus,
}

/// Compacts one open topic. It is created when the topic first uses compaction.
pub(crate) struct Compactor {
    ledger: ManagedLedger<PendingPublish>,
    pub(crate) snapshots: Arc<Snapshots>,
    shared: Arc<Shared>,
    executor: Arc<dyn Executor>,
    delivery_limits: Arc<DeliveryLimits>,
    /// Locked while the manifest, the cursor or the snapshots change. A run locks [`Shared::turn`] first.
    changes: AsyncLock,
    state: Mutex<State>,
}

impl Compactor {
    pub(crate) fn new(
        ledger: ManagedLedger<PendingPublish>,
        snapshots: Snapshots,
        shared: Arc<Shared>,
        executor: Arc<dyn Executor>,
        delivery_limits: Arc<DeliveryLimits>,
    ) -> Self {
        let snapshots = Arc::new(snapshots);
        delivery_limits.set_snapshots(Arc::clone(&snapshots));

        Self {
            ledger,
            snapshots,
            shared,
            executor,
            delivery_limits,
            changes: AsyncLock::default(),
            state: Mutex::default(),
        }
    }

    /// Allocates the version of a new snapshot.
    fn next_version(&self) -> Version {
        let mut state = self.state.lock();
        state.last_pass += 1;
        Version { epoch: self.ledger.epoch(), pass: state.last_pass }
    }

    /// Stores `manifest` with a floor above all existing snapshots, and returns it with that floor.
    async fn store_manifest(&self, manifest: Manifest) -> Result<Manifest, CompactionError> {
        let floor = Version { epoch: self.ledger.epoch(), pass: self.state.lock().last_pass + 1 };
        let manifest = Manifest { floor, ..manifest };

        self.ledger.set_property(MANIFEST_PROPERTY, &manifest.to_string()).await?;
        Ok(manifest)
    }

    /// Returns the name of the durable cursor if it exists, even if it is damaged.
    fn cursor_name(&self) -> Option<String> {
        let cursor = self.ledger.cursors().into_iter().find(|cursor| CursorKind::Compaction.may_be(cursor));
        cursor.map(|cursor| cursor.name)
    }

    /// Returns the first entry that a durable subscription has not acknowledged, or `LATEST` if there is none.
    fn first_unacked(&self) -> Position {
        let backlogs = subscription_cursors(&self.ledger).filter(|cursor| cursor.backlog > 0);
        backlogs.map(|cursor| self.ledger.valid_from(cursor.mark_deleted)).min().unwrap_or(Position::LATEST)
    }

    /// Opens or creates the durable cursor, and advances it to `horizon`.
    ///
    /// The cursor is closed afterwards, so that it adds no work to appends.
    async fn advance_cursor(&self, horizon: Position) -> Result<(), CursorError> {
        let kind = CursorKind::Compaction;
        let name = match self.cursor_name() {
            Some(name) => name,
            None => kind.unused_name(&self.ledger, "log")?,
        };

        // The manifest has the horizon, so a damaged cursor loses nothing.
        let options =
            CursorOptions { properties: kind.properties(), repair: true, ..CursorOptions::default() };
        let cursor = self.ledger.open_cursor(&name, options, || ()).await?;
        if !kind.matches(&cursor.properties()) {
            cursor.set_properties(kind.properties())?;
        }

        cursor.mark_delete(self.ledger.valid_from(horizon))?;
        cursor.close().await.map(drop)
    }

    /// Returns a temporary cursor that retains the whole log, or `None` if the durable cursor exists.
    fn pin_log(&self) -> Option<ManagedCursor> {
        let has_cursor = self.state.lock().has_cursor;
        if has_cursor { None } else { Some(self.ledger.cursor(Position::EARLIEST, || ())) }
    }

    /// Stores the manifest and the cursor, unless they exist.
    pub(crate) async fn enable(&self) -> Result<(), CompactionError> {
        // Until the durable cursor is stored, retention could trim entries that are not compacted yet.
        let Some(_pinned) = self.pin_log() else { return Ok(()) };
        let _changing = self.changes.lock().await;
        self.enable_locked().await
    }

    /// Does the work of [`enable`](Self::enable). The caller must have locked `changes`.
    async fn enable_locked(&self) -> Result<(), CompactionError> {
        if self.state.lock().is_closed {
            return Err(CompactionError::Stopped);
        }

        if Manifest::stored(&self.ledger.properties()).is_none() {
            // With a filler, a repair preserves the positions that snapshots refer to.
            self.ledger.set_property(FILLER_PROPERTY, &filler()).await?;
            self.store_manifest(Manifest::default()).await?;
        }

        if !self.ledger.cursors().iter().any(|cursor| CursorKind::Compaction.is_kind_of(cursor)) {
            self.advance_cursor(Position::EARLIEST).await?;
        }

        self.state.lock().has_cursor = true;
        self.snapshots.set_enabled(true);
        Ok(())
    }

    /// Releases the log before the horizon of the stored `manifest`, and deletes the replaced snapshots.
    ///
    /// A failure is only logged, because the next commit or the next opening of the topic tries again.
    async fn free_compacted(&self, manifest: Manifest) {
        let horizon = manifest.named.map_or(Position::EARLIEST, |summary| summary.horizon);
        let advanced = self.advance_cursor(horizon).await.map_err(CompactionError::from);
        let deleted = self.snapshots.ledgers.delete_garbage(manifest).await;

        if let Err(error) = advanced.and(deleted) {
            self.warn(&error, "failed to free the space of compacted entries");
        }
    }

    /// Logs `error`, unless the topic is being closed and errors are therefore expected.
    pub(crate) fn warn(&self, error: &CompactionError, what: &str) {
        if !self.state.lock().is_closed {
            tracing::warn!(topic = self.ledger.name(), %error, "{what}");
        }
    }

    /// Starts a run, which completes `done`. Fails at once if an earlier run has not ended.
    pub(crate) fn start(this: &StdArc<Self>, done: Done<(), CompactionError>) -> Result<(), CompactionError> {
        Self::start_run(this, None, done)
    }

    fn start_run(
        this: &StdArc<Self>,
        release_end: Option<Position>,
        done: Done<(), CompactionError>,
    ) -> Result<(), CompactionError> {
        let stops = {
            let mut state = this.state.lock();
            if state.status.is_running {
                return Err(CompactionError::Running);
            }
            state.status.is_running = true;
            state.stops
        };

        let this = StdArc::clone(this);
        detach(async move {
            let started = this.shared.clock.now();
            let result = Run { compactor: &this, stops, release_end }.execute().await;
            let duration = this.shared.clock.now().since(started);
            let now_ms = unix_millis(&*this.shared.clock);

            let topic = this.ledger.name();
            match &result {
                Ok(removed) => tracing::info!(topic, removed, ?duration, "topic compacted"),
                Err(error) => this.warn(error, "compaction failed"),
            }

            // The run may have enabled compaction.
            Self::schedule_check(&this);

            // The status goes first, so that the caller can start another run as soon as `done` completes.
            let outcome = result.clone().map_err(Error::of_topic(topic));
            this.state.lock().status.end_run(outcome, duration, now_ms);
            done.complete(result.map(drop));
        });
        Ok(())
    }

    /// Deletes all snapshots. With `is_required`, compacted reads fail from then on.
    async fn delete_snapshots(&self, is_required: bool) -> Result<(), CompactionError> {
        let manifest = self.store_manifest(Manifest { is_required, ..Manifest::default() }).await?;
        self.snapshots.replace(manifest, None);

        match self.snapshots.ledgers.delete_garbage(manifest).await {
            // Only a repair can delete a snapshot whose metadata is damaged.
            Err(error @ CompactionError::Open(_)) if !error.is_retryable() => {
                self.warn(&error, "cannot delete a compacted snapshot");
                Ok(())
            }
            result => result,
        }
    }

    /// Stops any run and deletes the snapshots. Also disables compaction, unless the topic has a threshold.
    pub(crate) async fn drop_all(&self) -> Result<(), CompactionError> {
        // A run keeps `changes` locked until it ends, so it must be stopped first.
        self.state.lock().stops += 1;
        let _changing = self.changes.lock().await;
        if Manifest::stored(&self.ledger.properties()).is_none() {
            return Ok(());
        }

        self.delete_snapshots(false).await?;
        tracing::info!(topic = self.ledger.name(), "compacted values dropped");

        {
            let mut state = self.state.lock();
            if state.threshold.is_set() {
                return Ok(());
            }
            state.has_cursor = false;
        }

        self.snapshots.set_enabled(false);
        if let Some(name) = self.cursor_name() {
            self.ledger.delete_cursor(&name).await?;
        }
        Ok(self.ledger.set_property(MANIFEST_PROPERTY, "").await?)
    }

    /// Stops any run and deletes the snapshots, before the topic is deleted.
    ///
    /// If the topic's deletion is then interrupted, compacted reads fail instead of returning only what the
    /// log happens to retain.
    pub(crate) async fn delete(&self) -> Result<(), CompactionError> {
        self.stop();
        let _changing = self.changes.lock().await;

        match Manifest::stored(&self.ledger.properties()) {
            Some(stored) => self.delete_snapshots(stored.is_required || stored.named.is_some()).await,
            None => Ok(()),
        }
    }

    /// Stops any run and closes the snapshot, because the topic is being closed. Does not wait for either.
    pub(crate) fn stop(&self) {
        self.state.lock().is_closed = true;
        self.snapshots.close();
    }
}
