//! Stores a topic's writers and aborted transactions in the properties of cursors, whose writes are fenced.
//!
//! The *main* cursor lists the writers. Each *shard* lists aborted transactions, and is deleted once the ledgers that
//! can have their entries are trimmed. One task writes them all, so concurrent transactions share a write.

use folio_ledger::{
    Answer, CursorError, CursorInfo, CursorOptions, FILLER_PROPERTY, ManagedCursor, ManagedLedger, Position,
    Promise, Properties, ask, detach,
};
use folio_sync::{Arc, Mutex};

use super::rows;
use crate::backlog::CursorKind;
use crate::dispatch::stored_holders;
use crate::error::{TopicError, TransactionError};
use crate::publish::PendingPublish;
use crate::snapshot::filler;
use crate::transaction::{Participants, USED_PROPERTY};

/// The property of the main cursor. Each row has an ID, and the ledger and entry ID before its entries.
const WRITERS: &str = "writers";
/// The properties of a shard: its IDs, and the last ledger that can have their entries.
const ABORTED: &str = "aborted";
const LAST_LEDGER: &str = "ledger";
/// The length of its list at which a shard is full. Each abort rewrites one shard.
const SHARD_BYTES: usize = 8 << 10;

type Ledger = ManagedLedger<PendingPublish>;

#[derive(Clone)]
struct Shard {
    name: String,
    ids: String,
    last_id: [i64; 1],
    last_ledger: i64,
    /// The position of its cursor, which is closed between writes.
    position: Position,
}

impl Shard {
    fn ids(&self) -> Option<impl Iterator<Item = u64>> {
        Some(rows::parse(&self.ids)?.into_iter().map(|[id]| id.cast_unsigned()))
    }
}

/// The stored cursors.
pub(in crate::topic) struct Cursors {
    main_name: Option<String>,
    main: Option<ManagedCursor>,
    shards: Vec<Shard>,
    /// The first ledger at the previous maintenance. No read of an earlier one is still in flight.
    trimmed_before: i64,
}

#[derive(Default)]
struct Requests {
    aborted: Vec<u64>,
    is_maintenance_due: bool,
    waiters: Vec<Promise<(), TransactionError>>,
}

struct State {
    /// `None` while the task that writes has them.
    cursors: Option<Cursors>,
    requests: Requests,
    /// Whether a write has succeeded since the topic was opened.
    is_written: bool,
}

pub(super) struct Store {
    ledger: Arc<Ledger>,
    participants: Arc<Participants>,
    state: Mutex<State>,
}

impl Cursors {
    pub(super) const NONE: Self = Self { main_name: None, main: None, shards: Vec::new(), trimmed_before: 0 };

    /// Returns `true` if `cursor` has the state of any transaction, or is damaged and may have.
    pub(super) fn is_relevant(cursor: &CursorInfo) -> bool {
        CursorKind::Transactions.may_be(cursor) || stored_holders(&cursor.properties).next().is_some()
    }

    /// Restores `participants` from the [relevant](Self::is_relevant) cursors of a topic.
    pub(super) fn load(stored: Vec<CursorInfo>, participants: &Participants) -> Result<Self, TopicError> {
        let mut cursors = Self::NONE;
        for cursor in stored {
            cursors.load_one(cursor, participants).ok_or(TopicError::Transactions)?;
        }
        cursors.shards.sort_by_key(|shard| std::cmp::Reverse(shard.ids.len()));
        Ok(cursors)
    }

    fn load_one(&mut self, cursor: CursorInfo, participants: &Participants) -> Option<()> {
        if !CursorKind::Transactions.may_be(&cursor) {
            stored_holders(&cursor.properties).for_each(|id| participants.add_holder(id, &cursor.name));
        } else if let Some(writers) = cursor.properties.get(WRITERS) {
            for [id, ledger, entry] in rows::parse(writers)? {
                participants.restore_writer(id.cast_unsigned(), Position { ledger, entry });
            }
            self.main_name = Some(cursor.name);
        } else {
            let ids = cursor.properties.get(ABORTED)?.clone();
            let last_ledger = cursor.properties.get(LAST_LEDGER)?.parse().ok()?;
            let last_id = rows::parse(&ids)?.pop()?;
            let shard = Shard { name: cursor.name, ids, last_id, last_ledger, position: cursor.mark_deleted };
            participants.list_aborted(shard.ids()?);
            self.shards.push(shard);
        }
        Some(())
    }
}

