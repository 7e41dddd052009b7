//! The metadata operations of a managed ledger, and how each one changes its record.

use folio_log::storage::callback::Done;
use folio_turn::Turn;

use super::LedgerWriter;
use super::cursors::CursorOp;
use super::delete::collect_garbage;
use crate::encoding::Properties;
use crate::error::LedgerError;
use crate::managed::list::ListedLedger;
use crate::managed::record::LedgerRecord;
use crate::storage;

/// A change to a managed ledger's properties.
pub(crate) enum PropertyChange {
    ReplaceAll(Properties),
    Set { name: String, value: String },
}

/// An update to a managed ledger's record.
pub(super) enum MetadataOp {
    /// Adds a newly created ledger to the ledger list.
    Roll {
        request_id: u64,
        ledger: i64,
    },
    /// Removes the oldest ledgers from the ledger list.
    Trim,
    /// A trim that reports its result.
    Truncate(Done<(), LedgerError>),
    Properties(PropertyChange, Done<(), LedgerError>),
    /// Makes rescued entries subject to trimming.
    ReleaseRescued(Done<(), LedgerError>),
    /// Creates or deletes a durable cursor.
    Cursor(CursorOp),
    /// Records that the managed ledger is terminated, and its last position.
    Terminate,
    /// Records the final size of the current ledger when the managed ledger closes.
    Close,
    /// Lists a ledger that was never written as closed, so that a listing can tell a close from a crash.
    CloseEmpty,
    /// Marks the managed ledger as deleted.
    Delete,
}

impl LedgerWriter {
    /// Changes the managed ledger's properties, and completes `done` with the result of the commit.
    pub(crate) fn change_properties(
        &mut self,
        turn: &Turn<Self>,
        change: PropertyChange,
        done: Done<(), LedgerError>,
    ) {
        if self.accepts_changes() {
            self.enqueue_metadata_op(turn, MetadataOp::Properties(change, done));
        } else {
            done.complete(Err(self.rejection_error()));
        }
    }

    /// Returns the record after `op` and the page changes to commit with it, or `None` if nothing changes.
    pub(super) fn prepare_record(
        &mut self,
        turn: &Turn<Self>,
        op: &MetadataOp,
    ) -> Option<(LedgerRecord, Vec<storage::Change>)> {
        collect_garbage(&self.core, &mut self.metadata_writer.record.garbage);
        let mut record = LedgerRecord {
            revision: self.metadata_writer.attempted_revision,
            ..self.metadata_writer.record.clone()
        };

        let max_deletions = self.core.metadata.limits().max_page_deletions();
        let mut pages = record.ledgers.delete_trimmed_pages(record.id, max_deletions);

        match op {
            MetadataOp::Roll { ledger, .. } => {
                self.mark_last_closed(&mut record);
                record.discard_empty_last();
                record.ledgers.tail.push(ListedLedger {
                    ledger: *ledger,
                    entries: 0,
                    bytes: 0,
                    closed_at: 0,
                });
            }
            MetadataOp::Trim | MetadataOp::Truncate(_) => {
                // A truncation always commits, so that a fenced owner does not report success.
                let count = match self.begin_trim(turn) {
                    Some(count) => count,
                    None if matches!(op, MetadataOp::Truncate(_)) => 0,
                    None => return None,
                };
                record.garbage.extend(record.ledgers.iter().take(count).map(|listed| listed.ledger));
                record.ledgers.trim(count);
            }
            MetadataOp::Properties(PropertyChange::ReplaceAll(properties), _) => {
                record.properties.clone_from(properties);
            }
            MetadataOp::Properties(PropertyChange::Set { name, value }, _) => {
                record.properties.insert(name.clone(), value.clone());
            }
            MetadataOp::ReleaseRescued(_) => _ = record.release_rescued(),
            // The record is written even if it is unchanged, so that a fenced owner cannot change cursors.
            MetadataOp::Cursor(op) => self.update_rescued_consumers(&mut record, op),
            MetadataOp::Terminate => {
                self.mark_last_closed(&mut record);
                if record.ledgers.iter().nth(1).is_some() {
                    record.discard_empty_last();
                }
                record.terminated = Some(self.core.last_confirmed());
            }
            MetadataOp::Close => {
                self.mark_last_closed(&mut record);
                record.discard_empty_last();
            }
            // The ledger stays until the next open, because a record without ledgers counts as never opened.
            MetadataOp::CloseEmpty => self.mark_last_closed(&mut record),
            MetadataOp::Delete => record.is_deleted = true,
        }

        pages.extend(record.seal_pages());
        Some((record, pages))
    }

    /// Lists the open ledger as closed after its last confirmed entry.
    fn mark_last_closed(&self, record: &mut LedgerRecord) {
        if let Some(last) = record.ledgers.tail.last_mut().filter(|last| last.closed_at == 0) {
            let span = &self.rollover.span;
            last.entries = self.confirmed - span.base;
            last.bytes = span.bytes();
            last.closed_at = self.metadata_writer.written_at;
        }
    }
}
