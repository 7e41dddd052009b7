//! What can be changed of a managed ledger, and what each change makes of its record.

use folio_turn::Turn;

use super::LedgerWriter;
use super::cursors::CursorOp;
use super::delete::collect_garbage;
use crate::done::Done;
use crate::encoding::Properties;
use crate::error::LedgerError;
use crate::managed::list::ListedLedger;
use crate::managed::record::LedgerRecord;
use crate::storage;

/// What is to be changed.
pub(super) enum MetadataOp {
    /// There is a new ledger.
    Roll {
        request_id: u64,
        ledger: i64,
    },
    /// The first ledgers go.
    Trim,
    Properties(Properties, Done<(), LedgerError>),
    /// Rescued entries become subject to trimming.
    ReleaseRescued(Done<(), LedgerError>),
    /// There is another durable cursor, or one less.
    Cursor(CursorOp),
    /// There is an end.
    Terminate,
    /// The last ledger is closed, until this is opened again.
    Close,
    /// All of it goes.
    Delete,
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Changes the properties.
    pub(crate) fn set_properties(
        &mut self,
        turn: &Turn<Self>,
        properties: Properties,
        done: Done<(), LedgerError>,
    ) {
        if self.accepts_changes() {
            self.enqueue_metadata_op(turn, MetadataOp::Properties(properties, done));
        } else {
            done.complete(Err(self.rejection_error()));
        }
    }

    /// Returns the record after a change and the page changes to commit with it, or `None` if nothing changes.
    pub(super) fn prepare_record(
        &mut self,
        turn: &Turn<Self>,
        change: &MetadataOp,
    ) -> Option<(LedgerRecord, Vec<storage::Change>)> {
        collect_garbage(&self.core, &mut self.metadata_writer.record.garbage);
        let mut record = LedgerRecord {
            revision: self.metadata_writer.attempted_revision,
            ..self.metadata_writer.record.clone()
        };
        let mut pages = record.ledgers.delete_trimmed_pages(record.id);
        match change {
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
            MetadataOp::Trim => {
                let count = self.begin_trim(turn)?;
                record.garbage.extend(record.ledgers.iter().take(count).map(|listed| listed.ledger));
                record.ledgers.trim(count);
            }
            MetadataOp::Properties(properties, _) => record.properties.clone_from(properties),
            MetadataOp::ReleaseRescued(_) => record.rescued = None,
            // The record is written even if it is unchanged, so that a fenced owner cannot change cursors.
            MetadataOp::Cursor(change) => self.update_rescued_consumers(&mut record, change),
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
            MetadataOp::Delete => record.is_deleted = true,
        }
        pages.extend(record.seal_pages());
        Some((record, pages))
    }

    /// Lists the open ledger as closed after its last confirmed entry.
    fn mark_last_closed(&self, record: &mut LedgerRecord) {
        if let Some(last) = record.ledgers.tail.last_mut().filter(|last| last.closed_at == 0) {
            let segment = &self.rollover.span;
            (last.entries, last.bytes) = (self.confirmed - segment.base, segment.bytes());
            last.closed_at = self.metadata_writer.written_at;
        }
    }
}
