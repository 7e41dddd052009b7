//! What can be changed of a managed ledger, and what each change makes of its record.

use folio_turn::Turn;

use super::Owner;
use super::cursors::CursorChange;
use super::delete::collect_garbage;
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::list::Listed;
use crate::managed::record::{Properties, Record};
use crate::storage;

/// What is to be changed.
pub(super) enum Change {
    /// There is a new ledger.
    Roll {
        asked: u64,
        ledger: i64,
    },
    /// The first ledgers go.
    Trim,
    Properties(Properties, Done<(), LedgerError>),
    /// Rescued entries become subject to trimming.
    ReleaseRescued(Done<(), LedgerError>),
    /// There is another durable cursor, or one less.
    Cursor(CursorChange),
    /// There is an end.
    Terminate,
    /// The last ledger is closed, until this is opened again.
    Close,
    /// All of it goes.
    Delete,
}

impl<T: Send + 'static> Owner<T> {
    /// Changes the properties.
    pub(crate) fn set_properties(
        &mut self,
        turn: &Turn<Self>,
        properties: Properties,
        done: Done<(), LedgerError>,
    ) {
        if self.takes_changes() {
            self.change(turn, Change::Properties(properties, done));
        } else {
            done.tell(Err(self.ended()));
        }
    }

    /// Returns the record after a change and the page changes to commit with it, or `None` if nothing changes.
    pub(super) fn record_after(
        &mut self,
        turn: &Turn<Self>,
        change: &Change,
    ) -> Option<(Record, Vec<storage::Change>)> {
        collect_garbage(&self.core, &mut self.register.record.garbage);
        let mut record = Record { change: self.register.tried, ..self.register.record.clone() };
        let mut pages = record.ledgers.delete_trimmed_pages(record.id);
        match change {
            Change::Roll { ledger, .. } => {
                self.close_last(&mut record);
                record.discard_empty_last();
                record.ledgers.tail.push(Listed { ledger: *ledger, entries: 0, bytes: 0, closed_at: 0 });
            }
            Change::Trim => {
                let count = self.plan_trim(turn)?;
                record.garbage.extend(record.ledgers.iter().take(count).map(|listed| listed.ledger));
                record.ledgers.trim(count);
            }
            Change::Properties(properties, _) => record.properties.clone_from(properties),
            Change::ReleaseRescued(_) => record.rescued = None,
            // The record is written even if it is unchanged, so that a fenced owner cannot change cursors.
            Change::Cursor(change) => self.update_rescued_consumers(&mut record, change),
            Change::Terminate => {
                self.close_last(&mut record);
                if record.ledgers.iter().nth(1).is_some() {
                    record.discard_empty_last();
                }
                record.terminated = Some(self.core.last_confirmed());
            }
            Change::Close => {
                self.close_last(&mut record);
                record.discard_empty_last();
            }
            Change::Delete => record.is_deleted = true,
        }
        pages.extend(record.seal_pages());
        Some((record, pages))
    }

    /// Lists the open ledger as closed after its last confirmed entry.
    fn close_last(&self, record: &mut Record) {
        if let Some(last) = record.ledgers.tail.last_mut().filter(|last| last.closed_at == 0) {
            let segment = &self.rolling.segment;
            (last.entries, last.bytes) = (self.confirmed - segment.base, segment.bytes());
            last.closed_at = self.register.written_at;
        }
    }
}
