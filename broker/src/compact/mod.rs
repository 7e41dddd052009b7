//! Compacts a topic: replaces its [snapshot](crate::snapshot) with one that also covers the newer entries.
//!
//! A durable cursor retains the log after the horizon. Each pass of a run has these steps:
//!
//! 1. Scan the log from the horizon on, and find the last message of each key. Only these keys need memory.
//! 2. Write a new snapshot: the previous one without those keys, and then the messages that the scan found.
//! 3. Name it in the manifest. A former owner of the topic fails here.
//! 4. Make it current, advance the cursor, and delete the previous snapshot.
//!
//! Each complete snapshot is a correct view of the topic, so a crash between any two steps loses nothing.

mod decode;
mod filter;
mod keys;
mod pass;
mod range;
mod run;
mod status;
mod threshold;
mod writer;

use folio_ledger::{
    CursorError, CursorOptions, Done, FILLER_PROPERTY, ManagedCursor, ManagedLedger, Position, ask, detach,
};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex};

use self::run::Run;
use self::threshold::Threshold;
use crate::backlog::CursorKind;
use crate::delivery_limits::DeliveryLimits;
use crate::error::{Cause, CompactionError, Error};
use crate::options::CompactionOptions;
use crate::publish::PendingPublish;
use crate::snapshot::{MANIFEST_PROPERTY, Manifest, Snapshots, Version, filler};
use crate::util::StdArc;
use crate::util::lock::AsyncLock;
use crate::util::time::unix_millis;

pub use self::status::CompactionStatus;

/// What the compactors of a broker share.
pub(crate) struct Shared {
    pub(crate) options: CompactionOptions,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) is_store_remote: bool,
    /// Held by the one run that is in progress.
    pub(crate) turn: AsyncLock,
}

#[derive(Default)]
struct State {
    /// Whether the manifest and the cursor are known to be stored.
    has_cursor: bool,
    next_pass: u64,
    /// Incremented to stop the run that has been requested.
    stops: u64,
    is_closed: bool,
    threshold: Threshold,
    /// The fields that describe runs.
    status: CompactionStatus,
}

/// The compaction of one open topic. A topic that has never used compaction has none.
pub(crate) struct Compactor {
    ledger: Arc<ManagedLedger<PendingPublish>>,
    pub(crate) snapshots: Arc<Snapshots>,
    shared: Arc<Shared>,
    executor: Arc<dyn Executor>,
    delivery_limits: Arc<DeliveryLimits>,
    /// Held while the manifest, the cursor or the snapshots change.
    changes: AsyncLock,
    state: Mutex<State>,
}

impl Compactor {
    pub(crate) fn new(
        ledger: Arc<ManagedLedger<PendingPublish>>,
        snapshots: Snapshots,
        (shared, executor): (Arc<Shared>, Arc<dyn Executor>),
        delivery_limits: Arc<DeliveryLimits>,
    ) -> Self {
        let snapshots = Arc::new(snapshots);
        delivery_limits.set_snapshots(Arc::clone(&snapshots));
        let (changes, state) = (AsyncLock::default(), Mutex::default());
        Self { ledger, snapshots, shared, executor, delivery_limits, changes, state }
    }

    fn next_version(&self) -> Version {
        let mut state = self.state.lock();
        state.next_pass += 1;
        Version { epoch: self.ledger.epoch(), pass: state.next_pass }
    }

    /// Stores `manifest` with a floor above all snapshots so far, and returns that.
    async fn store(&self, manifest: Manifest) -> Result<Manifest, CompactionError> {
        let floor = Version { epoch: self.ledger.epoch(), pass: self.state.lock().next_pass + 1 };
        let manifest = Manifest { floor, ..manifest };
        ask(|done| self.ledger.set_property(MANIFEST_PROPERTY, &manifest.to_string(), done)).await?;
        Ok(manifest)
    }

    fn cursor_name(&self) -> Option<String> {
        let cursor = self.ledger.cursors().into_iter().find(|cursor| CursorKind::Compaction.may_be(cursor));
        cursor.map(|cursor| cursor.name)
    }

    /// Opens or creates the cursor, and advances it to `horizon`. It stays closed, so that it costs appends nothing.
    async fn advance_cursor(&self, horizon: Position) -> Result<(), CursorError> {
        let kind = CursorKind::Compaction;
        let name = self.cursor_name().map_or_else(|| kind.unused_name(&self.ledger, "log"), Ok)?;
        // The manifest has the horizon, so a damaged cursor loses nothing.
        let options =
            CursorOptions { properties: kind.properties(), repair: true, ..CursorOptions::default() };
        let cursor = ask(|done| self.ledger.open_cursor(&name, options, || (), done)).await?;
        if !kind.matches(&cursor.properties()) {
            cursor.set_properties(kind.properties())?;
        }
        cursor.mark_delete(self.ledger.valid_from(horizon))?;
        ask(|done| cursor.close(done)).await.map(drop)
    }

    /// Returns a cursor that retains the whole log until the durable one does.
    fn pin_log(&self) -> Option<ManagedCursor> {
        let has_cursor = self.state.lock().has_cursor;
        (!has_cursor).then(|| self.ledger.cursor(Position::EARLIEST, || ()))
    }

    /// Stores the manifest and the cursor, unless they exist.
    pub(crate) async fn enable(&self) -> Result<(), CompactionError> {
        let Some(_pinned) = self.pin_log() else { return Ok(()) };
        let _changing = self.changes.lock().await;
        self.store_missing().await
    }

