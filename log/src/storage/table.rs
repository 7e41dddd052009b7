//! The table of ledgers and group epochs against which the log stores validate requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::error::StoreError;
use super::log::{Append, Capabilities, LedgerInfo};

/// The maximum length of a group name, in bytes.
pub const MAX_GROUP_BYTES: usize = 512;
/// The bytes that each entry counts towards size limits in addition to its payload.
pub const ENTRY_OVERHEAD: usize = 64;

/// The state of one ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRow {
    pub group: Box<str>,
    /// The epoch in which the ledger was created.
    pub epoch: u64,
    /// The ID of the next entry to append.
    pub next_entry: i64,
    pub closed: bool,
    /// The segment generation and offset at which the ledger was created.
    pub created_at: (u64, u64),
}

impl LedgerRow {
    fn last_entry(&self) -> i64 {
        self.next_entry - 1
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerGroup {
    /// The epoch of the newest owner.
    pub epoch: u64,
    /// The ledger IDs in ascending order. The group is removed with its last ledger.
    pub ledgers: VecDeque<i64>,
    /// The number of further ledgers, which a file store has only in its archive.
    pub evicted: u64,
    /// Whether the group stays after its last ledger is deleted, to hide its state in the archive.
    pub overrides_archive: bool,
}

impl LedgerGroup {
    pub fn ledger_count(&self) -> u64 {
        self.ledgers.len() as u64 + self.evicted
    }

    pub fn add(&mut self, ledger: i64) {
        // Most groups have only one ledger.
        if self.ledgers.is_empty() {
            self.ledgers.reserve_exact(1);
        }
        let index = self.ledgers.partition_point(|existing| *existing < ledger);
        self.ledgers.insert(index, ledger);
    }
}

/// The outcome of validating a close or recover request. Both variants hold the last entry ID.
#[derive(Debug)]
pub enum CloseCheck {
    /// The request changes the table and must be applied.
    Required(i64),
    /// The request would change nothing.
    AlreadyApplied(i64),
}

/// The ledgers and groups that a store has in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerTable {
    pub ledgers: BTreeMap<i64, LedgerRow>,
    pub groups: BTreeMap<Box<str>, LedgerGroup>,
    /// The total length of all group names, in bytes.
    pub group_name_bytes: usize,
    /// The ID shared with the metadata, once the log is paired.
    pub store_id: Option<u64>,
    /// The IDs of the deleted ledgers that a file store may still have in its archive.
    pub tombstones: BTreeSet<i64>,
    /// The number of further ledgers, which are only in that archive.
    pub evicted: u64,
    /// Identifies the version of that archive, or is 0 if there is none.
    pub checkpoint: u64,
}

impl LedgerTable {
    #[inline]
    pub fn row(&self, ledger: i64) -> Result<&LedgerRow, StoreError> {
        self.ledgers.get(&ledger).ok_or(StoreError::NoSuchLedger(ledger))
    }

    fn group_epoch(&self, group: &str) -> u64 {
        self.groups.get(group).map_or(0, |group| group.epoch)
    }

    /// Returns the ledger's row, or `Fenced` if its group has an epoch newer than `epoch`.
    fn unfenced_row(&self, ledger: i64, epoch: u64) -> Result<&LedgerRow, StoreError> {
        let row = self.row(ledger)?;
        match self.group_epoch(&row.group) {
            newest if newest > epoch => Err(StoreError::Fenced { epoch: newest }),
            _ => Ok(row),
        }
    }

    pub fn check_create(&self, group: &str, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        if ledger < 0 {
            return Err(StoreError::Invalid("a ledger ID must not be negative"));
        }
        if group.len() > MAX_GROUP_BYTES {
            return Err(StoreError::TooLarge { bytes: group.len(), most: MAX_GROUP_BYTES });
        }
        if self.ledgers.contains_key(&ledger) {
            return Err(StoreError::Exists(ledger));
        }
        match self.group_epoch(group) {
            newest if newest > epoch => Err(StoreError::Fenced { epoch: newest }),
            _ => Ok(()),
        }
    }

    /// Checks a batch against the size limits and returns its size, including per-entry overhead.
    ///
    /// This needs no ledger state, so it can run before the batch is queued.
    #[inline]
    pub fn check_size(append: &Append, capabilities: &Capabilities) -> Result<usize, StoreError> {
        if append.entries.is_empty() {
            return Err(StoreError::Invalid("a batch must contain at least one entry"));
        }
        let mut bytes = 0_usize;
        for entry in &append.entries {
            if entry.len() > capabilities.max_entry_bytes {
                return Err(StoreError::TooLarge { bytes: entry.len(), most: capabilities.max_entry_bytes });
            }
            bytes = bytes.saturating_add(entry.len() + ENTRY_OVERHEAD);
        }
        if bytes > capabilities.max_batch_bytes {
            return Err(StoreError::TooLarge { bytes, most: capabilities.max_batch_bytes });
        }
        Ok(bytes)
    }

