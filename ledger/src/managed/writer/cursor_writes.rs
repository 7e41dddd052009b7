//! Persists the acknowledgements of durable cursors.
//!
//! Each cursor has at most one write in flight, which contains a snapshot of its state. The write is a
//! compare-and-set on the version of the cursor's head. A new owner changes that version while opening, so
//! the store rejects writes from the previous owner.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use crate::cursor::{
    AckState, CursorCore, CursorError, CursorHead, CursorSnapshot, PendingReset, PersistPhase, PersistStatus,
    cursor_fence_key, cursor_key,
};
use crate::error::LedgerError;
use crate::storage::{self, Expected, StoreError, Versioned};

/// The minimum delay before a failed write is retried, unless an urgent write is requested.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of attempts for a write that hits version conflicts.
const MAX_ATTEMPTS: u32 = 5;

/// An in-flight write of a cursor snapshot.
struct CursorWrite {
    ack_state: Arc<AckState>,
    snapshot: CursorSnapshot,
    attempts: u32,
    /// The size of all attempts.
    bytes: usize,
    /// The error that left the outcome of the last attempt unknown.
    ambiguous_error: Option<StoreError>,
    timer: Option<TimerId>,
}

impl CursorWrite {
    /// Returns `true` if the cursor has not been deleted or closed.
    ///
    /// Responses for a deleted cursor must be ignored, because its key is absent or belongs to a new cursor.
    fn is_cursor_live(&self) -> bool {
        self.ack_state.lock().persist.as_ref().is_some_and(|persist| persist.close_reason.is_none())
    }
}

/// What remains to be done for a finished write, once the cursor's locks are released.
struct FollowUp {
    seek: Option<Seek>,
    /// The callbacks that waited for this write.
    waiters: Vec<Done<PersistStatus, CursorError>>,
    status: PersistStatus,
    /// The reset that this write contained.
    reset: Option<PendingReset>,
    unblocks_trim: bool,
    /// The cursor's new phase, which decides when its next write starts.
    phase: PersistPhase,
}

/// The move of an open cursor to the target of a persisted reset.
struct Seek {
    reader: Arc<CursorCore>,
    offset: i64,
    position: Position,
}

/// The in-flight cursor writes by request ID, and the state of throttling and the final flush.
#[derive(Default)]
pub(super) struct CursorWrites {
    in_flight: BTreeMap<u64, Box<CursorWrite>>,
    /// One timer per throttled cursor, by `throttle_id`. Each keeps the managed ledger and its stores alive.
    throttle_timers: BTreeMap<u64, TimerId>,
    /// The error of the last failed write. A close reports it if it occurred during the final flush.
    failure: Option<Box<StoreError>>,
    /// Whether the final flush has started since the last `close` call.
    is_final_flush_started: bool,
}

impl CursorWrites {
    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    fn take_throttle_timer(&mut self, id: u64) -> Option<TimerId> {
        let timer = self.throttle_timers.remove(&id);
        if self.throttle_timers.is_empty() {
            // An emptied map retains its root node.
            self.throttle_timers.clear();
        }
        timer
    }

    /// Requests that all acknowledgements so far be persisted before the managed ledger closes.
    ///
    /// The first `close` call sets `is_first`, which discards any earlier write error.
    pub(super) fn request_final_flush(&mut self, is_first: bool) {
        self.is_final_flush_started = false;
        if is_first {
            self.failure = None;
        }
    }

    /// Removes and returns the error of the last failed write, if any.
    pub(super) fn take_failure(&mut self) -> Option<StoreError> {
        self.failure.take().map(|failure| *failure)
    }
}

impl LedgerWriter {
    /// Starts a write and returns the cursor's encoded snapshot, or `None` if the cursor is not durable.
    pub(super) fn begin_cursor_write(&self, ack_state: &AckState) -> Option<CursorSnapshot> {
        let unencoded = ack_state.lock().begin_persist(self.metadata_writer.record.epoch)?;
        let first = unencoded.first_unacked();
        let first = self.core.span_at(first).position(first);
        let max_bytes = self.core.metadata.limits().cap_cursor_bytes(self.options.max_cursor_bytes);
        Some(unencoded.encode(first, max_bytes))
    }

