//! Stores the IDs of a topic's aborted transactions for as long as the log can have their entries.
//!
//! The list is split into *shards*, each in the properties of its own cursor. An abort rewrites only the last
//! shard, and a shard is deleted once all ledgers that can have its transactions' entries are trimmed.

use std::cmp::Reverse;
use std::collections::HashSet;

use folio_ledger::{CursorError, CursorInfo, Position, Properties};

use super::rows;
use super::store::{Store, cursor_properties};
use crate::backlog::CursorKind;
use crate::transaction::Participants;

/// The cursor property that stores [`Shard::ids`].
const ABORTED: &str = "aborted";
/// The cursor property that stores [`Shard::last_ledger`].
const LAST_LEDGER: &str = "ledger";
/// The length of [`Shard::ids`] at which a shard is full.
const SHARD_BYTES: usize = 8 << 10;
/// The number of IDs that one write adds at most, which bounds how far a shard can exceed [`SHARD_BYTES`].
pub(super) const MAX_IDS_PER_WRITE: usize = SHARD_BYTES / 16;

#[derive(Clone)]
struct Shard {
    /// The name of the shard's cursor.
    name: String,
    /// The IDs of the aborted transactions, as [`rows`].
    ids: String,
    /// The last row of `ids`, to which the next row is relative.
    last_id: [i64; 1],
    /// The last ledger that can have entries of these transactions.
    last_ledger: i64,
    /// The position of the cursor, which is closed between writes.
    position: Position,
}

impl Shard {
    /// Returns the IDs, or `None` if they are malformed.
    fn parse_ids(&self) -> Option<impl Iterator<Item = u64>> {
        Some(rows::parse(&self.ids)?.into_iter().map(|[id]| id.cast_unsigned()))
    }

    /// Stores the shard, and moves its cursor to the end of the log.
    async fn write(&mut self, store: &Store) -> Result<(), CursorError> {
        let properties = shard_properties(self.ids.clone(), self.last_ledger);
        let cursor = store.open_cursor(&self.name, properties.clone()).await?;

        // Read before the cursor moves, so that `position` is never ahead of the cursor.
        let log_end = store.log_end();
        cursor.set_properties(properties)?;
        cursor.clear_backlog()?;
        cursor.close().await?;

        self.position = log_end;
        Ok(())
    }
}

pub(super) fn shard_properties(ids: String, last_ledger: i64) -> Properties {
    cursor_properties([(ABORTED, ids), (LAST_LEDGER, last_ledger.to_string())])
}

/// The shards of one topic.
pub(super) struct Shards {
    list: Vec<Shard>,
    /// The log's first ledger at the previous maintenance. No read of an earlier ledger is still in flight.
    trimmed_before: i64,
}

impl Shards {
    pub(super) const NONE: Self = Self { list: Vec::new(), trimmed_before: 0 };

    /// Adds the shard that `cursor` stores, and lists its transactions. Returns `None` if it is damaged.
    pub(super) fn load(&mut self, cursor: CursorInfo, participants: &Participants) -> Option<()> {
        let ids = cursor.properties.get(ABORTED)?.clone();
        let last_ledger = cursor.properties.get(LAST_LEDGER)?.parse().ok()?;
        let last_id = rows::parse(&ids)?.pop()?;
        let shard = Shard { name: cursor.name, ids, last_id, last_ledger, position: cursor.mark_deleted };

        participants.list_aborted(shard.parse_ids()?);
        self.list.push(shard);
        Some(())
    }

    /// Puts the smallest of the loaded shards last, so that it receives the next aborts.
    pub(super) fn finish_loading(&mut self) {
        self.list.sort_by_key(|shard| Reverse(shard.ids.len()));
    }

    /// Returns `true` if no shard retains entries of the log, and no shard is waiting to be deleted.
    pub(super) fn is_at_rest(&self, log_end: Position, first_ledger: i64) -> bool {
        self.list.iter().all(|shard| shard.position >= log_end && shard.last_ledger >= first_ledger)
    }

    /// Stores that the transactions `ids` are aborted. None of their appends may be in flight.
    pub(super) async fn add(&mut self, store: &Store, ids: &[u64]) -> Result<(), CursorError> {
        for ids in ids.chunks(MAX_IDS_PER_WRITE) {
            self.add_to_last(store, ids).await?;
        }
        Ok(())
    }

    /// Adds `ids`, which must not be empty, to the last shard, or to a new shard if the last shard is full.
    async fn add_to_last(&mut self, store: &Store, ids: &[u64]) -> Result<(), CursorError> {
        let last = self.list.last().filter(|shard| shard.ids.len() < SHARD_BYTES);
        let is_new = last.is_none();
        let mut shard = match last {
            Some(last) => last.clone(),
            None => Shard {
                name: CursorKind::Transactions.unused_name(&store.ledger, &ids[0].to_string())?,
                ids: String::new(),
                last_id: [0],
                last_ledger: 0,
                position: Position::EARLIEST,
            },
        };

        // The current ledger, because an append that has failed may still turn up in it.
        shard.last_ledger = store.ledger.ledger_sizes().last().map_or(i64::MAX, |(ledger, ..)| *ledger);
        for id in ids {
            rows::push(&mut shard.ids, &mut shard.last_id, [id.cast_signed()]);
        }

        let written = shard.write(store).await;
        if written.is_ok() {
            store.participants.list_aborted(ids.iter().copied());
        }

        // Even after a failure the cursor may exist, and maintenance must keep it from retaining the log.
        if !is_new {
            self.list.pop();
        }
        self.list.push(shard);
        written
    }

    /// Deletes the shards whose ledgers are trimmed, and moves the other cursors to the end of the log.
    pub(super) async fn maintain(&mut self, store: &Store) -> Result<(), CursorError> {
        // Deletion lags by one maintenance, because a read of a ledger that was just trimmed may be in flight.
        let trimmed_before = std::mem::replace(&mut self.trimmed_before, store.first_ledger());

        let mut trimmed = HashSet::new();
        let result = self.delete_or_advance(store, trimmed_before, &mut trimmed).await;

        // A repair lists an ID again if it adds entries to a later ledger.
        if !trimmed.is_empty() {
            for id in self.list.iter().filter_map(Shard::parse_ids).flatten() {
                trimmed.remove(&id);
            }
            store.participants.unlist_aborted(trimmed);
        }
        result
    }

    /// Maintains each shard, and adds the IDs of the deleted ones to `trimmed`.
    async fn delete_or_advance(
        &mut self,
        store: &Store,
        trimmed_before: i64,
        trimmed: &mut HashSet<u64>,
    ) -> Result<(), CursorError> {
        for index in (0..self.list.len()).rev() {
            let shard = &mut self.list[index];
            if shard.last_ledger < trimmed_before {
                match store.ledger.delete_cursor(&shard.name).await {
                    Ok(()) | Err(CursorError::NotFound) => {}
                    Err(error) => return Err(error),
                }
                trimmed.extend(self.list.remove(index).parse_ids().into_iter().flatten());
            } else if shard.position < store.log_end() {
                shard.write(store).await?;
            }
        }
        Ok(())
    }
}
