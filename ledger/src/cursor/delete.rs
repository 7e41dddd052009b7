//! Cursor methods that acknowledge entries, set properties, reset the cursor and persist it.

use folio_log::Answer;
use folio_log::storage::callback::Done;
use folio_log::storage::{Position, ask};
use folio_sync::Arc;
use folio_sync::atomic::Ordering;

use super::ack_state::{AckEffects, AckState, AckStateInner, PendingReset, PersistStatus, Reply};
use super::acks::AckGroup;
use super::error::CursorError;
use super::record::check_properties;
use super::{CursorCore, ManagedCursor};
use crate::encoding::Properties;
use crate::managed::callbacks::CursorCallbacks;
use crate::managed::{LedgerCore, WriterRequest};

/// Completes `done` with the persistence status, either immediately or after a write.
pub(super) fn report_persist_status(
    ledger: &LedgerCore,
    ack_state: &Arc<AckState>,
    urgent: bool,
    done: Done<PersistStatus, CursorError>,
) {
    let is_throttling_enabled = ledger.throttles_cursors;
    let mut inner = ack_state.lock();
    let reply = match &mut inner.persist {
        Some(persist) => persist.request_status(urgent, is_throttling_enabled, done),
        None => Reply::Ready(done, Ok(PersistStatus::InMemory)),
    };
    drop(inner);

    reply.dispatch(ledger, ack_state);
}

impl<T> Reply<T> {
    /// Delivers a ready reply, or wakes the writer if needed. Must be called with no lock held.
    fn dispatch(self, ledger: &LedgerCore, ack_state: &Arc<AckState>) {
        match self {
            Self::Ready(done, result) => done.complete(result),
            Self::Deferred { wake_writer: true } => {
                ledger.send_request(WriterRequest::PersistCursor(Arc::clone(ack_state)));
            }
            Self::Deferred { wake_writer: false } => {}
        }
    }
}

/// Resets a cursor, so that exactly the entries before `position` are acknowledged.
pub(super) fn reset(
    ledger: &LedgerCore,
    core: &Arc<CursorCore>,
    position: Position,
    done: Done<(), CursorError>,
) {
    let ack_state = &core.ack_state;

    // The registry lock prevents the target from being trimmed before the cursor retains it.
    let cursors = ledger.cursors.lock();
    let spans = ledger.spans.lock();
    let target = spans.offset_at_or_after(position).min(core.tail.confirmed()).max(cursors.trim_offset);
    let span = Arc::clone(spans.span_at(target));
    drop(spans);

    let target_position = span.position(target);
    let mut inner = ack_state.lock();
    let reply = match inner.persist.as_deref_mut().map(|persist| (persist.check_writable(), persist)) {
        Some((Err(reason), _)) => Reply::Ready(done, Err(reason)),
        Some((Ok(()), persist)) => {
            persist.pending_reset = Some(PendingReset { target, done });
            ack_state.pin_from(target);
            persist.is_dirty = true;
            Reply::Deferred { wake_writer: persist.queue_write(true) }
        }
        None => {
            ack_state.reset_to(&mut inner, target, span);
            Reply::Ready(done, Ok(()))
        }
    };
    drop((inner, cursors));

    // A non-durable cursor moves now. The writer moves a durable one once the reset is persisted.
    if matches!(reply, Reply::Ready(_, Ok(()))) {
        CursorCore::seek_to(core, ledger, target, target_position);
        ledger.send_request(WriterRequest::Trim);
    }
    reply.dispatch(ledger, ack_state);
}

