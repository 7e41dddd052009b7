//! Persists the acknowledgements of durable cursors.
//!
//! Each cursor has at most one write in flight, which contains a snapshot of its state. The write is a
//! compare-and-set on the version of the cursor's head. A new owner changes that version while opening, so
//! the store rejects writes from the previous owner.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use crate::cursor::{
    AckState, CursorCore, CursorError, CursorHead, CursorSnapshot, PersistPhase, cursor_fence_key, cursor_key,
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
    /// The error that left the outcome of the last attempt unknown.
    ambiguous_error: Option<StoreError>,
    timer: Option<TimerId>,
}

impl CursorWrite {
    /// Returns `true` if the cursor has not been deleted or closed.
    ///
    /// Responses for a deleted cursor must be ignored, because its key is absent or belongs to a new cursor.
    fn is_cursor_live(&self) -> bool {
        self.ack_state.lock().persist.as_ref().is_some_and(|keeping| keeping.close_reason.is_none())
    }
}

/// The in-flight cursor writes by request ID, and the state of throttling and the final flush.
#[derive(Default)]
pub(super) struct CursorWrites {
    in_flight: BTreeMap<u64, CursorWrite>,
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

    /// Requests that all acknowledgements so far be persisted before the managed ledger closes.
    ///
    /// The first `close` call sets `is_first`, which discards any earlier write error.
    pub(super) fn request_final_flush(&mut self, is_first: bool) {
        self.is_final_flush_started = false;
        self.failure.take_if(|_| is_first);
    }

    /// Removes and returns the error of the last failed write, if any.
    pub(super) fn take_failure(&mut self) -> Option<StoreError> {
        self.failure.take().map(|failure| *failure)
    }
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Starts a write and returns the cursor's encoded snapshot, or `None` if the cursor cannot be persisted.
    pub(super) fn begin_cursor_write(&self, marks: &AckState) -> Option<CursorSnapshot> {
        let draft = marks.lock().begin_persist(self.metadata_writer.record.epoch)?;
        let first = draft.first_unacked();
        let first = self.core.span_at(first).position(first);
        Some(draft.encode(first, self.options.max_cursor_bytes))
    }

    /// Starts a cursor's queued write, if it has one. During a close, leaves the write to the final flush.
    pub(crate) fn persist_cursor(&mut self, turn: &Turn<Self>, marks: Arc<AckState>) {
        // Otherwise a stream of acks could delay the close.
        if self.accepts_changes() {
            self.persist_cursor_now(turn, marks);
        }
    }