    /// Starts a cursor's queued write, if it has one. During a close, leaves the write to the final flush.
    pub(crate) fn persist_cursor(&mut self, turn: &Turn<Self>, ack_state: Arc<AckState>) {
        // Otherwise a stream of acks could delay the close.
        if self.accepts_changes() {
            self.persist_cursor_now(turn, ack_state);
        }
    }

    fn persist_cursor_now(&mut self, turn: &Turn<Self>, ack_state: Arc<AckState>) {
        let (version, throttle_id, journaled) = match ack_state.lock().persist.as_deref_mut() {
            Some(persist) if persist.phase == PersistPhase::Queued && persist.close_reason.is_none() => {
                (persist.version, std::mem::take(&mut persist.throttle_id), persist.journaled.take())
            }
            _ => return,
        };

        // An urgent write can start before the throttle timer fires.
        let mut timer = self.cursor_writes.take_throttle_timer(throttle_id);
        self.cancel_timer(&mut timer);

        let Some(mut snapshot) = self.begin_cursor_write(&ack_state) else { return };
        if self.core.cursor_budget.is_some() {
            snapshot.use_journal(journaled);
        }

        let write =
            CursorWrite { ack_state, snapshot, attempts: 0, bytes: 0, ambiguous_error: None, timer: None };
        match version {
            Some(version) => self.write_cursor(turn, write, version),
            None => self.reread_cursor(turn, write),
        }
    }

    /// Starts writing all dirty cursors before a close. Later acknowledgements are not included.
    ///
    /// Returns `true` if this call started the flush and writes are in flight.
    pub(super) fn start_final_flush(&mut self, turn: &Turn<Self>) -> bool {
        if std::mem::replace(&mut self.cursor_writes.is_final_flush_started, true) {
            return false;
        }

        // This flush supersedes any write that failed earlier.
        self.cursor_writes.failure = None;
        let durable: Vec<_> = self.core.cursors.lock().durable.values().map(Arc::clone).collect();
        for ack_state in durable {
            let is_dirty = ack_state.lock().persist.as_deref_mut().is_some_and(|persist| {
                persist.queue_write(true);
                persist.is_dirty
            });
            if is_dirty {
                self.persist_cursor_now(turn, ack_state);
            }
        }

        self.cursor_writes.is_busy()
    }

    /// Writes, without throttling, each cursor that blocks a trim only because its acks are not persisted.
    pub(super) fn persist_cursors_blocking_trim(&mut self, turn: &Turn<Self>) {
        // Relaxed: only the writer changes `trim_at`.
        let trim_at = self.core.trim_at.load(Ordering::Relaxed);
        let mut blocking = Vec::new();
        for ack_state in self
            .core
            .cursors
            .lock()
            .durable
            .values()
            .filter(|ack_state| ack_state.blocks_trim_until_persisted(trim_at))
        {
            if ack_state.lock().persist.as_deref_mut().is_some_and(|persist| persist.queue_write(true)) {
                blocking.push(Arc::clone(ack_state));
            }
        }

        // A separate loop, so that the writes start without the registry lock.
        for ack_state in blocking {
            self.persist_cursor(turn, ack_state);
        }
    }

    fn write_cursor(&mut self, turn: &Turn<Self>, mut write: CursorWrite, version: u64) {
        write.attempts += 1;
        let request_id = self.next_request_id();

        let mut changes =
            write.snapshot.build_changes(self.metadata_writer.record.id, Expected::Version(version));
        write.bytes += changes.iter().map(storage::Change::size).sum::<usize>();
        // This change is only a condition: it fails the commit if a new owner has created the fence key.
        changes.push(storage::Change { key: self.fence_key(), expected: Expected::Absent, value: None });

        // Count the pieces before the commit, because it may be applied even if it reports an error.
        let pieces = write.snapshot.head.pieces;
        if let Some(persist) = write.ack_state.lock().persist.as_deref_mut() {
            persist.pieces = persist.pieces.max(pieces);
        }

        let done = self.store_callback(turn, move |writer, turn, versions: Result<Vec<_>, _>| {
            writer.on_cursor_written(
                turn,
                request_id,
                versions.map(|versions| versions.first().copied().flatten()),
            );
        });
        self.track_cursor_write(turn, write, request_id, Self::on_cursor_written);
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn track_cursor_write<A: 'static>(
        &mut self,
        turn: &Turn<Self>,
        mut write: CursorWrite,
        request_id: u64,
        on_timeout: fn(&mut Self, &Turn<Self>, u64, Result<A, StoreError>),
    ) {
        let timeout = self.options.metadata_timeout;
        write.timer = self.set_timer(turn, timeout, move |writer, turn| {
            let error = StoreError::Failed(format!("a metadata request timed out after {timeout:?}"));
            on_timeout(writer, turn, request_id, Err(error));
        });
        self.cursor_writes.in_flight.insert(request_id, Box::new(write));
    }

