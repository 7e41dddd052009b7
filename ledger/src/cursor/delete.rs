//! What a reader is done with: entries are deleted, and that is kept.

use folio_sync::Arc;
use folio_sync::atomic::Ordering;

use super::ack_state::{AckEffects, AckState, AckStateInner, PendingReset, PersistStatus, Reply};
use super::error::CursorError;
use super::record::check_properties;
use super::{CursorCore, ManagedCursor};
use crate::done::Done;
use crate::encoding::Properties;
use crate::managed::{LedgerCore, WriterRequest};
use crate::position::Position;

/// Tells how far all is kept, now or when it is written.
fn report_persist_status(
    ledger: &LedgerCore,
    marks: &Arc<AckState>,
    urgent: bool,
    done: Done<PersistStatus, CursorError>,
) {
    let rests = !ledger.cursor_interval.is_zero();
    let mut deleted = marks.lock();
    let answer = match &mut deleted.persist {
        Some(keeping) => keeping.request_status(urgent, rests, done),
        None => Reply::Ready(done, Ok(PersistStatus::InMemory)),
    };
    drop(deleted);
    answer.dispatch(ledger, marks);
}

impl<T> Reply<T> {
    /// Tells, or asks the owner; not under a lock.
    fn dispatch(self, ledger: &LedgerCore, marks: &Arc<AckState>) {
        match self {
            Self::Ready(done, answer) => done.complete(answer),
            Self::Deferred { wake_writer: true } => {
                ledger.send_request(WriterRequest::PersistCursor(Arc::clone(marks)))
            }
            Self::Deferred { wake_writer: false } => {}
        }
    }
}

/// Deletes all before a position, and none from there on.
pub(super) fn reset(
    ledger: &LedgerCore,
    core: &Arc<CursorCore>,
    position: Position,
    done: Done<(), CursorError>,
) {
    let marks = &core.ack_state;
    // What it goes back to is not trimmed from now on.
    let cursors = ledger.cursors.lock();
    let segments = ledger.spans.lock();
    let to = segments.offset_at_or_after(position).min(core.tail.confirmed()).max(cursors.trim_offset);
    let segment = Arc::clone(segments.span_at(to));
    drop(segments);
    let place = segment.position(to);
    let mut deleted = marks.lock();
    let answer = match deleted.persist.as_deref_mut().map(|keeping| (keeping.check_writable(), keeping)) {
        Some((Err(why), _)) => Reply::Ready(done, Err(why)),
        Some((Ok(()), keeping)) => {
            keeping.pending_reset = Some(PendingReset { target: to, done });
            marks.pin_from(to);
            keeping.is_dirty = true;
            Reply::Deferred { wake_writer: keeping.queue_write(true) }
        }
        None => {
            marks.reset_to(&mut deleted, to, segment);
            Reply::Ready(done, Ok(()))
        }
    };
    drop((deleted, cursors));
    if matches!(answer, Reply::Ready(_, Ok(()))) {
        CursorCore::seek_to(core, ledger, to, place);
        ledger.send_request(WriterRequest::Trim);
    }
    answer.dispatch(ledger, marks);
}

impl AckStateInner {
    /// The offset of an entry before `end`; none if its ledger is gone. Its ledger is the one that is noted.
    fn resolve_offset(
        &mut self,
        position: Position,
        ledger: &LedgerCore,
        end: i64,
    ) -> Result<Option<i64>, CursorError> {
        if self.span.ledger != position.ledger {
            let segments = ledger.spans.lock();
            match segments.by_ledger_id(position.ledger) {
                Some(segment) => self.span = Arc::clone(segment),
                None if segments.is_removed(position.ledger) => return Ok(None),
                None => return Err(CursorError::NoSuchEntry(position)),
            }
        }
        let offset = self.span.base.saturating_add(position.entry);
        let is_there = self.span.contains(offset) && offset < end;
        if is_there { Ok(Some(offset)) } else { Err(CursorError::NoSuchEntry(position)) }
    }
}

impl ManagedCursor {
    /// The mark: the position of the first entry that is not deleted. All before it are.
    pub fn first_unacked(&self) -> Position {
        self.ledger.position_of(self.core.ack_state.first_unacked())
    }