impl AckStateInner {
    /// Returns the offset of `position` and caches its ledger in `self.span`.
    ///
    /// Returns `None` if the ledger has been removed. Fails if there is no such entry before offset `end`.
    fn resolve_offset(
        &mut self,
        position: Position,
        ledger: &LedgerCore,
        end: i64,
    ) -> Result<Option<i64>, CursorError> {
        if self.span.ledger != position.ledger {
            let spans = ledger.spans.lock();
            match spans.by_ledger_id(position.ledger) {
                Some(span) => self.span = Arc::clone(span),
                None if spans.is_removed(position.ledger) => return Ok(None),
                None => return Err(CursorError::NoSuchEntry(position)),
            }
        }

        let offset = self.span.base.saturating_add(position.entry);
        let exists = self.span.contains(offset) && offset < end;
        if exists { Ok(Some(offset)) } else { Err(CursorError::NoSuchEntry(position)) }
    }
}

impl ManagedCursor {
    /// Returns the position of the first unacknowledged entry.
    ///
    /// All earlier entries are acknowledged. This is one entry after Pulsar's mark-delete position.
    pub fn first_unacked(&self) -> Position {
        self.ledger.position_of(self.core.ack_state.first_unacked())
    }

    /// Acknowledges individual entries for this cursor, and returns the number newly acknowledged.
    ///
    /// Other cursors can still read the entries. `positions` may be in any order, and
    /// [`first_unacked`](Self::first_unacked) advances as gaps are filled. Entries of a trimmed or lost
    /// ledger count as already acknowledged. Some calls also evict cached entries that no cursor needs.
    ///
    /// # Errors
    /// Returns [`NoSuchEntry`](CursorError::NoSuchEntry) if any position is not a confirmed entry.
    ///
    /// A durable cursor rejects changes with [`Resetting`](CursorError::Resetting) during a reset, with
    /// [`Deleted`](CursorError::Deleted) after it has been deleted, and with [`Ledger`](CursorError::Ledger)
    /// after its managed ledger has been closed or fenced.
    ///
    /// On error, no entry is acknowledged.
    pub fn delete(&self, positions: impl AsRef<[Position]>) -> Result<u64, CursorError> {
        let positions = positions.as_ref();
        let end = self.core.tail.confirmed();
        if let [position] = positions {
            return self.update_acks(|inner| {
                let offset = inner.resolve_offset(*position, &self.ledger, end)?;
                Ok(offset.map_or(0, |offset| inner.acks.ack(offset, &inner.span).into()))
            });
        }

        // There is usually only one group, which is scanned once and outside the lock.
        let mut rest = positions;
        let first = AckGroup::take_first(&mut rest);

        self.update_acks(|inner| {
            // Check all groups first, so that an error leaves every entry unacknowledged.
            for group in first.into_iter().chain(AckGroup::split(rest)) {
                inner.resolve_offset(group.min, &self.ledger, end)?;
                inner.resolve_offset(group.max, &self.ledger, end)?;
            }

            let mut count = 0;
            for group in first.into_iter().chain(AckGroup::split(rest)) {
                if inner.resolve_offset(group.min, &self.ledger, end)?.is_some() {
                    count += inner.acks.ack_group(&group, &inner.span);
                }
            }
            Ok(count)
        })
    }

    /// Acknowledges individual messages of a batch entry for this cursor.
    ///
    /// `ack_set` has one bit per message, starting at the lowest bit of the first word. A set bit means
    /// unacknowledged, and missing words count as 0. Messages that were acknowledged earlier stay
    /// acknowledged.
    ///
    /// Returns `true` if this call acknowledged the last remaining message, and therefore the entry. Returns
    /// `false` if messages remain or the entry was already acknowledged.
    ///
    /// # Errors
    /// Returns the same errors as [`delete`](Self::delete).
    pub fn delete_batch_indexes(&self, position: Position, ack_set: &[u64]) -> Result<bool, CursorError> {
        let end = self.core.tail.confirmed();
        let mut is_acked = false;
        self.update_acks(|inner| {
            if let Some(offset) = inner.resolve_offset(position, &self.ledger, end)? {
                is_acked = inner.acks.ack_batch_indexes(offset, ack_set, &inner.span);
            }
            // The ack set may have changed even if the entry is not fully acknowledged, so report a change.
            Ok(1)
        })?;
        Ok(is_acked)
    }