    /// Removes and returns the write for `request_id` and cancels its timeout. Returns `None` if it is stale.
    fn take_cursor_write(&mut self, request_id: u64) -> Option<CursorWrite> {
        let mut write = *self.cursor_writes.in_flight.remove(&request_id)?;
        if self.cursor_writes.in_flight.is_empty() {
            // An emptied map retains its root node.
            self.cursor_writes.in_flight.clear();
        }

        self.cancel_timer(&mut write.timer);
        Some(write)
    }

    fn on_cursor_written(
        &mut self,
        turn: &Turn<Self>,
        request_id: u64,
        result: Result<Option<u64>, StoreError>,
    ) {
        let Some(mut write) = self.take_cursor_write(request_id).filter(CursorWrite::is_cursor_live) else {
            return;
        };

        match result {
            Ok(Some(version)) => self.finish_cursor_write(turn, write, Ok(version)),
            Ok(None) => self.reread_cursor(turn, write),
            Err(StoreError::Conflict { key, .. }) if key == self.fence_key() => self.fence(),
            Err(error @ (StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped)) => {
                write.ambiguous_error = Some(error);
                self.reread_cursor(turn, write);
            }
            // The remaining errors guarantee that nothing was written.
            Err(error) => self.finish_cursor_write(turn, write, Err(error)),
        }
    }

    /// Returns the key that a new owner creates to fence this owner's cursor writes.
    fn fence_key(&self) -> String {
        cursor_fence_key(self.metadata_writer.record.id, self.metadata_writer.record.epoch)
    }

    /// Reads the stored cursor head to learn its version and whether `write` was applied.
    fn reread_cursor(&mut self, turn: &Turn<Self>, write: CursorWrite) {
        let request_id = self.next_request_id();
        let key = cursor_key(self.metadata_writer.record.id, &write.snapshot.name, 0);
        let done = self
            .store_callback(turn, move |writer, turn, found| writer.on_cursor_read(turn, request_id, found));
        self.track_cursor_write(turn, write, request_id, Self::on_cursor_read);
        contained(|| self.core.metadata.get(&key, done));
    }

    fn on_cursor_read(
        &mut self,
        turn: &Turn<Self>,
        request_id: u64,
        found: Result<Option<Versioned>, StoreError>,
    ) {
        let Some(mut write) = self.take_cursor_write(request_id).filter(CursorWrite::is_cursor_live) else {
            return;
        };

        let found = match found {
            Ok(found) => found,
            Err(error) => return self.finish_cursor_write(turn, write, Err(error)),
        };
        let Some(Versioned { version, value }) = found else {
            // Only another owner can have deleted the head of a live cursor.
            return self.fence();
        };

        let stored = CursorHead::decode(&value).map(|(head, _)| (head.epoch, head.revision));
        match (stored, write.ambiguous_error.take()) {
            (Some((epoch, _)), _) if epoch > self.metadata_writer.record.epoch => self.fence(),
            (Some((_, revision)), _) if revision == write.snapshot.head.revision => {
                self.finish_cursor_write(turn, write, Ok(version));
            }
            (_, None | Some(StoreError::Conflict { .. })) if write.attempts < MAX_ATTEMPTS => {
                self.write_cursor(turn, write, version);
            }
            // The write may still be applied. The next write rereads the head first.
            (_, ambiguous_error) => {
                self.finish_cursor_write(turn, write, Err(ambiguous_error.unwrap_or(StoreError::Dropped)));
            }
        }
    }