    /// Deletes entries for this cursor, in any order; how many were not before. Others still read them. The mark follows.
    ///
    /// Now and then what no cursor needs any more is dropped from the cache here. What was in a ledger that is gone counts as deleted before.
    ///
    /// # Errors
    /// [`NoSuchEntry`](CursorError::NoSuchEntry) when one of them is not confirmed: then none is deleted. And while nothing can be deleted.
    pub fn delete(&self, positions: impl AsRef<[Position]>) -> Result<u64, CursorError> {
        let (positions, end) = (positions.as_ref(), self.core.tail.confirmed());
        // Whoever reads alone deletes entries that follow each other.
        let runs = || positions.chunk_by(|one, next| *next == one.next());
        self.update_acks(|deleted| {
            if let [position] = positions {
                let offset = deleted.resolve_offset(*position, &self.ledger, end)?;
                return Ok(offset.map_or(0, |offset| deleted.acks.ack(offset, &deleted.span).into()));
            }
            for position in runs().flat_map(|run| [run.first(), run.last()]).flatten() {
                deleted.resolve_offset(*position, &self.ledger, end)?;
            }
            let mut count = 0;
            for run in runs() {
                if let Some(first) = deleted.resolve_offset(run[0], &self.ledger, end)? {
                    count += deleted.acks.ack_range(first, run.len(), &deleted.span);
                }
            }
            Ok(count)
        })
    }

    /// Deletes messages of an entry that carries a batch: `left` has a bit for each message that is not deleted yet, from the lowest bit of the first word on. What was
    /// deleted stays so. Whether none is left, and with that the entry deleted.
    ///
    /// # Errors
    /// As [`delete`](Self::delete).
    pub fn delete_batch_indexes(&self, position: Position, left: &[u64]) -> Result<bool, CursorError> {
        let end = self.core.tail.confirmed();
        let mut is_deleted = false;
        self.update_acks(|deleted| {
            if let Some(offset) = deleted.resolve_offset(position, &self.ledger, end)? {
                is_deleted = deleted.acks.ack_batch_indexes(offset, left, &deleted.span);
            }
            Ok(1)
        })?;
        Ok(is_deleted)
    }

    /// The messages that are left of an entry, as [`delete_part`](Self::delete_part) takes them; none if it was never deleted in part, or is deleted.
    pub fn ack_set(&self, position: Position) -> Option<Vec<u64>> {
        let offset = self.ledger.spans.lock().exact_offset(position)?;
        self.core.ack_state.lock().acks.ack_set(offset).map(<[u64]>::to_vec)
    }

    /// Deletes all entries before this position; how many were not before.
    ///
    /// # Errors
    /// [`NoSuchEntry`](CursorError::NoSuchEntry) when entries before it are not confirmed. And while nothing can be deleted.
    pub fn mark_delete(&self, position: Position) -> Result<u64, CursorError> {
        self.mark_delete_inner(position, None)
    }

    /// The same, with properties that go with the mark from then on, in memory and wherever it is kept.
    ///
    /// # Errors
    /// As [`mark_delete`](Self::mark_delete); [`TooLarge`](CursorError::TooLarge) when there are too many properties.
    pub fn mark_delete_with(&self, position: Position, properties: Properties) -> Result<u64, CursorError> {
        check_properties(&properties)?;
        self.mark_delete_inner(position, Some(properties))
    }

    fn mark_delete_inner(
        &self,
        position: Position,
        properties: Option<Properties>,
    ) -> Result<u64, CursorError> {
        let (end, last) = {
            let segments = self.ledger.spans.lock();
            (segments.offset_at_or_after(position), segments.last().ledger)
        };
        let confirmed = self.core.tail.confirmed();
        if end > confirmed || position.ledger > last {
            return Err(CursorError::NoSuchEntry(position));
        }
        self.ack_before(end, properties)
    }

    fn ack_before(&self, end: i64, properties: Option<Properties>) -> Result<u64, CursorError> {
        let (mut properties, mut count) = (properties.map(Arc::new), 0);
        self.update_acks(|deleted| {
            let is_new = properties.is_some() && end >= deleted.acks.first_unacked();
            count = deleted.acks.ack_before(end);
            if let (Some(properties), true) = (&mut properties, is_new) {
                // What was there is dropped when the lock is free.
                std::mem::swap(properties, &mut deleted.mark_properties);
            }
            Ok(count.max(is_new.into()))
        })?;
        Ok(count)
    }

    /// Deletes the first entries that are not deleted, at most so many; how many they were.
    ///
    /// They are counted from the [mark](Self::mark_deleted) on, wherever the cursor reads: after a [`seek`](Self::seek) they may be entries that it has not read. [`reset`](Self::reset)
    /// goes to a place with the mark.
    ///
    /// # Errors
    /// While nothing can be deleted.
    pub fn skip(&self, count: u64) -> Result<u64, CursorError> {
        let confirmed = self.core.tail.confirmed();
        self.update_acks(|deleted| {
            let end = deleted.acks.offset_after_unacked(0, count).min(confirmed);
            Ok(deleted.acks.ack_before(end))
        })
    }