    /// Returns the unacknowledged messages of a partially acknowledged batch entry, as set bits.
    ///
    /// The format is that of [`delete_batch_indexes`](Self::delete_batch_indexes). Returns `None` if the
    /// entry has no batch index acknowledgements or is fully acknowledged.
    pub fn ack_set(&self, position: Position) -> Option<Vec<u64>> {
        let offset = self.ledger.spans.lock().exact_offset(position)?;
        self.core.ack_state.lock().acks.ack_set(offset).map(<[u64]>::to_vec)
    }

    /// Cumulatively acknowledges all entries before `position`, and returns the number newly acknowledged.
    ///
    /// Unlike Pulsar's `markDelete`, this does not acknowledge the entry at `position` itself.
    ///
    /// # Errors
    /// Returns [`NoSuchEntry`](CursorError::NoSuchEntry) if an entry before `position` is not confirmed yet.
    /// Also fails if the cursor rejects changes, as described for [`delete`](Self::delete).
    pub fn mark_delete(&self, position: Position) -> Result<u64, CursorError> {
        self.mark_delete_inner(position, None)
    }

    /// Like [`mark_delete`](Self::mark_delete), but `position` must be in a retained ledger or at its end.
    ///
    /// Ledger IDs interleave with those of other managed ledgers, whose positions `mark_delete` would accept.
    #[doc(hidden)]
    pub fn mark_delete_own(&self, position: Position) -> Result<u64, CursorError> {
        let spans = self.ledger.spans.lock();
        let end = spans.by_ledger_id(position.ledger).and_then(|span| {
            let end = span.base.checked_add(position.entry.max(0))?;
            (end <= span.end()).then_some(end)
        });
        drop(spans);

        let end = end.filter(|end| *end <= self.core.tail.confirmed());
        self.ack_before(end.ok_or(CursorError::NoSuchEntry(position))?, None)
    }

