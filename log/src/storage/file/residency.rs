//! Which rows of the ledger table are in memory.
//!
//! A request changes only *resident* rows, which override the archive. A `Load` record first makes an archived
//! row resident, and a row is evicted only when a segment starts. The newest segment alone therefore determines
//! the resident table, and replaying it needs no lookup.
//!
//! Deleting a ledger that may be archived leaves a *tombstone*, until a job has removed the ledger.

use folio_sync::Arc;

use super::record::{self, RecordKind};
use super::request::Effect;
use super::snapshot;
use super::writer::{LogWriter, deletion_reserve};
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;
use crate::storage::table::{LedgerGroup, LedgerRow, LedgerTable};

/// What the request that is being staged has been validated against. A roll in between must not evict it.
#[derive(Default)]
pub(super) struct Pinned {
    pub(super) ledger: Option<i64>,
    pub(super) group: Option<Box<str>>,
}

impl LedgerTable {
    /// Returns `true` if the ledger does not exist, even if the archive has it.
    pub(super) fn is_deleted(&self, ledger: i64) -> bool {
        self.tombstones.contains(&ledger) && !self.ledgers.contains_key(&ledger)
    }

    /// Returns `true` if this table, rather than the archive, has the state of a ledger.
    pub(super) fn overrides(&self, ledger: i64) -> bool {
        self.ledgers.contains_key(&ledger) || self.tombstones.contains(&ledger)
    }

    /// Returns `true` if the table has a group that the archive would store like `other`.
    pub(super) fn has_equal_group(&self, name: &str, other: &LedgerGroup) -> bool {
        let group = self.groups.get(name);
        group.is_some_and(|group| group.epoch == other.epoch && group.ledger_count() == other.ledger_count())
    }

    /// Applies a `Delete` record.
    pub(super) fn delete_resident(&mut self, ledger: i64, leaves_tombstone: bool) {
        if leaves_tombstone {
            self.tombstones.insert(ledger);
            if let Some(row) = self.ledgers.get(&ledger)
                && let Some(group) = self.groups.get_mut(&row.group)
            {
                group.overrides_archive = true;
            }
        }
        self.delete(ledger);
    }

    /// Adds a group as if all its ledgers were evicted, unless the table has it.
    pub(super) fn insert_missing_group(&mut self, name: &str, group: &LedgerGroup) {
        if !self.groups.contains_key(name) {
            let evicted =
                LedgerGroup { epoch: group.epoch, evicted: group.ledger_count(), ..LedgerGroup::default() };
            self.group_name_bytes += name.len();
            self.groups.insert(name.into(), evicted);
        }
    }

    /// Adds a row that has been evicted, unless the table has it.
    pub(super) fn insert_missing(&mut self, ledger: i64, row: &LedgerRow) {
        if self.ledgers.contains_key(&ledger) {
            return;
        }
        self.create(&row.group, ledger, row.epoch, row.created_at);
        self.set_next_entry(ledger, row.next_entry);
        if row.closed {
            self.close(ledger);
        }

        let group = self.groups.get_mut(&row.group).expect("creating a ledger adds its group");
        group.evicted = group.evicted.saturating_sub(1);
        self.evicted = self.evicted.saturating_sub(1);
    }

    /// Applies a `Load` record.
    pub(super) fn load(&mut self, loaded: &Self) {
        for (name, group) in &loaded.groups {
            self.insert_missing_group(name, group);
        }
        for (&ledger, row) in &loaded.ledgers {
            self.insert_missing(ledger, row);
        }
    }

    /// Removes a row or a tombstone that the archive has.
    fn evict(&mut self, ledger: i64) {
        self.tombstones.remove(&ledger);
        if let Some(row) = self.ledgers.get(&ledger)
            && let Some(group) = self.groups.get_mut(&row.group)
        {
            group.evicted += 1;
            self.evicted += 1;
        }
        self.delete(ledger);
    }
}

impl<D: Directory> LogWriter<D> {
    /// Makes a ledger resident if it exists, and pins it.
    pub(super) fn load_ledger(&mut self, ledger: i64) -> Result<(), StoreError> {
        self.pinned.ledger = Some(ledger);
        if !self.archiver.current.exists() || self.table.overrides(ledger) {
            return Ok(());
        }

        let Some(archived) = self.archive().ledger(ledger)? else { return Ok(()) };
        let mut loaded = self.group_to_load(&archived.row.group)?;
        loaded.insert_missing(ledger, &archived.row);
        self.stage_load(loaded)
    }

    /// Makes everything resident that the creation of a ledger is validated against, and pins it.
    pub(super) fn load_for_creation(&mut self, group: &str, ledger: i64) -> Result<(), StoreError> {
        self.pinned.group = Some(group.into());
        self.load_ledger(ledger)?;
        if self.table.groups.contains_key(group) {
            return Ok(());
        }

        let loaded = self.group_to_load(group)?;
        if loaded.groups.is_empty() { Ok(()) } else { self.stage_load(loaded) }
    }

    /// Returns a table with only the current state of a group, or an empty table if the group does not exist.
    fn group_to_load(&self, name: &str) -> Result<LedgerTable, StoreError> {
        let mut loaded = LedgerTable { checkpoint: self.table.checkpoint, ..LedgerTable::default() };
        if let Some(resident) = self.table.groups.get(name) {
            loaded.insert_missing_group(name, resident);
        } else if let Some(archived) = self.archive().group(name)? {
            loaded.insert_missing_group(name, &archived);
        }
        Ok(loaded)
    }

