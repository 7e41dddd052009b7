//! What must be so, one thing after another: the sequential model that each event is held against.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, Position};

use super::CURSORS;
use super::deleted::{Deleted, Marks};
use super::durable::check_needed;
use super::list::List;
use super::numbers::Numbers;
use super::reading::Reader;

/// Which owner of a name: how often it was deleted before, and the epoch.
pub(crate) type Owner = (u64, u64);

/// What is known of one append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It was not told, or told to nobody who is there any more.
    Open,
    Acknowledged(Position),
    /// It may be there for later owners.
    Failed,
    /// It is nowhere.
    Refused,
}

#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) handle: usize,
    pub(crate) fate: Fate,
    pub(crate) told: u32,
    pub(crate) length: usize,
}

/// What is known of one open managed ledger.
#[allow(clippy::struct_excessive_bools, reason = "each is a thing of its own that is known")]
#[derive(Debug, Default)]
pub(crate) struct Handle {
    pub(crate) name: usize,
    pub(crate) by: usize,
    pub(crate) owner: Owner,
    pub(crate) is_dead: bool,
    /// Closed, finished or dropped, or asked to be.
    pub(crate) is_ending: bool,
    pub(crate) is_terminating: bool,
    pub(crate) is_deleting: bool,
    /// The last append that was acknowledged, and where it is.
    pub(crate) last: Option<(u64, Position)>,
    /// An append that failed after which none may be acknowledged.
    pub(crate) failed: Option<u64>,
    /// Appends that were not told.
    pub(crate) open: u64,
    /// Other things that it was asked and has not answered.
    pub(crate) asked: u64,
    /// The last entry when it was opened.
    pub(crate) opened_at: Option<Position>,
    pub(crate) has_read_timeout: bool,
    /// The store answers less than it is asked for, sometimes.
    pub(crate) may_read_short: bool,
    /// Its durable cursors.
    pub(crate) durable: BTreeMap<usize, Rc<RefCell<Marks>>>,
    /// How many of them were made.
    pub(crate) made: u32,
    /// How often each of them is being opened.
    pub(crate) opening: [u32; CURSORS],
    /// The farthest that all cursors have come: what is before may be trimmed.
    pub(crate) let_go: i64,
}

/// One managed ledger, whoever owns it.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// What was acknowledged.
    pub(crate) at: BTreeMap<Position, u64>,
    /// Where appends were seen.
    seen: HashMap<u64, Position>,
    /// All before this is trimmed, or deleted.
    pub(crate) floor: Option<Position>,
    deletions: u64,
    /// All ledgers that a list had.
    listed: HashSet<i64>,
    pub(crate) list: Option<List>,
    end: Option<Position>,
    /// It has had an end once.
    pub(crate) has_ended: bool,
    /// Properties that were written.
    pub(crate) values: HashSet<String>,
    /// The epoch that each owner wrote last.
    epochs: HashMap<usize, Owner>,
    /// The newest that was written.
    pub(crate) newest: Owner,
    pub(crate) numbers: Numbers,
    /// What is kept of its durable cursors, with the epoch of who wrote it.
    pub(crate) kept: BTreeMap<usize, (u64, Deleted)>,
    /// What each epoch began with.
    pub(crate) loaded: BTreeMap<(u64, usize), Deleted>,
}

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) logs: Vec<Log>,
    /// What each ledger in the store has.
    pub(crate) stored: HashMap<i64, Vec<u64>>,
    /// Ledgers that the store has lost.
    pub(crate) lost: HashSet<i64>,
    pub(crate) appends: Vec<Append>,
    pub(crate) handles: Vec<Handle>,
    pub(crate) readers: BTreeMap<usize, Reader>,
    /// There is not room for all that a cursor has deleted.
    pub(crate) is_limited: bool,
}

impl Log {
    pub(crate) fn is_gone(&self, position: Position) -> bool {
        self.floor.is_some_and(|floor| position < floor)
    }