    /// Acknowledges entries like [`mark_delete`](Self::mark_delete), and replaces the [mark
    /// properties](Self::mark_properties).
    ///
    /// The properties are updated and persisted atomically with the position. They are ignored if `position`
    /// is before [`first_unacked`](Self::first_unacked). Returns the number of newly acknowledged entries.
    ///
    /// # Errors
    /// Returns [`TooLarge`](CursorError::TooLarge) if the properties exceed the size limit, and otherwise the
    /// same errors as [`mark_delete`](Self::mark_delete).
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
            let spans = self.ledger.spans.lock();
            (spans.offset_at_or_after(position), spans.last().ledger)
        };

        let confirmed = self.core.tail.confirmed();
        if end > confirmed || position.ledger > last {
            return Err(CursorError::NoSuchEntry(position));
        }
        self.ack_before(end, properties)
    }

    fn ack_before(&self, end: i64, properties: Option<Properties>) -> Result<u64, CursorError> {
        let mut properties = properties.map(Arc::new);
        let mut count = 0;
        self.update_acks(|inner| {
            let sets_properties = properties.is_some() && end >= inner.acks.first_unacked();
            count = inner.acks.ack_before(end);
            if sets_properties && let Some(properties) = &mut properties {
                // Swap, so that the old properties are dropped after the lock is released.
                std::mem::swap(properties, &mut inner.mark_properties);
            }
            Ok(count.max(sets_properties.into()))
        })?;
        Ok(count)
    }

    /// Acknowledges up to `count` of the oldest unacknowledged entries, and returns the number acknowledged.
    ///
    /// Counting starts at [`first_unacked`](Self::first_unacked), regardless of the read position, so it
    /// includes unread entries that a [`seek`](Self::seek) passed over. Use [`reset`](Self::reset) to move
    /// both positions together.
    ///
    /// # Errors
    /// Fails if the cursor rejects changes, as described for [`delete`](Self::delete).
    pub fn skip(&self, count: u64) -> Result<u64, CursorError> {
        let confirmed = self.core.tail.confirmed();
        self.update_acks(|inner| {
            let end = inner.acks.offset_after_unacked(0, count).min(confirmed);
            Ok(inner.acks.ack_before(end))
        })
    }

    /// Returns the position before which [`skip`](Self::skip) would now acknowledge `count` entries.
    pub fn skip_end(&self, count: u64) -> Position {
        let confirmed = self.core.tail.confirmed();
        let end = self.core.ack_state.lock().acks.offset_after_unacked(0, count);
        self.ledger.position_of(end.min(confirmed))
    }

    /// Returns the number of confirmed entries before `end` that are unacknowledged.
    pub fn backlog_before(&self, end: Position) -> u64 {
        let end = self.ledger.spans.lock().offset_at_or_after(end).min(self.core.tail.confirmed());
        self.core.ack_state.lock().acks.unacked_before(end)
    }

    /// Acknowledges all confirmed entries, and returns the number newly acknowledged.
    ///
    /// # Errors
    /// Fails if the cursor rejects changes, as described for [`delete`](Self::delete).
    pub fn clear_backlog(&self) -> Result<u64, CursorError> {
        self.ack_before(self.core.tail.confirmed(), None)
    }

    /// Returns `true` if this cursor has acknowledged the entry, or if the entry's ledger was trimmed or
    /// lost.
    ///
    /// Returns `false` for any other position that has no entry.
    pub fn is_deleted(&self, position: Position) -> bool {
        let spans = self.ledger.spans.lock();
        let is_removed = spans.is_removed(position.ledger);
        let found = spans.exact_offset(position);
        drop(spans);

        is_removed || found.is_some_and(|offset| self.core.ack_state.lock().acks.is_acked(offset))
    }

    /// Returns `true` if the managed ledger has a confirmed, untrimmed entry at `position`.
    pub fn contains(&self, position: Position) -> bool {
        self.ledger.spans.lock().exact_offset(position).is_some_and(|offset| offset < self.ledger.confirmed())
    }

    /// Returns `true` if the entry is retained and acknowledged, and is after [the first unacknowledged
    /// one](Self::first_unacked).
    pub fn is_deleted_out_of_order(&self, position: Position) -> bool {
        let Some(offset) = self.ledger.spans.lock().exact_offset(position) else { return false };
        let inner = self.core.ack_state.lock();
        offset > inner.acks.first_unacked() && inner.acks.is_acked(offset)
    }

    /// Returns the cursor's properties.
    pub fn properties(&self) -> Arc<Properties> {
        Arc::clone(&self.core.ack_state.lock().properties)
    }

    /// Returns the properties last stored by [`mark_delete_with`](Self::mark_delete_with).
    pub fn mark_properties(&self) -> Arc<Properties> {
        Arc::clone(&self.core.ack_state.lock().mark_properties)
    }

    /// Replaces all of the cursor's properties, which are persisted together with its acknowledgements.
    ///
    /// # Errors
    /// Returns [`TooLarge`](CursorError::TooLarge) if the properties exceed the size limit. Also fails if the
    /// cursor rejects changes, as described for [`delete`](Self::delete).
    pub fn set_properties(&self, properties: Properties) -> Result<(), CursorError> {
        check_properties(&properties)?;
        let mut properties = Arc::new(properties);
        self.update_acks(|inner| {
            // Swap, so that the old properties are dropped after the lock is released.
            std::mem::swap(&mut properties, &mut inner.properties);
            Ok(1)
        })?;
        Ok(())
    }

    /// Replaces the properties whose names start with `prefix`, and leaves the others unchanged.
    ///
    /// `prefix` is prepended to each name in `properties`. The change is atomic, so callers that use different
    /// prefixes need no lock.
    ///
    /// # Errors
    /// The same as for [`set_properties`](Self::set_properties). The size limit applies to the result.
    pub fn set_properties_under(&self, prefix: &str, properties: &Properties) -> Result<(), CursorError> {
        self.update_acks(|inner| {
            let mut merged = Properties::clone(&inner.properties);
            merged.retain(|name, _| !name.starts_with(prefix));
            merged.extend(properties.iter().map(|(name, value)| (format!("{prefix}{name}"), value.clone())));
            check_properties(&merged)?;
            inner.properties = Arc::new(merged);
            Ok(1)
        })?;
        Ok(())
    }

    /// Reports whether all earlier acknowledgements are persisted, without forcing a write.
    ///
    /// Completes immediately if they are already written. It also completes immediately, with
    /// [`InMemory`](PersistStatus::InMemory), if the cursor is non-durable or
    /// [`cursor_interval`](crate::LedgerOptions::cursor_interval) delays the write. Otherwise it completes
    /// when the write finishes.
    pub fn persist_status(&self) -> Answer<PersistStatus, CursorError> {
        ask(|done| report_persist_status(&self.ledger, &self.core.ack_state, false, done))
    }

    /// Persists all earlier acknowledgements.
    ///
    /// This is like [`persist_status`](Self::persist_status), but forces a write of any pending changes
    /// regardless of [`cursor_interval`](crate::LedgerOptions::cursor_interval).
    pub fn flush(&self) -> Answer<PersistStatus, CursorError> {
        ask(|done| self.flush_then(done))
    }

    /// Closes and flushes the cursor, and returns the result of the flush.
    ///
    /// The cursor can be opened again at once, with all its acknowledgements.
    pub fn close(self) -> Answer<PersistStatus, CursorError> {
        ask(|done| self.close_then(done))
    }

    /// Moves the cursor forward or back, so that exactly the entries before `position` are acknowledged.
    ///
    /// Reading resumes at the first retained entry at or after `position`. An in-flight read may still return
    /// entries from the old position, but does not advance the new one.
    ///
    /// Completes when the reset has taken effect. A durable cursor persists it first, and meanwhile
    /// rejects changes with [`Resetting`](CursorError::Resetting). If the write fails, the cursor is
    /// unchanged. However, a slow store may still apply that write, so the reset can be visible after a crash
    /// that immediately follows the failure.
    pub fn reset(&self, position: Position) -> Answer<(), CursorError> {
        ask(|done| self.reset_then(position, done))
    }

    /// Asks the ledger writer to persist the cursor.
    fn request_persist(&self) {
        self.ledger.send_request(WriterRequest::PersistCursor(Arc::clone(&self.core.ack_state)));
    }

    fn update_acks(
        &self,
        change: impl FnOnce(&mut AckStateInner) -> Result<u64, CursorError>,
    ) -> Result<u64, CursorError> {
        let (count, AckEffects { persist, evict, mark_move: (previous, first_unacked) }) =
            self.core.ack_state.update(change)?;

        if persist {
            self.request_persist();
        }
        if evict {
            self.ledger.evict_acked();
        }

        // AcqRel read-modify-write: either the writer sees the new `first_unacked`, or this thread sees the
        // writer's new `trim_at`.
        let trim_at = self.ledger.trim_at.fetch_add(0, Ordering::AcqRel);
        if previous < trim_at && trim_at <= first_unacked {
            self.ledger.send_request(WriterRequest::Trim);
        }
        Ok(count)
    }

    /// Allows a durable cursor to be opened again, and requests a write of any unpersisted changes.
    pub(super) fn release_durable(&self) {
        let mut inner = self.core.ack_state.lock();
        let wake_writer = inner.persist.as_deref_mut().is_some_and(|persist| {
            persist.is_open = false;
            persist.is_dirty && persist.close_reason.is_none() && persist.queue_write(true)
        });
        drop(inner);

        if wake_writer {
            self.request_persist();
        }
    }
}
