//! Opening, creating and deleting durable cursors.
//!
//! Creating or deleting a cursor also writes the managed ledger's record, so a fenced owner can do neither.

use folio_sync::Arc;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::metadata_op::MetadataOp;
use crate::cursor::{
    AckState, AckStateInner, Acks, CursorCore, CursorError, ManagedCursor, PersistPhase, PersistState,
};
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::cursors::OpenCursorRequest;
use crate::storage::{self, Expected, StoreError};

/// A metadata operation that creates or deletes a durable cursor.
pub(super) enum CursorOp {
    /// Creates a cursor. The second field is the state of the damaged cursor that it replaces, if any.
    Create(Arc<AckState>, Option<Arc<AckState>>, OpenCursorRequest),
    Delete(Arc<AckState>),
}

impl CursorOp {
    /// Abandons the operation and fails its callbacks with `error`.
    pub(super) fn fail(self, why: &LedgerError) {
        match self {
            Self::Create(.., opening) => opening.done.complete(Err(why.clone().into())),
            Self::Delete(marks) => {
                let deleting = marks
                    .lock()
                    .persist
                    .as_deref_mut()
                    .map(|keeping| std::mem::take(&mut keeping.delete_waiters));
                for done in deleting.into_iter().flatten() {
                    done.complete(Err(why.clone().into()));
                }
            }
        }
    }
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Opens a durable cursor, creating or repairing it if the request's options allow that.
    pub(crate) fn open_cursor(&mut self, turn: &Turn<Self>, opening: OpenCursorRequest) {
        if !self.state.is_readable() {
            return opening.done.complete(Err(self.rejection_error().into()));
        }
        let mut cursors = self.core.cursors.lock();
        let known = cursors.durable.get(&opening.name).cloned();
        let answer = match &known {
            Some(marks) => {
                let mut deleted = marks.lock();
                match deleted.persist.as_deref_mut() {
                    Some(PersistState { close_reason: Some(CursorError::Damaged { .. }), .. })
                        if opening.options.repair =>
                    {
                        None
                    }
                    Some(PersistState { close_reason: Some(why), .. }) => Some(Err(why.clone())),
                    Some(PersistState { is_open: true, .. }) | None => Some(Err(CursorError::AlreadyOpen)),
                    Some(keeping) => {
                        keeping.is_open = true;
                        Some(Ok(Arc::clone(marks)))
                    }
                }
            }
            None if !opening.options.create => Some(Err(CursorError::NotFound)),
            None => None,
        };
        match answer {
            Some(Ok(marks)) => {
                let OpenCursorRequest { listener: more, done, .. } = opening;
                let cursor = ManagedCursor::attach(&self.core, &mut cursors, marks, self.confirmed, more);
                drop(cursors);
                done.complete(Ok(cursor));
            }
            Some(Err(error)) => {
                drop(cursors);
                opening.done.complete(Err(error));
            }
            None => {
                // A repaired cursor starts at its first unacknowledged entry, and a new one at the requested
                // position. Registering it before the commit protects its entries from trimming.
                let segments = self.core.spans.lock();
                let first = known.as_ref().map_or_else(
                    || segments.offset_at_or_after(opening.options.first),
                    |marks| marks.first_unacked(),
                );
                let first = first.min(self.confirmed).max(cursors.trim_offset);
                let segment = Arc::clone(segments.span_at(first));
                drop(segments);
                let mut keeping = PersistState::new(opening.name.clone());
                keeping.is_open = true;
                let mut properties = (Arc::new(opening.options.properties.clone()), Arc::default());
                if let Some(known) = &known
                    && let AckStateInner { persist: Some(before), properties: own, mark_properties, .. } =
                        &*known.lock()
                {
                    (keeping.pieces, keeping.revision) = (before.pieces, before.revision);
                    // The damaged cursor's head was readable, so preserve its properties.
                    if before.revision > 0 {
                        properties = (Arc::clone(own), Arc::clone(mark_properties));
                    }
                }
                let marks = Arc::new(AckState::new(Acks::new(first), segment, Some(keeping)));
                {
                    let mut deleted = marks.lock();
                    (deleted.properties, deleted.mark_properties) = properties;
                }
                cursors.durable.insert(opening.name.clone(), Arc::clone(&marks));
                drop(cursors);
                self.enqueue_metadata_op(turn, MetadataOp::Cursor(CursorOp::Create(marks, known, opening)));
            }
        }
    }

