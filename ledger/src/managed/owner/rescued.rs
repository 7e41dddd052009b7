//! Entries that `repair` rescued are exempt from trimming until they are consumed or released.

use folio_turn::Turn;

use super::Owner;
use super::change::Change;
use super::cursors::CursorChange;
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::record::Record;
use crate::managed::segment::Segments;
use crate::position::Position;

impl<T: Send + 'static> Owner<T> {
    pub(crate) fn release_rescued(&mut self, turn: &Turn<Self>, done: Done<(), LedgerError>) {
        if self.takes_changes() {
            self.change(turn, Change::ReleaseRescued(done));
        } else {
            done.tell(Err(self.ended()));
        }
    }

    /// Returns the offset after the last rescued entry, or `None` if no entries are held.
    pub(super) fn rescued_end(&self, segments: &Segments) -> Option<i64> {
        let rescued = self.register.record.rescued.as_ref()?;
        Some(segments.offset(Position { ledger: rescued.last_ledger, entry: i64::MAX }))
    }

    /// Returns `true` if a cursor that had to read the rescued entries has durably acknowledged them all.
    pub(super) fn are_rescued_consumed(&self) -> bool {
        let cursors = self.core.cursors.lock();
        let end = self.rescued_end(&self.core.segments.lock()).unwrap_or(i64::MAX);
        let names = self.register.record.rescued.iter().flat_map(|rescued| &rescued.consumers);
        names.filter_map(|name| cursors.durable.get(name)).any(|marks| marks.needed() >= end)
    }

    /// Records whether a new or deleted cursor counts as a consumer of the rescued entries.
    pub(super) fn update_rescued_consumers(&self, record: &mut Record, change: &CursorChange) {
        let Some(rescued) = &mut record.rescued else { return };
        let (CursorChange::New(marks, None, _) | CursorChange::Gone(marks)) = change else { return };
        let Some(name) = marks.lock().keeping.as_ref().map(|keeping| keeping.name.clone()) else { return };
        rescued.consumers.retain(|consumer| *consumer != name);
        if matches!(change, CursorChange::New(..))
            && marks.first_left() <= self.core.segments.lock().first().base
        {
            record.add_rescued_consumer(name);
        }
    }
}