    /// What was acknowledged from here up to there, and is not trimmed.
    pub(crate) fn between(&self, from: Position, end: Position) -> impl Iterator<Item = (Position, u64)> {
        let from = self.floor.map_or(from, |floor| floor.max(from));
        self.at.range(from..end.max(from)).map(|(&position, &id)| (position, id))
    }

    fn forget_before(&mut self, floor: Position) {
        self.floor = self.floor.max(Some(floor));
    }

    fn forget_cursors(&mut self) {
        self.kept.clear();
        self.loaded.clear();
        self.numbers.begin_anew();
    }

    pub(crate) fn see(&mut self, id: u64, position: Position) {
        let before = *self.seen.entry(id).or_insert(position);
        assert_eq!(before, position, "append {id} is there twice");
    }
}

/// The first position of a ledger.
pub(crate) fn begin(ledger: i64) -> Position {
    Position { ledger, entry: -1 }
}

fn count(length: usize) -> i64 {
    i64::try_from(length).unwrap()
}

/// What a ledger has at a position.
pub(crate) fn at(ids: &[u64], position: Position) -> Option<&u64> {
    usize::try_from(position.entry).ok().and_then(|entry| ids.get(entry))
}

impl Model {
    pub(crate) fn created(&mut self, ledger: i64) {
        assert!(self.stored.insert(ledger, Vec::new()).is_none(), "ledger {ledger} is there already");
    }

    pub(crate) fn appended(&mut self, ledger: i64, first: i64, ids: Vec<u64>) {
        let stored = self.stored.get_mut(&ledger).expect("entries are appended to a ledger");
        assert_eq!(count(stored.len()), first, "the store takes what follows");
        stored.extend(ids);
    }

    /// Nothing goes from the store that the list has, but when all of it goes.
    pub(crate) fn gone(&mut self, ledger: i64) {
        let is_empty = self.stored.remove(&ledger).is_none_or(|entries| entries.is_empty());
        let mut lists = self.logs.iter().filter_map(|log| log.list.as_ref());
        let is_known = lists.any(|list| list.garbage.contains(&ledger) || list.find(ledger).is_some());
        assert!(is_empty || is_known, "ledger {ledger} is deleted without durable evidence");
        for log in &self.logs {
            let is_listed =
                log.list.as_ref().is_some_and(|list| !list.is_deleted && list.find(ledger).is_some());
            assert!(!is_listed, "ledger {ledger} is deleted, but listed");
        }
    }

    /// The last ledger of a list, if it has nothing that anybody misses.
    pub(crate) fn may_be_lost(&self, name: usize) -> Option<i64> {
        let last = self.logs[name].list.as_ref()?.ledgers.last()?;
        self.stored.get(&last.ledger)?.is_empty().then_some(last.ledger)
    }

    pub(crate) fn lost(&mut self, ledger: i64) {
        self.stored.remove(&ledger);
        self.lost.insert(ledger);
    }

