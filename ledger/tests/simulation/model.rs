//! The sequential reference model that every event is checked against.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, Position};

use super::CURSORS;
use super::ack_model::{AckModel, CursorState};
use super::durable_model::check_trim;
use super::ledger_record::LedgerRecord;
use super::offsets::OffsetMap;
use super::reader_model::Reader;

/// Orders the owners of a managed ledger name: the number of earlier deletions of that name, then the epoch.
pub(crate) type Owner = (u64, u64);

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Not completed, or completed only after its owner crashed.
    Pending,
    Acknowledged(Position),
    /// Failed, but a later owner may still find the entry.
    Failed,
    /// Rejected, so the entry must never be visible.
    Refused,
}

#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) handle: usize,
    pub(crate) outcome: Outcome,
    pub(crate) completions: u32,
    pub(crate) length: usize,
}

/// The model of one open `ManagedLedger`.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
#[derive(Debug, Default)]
pub(crate) struct Handle {
    pub(crate) name: usize,
    pub(crate) process_id: usize,
    pub(crate) owner: Owner,
    pub(crate) has_crashed: bool,
    /// Whether it was dropped, or asked to close or finish.
    pub(crate) is_closing: bool,
    /// Whether the store has refused an append since the last one succeeded.
    pub(crate) is_refusing: bool,
    pub(crate) is_terminating: bool,
    pub(crate) is_deleting: bool,
    /// The ID and position of the last acknowledged append.
    pub(crate) last: Option<(u64, Position)>,
    /// The first failed append. No later one may succeed until appends are resumed.
    pub(crate) failed: Option<u64>,
    /// The number of appends that have not completed.
    pub(crate) pending_appends: u64,
    /// The number of other calls that have not completed.
    pub(crate) pending_calls: u64,
    /// The last confirmed position when it was opened.
    pub(crate) opened_at: Option<Position>,
    pub(crate) has_read_timeout: bool,
    /// Whether the store may return fewer entries than requested.
    pub(crate) may_read_short: bool,
    /// Its durable cursors.
    pub(crate) durable: BTreeMap<usize, Rc<RefCell<CursorState>>>,
    /// The number of durable cursors that it created.
    pub(crate) cursors_created: u32,
    /// The number of opens in flight for each durable cursor.
    pub(crate) opening: [u32; CURSORS],
    /// The highest offset that all cursors have reached at once. Earlier entries may be trimmed.
    pub(crate) max_trimmable: i64,
}

/// The model of one managed ledger name, across all of its owners.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The append ID at each acknowledged position.
    pub(crate) acknowledged: BTreeMap<Position, u64>,
    /// The position at which each append was acknowledged or read.
    positions: HashMap<u64, Position>,
    /// Entries before this position are trimmed or deleted.
    pub(crate) floor: Option<Position>,
    /// Entries before this offset are trimmed. A deletion does not change it.
    pub(crate) trimmed_end: i64,
    deletions: u64,
    /// Every ledger that the record has ever listed.
    listed: HashSet<i64>,
    pub(crate) record: Option<LedgerRecord>,
    terminated_at: Option<Position>,
    /// Whether a termination was ever committed.
    pub(crate) was_terminated: bool,
    /// Every property value that was committed.
    pub(crate) values: HashSet<String>,
    /// The last epoch that each process committed.
    epochs: HashMap<usize, Owner>,
    /// The newest owner that committed the record.
    pub(crate) newest: Owner,
    pub(crate) offsets: OffsetMap,
    /// The persisted state of each durable cursor, with its writer's epoch.
    pub(crate) persisted: BTreeMap<usize, (u64, AckModel)>,
    /// The state that an owner loaded when it took over, by epoch and cursor.
    pub(crate) loaded: BTreeMap<(u64, usize), AckModel>,
}

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) logs: Vec<Log>,
    /// The append IDs in each stored ledger.
    pub(crate) stored: HashMap<i64, Vec<u64>>,
    /// Ledgers that the store has lost.
    pub(crate) lost: HashSet<i64>,
    pub(crate) appends: Vec<Append>,
    pub(crate) handles: Vec<Handle>,
    pub(crate) readers: BTreeMap<usize, Reader>,
    /// Whether `max_cursor_bytes` is so small that some acknowledgements may not be persisted.
    pub(crate) has_size_limit: bool,
}

impl Log {
    pub(crate) fn is_trimmed(&self, position: Position) -> bool {
        self.floor.is_some_and(|floor| position < floor)
    }