    /// Does the work of [`enable`](Self::enable). The caller holds the lock on changes.
    async fn store_missing(&self) -> Result<(), CompactionError> {
        if self.state.lock().is_closed {
            return Err(CompactionError::Stopped);
        }
        if Manifest::stored(&self.ledger.properties()).is_none() {
            ask(|done| self.ledger.set_property(FILLER_PROPERTY, &filler(), done)).await?;
            self.store(Manifest::default()).await?;
        }
        if !self.ledger.cursors().iter().any(|cursor| CursorKind::Compaction.is_kind_of(cursor)) {
            self.advance_cursor(Position::EARLIEST).await?;
        }
        self.state.lock().has_cursor = true;
        self.snapshots.set_enabled(true);
        Ok(())
    }

    /// Frees what the stored `manifest` makes unnecessary. After a failure, the next commit or open does that.
    async fn release_before(&self, manifest: Manifest) {
        let horizon = manifest.named.map_or(Position::EARLIEST, |summary| summary.horizon);
        let advanced = self.advance_cursor(horizon).await.map_err(CompactionError::from);
        if let Err(error) = advanced.and(self.snapshots.delete_garbage(manifest).await) {
            self.warn(&error, "failed to free the space of compacted entries");
        }
    }

    pub(crate) fn warn(&self, error: &CompactionError, what: &str) {
        if !self.state.lock().is_closed {
            tracing::warn!(topic = self.ledger.name(), %error, "{what}");
        }
    }

    /// Opens the snapshot in the background, and finishes what a crash or a repair has left.
    pub(crate) fn recover(this: &StdArc<Self>) {
        let this = StdArc::clone(this);
        detach(async move {
            match this.clean_up().await {
                Ok(true) => {}
                Ok(false) => drop(Self::start(&this, Done::new(drop))),
                Err(error) => this.warn(&error, "failed to recover the compacted snapshot"),
            }
        });
    }

    /// Returns `false` if the snapshot has lost blocks, and so must be rewritten.
    async fn clean_up(&self) -> Result<bool, CompactionError> {
        let _changing = self.changes.lock().await;
        let Some(stored) = Manifest::stored(&self.ledger.properties()) else { return Ok(true) };
        let (snapshot, _) = Snapshots::current(&self.snapshots).await?;
        let named = snapshot.as_ref().map(|snapshot| snapshot.summary);
        let is_whole = snapshot.is_none_or(|snapshot| snapshot.is_whole());
        let found = Manifest { named, is_repaired: !is_whole, is_required: false, ..stored };
        let has_garbage = self.snapshots.versions().await?.len() > usize::from(named.is_some());
        let is_behind = |horizon| {
            let cursors = CursorKind::Compaction.cursors(&self.ledger);
            cursors.iter().any(|cursor| self.ledger.entries_between(cursor.mark_deleted, horizon) > 0)
        };
        if has_garbage || found != stored || named.is_some_and(|summary| is_behind(summary.horizon)) {
            self.release_before(self.store(found).await?).await;
        }
        Ok(is_whole)
    }

    /// Starts a run, which completes `done`. Fails at once if one has been requested and has not ended.
    pub(crate) fn start(this: &StdArc<Self>, done: Done<(), CompactionError>) -> Result<(), CompactionError> {
        let stops = {
            let mut state = this.state.lock();
            if std::mem::replace(&mut state.status.is_running, true) {
                return Err(CompactionError::Running);
            }
            state.stops
        };
        let this = StdArc::clone(this);
        detach(async move {
            let started = this.shared.clock.now();
            let result = Run { compactor: &this, stops }.execute().await;
            let (duration, now_ms) =
                (this.shared.clock.now().since(started), unix_millis(&*this.shared.clock));
            let topic = this.ledger.name();
            match &result {
                Ok(removed) => tracing::info!(topic, removed, ?duration, "topic compacted"),
                Err(error) => this.warn(error, "compaction failed"),
            }
            this.state.lock().status.end_run(
                result.clone().map_err(Error::of_topic(topic)),
                duration,
                now_ms,
            );
            done.complete(result.map(drop));
        });
        Ok(())
    }

    /// Deletes all snapshots. With `is_required`, compacted reads fail from then on.
    async fn delete_snapshots(&self, is_required: bool) -> Result<(), CompactionError> {
        let manifest = self.store(Manifest { is_required, ..Manifest::default() }).await?;
        self.snapshots.replace(manifest, None);
        match self.snapshots.delete_garbage(manifest).await {
            // Only a repair can delete a snapshot whose metadata is damaged.
            Err(error @ CompactionError::Open(_)) if !error.classify().1 => {
                self.warn(&error, "cannot delete a compacted snapshot");
                Ok(())
            }
            result => result,
        }
    }

    /// Stops any run, and deletes the snapshots and the cursor. A threshold then creates the cursor again.
    pub(crate) async fn drop_all(&self) -> Result<(), CompactionError> {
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
            ask(|done| self.ledger.delete_cursor(&name, done)).await?;
        }
        Ok(ask(|done| self.ledger.set_property(MANIFEST_PROPERTY, "", done)).await?)
    }

    /// Stops any run and deletes the snapshots, before the topic is deleted.
    ///
    /// If that is interrupted, compacted reads fail instead of returning what the log happens to retain.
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