/// Returns the properties of a cursor of transactions.
fn properties<const N: usize>(own: [(&str, String); N]) -> Properties {
    let mut properties = CursorKind::Transactions.properties();
    properties.extend(own.map(|(name, value)| (name.to_owned(), value)));
    properties
}

impl Store {
    pub(super) fn new(ledger: Arc<Ledger>, participants: Arc<Participants>, cursors: Cursors) -> Self {
        let state = State { cursors: Some(cursors), requests: Requests::default(), is_written: false };
        Self { ledger, participants, state: Mutex::new(state) }
    }

    pub(super) fn is_written(&self) -> bool {
        self.state.lock().is_written
    }

    /// Stores the current writers, and lists `aborted`. Success proves that the topic has had no later owner.
    pub(super) fn write(this: &Arc<Self>, aborted: Option<u64>) -> Answer<(), TransactionError> {
        Self::request(this, |requests| requests.aborted.extend(aborted))
    }

    /// Advances the cursors so that they retain nothing, and forgets the aborted transactions that are trimmed.
    pub(super) fn maintain(this: &Arc<Self>) -> Answer<(), TransactionError> {
        Self::request(this, |requests| requests.is_maintenance_due = true)
    }

    /// Returns `true` if maintenance has nothing to do.
    pub(super) fn is_at_rest(&self) -> bool {
        let (end, first_ledger) = (self.end(), self.first_ledger());
        self.state.lock().cursors.as_ref().is_some_and(|cursors| {
            cursors.main.as_ref().map_or(cursors.main_name.is_none(), |main| main.backlog() == 0)
                && cursors
                    .shards
                    .iter()
                    .all(|shard| shard.position >= end && shard.last_ledger >= first_ledger)
        })
    }

    fn end(&self) -> Position {
        self.ledger.last_confirmed().next()
    }

    fn first_ledger(&self) -> i64 {
        self.ledger.before(Position::EARLIEST).ledger
    }

    fn request(this: &Arc<Self>, add: impl FnOnce(&mut Requests)) -> Answer<(), TransactionError> {
        let ((promise, written), mut state) = (Promise::new(), this.state.lock());
        add(&mut state.requests);
        state.requests.waiters.push(promise);
        let cursors = state.cursors.take();
        drop(state);
        if let Some(cursors) = cursors {
            detach(Self::run(Arc::clone(this), cursors));
        }
        written
    }

    async fn run(this: Arc<Self>, mut cursors: Cursors) {
        loop {
            let requests = {
                let mut state = this.state.lock();
                if state.requests.waiters.is_empty() {
                    state.cursors = Some(cursors);
                    return;
                }
                std::mem::take(&mut state.requests)
            };
            let result = this.write_all(&mut cursors, &requests).await;
            this.state.lock().is_written |= result.is_ok();
            for waiter in requests.waiters {
                waiter.complete(result.clone());
            }
        }
    }

    async fn write_all(&self, cursors: &mut Cursors, requests: &Requests) -> Result<(), TransactionError> {
        let main = match cursors.main.take() {
            Some(main) => main,
            None => self.open_main(&mut cursors.main_name).await?,
        };
        cursors.main = Some(main);
        for ids in requests.aborted.chunks(SHARD_BYTES / 16) {
            self.add_aborted(&mut cursors.shards, ids).await?;
        }
        if requests.is_maintenance_due {
            self.maintain_shards(cursors).await?;
        }
        let (mut writers, mut previous) = (String::new(), [0; 3]);
        for (id, after) in self.participants.status().open {
            rows::push(&mut writers, &mut previous, [id.cast_signed(), after.ledger, after.entry]);
        }
        let main = cursors.main.as_ref().ok_or(TransactionError::Interrupted)?;
        // This always causes a write, even if nothing has changed.
        main.set_properties(properties([(WRITERS, writers)]))?;
        main.clear_backlog()?;
        ask(|done| main.flush(done)).await?;
        Ok(())
    }