    /// Returns the acknowledged, untrimmed entries in `from..end`.
    pub(crate) fn between(&self, from: Position, end: Position) -> impl Iterator<Item = (Position, u64)> {
        let from = self.floor.map_or(from, |floor| floor.max(from));
        self.acknowledged.range(from..end.max(from)).map(|(&position, &id)| (position, id))
    }

    fn forget_before(&mut self, floor: Position) {
        self.floor = self.floor.max(Some(floor));
    }

    fn forget_cursors(&mut self) {
        self.persisted.clear();
        self.loaded.clear();
        self.offsets.start_after_gap();
    }

    pub(crate) fn record_position(&mut self, id: u64, position: Position) {
        let before = *self.positions.entry(id).or_insert(position);
        assert_eq!(before, position, "append {id} appears at two positions");
    }
}

/// Returns the position before the first entry of `ledger`.
pub(crate) fn ledger_start(ledger: i64) -> Position {
    Position { ledger, entry: -1 }
}

fn count(length: usize) -> i64 {
    i64::try_from(length).unwrap()
}

/// Returns the append ID at `position`, given the IDs in its ledger.
pub(crate) fn id_at(ids: &[u64], position: Position) -> Option<&u64> {
    usize::try_from(position.entry).ok().and_then(|entry| ids.get(entry))
}

impl Model {
    pub(crate) fn created(&mut self, ledger: i64) {
        assert!(self.stored.insert(ledger, Vec::new()).is_none(), "ledger {ledger} already exists");
    }

    pub(crate) fn appended(&mut self, ledger: i64, first: i64, ids: Vec<u64>) {
        let stored = self.stored.get_mut(&ledger).expect("append to a missing ledger");
        assert_eq!(count(stored.len()), first, "the store accepted an out-of-order append");
        stored.extend(ids);
    }

    /// Checks the deletion of a ledger from the store. It may be listed only by a record marked as deleted,
    /// and unless it is empty, a record must mention it.
    pub(crate) fn ledger_deleted(&mut self, ledger: i64) {
        let is_empty = self.stored.remove(&ledger).is_none_or(|entries| entries.is_empty());
        let mut records = self.logs.iter().filter_map(|log| log.record.as_ref());
        let is_known =
            records.any(|record| record.garbage.contains(&ledger) || record.find(ledger).is_some());
        assert!(is_empty || is_known, "ledger {ledger} was deleted, but no record mentions it");
        for log in &self.logs {
            let is_listed =
                log.record.as_ref().is_some_and(|record| !record.is_deleted && record.find(ledger).is_some());
            assert!(!is_listed, "ledger {ledger} is deleted, but listed");
        }
    }

    /// Returns the last listed ledger if it is empty, so that losing it loses no entry.
    pub(crate) fn may_be_lost(&self, name: usize) -> Option<i64> {
        let last = self.logs[name].record.as_ref()?.ledgers.last()?;
        self.stored.get(&last.ledger)?.is_empty().then_some(last.ledger)
    }

    pub(crate) fn lost(&mut self, ledger: i64) {
        self.stored.remove(&ledger);
        self.lost.insert(ledger);
    }

