//! Opening, creating and deleting durable cursors.
//!
//! Creating or deleting a cursor also writes the managed ledger's record, so a fenced owner can do neither.

use folio_log::storage::callback::Done;
use folio_sync::Arc;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::metadata_op::MetadataOp;
use crate::cursor::{
    AckState, AckStateInner, Acks, CursorCore, CursorError, ManagedCursor, PersistPhase, PersistState,
};
use crate::error::LedgerError;
use crate::managed::batching::key_deletion;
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
    pub(super) fn fail(self, error: &LedgerError) {
        match self {
            Self::Create(.., request) => request.done.complete(Err(error.clone().into())),
            Self::Delete(ack_state) => {
                let waiters = ack_state
                    .lock()
                    .persist
                    .as_deref_mut()
                    .map(|persist| std::mem::take(&mut persist.delete_waiters));
                for done in waiters.into_iter().flatten() {
                    done.complete(Err(error.clone().into()));
                }
            }
        }
    }
}

impl LedgerWriter {
    /// Opens a durable cursor, creating or repairing it if the request's options allow that.
    pub(crate) fn open_cursor(&mut self, turn: &Turn<Self>, request: OpenCursorRequest) {
        if !self.state.is_readable() {
            return request.done.complete(Err(self.rejection_error().into()));
        }

        let mut cursors = self.core.cursors.lock();
        let existing = cursors.durable.get(&request.name).cloned();
        // `None` means that the cursor must be created, or created again to repair it.
        let result = match &existing {
            Some(ack_state) => {
                let mut inner = ack_state.lock();
                match inner.persist.as_deref_mut() {
                    Some(PersistState { close_reason: Some(CursorError::Damaged { .. }), .. })
                        if request.options.repair =>
                    {
                        None
                    }
                    Some(PersistState { close_reason: Some(reason), .. }) => Some(Err(reason.clone())),
                    Some(PersistState { is_open: true, .. }) | None => Some(Err(CursorError::AlreadyOpen)),
                    Some(persist) => {
                        persist.is_open = true;
                        Some(Ok(Arc::clone(ack_state)))
                    }
                }
            }
            None if !request.options.create => Some(Err(CursorError::NotFound)),
            None => None,
        };

        match result {
            Some(Ok(ack_state)) => {
                let OpenCursorRequest { listener, done, .. } = request;
                let mut cursor =
                    ManagedCursor::attach(&self.core, &mut cursors, ack_state, self.confirmed, listener);
                drop(cursors);
                cursor.is_new = false;
                done.complete(Ok(cursor));
            }
            Some(Err(error)) => {
                drop(cursors);
                request.done.complete(Err(error));
            }
            None => {
                // A repaired cursor starts at its first unacknowledged entry, and a new one at the requested
                // position. Registering it before the commit protects its entries from trimming.
                let spans = self.core.spans.lock();
                let first = existing.as_ref().map_or_else(
                    || spans.offset_at_or_after(request.options.first),
                    |ack_state| ack_state.first_unacked(),
                );
                let first = first.min(self.confirmed).max(cursors.trim_offset);
                let span = Arc::clone(spans.span_at(first));
                drop(spans);

                let mut persist = PersistState::new(request.name.clone());
                persist.is_open = true;
                let mut properties = (Arc::new(request.options.properties.clone()), Arc::default());
                if let Some(existing) = &existing
                    && let AckStateInner {
                        persist: Some(previous),
                        properties: cursor_properties,
                        mark_properties,
                        ..
                    } = &*existing.lock()
                {
                    persist.pieces = previous.pieces;
                    persist.revision = previous.revision;
                    // The damaged cursor's head was readable, so preserve its properties.
                    if previous.revision > 0 {
                        properties = (Arc::clone(cursor_properties), Arc::clone(mark_properties));
                    }
                }

                let ack_state = Arc::new(AckState::new(Acks::new(first), span, Some(persist)));
                {
                    let mut inner = ack_state.lock();
                    (inner.properties, inner.mark_properties) = properties;
                }
                cursors.durable.insert(request.name.clone(), Arc::clone(&ack_state));
                drop(cursors);

                self.enqueue_metadata_op(
                    turn,
                    MetadataOp::Cursor(CursorOp::Create(ack_state, existing, request)),
                );
            }
        }
    }