    async fn open_main(&self, name: &mut Option<String>) -> Result<ManagedCursor, TransactionError> {
        let stored = self.ledger.properties();
        // With a filler, a repair preserves the positions that writers and holds refer to.
        for (property, value) in [(FILLER_PROPERTY, filler()), (USED_PROPERTY, "1".to_owned())] {
            if !stored.contains_key(property) {
                ask(|done| self.ledger.set_property(property, &value, done)).await?;
            }
        }
        let name = match name {
            Some(name) => name,
            None => name.insert(CursorKind::Transactions.unused_name(&self.ledger, WRITERS)?),
        };
        Ok(self.open(name, properties([(WRITERS, String::new())])).await?)
    }

    /// Opens the cursor `name`, or creates it with `properties`.
    async fn open(&self, name: &str, properties: Properties) -> Result<ManagedCursor, CursorError> {
        let options = CursorOptions { first: Position::LATEST, properties, create: true, repair: true };
        let cursor = ask(|done| self.ledger.open_cursor(name, options, || (), done)).await?;
        // A subscription may have taken the name since it was chosen.
        let is_own = CursorKind::Transactions.matches(&cursor.properties());
        if is_own { Ok(cursor) } else { Err(CursorError::AlreadyOpen) }
    }

    /// Lists transactions as aborted, none of whose appends is in flight.
    async fn add_aborted(&self, shards: &mut Vec<Shard>, ids: &[u64]) -> Result<(), CursorError> {
        let last = shards.last().filter(|shard| shard.ids.len() < SHARD_BYTES);
        let is_new = last.is_none();
        let mut shard = match last {
            Some(last) => last.clone(),
            None => Shard {
                name: CursorKind::Transactions.unused_name(&self.ledger, &ids[0].to_string())?,
                ids: String::new(),
                last_id: [0],
                last_ledger: 0,
                position: Position::EARLIEST,
            },
        };
        // The current ledger, because an append that has failed may still turn up in it.
        shard.last_ledger = self.ledger.ledger_sizes().last().map_or(i64::MAX, |(ledger, ..)| *ledger);
        for id in ids {
            rows::push(&mut shard.ids, &mut shard.last_id, [id.cast_signed()]);
        }
        let written = self.write_shard(&mut shard).await;
        if written.is_ok() {
            self.participants.list_aborted(ids.iter().copied());
        }
        // Even after a failure, because the cursor may exist, and must not retain the log.
        if !is_new {
            shards.pop();
        }
        shards.push(shard);
        written
    }

    async fn write_shard(&self, shard: &mut Shard) -> Result<(), CursorError> {
        let properties =
            properties([(ABORTED, shard.ids.clone()), (LAST_LEDGER, shard.last_ledger.to_string())]);
        let (cursor, end) = (self.open(&shard.name, properties.clone()).await?, self.end());
        cursor.set_properties(properties)?;
        cursor.clear_backlog()?;
        ask(|done| cursor.close(done)).await?;
        shard.position = end;
        Ok(())
    }

    async fn maintain_shards(&self, cursors: &mut Cursors) -> Result<(), CursorError> {
        let trimmed_before = std::mem::replace(&mut cursors.trimmed_before, self.first_ledger());
        for index in (0..cursors.shards.len()).rev() {
            let shard = &mut cursors.shards[index];
            if shard.last_ledger < trimmed_before {
                match ask(|done| self.ledger.delete_cursor(&shard.name, done)).await {
                    Ok(()) | Err(CursorError::NotFound) => {}
                    Err(error) => return Err(error),
                }
                self.participants.unlist_aborted(cursors.shards.remove(index).ids().into_iter().flatten());
            } else if shard.position < self.end() {
                self.write_shard(shard).await?;
            }
        }
        Ok(())
    }
}
