//! Durable cursors are opened, made and deleted.
//!
//! A new cursor, and the end of one, are changes of the managed ledger's own record: no owner that was fenced makes any.

use folio_sync::Arc;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::Owner;
use super::change::Change;
use crate::cursor::{Acks, CursorCore, CursorError, Deleted, Keeping, ManagedCursor, Marks, Phase};
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::cursors::CursorOpening;
use crate::storage::{self, Expected, StoreError};

/// A change of which durable cursors there are.
pub(super) enum CursorChange {
    /// With what was there of it before, if that is damaged.
    New(Arc<Marks>, Option<Arc<Marks>>, CursorOpening),
    Gone(Arc<Marks>),
}

impl CursorChange {
    /// It is not made any more.
    pub(super) fn refuse(self, why: &LedgerError) {
        match self {
            Self::New(.., opening) => opening.done.tell(Err(why.clone().into())),
            Self::Gone(marks) => {
                let deleting =
                    marks.lock().keeping.as_deref_mut().map(|keeping| std::mem::take(&mut keeping.deleting));
                for done in deleting.into_iter().flatten() {
                    done.tell(Err(why.clone().into()));
                }
            }
        }
    }
}

impl<T: Send + 'static> Owner<T> {
    /// Opens a durable cursor, or makes it.
    pub(crate) fn open_cursor(&mut self, turn: &Turn<Self>, opening: CursorOpening) {
        if !self.state.is_readable() {
            return opening.done.tell(Err(self.ended().into()));
        }
        let mut cursors = self.core.cursors.lock();
        let known = cursors.durable.get(&opening.name).cloned();
        let answer = match &known {
            Some(marks) => {
                let mut deleted = marks.lock();
                match deleted.keeping.as_deref_mut() {
                    Some(Keeping { ended: Some(CursorError::Damaged { .. }), .. })
                        if opening.options.repair =>
                    {
                        None
                    }
                    Some(Keeping { ended: Some(why), .. }) => Some(Err(why.clone())),
                    Some(Keeping { is_open: true, .. }) | None => Some(Err(CursorError::AlreadyOpen)),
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
                let CursorOpening { more, done, .. } = opening;
                let cursor = ManagedCursor::begin(&self.core, &mut cursors, marks, self.confirmed, more);
                drop(cursors);
                done.tell(Ok(cursor));
            }
            Some(Err(error)) => {
                drop(cursors);
                opening.done.tell(Err(error));
            }
            None => {
                // One that is damaged begins where its marks are, another one where it is told. From now on nothing is trimmed that it needs.
                let segments = self.core.segments.lock();
                let first = known
                    .as_ref()
                    .map_or_else(|| segments.offset(opening.options.first), |marks| marks.first_left());
                let first = first.min(self.confirmed).max(cursors.trimmed);
                let segment = Arc::clone(segments.of(first));
                drop(segments);
                let mut keeping = Keeping::new(opening.name.clone());
                keeping.is_open = true;
                let mut properties = (Arc::new(opening.options.properties.clone()), Arc::default());
                if let Some(known) = &known
                    && let Deleted { keeping: Some(before), properties: own, mark_properties, .. } =
                        &*known.lock()
                {
                    (keeping.pieces, keeping.change) = (before.pieces, before.change);
                    // Its head could be read.
                    if before.change > 0 {
                        properties = (Arc::clone(own), Arc::clone(mark_properties));
                    }
                }
                let marks = Arc::new(Marks::new(Acks::new(first), segment, Some(keeping)));
                {
                    let mut deleted = marks.lock();
                    (deleted.properties, deleted.mark_properties) = properties;
                }
                cursors.durable.insert(opening.name.clone(), Arc::clone(&marks));
                drop(cursors);
                self.change(turn, Change::Cursor(CursorChange::New(marks, known, opening)));
            }
        }
    }

    /// Deletes a durable cursor.
    pub(crate) fn delete_cursor(&mut self, turn: &Turn<Self>, name: &str, done: Done<(), CursorError>) {
        if !self.state.is_readable() {
            return done.tell(Err(self.ended().into()));
        }
        let cursors = self.core.cursors.lock();
        let Some(marks) = cursors.durable.get(name).cloned() else {
            drop(cursors);
            return done.tell(Err(CursorError::NotFound));
        };
        let reader = cursors.reader_of(&marks);
        drop(cursors);
        let mut deleted = marks.lock();
        let Some(keeping) = deleted.keeping.as_deref_mut() else { return };
        keeping.deleting.push(done);
        // Whoever asks for it again meanwhile is told with the first one.
        let begins = keeping.deleting.len() == 1;
        let ended = keeping.end(CursorError::Deleted);
        drop(deleted);
        ended.tell();
        if let Some(reader) = reader
            && reader.leave()
        {
            contained(|| CursorCore::tell(&reader));
        }
        if begins {
            self.change(turn, Change::Cursor(CursorChange::Gone(marks)));
        }
    }

    /// What a change does to the cursor's own values.
    pub(super) fn cursor_changes(&self, change: &CursorChange) -> Vec<storage::Change> {
        let id = self.register.record.id;
        match change {
            CursorChange::New(marks, ..) => match self.image_of(marks) {
                Some(mut image) => image.changes(id, Expected::Any),
                None => Vec::new(),
            },
            CursorChange::Gone(marks) => {
                let deleted = marks.lock();
                let Some(keeping) = &deleted.keeping else { return Vec::new() };
                keeping.keys(id).map(gone).collect()
            }
        }
    }

    /// A cursor is made, or is gone; or is not.
    pub(super) fn cursor_changed(
        &mut self,
        turn: &Turn<Self>,
        change: CursorChange,
        result: Result<Option<u64>, StoreError>,
    ) {
        let result = result.map_err(|error| CursorError::from(LedgerError::Storage(error)));
        match change {
            CursorChange::New(marks, before, CursorOpening { name, more, done, .. }) => {
                let mut cursors = self.core.cursors.lock();
                let opened = result.and_then(|version| match marks.lock().keeping.as_deref_mut() {
                    Some(Keeping { ended: Some(why), .. }) => Err(why.clone()),
                    Some(keeping) => {
                        (keeping.version, keeping.phase) = (version, Phase::Idle);
                        Ok(())
                    }
                    None => Err(CursorError::NotFound),
                });
                let opened = match opened {
                    Ok(()) => Ok(ManagedCursor::begin(&self.core, &mut cursors, marks, self.confirmed, more)),
                    // It is being deleted already.
                    Err(CursorError::Deleted) => Err(CursorError::Deleted),
                    Err(error) => {
                        let ended = marks.lock().keeping.as_ref().and_then(|keeping| keeping.ended.clone());
                        // One that was damaged, and is being deleted meanwhile, goes with this.
                        if before.is_none() || ended != Some(CursorError::Deleted) {
                            cursors.durable.remove(&name);
                            cursors.durable.extend(before.map(|before| (name, before)));
                        }
                        Err(error)
                    }
                };
                drop(cursors);
                done.tell(opened);
            }
            CursorChange::Gone(marks) => {
                let mut cursors = self.core.cursors.lock();
                let mut deleted = marks.lock();
                let Some(keeping) = deleted.keeping.as_deref_mut() else { return };
                if result.is_ok() {
                    keeping.note_left_out(0, &self.core.counts.left_out_entries);
                    // There may be another one of its name, if this one was never made.
                    if cursors.durable.get(&keeping.name).is_some_and(|there| Arc::ptr_eq(there, &marks)) {
                        cursors.durable.remove(&keeping.name);
                    }
                    // Who still has it needs nothing.
                    cursors.open.retain(|cursor| !Arc::ptr_eq(&cursor.marks, &marks));
                }
                let deleting = std::mem::take(&mut keeping.deleting);
                drop((deleted, cursors));
                for done in deleting {
                    done.tell(result.clone().map(|_| ()));
                }
            }
        }
        self.trim(turn);
    }
}

/// A value that is to go.
pub(super) fn gone(key: String) -> storage::Change {
    storage::Change { key, expected: Expected::Any, value: None }
}
