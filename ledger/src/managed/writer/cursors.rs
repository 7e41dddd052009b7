//! Durable cursors are opened, made and deleted.
//!
//! A new cursor, and the end of one, are changes of the managed ledger's own record: no owner that was fenced makes any.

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

/// A change of which durable cursors there are.
pub(super) enum CursorOp {
    /// With what was there of it before, if that is damaged.
    Create(Arc<AckState>, Option<Arc<AckState>>, OpenCursorRequest),
    Delete(Arc<AckState>),
}

impl CursorOp {
    /// It is not made any more.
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
    /// Opens a durable cursor, or makes it.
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
                // One that is damaged begins where its marks are, another one where it is told. From now on nothing is trimmed that it needs.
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
                    // Its head could be read.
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
        // Whoever asks for it again meanwhile is told with the first one.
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

    /// What a change does to the cursor's own values.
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

    /// A cursor is made, or is gone; or is not.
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
                    // It is being deleted already.
                    Err(CursorError::Deleted) => Err(CursorError::Deleted),
                    Err(error) => {
                        let ended =
                            marks.lock().persist.as_ref().and_then(|keeping| keeping.close_reason.clone());
                        // One that was damaged, and is being deleted meanwhile, goes with this.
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
                    // There may be another one of its name, if this one was never made.
                    if cursors.durable.get(&keeping.name).is_some_and(|there| Arc::ptr_eq(there, &marks)) {
                        cursors.durable.remove(&keeping.name);
                    }
                    // Who still has it needs nothing.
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

/// A value that is to go.
pub(super) fn key_deletion(key: String) -> storage::Change {
    storage::Change { key, expected: Expected::Any, value: None }
}