    /// The list is another one: it names what the store has, and what was acknowledged unless nobody needs it.
    pub(crate) fn committed(&mut self, by: usize, name: usize, list: Option<List>) -> Committed {
        let log = &mut self.logs[name];
        let old = log.list.take().unwrap_or_default();
        let Some(new) = list else {
            assert!(old.is_deleted, "a list goes that was not to be deleted");
            let left = old.ledgers.iter().find(|listed| self.stored.contains_key(&listed.ledger));
            assert_eq!(left, None, "its ledgers go before the list does");
            log.deletions += 1;
            log.end = None;
            log.forget_cursors();
            return Committed::default();
        };
        let mut committed = Committed::default();
        assert!(new.epoch >= old.epoch, "an older owner writes");
        let owner = (log.deletions, new.epoch);
        assert!(owner >= log.newest, "an older owner writes");
        log.newest = owner;
        log.epochs.insert(by, owner);
        if new.is_deleted || old.is_deleted {
            if let Some(last) = old.ledgers.last() {
                log.forget_before(begin(last.ledger + 1));
            }
            log.end = None;
        }
        for listed in &new.ledgers {
            let stored = self.stored.get(&listed.ledger);
            let is_there = new.is_deleted || stored.is_some() || self.lost.contains(&listed.ledger);
            assert!(is_there, "ledger {} is listed, but not in the store", listed.ledger);
            let most = log.at.range(begin(listed.ledger)..begin(listed.ledger + 1)).next_back();
            let most = most.map_or(0, |(position, _)| position.entry + 1);
            assert!(!listed.closed || listed.entries >= most, "{listed:?} has {most} acknowledged entries");
            let kept = stored.map_or(i64::MAX, |ids| count(ids.len()));
            assert!(listed.entries <= kept, "{listed:?} has {kept} entries in the store");
        }
        if new.id != old.id {
            log.forget_cursors();
        }
        if !new.is_deleted {
            log.numbers.note(&new.ledgers);
        }
        if !new.is_deleted && !old.is_deleted {
            let removed = old.ledgers.iter().take_while(|listed| new.find(listed.ledger).is_none());
            let count = removed.count();
            let needed = |ledger| log.between(begin(ledger), begin(ledger + 1)).next();
            for (at, listed) in old.ledgers.iter().enumerate() {
                let Some((position, id)) = needed(listed.ledger) else { continue };
                // One that was listed before comes again when what was written last is not known to be.
                let added = new.ledgers.iter().any(|listed| !log.listed.contains(&listed.ledger));
                let is_trimmed = at < count && !added && !new.ledgers.is_empty();
                let is_kept = new.find(listed.ledger).is_some();
                assert!(is_kept || is_trimmed, "append {id} at {position} goes with its ledger");
            }
            if count > 0 && !new.ledgers.is_empty() {
                let floor = begin(new.ledgers[0].ledger);
                committed.trimmed = log.between(begin(old.ledgers[0].ledger), floor).next().is_some();
                let first = log.numbers.of(floor);
                check_needed(&self.handles, &self.readers, (name, owner), first);
                log.forget_before(floor);
            }
            let is_longer = new.ledgers.last().is_some_and(|listed| old.find(listed.ledger).is_none());
            let is_open = self.handles.iter().any(|handle| handle.name == name && handle.owner == owner);
            committed.rolled = is_longer && is_open;
            committed.opened = is_longer && !is_open;
            assert!(log.end.is_none() || new.end == log.end, "the end moves: {:?}", new.end);
        }
        log.has_ended |= new.end.is_some();
        if let Some(end) = new.end.filter(|_| !new.is_deleted) {
            let beyond = log.between(end.next(), Position::LATEST).next();
            assert_eq!(beyond, None, "acknowledged beyond the end {end}");
        }
        log.listed.extend(new.ledgers.iter().map(|listed| listed.ledger));
        log.values.extend(new.properties.get("value").cloned());
        log.list = Some(new);
        committed
    }

    /// A managed ledger was opened; what was acknowledged is there.
    pub(crate) fn opened(&mut self, by: usize, name: usize, mut handle: Handle, last: Position) -> usize {
        let log = &mut self.logs[name];
        handle.owner = *log.epochs.get(&by).expect("an owner has written its epoch");
        handle.opened_at = Some(last);
        if handle.owner == log.newest {
            // Whether its termination was told or not.
            log.end = log.list.as_ref().filter(|list| !list.is_deleted).and_then(|list| list.end);
            let beyond = log.between(last.next(), Position::LATEST).next();
            assert_eq!(beyond, None, "acknowledged beyond {last}, where it is opened");
        }
        (handle.name, handle.by) = (name, by);
        let loaded = log.loaded.range((handle.owner.1, 0)..=(handle.owner.1, usize::MAX));
        let marks = |deleted: &Deleted| Marks::made(deleted.clone());
        handle.durable =
            loaded.map(|((_, cursor), deleted)| (*cursor, Rc::new(RefCell::new(marks(deleted))))).collect();
        self.handles.push(handle);
        self.handles.len() - 1
    }