    /// Charges a write of `bytes` to the store's budget, and returns how long its cursor is throttled.
    fn interval_after(&self, bytes: usize) -> Duration {
        let paced =
            self.core.cursor_budget.as_ref().map(|budget| budget.charge(bytes, self.core.clock.now()));

        let mut debt = Duration::ZERO;
        contained(|| debt = self.core.metadata.write_debt());
        self.options.cursor_interval.max(paced.unwrap_or_default()).max(debt)
    }

    /// Applies the result of a cursor write, completes its callbacks and schedules the next write.
    fn finish_cursor_write(
        &mut self,
        turn: &Turn<Self>,
        write: CursorWrite,
        result: Result<u64, StoreError>,
    ) {
        let CursorWrite { ack_state, mut snapshot, bytes, .. } = write;
        let interval = self.interval_after(bytes);
        let delay = if result.is_ok() { interval } else { interval.max(RETRY_DELAY) };
        let throttle_id = self.next_request_id();

        let Some(follow_up) =
            self.record_cursor_write(&ack_state, &mut snapshot, &result, delay, throttle_id)
        else {
            return;
        };

        if let Some(Seek { reader, offset, position }) = follow_up.seek {
            CursorCore::seek_to(&reader, &self.core, offset, position);
        }

        self.core.counters.cursor_writes.add(result.is_ok().into());
        self.core.counters.failed_cursor_writes.add(result.is_err().into());
        let error = result.err();
        if let Some(error) = &error {
            self.cursor_writes.failure = Some(Box::new(error.clone()));
        }

        let outcome = error.map_or(Ok(()), |error| Err(CursorError::from(LedgerError::Storage(error))));
        for done in follow_up.waiters {
            done.complete(outcome.clone().map(|()| follow_up.status));
        }
        if let Some(reset) = follow_up.reset {
            reset.done.complete(outcome);
        }

        if follow_up.unblocks_trim {
            self.request_trim(turn);
        }

        if follow_up.phase == PersistPhase::Queued {
            self.persist_cursor(turn, ack_state);
        } else if follow_up.phase == PersistPhase::Throttled {
            self.set_throttle_timer(turn, Arc::clone(&ack_state), delay, throttle_id);
        }
    }