    /// Checks that the ledger can accept the batch, and returns the next entry ID after it.
    #[inline]
    pub fn check_append(&self, append: &Append) -> Result<i64, StoreError> {
        let row = self.unfenced_row(append.ledger, append.epoch)?;
        if row.closed {
            return Err(StoreError::LedgerClosed { last: row.last_entry() });
        }
        if append.epoch != row.epoch {
            return Err(StoreError::Invalid("an append must use the epoch in which the ledger was created"));
        }
        if append.first != row.next_entry {
            return Err(StoreError::OutOfOrder { expected: row.next_entry });
        }
        i64::try_from(append.entries.len())
            .ok()
            .and_then(|count| row.next_entry.checked_add(count))
            .ok_or(StoreError::Invalid("the append would overflow the ledger's entry IDs"))
    }

    pub fn check_close(&self, ledger: i64, epoch: u64) -> Result<CloseCheck, StoreError> {
        let row = self.unfenced_row(ledger, epoch)?;
        if row.closed {
            return Ok(CloseCheck::AlreadyApplied(row.last_entry()));
        }
        if epoch != row.epoch {
            return Err(StoreError::Invalid(
                "cannot close a ledger from an earlier epoch; recover it instead",
            ));
        }
        Ok(CloseCheck::Required(row.last_entry()))
    }

    pub fn check_recover(&self, ledger: i64, epoch: u64) -> Result<CloseCheck, StoreError> {
        let row = self.unfenced_row(ledger, epoch)?;
        if row.closed && self.group_epoch(&row.group) == epoch {
            return Ok(CloseCheck::AlreadyApplied(row.last_entry()));
        }
        Ok(CloseCheck::Required(row.last_entry()))
    }

    pub fn check_delete(&self, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        self.unfenced_row(ledger, epoch).map(|_| ())
    }

    pub fn create(&mut self, group: &str, ledger: i64, epoch: u64, created_at: (u64, u64)) {
        if !self.groups.contains_key(group) {
            self.group_name_bytes += group.len();
        }
        let group = Box::<str>::from(group);
        let group_state = self.groups.entry(group.clone()).or_default();
        group_state.epoch = group_state.epoch.max(epoch);
        group_state.add(ledger);
        self.ledgers.insert(ledger, LedgerRow { group, epoch, next_entry: 0, closed: false, created_at });
    }

    #[inline]
    pub fn set_next_entry(&mut self, ledger: i64, next: i64) {
        if let Some(row) = self.ledgers.get_mut(&ledger) {
            row.next_entry = next;
        }
    }

    pub fn close(&mut self, ledger: i64) {
        if let Some(row) = self.ledgers.get_mut(&ledger) {
            row.closed = true;
        }
    }

    pub fn recover(&mut self, ledger: i64, epoch: u64) {
        self.close(ledger);
        if let Some(row) = self.ledgers.get(&ledger)
            && let Some(group) = self.groups.get_mut(&row.group)
        {
            group.epoch = group.epoch.max(epoch);
        }
    }

    pub fn delete(&mut self, ledger: i64) {
        let Some(row) = self.ledgers.remove(&ledger) else { return };
        if let Some(group) = self.groups.get_mut(&row.group) {
            if let Ok(index) = group.ledgers.binary_search(&ledger) {
                group.ledgers.remove(index);
            }
            if group.ledger_count() == 0 {
                group.epoch = 0;
                if !group.overrides_archive {
                    self.remove_group(&row.group);
                }
            }
        }
    }

    pub fn remove_group(&mut self, name: &str) {
        if self.groups.remove(name).is_some() {
            self.group_name_bytes -= name.len();
        }
    }

    pub fn list(&self, group: &str) -> Vec<LedgerInfo> {
        let ledger_ids = self.groups.get(group).into_iter().flat_map(|group| &group.ledgers);
        let rows = ledger_ids.filter_map(|ledger| Some((*ledger, self.ledgers.get(ledger)?)));
        rows.map(|(ledger, row)| LedgerInfo::new(ledger, row.epoch, row.last_entry(), row.closed)).collect()
    }
}