    /// Checks a new version of a managed ledger's record. Its ledgers must exist, and must contain every
    /// acknowledged entry that a cursor still needs.
    pub(crate) fn committed(
        &mut self,
        process_id: usize,
        name: usize,
        record: Option<LedgerRecord>,
    ) -> Committed {
        let log = &mut self.logs[name];
        let old = log.record.take().unwrap_or_default();
        let Some(new) = record else {
            assert!(old.is_deleted, "a record was removed without being marked as deleted");
            let left = old.ledgers.iter().find(|listed| self.stored.contains_key(&listed.ledger));
            assert_eq!(left, None, "the record was removed before its ledgers");
            log.deletions += 1;
            log.terminated_at = None;
            log.forget_cursors();
            return Committed::default();
        };
        let mut committed = Committed::default();
        assert!(new.epoch >= old.epoch, "an older owner wrote the record");
        let owner = (log.deletions, new.epoch);
        assert!(owner >= log.newest, "an older owner wrote the record");
        log.newest = owner;
        log.epochs.insert(process_id, owner);
        if new.is_deleted || old.is_deleted {
            if let Some(last) = old.ledgers.last() {
                log.forget_before(ledger_start(last.ledger + 1));
            }
            log.terminated_at = None;
        }
        for listed in &new.ledgers {
            let stored = self.stored.get(&listed.ledger);
            let exists = new.is_deleted || stored.is_some() || self.lost.contains(&listed.ledger);
            assert!(exists, "ledger {} is listed, but not in the store", listed.ledger);
            let acked = log
                .acknowledged
                .range(ledger_start(listed.ledger)..ledger_start(listed.ledger + 1))
                .next_back();
            let acked = acked.map_or(0, |(position, _)| position.entry + 1);
            assert!(!listed.closed || listed.entries >= acked, "{listed:?} has {acked} acknowledged entries");
            let in_store = stored.map_or(i64::MAX, |ids| count(ids.len()));
            assert!(listed.entries <= in_store, "{listed:?} has {in_store} entries in the store");
        }
        if new.id != old.id {
            log.forget_cursors();
        }
        if !new.is_deleted {
            log.offsets.update(&new.ledgers);
        }
        if !new.is_deleted && !old.is_deleted {
            let removed = old.ledgers.iter().take_while(|listed| new.find(listed.ledger).is_none());
            let count = removed.count();
            let needed = |ledger| log.between(ledger_start(ledger), ledger_start(ledger + 1)).next();
            for (at, listed) in old.ledgers.iter().enumerate() {
                let Some((position, id)) = needed(listed.ledger) else { continue };
                // A ledger that was listed before can return if the outcome of the last commit is unknown.
                let added = new.ledgers.iter().any(|listed| !log.listed.contains(&listed.ledger));
                let is_trimmed = at < count && !added && !new.ledgers.is_empty();
                let is_retained = new.find(listed.ledger).is_some();
                assert!(is_retained || is_trimmed, "append {id} at {position} was lost with its ledger");
            }
            if count > 0 && !new.ledgers.is_empty() {
                let floor = ledger_start(new.ledgers[0].ledger);
                committed.trimmed = log.between(ledger_start(old.ledgers[0].ledger), floor).next().is_some();
                let first = log.offsets.offset_of(floor);
                check_trim(&self.handles, &self.readers, (name, owner), first);
                log.forget_before(floor);
                log.trimmed_end = log.trimmed_end.max(first);
            }
            let is_longer = new.ledgers.last().is_some_and(|listed| old.find(listed.ledger).is_none());
            let is_open = self.handles.iter().any(|handle| handle.name == name && handle.owner == owner);
            committed.rolled = is_longer && is_open;
            committed.opened = is_longer && !is_open;
            assert!(
                log.terminated_at.is_none() || new.end == log.terminated_at,
                "the termination position changed to {:?}",
                new.end
            );
        }
        log.was_terminated |= new.end.is_some();
        if let Some(end) = new.end.filter(|_| !new.is_deleted) {
            let beyond = log.between(end.next(), Position::LATEST).next();
            assert_eq!(beyond, None, "an entry is acknowledged after the termination at {end}");
        }
        log.listed.extend(new.ledgers.iter().map(|listed| listed.ledger));
        log.values.extend(new.properties.get("value").cloned());
        log.record = Some(new);
        committed
    }

    /// Adds the handle of a newly opened managed ledger, which must include all acknowledged entries. Returns
    /// its index.
    pub(crate) fn opened(
        &mut self,
        process_id: usize,
        name: usize,
        mut handle: Handle,
        last: Position,
    ) -> usize {
        let log = &mut self.logs[name];
        handle.owner = *log.epochs.get(&process_id).expect("the owner committed its epoch");
        handle.opened_at = Some(last);
        if handle.owner == log.newest {
            // A committed termination holds even if its completion was never reported.
            log.terminated_at =
                log.record.as_ref().filter(|record| !record.is_deleted).and_then(|record| record.end);
            let beyond = log.between(last.next(), Position::LATEST).next();
            assert_eq!(beyond, None, "the ledger opened at {last}, before an acknowledged entry");
        }
        (handle.name, handle.process_id) = (name, process_id);
        let loaded = log.loaded.range((handle.owner.1, 0)..=(handle.owner.1, usize::MAX));
        let cursor_state = |deleted: &AckModel| CursorState::loaded(deleted.clone());
        handle.durable = loaded
            .map(|((_, cursor), deleted)| (*cursor, Rc::new(RefCell::new(cursor_state(deleted)))))
            .collect();
        self.handles.push(handle);
        self.handles.len() - 1
    }