    /// Updates the cursor with the result of its write, under the locks, and returns the work that must not hold them.
    ///
    /// A next write that is not urgent waits for `delay`. Returns `None` if the cursor has been deleted or closed.
    fn record_cursor_write(
        &mut self,
        ack_state: &Arc<AckState>,
        snapshot: &mut CursorSnapshot,
        result: &Result<u64, StoreError>,
        delay: Duration,
        throttle_id: u64,
    ) -> Option<FollowUp> {
        let cursors = self.core.cursors.lock();
        let mut inner = ack_state.lock();
        let persist = inner.persist.as_deref_mut().filter(|persist| persist.close_reason.is_none())?;

        let waiters = std::mem::take(&mut persist.in_flight_waiters);
        // A reset that was requested during this write belongs to the next one.
        let reset = if snapshot.is_reset { persist.pending_reset.take() } else { None };

        // The version is unknown after a failure, so only the first of consecutive failures is logged.
        #[cfg(not(any(loom, shuttle)))]
        if let (Some(_), Err(error)) = (persist.version, result) {
            tracing::warn!(
                ledger = &*self.core.name,
                cursor = persist.name,
                %error,
                "failed to persist acknowledgements; their entries are redelivered after a restart unless a \
                 retry succeeds"
            );
        }
        persist.version = result.as_ref().ok().copied();

        // Relaxed: only the writer changes `trim_at`.
        let trim_at = self.core.trim_at.load(Ordering::Relaxed);
        let mut unblocks_trim = false;
        if result.is_ok() {
            persist.pieces = snapshot.head.pieces;
            persist.journaled = snapshot.journaled.take();
            persist.set_unpersisted_acks(snapshot.unpersisted_acks, &self.core.counters.left_out_entries);
            // Keep the target of a pending reset pinned.
            let first = persist
                .pending_reset
                .as_ref()
                .map_or(i64::MAX, |reset| reset.target)
                .min(snapshot.first_unacked);
            unblocks_trim = ack_state.replace_pin(first) < trim_at && trim_at <= first;
        }

        persist.is_dirty |= result.is_err();

        // A failed reset may still be applied by the store, so overwrite it with the current state at once.
        let reset_failed = reset.is_some() && result.is_err();
        if reset_failed {
            self.cursor_writes.is_final_flush_started = false;
        }

        let still_blocks_trim = result.is_ok() && ack_state.blocks_trim_until_persisted(trim_at);
        let is_urgent = !persist.next_write_waiters.is_empty()
            || persist.pending_reset.is_some()
            || reset_failed
            || still_blocks_trim;
        let write_again = persist.is_dirty && (is_urgent || delay.is_zero());

        let phase = match (write_again, delay.is_zero()) {
            (true, _) => PersistPhase::Queued,
            (false, true) => PersistPhase::Idle,
            (false, false) => PersistPhase::Throttled,
        };
        persist.phase = phase;
        persist.throttle_id = if phase == PersistPhase::Throttled { throttle_id } else { 0 };
        let status = persist.last_write_status();

        let mut seek = None;
        if let (Some(reset), Ok(_)) = (&reset, result) {
            let span = self.core.span_at(reset.target);
            let position = span.position(reset.target);
            ack_state.reset_to(&mut inner, reset.target, span);
            // Move the current reader, which may not be the handle that requested the reset.
            seek = cursors.find_open(ack_state).map(|reader| Seek { reader, offset: reset.target, position });
        }

        Some(FollowUp { seek, waiters, status, reset, unblocks_trim, phase })
    }

    /// Ends a cursor's throttling after `delay`, unless an urgent write starts first.
    fn set_throttle_timer(
        &mut self,
        turn: &Turn<Self>,
        ack_state: Arc<AckState>,
        delay: Duration,
        throttle_id: u64,
    ) {
        let timer = self.set_timer(turn, delay, move |writer, turn| {
            if writer.cursor_writes.take_throttle_timer(throttle_id).is_some() {
                writer.on_throttle_expired(turn, ack_state);
            }
        });
        // If the timer cannot be set, the cursor stays throttled until an urgent write is requested.
        if let Some(timer) = timer {
            self.cursor_writes.throttle_timers.insert(throttle_id, timer);
        }
    }

    /// Ends a cursor's throttling, and writes the cursor if it changed in the meantime.
    fn on_throttle_expired(&mut self, turn: &Turn<Self>, ack_state: Arc<AckState>) {
        let mut inner = ack_state.lock();
        let Some(persist) =
            inner.persist.as_deref_mut().filter(|persist| persist.phase == PersistPhase::Throttled)
        else {
            return;
        };

        persist.phase = if persist.is_dirty { PersistPhase::Queued } else { PersistPhase::Idle };
        drop(inner);
        self.persist_cursor(turn, ack_state);
    }

    /// Stops all cursor writes permanently, and fails their callbacks with `error`.
    pub(super) fn abort_cursor_writes(&mut self, error: &LedgerError) {
        if *error == LedgerError::Closed && self.cursor_writes.is_busy() {
            let reason = "the close timed out while acknowledgements were being persisted";
            self.cursor_writes.failure = Some(Box::new(StoreError::Failed(reason.to_owned())));
        }

        for (_, mut write) in std::mem::take(&mut self.cursor_writes.in_flight) {
            self.cancel_timer(&mut write.timer);
        }
        for (_, timer) in std::mem::take(&mut self.cursor_writes.throttle_timers) {
            self.cancel_timer(&mut Some(timer));
        }

        let durable: Vec<_> = self.core.cursors.lock().durable.values().map(Arc::clone).collect();
        for ack_state in durable {
            let aborted =
                ack_state.lock().persist.as_deref_mut().map(|persist| persist.close(error.clone().into()));
            if let Some(aborted) = aborted {
                aborted.notify();
            }
        }
    }
}