    /// Deletes all that is confirmed; how many entries that were.
    ///
    /// # Errors
    /// While nothing can be deleted.
    pub fn clear_backlog(&self) -> Result<u64, CursorError> {
        self.ack_before(self.core.tail.confirmed(), None)
    }

    /// Whether an entry is deleted; one that is not there is not, unless its ledger is gone.
    pub fn is_deleted(&self, position: Position) -> bool {
        let segments = self.ledger.spans.lock();
        let has_gone = segments.is_removed(position.ledger);
        let found = segments.exact_offset(position);
        drop(segments);
        has_gone || found.is_some_and(|offset| self.core.ack_state.lock().acks.is_acked(offset))
    }

    /// Its properties.
    pub fn properties(&self) -> Arc<Properties> {
        Arc::clone(&self.core.ack_state.lock().properties)
    }

    /// The properties that came with the mark.
    pub fn mark_properties(&self) -> Arc<Properties> {
        Arc::clone(&self.core.ack_state.lock().mark_properties)
    }

    /// Changes its properties for these, all of them; they are kept as what is deleted is.
    ///
    /// # Errors
    /// [`TooLarge`](CursorError::TooLarge) when there are too many. And while nothing can be changed.
    pub fn set_properties(&self, properties: Properties) -> Result<(), CursorError> {
        check_properties(&properties)?;
        let mut properties = Arc::new(properties);
        self.update_acks(|deleted| {
            // What was there is dropped when the lock is free.
            std::mem::swap(&mut properties, &mut deleted.properties);
            Ok(1)
        })?;
        Ok(())
    }

    /// Tells how far all that was deleted before is kept: at once if that is in memory, until the next write that its ledger's options allow, or is written already; else when
    /// it is written.
    ///
    /// `done` is called here, or on the ledger's worker; it must not block. One that has no name keeps nothing.
    pub fn persist_status(&self, done: Done<PersistStatus, CursorError>) {
        report_persist_status(&self.ledger, &self.core.ack_state, false, done);
    }

    /// Has all written that was deleted before and is not yet, whatever the options allow; `done` hears when that is so. Otherwise as [`kept`](Self::kept).
    pub fn flush(&self, done: Done<PersistStatus, CursorError>) {
        report_persist_status(&self.ledger, &self.core.ack_state, true, done);
    }

    /// Writes what is to be kept, and lets others open it; `done` hears when it is written, or why it is not.
    pub fn close(self, done: Done<PersistStatus, CursorError>) {
        let (ledger, marks) = (Arc::clone(&self.ledger), Arc::clone(&self.core.ack_state));
        // It is open until that is done.
        let done = Done::new(move |kept| {
            drop(self);
            done.complete(kept);
        });
        report_persist_status(&ledger, &marks, true, done);
    }

    /// Goes to another position, forward or back: all entries before it are deleted, none from there on, whatever was before. `done` hears when that is so and kept; if it
    /// cannot be kept nothing has changed; but what a store was slow to write may be found by whoever opens it after a crash in the next moment.
    ///
    /// It begins with the first entry from there on that is still there. Until it is done nothing can be deleted. A read that is on its way has what it has, and leaves the place as it is.
    pub fn reset(&self, position: Position, done: Done<(), CursorError>) {
        reset(&self.ledger, &self.core, position, done);
    }

    /// Has the owner write it.
    fn request_persist(&self) {
        self.ledger.send_request(WriterRequest::PersistCursor(Arc::clone(&self.core.ack_state)));
    }

    fn update_acks(
        &self,
        change: impl FnOnce(&mut AckStateInner) -> Result<u64, CursorError>,
    ) -> Result<u64, CursorError> {
        let (count, AckEffects { persist: save, evict: uncache, mark_move: (before, left) }) =
            self.core.ack_state.update(change)?;
        if save {
            self.request_persist();
        }
        if uncache {
            self.ledger.evict_acked();
        }
        // AcqRel: either the owner sees how far this is, or this sees what the owner waits for.
        let trim_at = self.ledger.trim_at.fetch_add(0, Ordering::AcqRel);
        if before < trim_at && trim_at <= left {
            self.ledger.send_request(WriterRequest::Trim);
        }
        Ok(count)
    }

    /// Nobody reads by it any more: what is to be kept is written, and others may open it.
    pub(super) fn release_durable(&self) {
        let mut deleted = self.core.ack_state.lock();
        let saves = deleted.persist.as_deref_mut().is_some_and(|keeping| {
            keeping.is_open = false;
            keeping.is_dirty && keeping.close_reason.is_none() && keeping.queue_write(true)
        });
        drop(deleted);
        if saves {
            self.request_persist();
        }
    }
}
