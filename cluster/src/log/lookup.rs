//! Finds out which entries a ledger has, and reads them.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::Position;
use folio_ledger::storage::{Append, LedgerInfo, ReadLimits, StoreError};
use tokio::time::{Instant, sleep};

use super::Log;
use super::attempts::Attempts;
use super::names::{group_prefix, ledger_key, span_of};
use super::reader::{Fault, View};
use super::row::{Row, StoredRow, damaged_key, head_of};
use super::table::Extent;
use crate::kv::{KeyValue, Op, Reply, Txn};
use crate::losses;
use crate::metadata::{read_error, write_error};

/// How long a ledger can still be read here after another broker has deleted it.
const VIEW_TIME: Duration = Duration::from_secs(5);

/// How long an object must stay missing before a recovery may go on without it.
const MISSING_TIME: Duration = Duration::from_secs(1);

/// Why the entries of an open ledger are looked up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Query,
    /// The ledger will be closed with the entries that are found.
    Recovery,
}

impl Log {
    pub(super) async fn row(&self, ledger: i64) -> Result<StoredRow, StoreError> {
        let stored = self.kv.get(&ledger_key(ledger)).await.map_err(|error| read_error(&error))?;
        StoredRow::decode(&stored.ok_or(StoreError::NoSuchLedger(ledger))?)
    }

    pub(super) fn read_row_and_head(row: &Row) -> Vec<Op> {
        vec![Op::Get(ledger_key(row.ledger)), Op::Get(row.writer().head_key())]
    }

    /// Takes the results of [`read_row_and_head`](Self::read_row_and_head).
    ///
    /// The head is `None` if the ledger is closed, or has been created again by another writer.
    pub(super) fn take_row_and_head(
        previous: &Row,
        mut reply: Reply,
    ) -> Result<(StoredRow, Option<KeyValue>), StoreError> {
        let stored = StoredRow::decode(&reply.take_one(0).ok_or(StoreError::NoSuchLedger(previous.ledger))?)?;
        if stored.row.writer != previous.writer || stored.row.end.is_some() {
            return Ok((stored, None));
        }
        let head =
            reply.take_one(1).ok_or_else(|| damaged_key(&previous.writer().head_key(), "missing value"))?;
        Ok((stored, Some(head)))
    }

    /// Reads a row again, at the same revision as the head of its writer.
    pub(super) async fn row_and_head(&self, row: &Row) -> Result<(StoredRow, Option<KeyValue>), StoreError> {
        let reply = self.kv.txn(Txn::always(Self::read_row_and_head(row))).await;
        Self::take_row_and_head(row, reply.map_err(|error| read_error(&error))?)
    }

    /// Returns a ledger's entries in the objects below `cut`, after the earlier `attempts`.
    pub(super) async fn extent_below(
        &self,
        row: &Row,
        cut: u64,
        attempts: &Attempts,
        purpose: Purpose,
    ) -> Result<Extent, StoreError> {
        let mut found = self.reader.extent_below(row, cut).await;
        let is_last_attempt = attempts.is_last();
        // After etcd has been restored, a pack may have replaced the objects that were the newest.
        if is_last_attempt
            && matches!(found, Err(Fault::Missing(_)))
            && self.reader.is_packed(row.writer(), span_of(cut)).await?
        {
            return Ok(self.reader.remaining_extent(row, cut).await?);
        }
        let may_skip = is_last_attempt && self.options.recover_with_missing_objects;
        if may_skip && matches!(found, Err(Fault::Missing(_))) {
            sleep(MISSING_TIME).await;
            found = self.reader.extent_below(row, cut).await;
        }
        match found {
            Err(Fault::Missing(object)) if may_skip => {
                let extent = self.reader.remaining_extent(row, cut).await?;
                // Once the ledger is closed at this extent, nothing else shows the loss.
                if purpose == Purpose::Recovery {
                    losses::mark(&*self.kv).await.map_err(|error| write_error(&error))?;
                }

                tracing::error!(
                    group = row.group,
                    ledger = row.ledger,
                    object,
                    entries = extent.entries,
                    "an object is missing; the ledger ends with the entries that could be found"
                );
                Ok(extent)
            }
            found => Ok(found?),
        }
    }