    /// Checks the result of an append, and returns its coverage label.
    pub(crate) fn append_completed(
        &mut self,
        id: u64,
        result: &Result<Position, AppendError>,
    ) -> &'static str {
        let append = &mut self.appends[usize::try_from(id).unwrap()];
        append.completions += 1;
        assert_eq!(append.completions, 1, "append {id} completed twice: {result:?}");
        let handle = &mut self.handles[append.handle];
        handle.pending_appends -= 1;
        let log = &mut self.logs[handle.name];
        if handle.has_crashed {
            return "completed after a crash";
        }
        let position = match result {
            Ok(position) => *position,
            Err(error) => {
                append.outcome = Outcome::Failed;
                let is_newest = handle.owner == log.newest && !handle.is_deleting;
                return match error {
                    AppendError::Storage(StoreError::Full | StoreError::Busy) => {
                        append.outcome = Outcome::Refused;
                        handle.is_refusing = true;
                        "refused: full or busy"
                    }
                    AppendError::EarlierAppendFailed(_) => {
                        append.outcome = Outcome::Refused;
                        "refused: after a failure"
                    }
                    // Its write was abandoned after the refusal, which does not stop the managed ledger.
                    AppendError::Storage(StoreError::Dropped) if handle.is_refusing => "failed: storage",
                    AppendError::Storage(_) => {
                        handle.failed = handle.failed.or(Some(id));
                        "failed: storage"
                    }
                    AppendError::Fenced => {
                        assert!(!is_newest, "append {id} of the newest owner is fenced");
                        "failed: fenced"
                    }
                    AppendError::Terminated => {
                        assert!(handle.is_terminating || log.terminated_at.is_some(), "append {id}: {error}");
                        "failed: terminated"
                    }
                    AppendError::Closed => {
                        assert!(handle.is_closing, "append {id}: {error}");
                        "failed: closed"
                    }
                    error => panic!("append {id}: {error}"),
                };
            }
        };
        append.outcome = Outcome::Acknowledged(position);
        handle.is_refusing = false;
        if let Some((last_id, last)) = handle.last {
            assert!(last_id < id, "append {id} is acknowledged after {last_id}");
            let follows = position == last.next() || (position.ledger > last.ledger && position.entry == 0);
            assert!(follows, "append {id} is at {position}, after {last}");
        } else {
            assert!(
                handle.opened_at.is_none_or(|opened| position > opened),
                "position {position} was reused"
            );
        }
        handle.last = Some((id, position));
        let failed = handle.failed.filter(|&failed| failed < id);
        assert_eq!(failed, None, "append {id} succeeded after an earlier one failed");
        let (owner, name) = (handle.owner, handle.name);
        let newer = self.handles.iter().filter(|other| other.name == name && other.owner > owner);
        for newer in newer {
            assert!(
                newer.opened_at >= Some(position),
                "{position} is acknowledged, but a newer owner lacks it"
            );
        }
        if log.is_trimmed(position) {
            return "acknowledged: trimmed";
        }
        let stored = self.stored.get(&position.ledger).and_then(|ids| id_at(ids, position));
        assert_eq!(stored, Some(&id), "append {id} is acknowledged, but not stored at {position}");
        let listed = log.record.as_ref().and_then(|record| record.find(position.ledger));
        let is_listed = listed.is_some_and(|listed| !listed.closed || position.entry < listed.entries);
        assert!(is_listed, "append {id} is acknowledged at {position}, but the record lists {listed:?}");
        assert!(
            log.terminated_at.is_none_or(|end| position <= end),
            "{position} is acknowledged after termination"
        );
        log.record_position(id, position);
        log.acknowledged.insert(position, id);
        "acknowledged"
    }

    pub(crate) fn terminated(&mut self, handle: usize, end: Position) {
        let log = &mut self.logs[self.handles[handle].name];
        if self.handles[handle].owner == log.newest {
            let written = log.record.as_ref().filter(|record| !record.is_deleted).map(|record| record.end);
            assert!(
                written.is_none_or(|written| written == Some(end)),
                "terminated at {end}, but stored {written:?}"
            );
            assert!(
                log.terminated_at.is_none_or(|before| before == end),
                "the termination position changed to {end}"
            );
            log.terminated_at = written.flatten();
        }
    }

    /// Returns whether a newer owner or a deletion may have fenced `handle`.
    pub(crate) fn may_be_fenced(&self, handle: usize) -> bool {
        let handle = &self.handles[handle];
        handle.is_deleting || handle.owner != self.logs[handle.name].newest
    }
}

/// Classifies a change of the record, for the coverage counts.
#[derive(Default)]
pub(crate) struct Committed {
    pub(crate) trimmed: bool,
    pub(crate) rolled: bool,
    pub(crate) opened: bool,
}