    fn persist_cursor_now(&mut self, turn: &Turn<Self>, marks: Arc<AckState>) {
        let (version, rest) = match marks.lock().persist.as_deref_mut() {
            Some(keeping) if keeping.phase == PersistPhase::Queued && keeping.close_reason.is_none() => {
                (keeping.version, std::mem::take(&mut keeping.throttle_id))
            }
            _ => return,
        };
        // An urgent write can start before the throttle timer fires.
        let mut rest = self.cursor_writes.throttle_timers.remove(&rest);
        self.cancel_timer(&mut rest);
        let Some(image) = self.begin_cursor_write(&marks) else { return };
        let save = CursorWrite {
            ack_state: marks,
            snapshot: image,
            attempts: 0,
            ambiguous_error: None,
            timer: None,
        };
        match version {
            Some(version) => self.write_cursor(turn, save, version),
            None => self.reread_cursor(turn, save),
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
        for marks in durable {
            let is_changed = marks.lock().persist.as_deref_mut().is_some_and(|keeping| {
                keeping.queue_write(true);
                keeping.is_dirty
            });
            if is_changed {
                self.persist_cursor_now(turn, marks);
            }
        }
        self.cursor_writes.is_busy()
    }

    /// Writes, without throttling, each cursor that blocks a trim only because its acks are not persisted.
    pub(super) fn persist_cursors_blocking_trim(&mut self, turn: &Turn<Self>) {
        // Relaxed: only the writer changes `trim_at`.
        let trim_at = self.core.trim_at.load(Ordering::Relaxed);
        let mut holding = Vec::new();
        for marks in self
            .core
            .cursors
            .lock()
            .durable
            .values()
            .filter(|marks| marks.blocks_trim_until_persisted(trim_at))
        {
            if marks.lock().persist.as_deref_mut().is_some_and(|keeping| keeping.queue_write(true)) {
                holding.push(Arc::clone(marks));
            }
        }
        for marks in holding {
            self.persist_cursor(turn, marks);
        }
    }

    fn write_cursor(&mut self, turn: &Turn<Self>, mut save: CursorWrite, version: u64) {
        save.attempts += 1;
        let asked = self.next_request_id();
        let mut changes =
            save.snapshot.build_changes(self.metadata_writer.record.id, Expected::Version(version));
        // This change is only a condition: it fails the commit if a new owner has created the fence key.
        changes.push(storage::Change { key: self.fence_key(), expected: Expected::Absent, value: None });
        let pieces = save.snapshot.head.pieces;
        if let Some(keeping) = save.ack_state.lock().persist.as_deref_mut() {
            keeping.pieces = keeping.pieces.max(pieces);
        }
        let done = self.store_callback(turn, move |owner, turn, versions: Result<Vec<_>, _>| {
            owner.on_cursor_written(
                turn,
                asked,
                versions.map(|versions| versions.first().copied().flatten()),
            );
        });
        self.track_cursor_write(turn, save, asked, Self::on_cursor_written);
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn track_cursor_write<A: 'static>(
        &mut self,
        turn: &Turn<Self>,
        mut save: CursorWrite,
        asked: u64,
        late: fn(&mut Self, &Turn<Self>, u64, Result<A, StoreError>),
    ) {
        let most = self.options.metadata_timeout;
        save.timer = self.set_timer(turn, most, move |owner, turn| {
            let error = StoreError::Failed(format!("a metadata request timed out after {most:?}"));
            late(owner, turn, asked, Err(error));
        });
        self.cursor_writes.in_flight.insert(asked, save);
    }

    /// Removes and returns the write for `request_id` and cancels its timeout. Returns `None` if it is stale.
    fn take_cursor_write(&mut self, asked: u64) -> Option<CursorWrite> {
        let mut save = self.cursor_writes.in_flight.remove(&asked)?;
        self.cancel_timer(&mut save.timer);
        Some(save)
    }

    fn on_cursor_written(&mut self, turn: &Turn<Self>, asked: u64, written: Result<Option<u64>, StoreError>) {
        let Some(mut save) = self.take_cursor_write(asked).filter(CursorWrite::is_cursor_live) else {
            return;
        };
        match written {
            Ok(Some(version)) => self.finish_cursor_write(turn, save, Ok(version)),
            Ok(None) => self.reread_cursor(turn, save),
            Err(StoreError::Conflict { key, .. }) if key == self.fence_key() => self.fence(),
            Err(error @ (StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped)) => {
                save.ambiguous_error = Some(error);
                self.reread_cursor(turn, save);
            }
            // The remaining errors guarantee that nothing was written.
            Err(error) => self.finish_cursor_write(turn, save, Err(error)),
        }
    }

    /// Returns the key that a new owner creates to fence this owner's cursor writes.
    fn fence_key(&self) -> String {
        cursor_fence_key(self.metadata_writer.record.id, self.metadata_writer.record.epoch)
    }

    /// Reads the stored cursor head to learn its version and whether `write` was applied.
    fn reread_cursor(&mut self, turn: &Turn<Self>, save: CursorWrite) {
        let asked = self.next_request_id();
        let key = cursor_key(self.metadata_writer.record.id, &save.snapshot.name, 0);
        let done =
            self.store_callback(turn, move |owner, turn, found| owner.on_cursor_read(turn, asked, found));
        self.track_cursor_write(turn, save, asked, Self::on_cursor_read);
        contained(|| self.core.metadata.get(&key, done));
    }

    fn on_cursor_read(
        &mut self,
        turn: &Turn<Self>,
        asked: u64,
        found: Result<Option<Versioned>, StoreError>,
    ) {
        let Some(mut save) = self.take_cursor_write(asked).filter(CursorWrite::is_cursor_live) else {
            return;
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => return self.finish_cursor_write(turn, save, Err(error)),
        };
        let Some(Versioned { version, value }) = found else {
            // Only another owner can have deleted the head of a live cursor.
            return self.fence();
        };
        let kept = CursorHead::decode(&value).map(|(head, _)| (head.epoch, head.revision));
        match (kept, save.ambiguous_error.take()) {
            (Some((epoch, _)), _) if epoch > self.metadata_writer.record.epoch => self.fence(),
            (Some((_, change)), _) if change == save.snapshot.head.revision => {
                self.finish_cursor_write(turn, save, Ok(version))
            }
            (_, None | Some(StoreError::Conflict { .. })) if save.attempts < MAX_ATTEMPTS => {
                self.write_cursor(turn, save, version);
            }
            // The write may still be applied. The next write rereads the head first.
            (_, unsure) => self.finish_cursor_write(turn, save, Err(unsure.unwrap_or(StoreError::Dropped))),
        }
    }

    /// Applies the result of a cursor write, completes its callbacks and schedules the next write.
    fn finish_cursor_write(&mut self, turn: &Turn<Self>, save: CursorWrite, result: Result<u64, StoreError>) {
        let CursorWrite { ack_state: marks, snapshot: image, .. } = save;
        let number = self.next_request_id();
        let cursors = self.core.cursors.lock();
        let mut deleted = marks.lock();
        let Some(keeping) = deleted.persist.as_deref_mut() else { return };
        if keeping.close_reason.is_some() {
            return;
        }
        let told = std::mem::take(&mut keeping.in_flight_waiters);
        // A reset that was requested during this write belongs to the next one.
        let reset = keeping.pending_reset.take_if(|_| image.is_reset);
        keeping.version = result.as_ref().ok().copied();
        // Relaxed: only the writer changes `trim_at`.
        let trim_at = self.core.trim_at.load(Ordering::Relaxed);
        let mut lets_go = false;
        if result.is_ok() {
            keeping.pieces = image.head.pieces;
            keeping.set_unpersisted_acks(image.unpersisted_acks, &self.core.counters.left_out_entries);
            // Keep the target of a pending reset pinned.
            let first = keeping
                .pending_reset
                .as_ref()
                .map_or(i64::MAX, |reset| reset.target)
                .min(image.first_unacked);
            lets_go = marks.replace_pin(first) < trim_at && trim_at <= first;
        }
        keeping.is_dirty |= result.is_err();
        let pause = match &result {
            Ok(_) => self.options.cursor_interval,
            Err(_) => self.options.cursor_interval.max(RETRY_DELAY),
        };
        // A failed reset may still be applied by the store, so overwrite it with the current state at once.
        let is_undone = reset.is_some() && result.is_err();
        self.cursor_writes.is_final_flush_started &= !is_undone;
        let holds = result.is_ok() && marks.blocks_trim_until_persisted(trim_at);
        let is_wanted =
            !keeping.next_write_waiters.is_empty() || keeping.pending_reset.is_some() || is_undone || holds;
        let is_next = keeping.is_dirty && (is_wanted || pause.is_zero());
        keeping.phase = match (is_next, pause.is_zero()) {
            (true, _) => PersistPhase::Queued,
            (false, true) => PersistPhase::Idle,
            (false, false) => PersistPhase::Throttled,
        };
        let (rests, written) = (keeping.phase == PersistPhase::Throttled, keeping.last_write_status());
        keeping.throttle_id = if rests { number } else { 0 };
        let mut moved = None;
        if let (Some(reset), Ok(_)) = (&reset, &result) {
            let segment = self.core.span_at(reset.target);
            let place = segment.position(reset.target);
            marks.reset_to(&mut deleted, reset.target, segment);
            // Move the current reader, which may not be the handle that requested the reset.
            moved = cursors.reader_of(&marks).map(|reader| (reader, reset.target, place));
        }
        drop((deleted, cursors));
        if let Some((reader, to, place)) = moved {
            CursorCore::seek_to(&reader, &self.core, to, place);
        }
        self.core.counters.cursor_writes.add(result.is_ok().into());
        self.core.counters.failed_cursor_writes.add(result.is_err().into());
        let error = result.err();
        if let Some(error) = &error {
            self.cursor_writes.failure = Some(Box::new(error.clone()));
        }
        let told_so = error.map_or(Ok(()), |error| Err(CursorError::from(LedgerError::Storage(error))));
        for done in told {
            done.complete(told_so.clone().map(|()| written));
        }
        if let Some(reset) = reset {
            reset.done.complete(told_so);
        }
        if lets_go {
            self.request_trim(turn);
        }
        if is_next {
            self.persist_cursor(turn, marks);
        } else if rests {
            let rested = Arc::clone(&marks);
            let alarm = self.set_timer(turn, pause, move |owner, turn| {
                if owner.cursor_writes.throttle_timers.remove(&number).is_some() {
                    owner.on_throttle_expired(turn, rested);
                }
            });
            // If the timer cannot be set, the cursor stays throttled until an urgent write is requested.
            self.cursor_writes.throttle_timers.extend(alarm.map(|alarm| (number, alarm)));
        }
    }

    /// Ends a cursor's throttling, and writes the cursor if it changed in the meantime.
    fn on_throttle_expired(&mut self, turn: &Turn<Self>, marks: Arc<AckState>) {
        let mut deleted = marks.lock();
        let Some(keeping) =
            deleted.persist.as_deref_mut().filter(|keeping| keeping.phase == PersistPhase::Throttled)
        else {
            return;
        };
        keeping.phase = if keeping.is_dirty { PersistPhase::Queued } else { PersistPhase::Idle };
        drop(deleted);
        self.persist_cursor(turn, marks);
    }

    /// Stops all cursor writes permanently, and fails their callbacks with `error`.
    pub(super) fn abort_cursor_writes(&mut self, why: &LedgerError) {
        for (_, mut save) in std::mem::take(&mut self.cursor_writes.in_flight) {
            self.cancel_timer(&mut save.timer);
        }
        for (_, rest) in std::mem::take(&mut self.cursor_writes.throttle_timers) {
            self.cancel_timer(&mut Some(rest));
        }
        let durable: Vec<_> = self.core.cursors.lock().durable.values().map(Arc::clone).collect();
        for marks in durable {
            let ended = marks.lock().persist.as_deref_mut().map(|keeping| keeping.close(why.clone().into()));
            if let Some(ended) = ended {
                ended.notify();
            }
        }
    }
}