    fn stage_load(&mut self, loaded: LedgerTable) -> Result<(), StoreError> {
        self.ensure_row_capacity(8)?;

        // An append that is acknowledged before it is written must find its row in the visible table.
        let needs_own_batch = self.acks_before_write();
        if needs_own_batch {
            self.commit()?;
        }

        self.stage_control_record(RecordKind::Load, 0, 0, 0, &snapshot::encode(&loaded))?;
        self.table.load(&loaded);
        self.stage_effect(Effect::Load(Box::new(loaded)));
        if needs_own_batch { self.commit() } else { Ok(()) }
    }

    /// Ensures that the row of a new ledger fits in the resident table.
    pub(super) fn ensure_capacity_to_create(&mut self) -> Result<(), StoreError> {
        // The last eighth is for loads, so that archived ledgers can be recovered on a full disk.
        self.ensure_row_capacity(if self.archiver.current.exists() { 7 } else { 8 })
    }

    /// Ensures that the resident table, with one more row, fills at most `eighths` of its capacity.
    ///
    /// Rows are normally archived in the background long before the table is full. Otherwise this blocks.
    fn ensure_row_capacity(&mut self, eighths: usize) -> Result<(), StoreError> {
        if self.has_row_capacity(eighths) {
            return Ok(());
        }

        // Evicting takes a roll. Without these checks, each of many refused requests would wait for a job.
        self.commit()?;
        self.ensure_free_segment()?;
        if self.schedule.now >= self.schedule.retry_at
            && let Err(error) = self.archive_and_evict()
        {
            self.back_off(&error);
        }

        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None if self.has_row_capacity(eighths) => Ok(()),
            None if self.is_short_of_space() => Err(StoreError::Full),
            None => Err(StoreError::TooManyLedgers),
        }
    }

    fn archive_and_evict(&mut self) -> Result<(), StoreError> {
        // Rows without recent entries come first, because storing them takes little space on a full disk.
        self.archive_now(0)?;
        self.roll()?;
        if self.has_row_capacity(4) {
            return Ok(());
        }

        self.archive_now(self.active.generation - 1)?;
        self.roll()
    }

    fn has_row_capacity(&self, eighths: usize) -> bool {
        let options = &self.shared.options;
        let snapshot_bytes = snapshot::encoded_len(&self.table) + snapshot::MAX_BYTES_PER_LEDGER;
        snapshot_bytes <= options.max_snapshot_bytes() / 8 * eighths
            && deletion_reserve(self.table.ledgers.len() + 1) <= options.max_deletion_reserve() / 8 * eighths
    }

    /// Returns the number of closed and deleted ledgers at which their rows are archived.
    pub(super) fn max_retired_rows(&self) -> usize {
        let max_rows = self.shared.options.max_deletion_reserve() / record::encoded_len(0);
        (max_rows / 2).min(self.memory.retired_rows())
    }

    /// Evicts the rows, tombstones and groups that equal those of the archive. Nothing may be staged.
    pub(super) fn evict_archived_rows(&mut self) {
        // The job in progress will replace the archive, so its version must be equal too.
        let stored = Arc::clone(&self.archiver.stored);
        let pending = self.archiver.pending_table().unwrap_or(&stored);
        let mut state = self.shared.state.lock();

        for &ledger in stored.ledgers.keys().chain(&stored.tombstones) {
            if !self.table.overrides(ledger)
                || state.index.has_runs(ledger)
                || self.pinned.ledger == Some(ledger)
            {
                continue;
            }
            let row = self.table.ledgers.get(&ledger);
            if [&stored, pending]
                .iter()
                .all(|table| table.overrides(ledger) && table.ledgers.get(&ledger) == row)
            {
                self.table.evict(ledger);
                state.table.evict(ledger);
            }
        }

        for name in stored.groups.keys() {
            if let Some(group) = self.table.groups.get(name)
                && group.ledgers.is_empty()
                && self.pinned.group.as_ref() != Some(name)
                && [&stored, pending].iter().all(|table| table.has_equal_group(name, group))
            {
                self.table.remove_group(name);
                state.table.remove_group(name);
            }
        }
    }

    /// Returns the part of the resident table that a job stores if it archives the segments up to `last_generation`.
    ///
    /// It omits the rows whose runs are all newer. They cannot be evicted yet, and are likely to change.
    pub(super) fn table_to_archive(&self, last_generation: u64) -> LedgerTable {
        let mut part = LedgerTable { tombstones: self.table.tombstones.clone(), ..LedgerTable::default() };
        let state = self.shared.state.lock();
        for (name, group) in &self.table.groups {
            if group.ledgers.is_empty() {
                part.insert_missing_group(name, group);
            }

            for &ledger in &group.ledgers {
                let oldest = state.index.ledger_runs(ledger).map(|location| location.generation).min();
                // Without its row, a recreated ledger would look deleted.
                if oldest.is_none_or(|oldest| oldest <= last_generation) || part.tombstones.contains(&ledger)
                {
                    part.insert_missing_group(name, group);
                    part.insert_missing(ledger, &self.table.ledgers[&ledger]);
                }
            }
        }
        part
    }
}