    /// Deletes a durable cursor.
    pub(crate) fn delete_cursor(&mut self, turn: &Turn<Self>, name: &str, done: Done<(), CursorError>) {
        if !self.state.is_readable() {
            return done.complete(Err(self.rejection_error().into()));
        }

        let cursors = self.core.cursors.lock();
        let Some(ack_state) = cursors.durable.get(name).cloned() else {
            drop(cursors);
            return done.complete(Err(CursorError::NotFound));
        };
        let reader = cursors.find_open(&ack_state);
        drop(cursors);

        let mut inner = ack_state.lock();
        let Some(persist) = inner.persist.as_deref_mut() else { return };
        persist.delete_waiters.push(done);
        // Concurrent deletions share the first one's commit.
        let is_first = persist.delete_waiters.len() == 1;
        let aborted = persist.close(CursorError::Deleted);
        drop(inner);

        aborted.notify();
        if let Some(reader) = reader
            && reader.close()
        {
            contained(|| CursorCore::notify_reader(&reader));
        }

        if is_first {
            self.enqueue_metadata_op(turn, MetadataOp::Cursor(CursorOp::Delete(ack_state)));
        }
    }

    /// Returns the changes to the cursor's own metadata keys that must be committed with `op`.
    pub(super) fn prepare_cursor_changes(&self, op: &CursorOp) -> Vec<storage::Change> {
        let id = self.metadata_writer.record.id;
        match op {
            CursorOp::Create(ack_state, ..) => match self.begin_cursor_write(ack_state) {
                Some(mut snapshot) => snapshot.build_changes(id, Expected::Any),
                None => Vec::new(),
            },
            CursorOp::Delete(ack_state) => {
                let inner = ack_state.lock();
                let Some(persist) = &inner.persist else { return Vec::new() };
                persist.keys(id).map(key_deletion).collect()
            }
        }
    }

    /// Applies the result of committing a cursor's creation or deletion, and completes its callbacks.
    pub(super) fn finish_cursor_op(
        &mut self,
        turn: &Turn<Self>,
        op: CursorOp,
        result: Result<Option<u64>, StoreError>,
    ) {
        let result = result.map_err(|error| CursorError::from(LedgerError::Storage(error)));
        match op {
            CursorOp::Create(ack_state, previous, OpenCursorRequest { name, listener, done, .. }) => {
                let mut cursors = self.core.cursors.lock();
                let opened = result.and_then(|version| match ack_state.lock().persist.as_deref_mut() {
                    Some(PersistState { close_reason: Some(reason), .. }) => Err(reason.clone()),
                    Some(persist) => {
                        persist.version = version;
                        persist.phase = PersistPhase::Idle;
                        Ok(())
                    }
                    None => Err(CursorError::NotFound),
                });

                let opened = match opened {
                    Ok(()) => Ok(ManagedCursor::attach(
                        &self.core,
                        &mut cursors,
                        ack_state,
                        self.confirmed,
                        listener,
                    )),
                    // A deletion is already queued and will unregister the cursor.
                    Err(CursorError::Deleted) => Err(CursorError::Deleted),
                    Err(error) => {
                        let close_reason = ack_state
                            .lock()
                            .persist
                            .as_ref()
                            .and_then(|persist| persist.close_reason.clone());
                        // Undo the registration, unless a queued deletion must still remove the damaged
                        // cursor that this one was to replace.
                        if previous.is_none() || close_reason != Some(CursorError::Deleted) {
                            cursors.durable.remove(&name);
                            cursors.durable.extend(previous.map(|previous| (name, previous)));
                        }
                        Err(error)
                    }
                };
                drop(cursors);

                done.complete(opened);
            }
            CursorOp::Delete(ack_state) => {
                let mut cursors = self.core.cursors.lock();
                let mut inner = ack_state.lock();
                let Some(persist) = inner.persist.as_deref_mut() else { return };
                if result.is_ok() {
                    persist.set_unpersisted_acks(0, &self.core.counters.left_out_entries);
                    // If this cursor's creation failed, another cursor may have taken its name.
                    if cursors
                        .durable
                        .get(&persist.name)
                        .is_some_and(|registered| Arc::ptr_eq(registered, &ack_state))
                    {
                        cursors.durable.remove(&persist.name);
                    }
                    // A handle that is still open must not block trimming.
                    cursors.open.retain(|cursor| !Arc::ptr_eq(&cursor.ack_state, &ack_state));
                }

                let waiters = std::mem::take(&mut persist.delete_waiters);
                drop((inner, cursors));

                for done in waiters {
                    done.complete(result.clone().map(|_| ()));
                }
            }
        }

        self.request_trim(turn);
    }
}