    /// What became of an append.
    pub(crate) fn told(&mut self, id: u64, result: &Result<Position, AppendError>) -> &'static str {
        let append = &mut self.appends[usize::try_from(id).unwrap()];
        append.told += 1;
        assert_eq!(append.told, 1, "append {id} is told again: {result:?}");
        let handle = &mut self.handles[append.handle];
        handle.open -= 1;
        let log = &mut self.logs[handle.name];
        if handle.is_dead {
            return "told after a crash";
        }
        let position = match result {
            Ok(position) => *position,
            Err(error) => {
                append.fate = Fate::Failed;
                let is_newest = handle.owner == log.newest && !handle.is_deleting;
                return match error {
                    AppendError::Storage(StoreError::Full | StoreError::Busy) => {
                        append.fate = Fate::Refused;
                        "refused: no room"
                    }
                    AppendError::Storage(_) => {
                        handle.failed = handle.failed.or(Some(id));
                        "failed: storage"
                    }
                    AppendError::Fenced => {
                        assert!(!is_newest, "append {id} of the newest owner is fenced");
                        "failed: fenced"
                    }
                    AppendError::Terminated => {
                        assert!(handle.is_terminating || log.end.is_some(), "append {id}: {error}");
                        "failed: terminated"
                    }
                    AppendError::Closed => {
                        assert!(handle.is_ending, "append {id}: {error}");
                        "failed: closed"
                    }
                    error => panic!("append {id}: {error}"),
                };
            }
        };
        append.fate = Fate::Acknowledged(position);
        if let Some((last_id, last)) = handle.last {
            assert!(last_id < id, "append {id} is acknowledged after {last_id}");
            let follows = position == last.next() || (position.ledger > last.ledger && position.entry == 0);
            assert!(follows, "append {id} is at {position}, after {last}");
        } else {
            assert!(handle.opened_at.is_none_or(|opened| position > opened), "{position} was there");
        }
        handle.last = Some((id, position));
        let failed = handle.failed.filter(|&failed| failed < id);
        assert_eq!(failed, None, "append {id} is acknowledged behind one that failed");
        let (owner, name) = (handle.owner, handle.name);
        let newer = self.handles.iter().filter(|other| other.name == name && other.owner > owner);
        for newer in newer {
            assert!(newer.opened_at >= Some(position), "{position} is acknowledged behind a newer owner");
        }
        if log.is_gone(position) {
            return "acknowledged: trimmed";
        }
        let stored = self.stored.get(&position.ledger).and_then(|ids| at(ids, position));
        assert_eq!(stored, Some(&id), "append {id} is acknowledged, but not stored at {position}");
        let listed = log.list.as_ref().and_then(|list| list.find(position.ledger));
        let is_listed = listed.is_some_and(|listed| !listed.closed || position.entry < listed.entries);
        assert!(is_listed, "append {id} is acknowledged at {position}, where the list has {listed:?}");
        assert!(log.end.is_none_or(|end| position <= end), "{position} is acknowledged behind the end");
        log.see(id, position);
        log.at.insert(position, id);
        "acknowledged"
    }

    pub(crate) fn terminated(&mut self, handle: usize, end: Position) {
        let log = &mut self.logs[self.handles[handle].name];
        if self.handles[handle].owner == log.newest {
            let written = log.list.as_ref().filter(|list| !list.is_deleted).map(|list| list.end);
            assert!(written.is_none_or(|written| written == Some(end)), "it ends at {end}, not {written:?}");
            assert!(log.end.is_none_or(|before| before == end), "the end moves: {end}");
            log.end = written.flatten();
        }
    }

    /// Whether a newer owner, or a deletion, excuses that this one is fenced.
    pub(crate) fn may_be_fenced(&self, handle: usize) -> bool {
        let handle = &self.handles[handle];
        handle.is_deleting || handle.owner != self.logs[handle.name].newest
    }
}

/// What a change of the list was.
#[derive(Default)]
pub(crate) struct Committed {
    pub(crate) trimmed: bool,
    pub(crate) rolled: bool,
    pub(crate) opened: bool,
}