    /// Returns the confirmed entries of a ledger whose row was just read.
    async fn view_of(&self, mut row: Row) -> Result<View, StoreError> {
        let mut head = None;
        let mut attempts = Attempts::default();
        loop {
            let own =
                self.own_view(row.ledger).filter(|own| (own.writer, own.tag) == (row.writer(), row.tag));
            let extent = match (row.end, row.cut.or(head), own) {
                (Some(end), ..) => Some(end),
                (None, None, Some(own)) => Some(own.extent),
                (None, None, None) => None,
                (None, Some(cut), _) => match self.extent_below(&row, cut, &attempts, Purpose::Query).await {
                    Err(error) if attempts.may_retry(&error) => None,
                    found => Some(found?),
                },
            };
            if let Some(extent) = extent {
                return Ok(View { writer: row.writer(), tag: row.tag, extent });
            }
            let (stored, stored_head) = self.row_and_head(&row).await?;
            (row, head) = (stored.row, stored_head.as_ref().map(head_of).transpose()?);
        }
    }

    fn own_view(&self, ledger: i64) -> Option<View> {
        let writer = self.current_writer()?;
        writer.confirmed(ledger).map(|(tag, extent)| View { writer: writer.id, tag, extent })
    }

    /// Returns the confirmed entries of a ledger, according to etcd.
    pub(super) async fn view(&self, ledger: i64) -> Result<View, StoreError> {
        let read_at = Instant::now();
        let view = self.view_of(self.row(ledger).await?.row).await?;
        self.views.insert(ledger, (read_at, view));
        Ok(view)
    }

    pub(super) async fn read(
        &self,
        ledger: i64,
        first: i64,
        limits: ReadLimits,
    ) -> Result<Vec<Bytes>, StoreError> {
        let position = Position { ledger, entry: first };
        let has_entry = |view: &View| (0..view.extent.entries).contains(&first);
        let cached = || self.views.get(&ledger).filter(|(read_at, _)| read_at.elapsed() < VIEW_TIME);
        let mut known = self.own_view(ledger).or_else(|| cached().map(|(_, view)| view)).filter(has_entry);
        let mut attempts = Attempts::default();
        loop {
            let view = match known.take() {
                Some(view) => view,
                None => Some(self.view(ledger).await?)
                    .filter(has_entry)
                    .ok_or(StoreError::NoSuchEntry(position))?,
            };
            let error = match self.reader.read(view, first, limits, attempts.is_retry()).await {
                Ok(entries) => return Ok(entries),
                Err(fault) => fault.at(position),
            };
            if !attempts.may_retry(&error) {
                return Err(error);
            }
        }
    }

    pub(super) async fn list(&self, group: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        let mut ledgers = Vec::new();
        for stored in self.kv.scan(&group_prefix(group), false).await.map_err(|error| read_error(&error))? {
            let row = StoredRow::decode(&stored)?.row;
            let (ledger, epoch, is_closed) = (row.ledger, row.created_epoch, !row.is_growing());
            match self.view_of(row).await {
                Ok(view) => ledgers.push(LedgerInfo::new(ledger, epoch, view.extent.entries - 1, is_closed)),
                Err(StoreError::NoSuchLedger(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(ledgers)
    }

    /// Returns why an append is refused whose ledger is not open in this process.
    pub(super) async fn refusal(&self, append: &Append) -> Result<StoreError, StoreError> {
        let row = self.row(append.ledger).await?.row;
        row.check_epoch(append.epoch)?;
        Ok(if !row.is_growing() {
            StoreError::LedgerClosed { last: self.view_of(row).await?.extent.entries - 1 }
        } else if append.epoch == row.created_epoch {
            StoreError::Invalid("a ledger accepts appends only from the writer that created it; recover it")
        } else {
            StoreError::Invalid("an append must use the epoch in which the ledger was created")
        })
    }
}
