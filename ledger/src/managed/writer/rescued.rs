//! Entries that `repair` rescued are exempt from trimming until they are consumed or released.

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_turn::Turn;

use super::LedgerWriter;
use super::cursors::CursorOp;
use super::metadata_op::MetadataOp;
use crate::cursor::is_internal_cursor;
use crate::error::LedgerError;
use crate::managed::record::LedgerRecord;
use crate::managed::span::LedgerSpans;

impl LedgerWriter {
    pub(crate) fn release_rescued(&mut self, turn: &Turn<Self>, done: Done<(), LedgerError>) {
        if self.accepts_changes() {
            self.enqueue_metadata_op(turn, MetadataOp::ReleaseRescued(done));
        } else {
            done.complete(Err(self.rejection_error()));
        }
    }

    /// Returns the offset after the last rescued entry, or `None` if no entries are held.
    pub(super) fn rescued_end(&self, spans: &LedgerSpans) -> Option<i64> {
        let rescued = self.metadata_writer.record.rescued.as_ref()?;
        if self.metadata_writer.record.is_held() && spans.last().closed_at() == 0 {
            // An open ledger has no end yet.
            return Some(spans.last().base);
        }

        Some(spans.offset_at_or_after(Position { ledger: rescued.last_ledger, entry: i64::MAX }))
    }

    /// Returns `true` if a cursor that had to read the rescued entries has durably acknowledged them all.
    pub(super) fn are_rescued_consumed(&self) -> bool {
        let cursors = self.core.cursors.lock();
        let end = self.rescued_end(&self.core.spans.lock()).unwrap_or(i64::MAX);
        let names = self.metadata_writer.record.rescued.iter().flat_map(|rescued| &rescued.consumers);
        names.filter_map(|name| cursors.durable.get(name)).any(|ack_state| ack_state.first_needed() >= end)
    }

    /// Records whether a new or deleted cursor counts as a consumer of the rescued entries.
    pub(super) fn update_rescued_consumers(&self, record: &mut LedgerRecord, op: &CursorOp) {
        let Some(rescued) = &mut record.rescued else { return };
        let (CursorOp::Create(ack_state, None, _) | CursorOp::Delete(ack_state)) = op else { return };
        let Some(name) = ack_state.lock().persist.as_ref().map(|persist| persist.name.clone()) else {
            return;
        };

        rescued.consumers.retain(|consumer| *consumer != name);
        if matches!(op, CursorOp::Create(.., request) if !is_internal_cursor(&request.options.properties))
            && ack_state.first_unacked() <= self.core.spans.lock().first().base
        {
            record.add_rescued_consumer(name);
        }
    }
}