    /// Deletes a durable cursor.
    pub(crate) fn delete_cursor(&mut self, turn: &Turn<Self>, name: &str, done: Done<(), CursorError>) {
        if !self.state.is_readable() {
            return done.complete(Err(self.rejection_error().into()));
        }
        let cursors = self.core.cursors.lock();
        let Some(marks) = cursors.durable.get(name).cloned() else {
            drop(cursors);
            return done.complete(Err(CursorError::NotFound));
        };
        let reader = cursors.reader_of(&marks);
        drop(cursors);
        let mut deleted = marks.lock();
        let Some(keeping) = deleted.persist.as_deref_mut() else { return };
        keeping.delete_waiters.push(done);
        // Concurrent deletions share the first one's commit.
        let begins = keeping.delete_waiters.len() == 1;
        let ended = keeping.close(CursorError::Deleted);
        drop(deleted);
        ended.notify();
        if let Some(reader) = reader
            && reader.close()
        {
            contained(|| CursorCore::notify_reader(&reader));
        }
        if begins {
            self.enqueue_metadata_op(turn, MetadataOp::Cursor(CursorOp::Delete(marks)));
        }
    }

    /// Returns the changes to the cursor's own metadata keys that must be committed with `op`.
    pub(super) fn prepare_cursor_changes(&self, change: &CursorOp) -> Vec<storage::Change> {
        let id = self.metadata_writer.record.id;
        match change {
            CursorOp::Create(marks, ..) => match self.begin_cursor_write(marks) {
                Some(mut image) => image.build_changes(id, Expected::Any),
                None => Vec::new(),
            },
            CursorOp::Delete(marks) => {
                let deleted = marks.lock();
                let Some(keeping) = &deleted.persist else { return Vec::new() };
                keeping.keys(id).map(key_deletion).collect()
            }
        }
    }

    /// Applies the result of committing a cursor's creation or deletion, and completes its callbacks.
    pub(super) fn finish_cursor_op(
        &mut self,
        turn: &Turn<Self>,
        change: CursorOp,
        result: Result<Option<u64>, StoreError>,
    ) {
        let result = result.map_err(|error| CursorError::from(LedgerError::Storage(error)));
        match change {
            CursorOp::Create(marks, before, OpenCursorRequest { name, listener: more, done, .. }) => {
                let mut cursors = self.core.cursors.lock();
                let opened = result.and_then(|version| match marks.lock().persist.as_deref_mut() {
                    Some(PersistState { close_reason: Some(why), .. }) => Err(why.clone()),
                    Some(keeping) => {
                        (keeping.version, keeping.phase) = (version, PersistPhase::Idle);
                        Ok(())
                    }
                    None => Err(CursorError::NotFound),
                });
                let opened = match opened {
                    Ok(()) => {
                        Ok(ManagedCursor::attach(&self.core, &mut cursors, marks, self.confirmed, more))
                    }
                    // A deletion is already queued and will unregister the cursor.
                    Err(CursorError::Deleted) => Err(CursorError::Deleted),
                    Err(error) => {
                        let ended =
                            marks.lock().persist.as_ref().and_then(|keeping| keeping.close_reason.clone());
                        // Undo the registration, unless a queued deletion must still remove the damaged
                        // cursor that this one was to replace.
                        if before.is_none() || ended != Some(CursorError::Deleted) {
                            cursors.durable.remove(&name);
                            cursors.durable.extend(before.map(|before| (name, before)));
                        }
                        Err(error)
                    }
                };
                drop(cursors);
                done.complete(opened);
            }
            CursorOp::Delete(marks) => {
                let mut cursors = self.core.cursors.lock();
                let mut deleted = marks.lock();
                let Some(keeping) = deleted.persist.as_deref_mut() else { return };
                if result.is_ok() {
                    keeping.set_unpersisted_acks(0, &self.core.counters.left_out_entries);
                    // If this cursor's creation failed, another cursor may have taken its name.
                    if cursors.durable.get(&keeping.name).is_some_and(|there| Arc::ptr_eq(there, &marks)) {
                        cursors.durable.remove(&keeping.name);
                    }
                    // A handle that is still open must not block trimming.
                    cursors.open.retain(|cursor| !Arc::ptr_eq(&cursor.ack_state, &marks));
                }
                let deleting = std::mem::take(&mut keeping.delete_waiters);
                drop((deleted, cursors));
                for done in deleting {
                    done.complete(result.clone().map(|_| ()));
                }
            }
        }
        self.request_trim(turn);
    }
}

/// Returns a change that deletes `key` unconditionally.
pub(super) fn key_deletion(key: String) -> storage::Change {
    storage::Change { key, expected: Expected::Any, value: None }
}
