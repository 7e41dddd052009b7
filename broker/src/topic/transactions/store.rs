//! Stores a topic's writers and aborted transactions in the properties of cursors, whose writes are fenced.
//!
//! The *main* cursor lists the writers, and the [shards](super::shards) list the aborted transactions. One
//! task writes all these cursors, so concurrent transactions share a write.

use folio_ledger::{
    Answer, CursorError, CursorInfo, CursorOptions, FILLER_PROPERTY, ManagedCursor, ManagedLedger, Position,
    Promise, Properties, detach,
};
use folio_sync::{Arc, Mutex};

use super::rows;
use super::shards::Shards;
use crate::backlog::CursorKind;
use crate::dispatch::stored_holders;
use crate::error::{TopicError, TransactionError};
use crate::publish::PendingPublish;
use crate::snapshot::filler;
use crate::transaction::{Abandoned, Participants, Release, USED_PROPERTY};

/// The property of the main cursor. Each row has a writer's ID, and the last position before its entries.
pub(super) const WRITERS: &str = "writers";
/// The property of the main cursor that has the time and the position of each recent [`Release`], if there is any.
const RELEASES: &str = "releases";
/// The property of the main cursor that has the ID, the position and the deadline of each [`Abandoned`] writer, if any.
pub(super) const ABANDONED: &str = "abandoned";
/// The start of the main cursor's properties that have the additions to a hold. The ID and the subscription follow.
const ADDITIONS: &str = "held.";
/// The property of the main cursor that has the time of its last write, if the broker keeps a journal.
pub(super) const TIME: &str = "time";

type Ledger = ManagedLedger<PendingPublish>;

/// Returns the value of the property [`ABANDONED`].
pub(super) fn format_abandoned(writers: impl IntoIterator<Item = (u64, Abandoned)>) -> String {
    let mut text = String::new();
    let mut previous = [0; 4];
    for (id, Abandoned { after, deadline_ms }) in writers {
        let row = [id.cast_signed(), after.ledger, after.entry, deadline_ms.cast_signed()];
        rows::push(&mut text, &mut previous, row);
    }
    text
}

/// Parses the value of the property [`ABANDONED`]. Returns `None` if it is damaged.
pub(super) fn parse_abandoned(text: &str) -> Option<Vec<(u64, Abandoned)>> {
    let writer = |[id, ledger, entry, deadline_ms]: [i64; 4]| {
        let after = Position { ledger, entry };
        (id.cast_unsigned(), Abandoned { after, deadline_ms: deadline_ms.cast_unsigned() })
    };
    Some(rows::parse(text)?.into_iter().map(writer).collect())
}

/// The cursors that store a topic's transactions.
pub(in crate::topic) struct Cursors {
    /// `None` if the topic has no main cursor yet.
    main_name: Option<String>,
    /// Opened by the first write.
    main: Option<ManagedCursor>,
    shards: Shards,
}

/// The requests that the next write serves together.
#[derive(Default)]
struct Requests {
    aborted: Vec<u64>,
    is_maintenance_due: bool,
    waiters: Vec<Promise<(), TransactionError>>,
}

struct State {
    /// `None` while the writing task runs, because it owns the cursors.
    cursors: Option<Cursors>,
    requests: Requests,
    /// Whether a write has succeeded since the topic was opened.
    is_written: bool,
}

/// Batches the writes of one topic's transactional state.
pub(super) struct Store {
    pub(super) ledger: Ledger,
    pub(super) participants: Arc<Participants>,
    state: Mutex<State>,
}

impl Cursors {
    pub(super) const NONE: Self = Self { main_name: None, main: None, shards: Shards::NONE };

    /// Returns `true` if `cursor` stores the state of any transaction, or is damaged and may have stored some.
    pub(super) fn is_relevant(cursor: &CursorInfo) -> bool {
        CursorKind::Transactions.may_be(cursor) || stored_holders(&cursor.properties).next().is_some()
    }

    /// Restores `participants` from the [relevant](Self::is_relevant) cursors of a topic.
    pub(super) fn load(stored: Vec<CursorInfo>, participants: &Participants) -> Result<Self, TopicError> {
        let mut cursors = Self::NONE;
        for cursor in stored {
            cursors.load_one(cursor, participants).ok_or(TopicError::Transactions)?;
        }

        cursors.shards.finish_loading();
        Ok(cursors)
    }

    /// Loads a subscription's cursor, the main cursor or a shard. Returns `None` if it is damaged.
    fn load_one(&mut self, cursor: CursorInfo, participants: &Participants) -> Option<()> {
        if !CursorKind::Transactions.may_be(&cursor) {
            for id in stored_holders(&cursor.properties) {
                participants.add_holder(id, &cursor.name);
            }
        } else if let Some(writers) = cursor.properties.get(WRITERS) {
            for [id, ledger, entry] in rows::parse(writers)? {
                participants.restore_writer(id.cast_unsigned(), Position { ledger, entry });
            }
            if let Some(releases) = cursor.properties.get(RELEASES) {
                for [time_ms, ledger, entry] in rows::parse(releases)? {
                    let first = Position { ledger, entry };
                    participants.restore_release(Release { first, time_ms: time_ms.cast_unsigned() });
                }
            }
            if let Some(abandoned) = cursor.properties.get(ABANDONED) {
                for (id, writer) in parse_abandoned(abandoned)? {
                    participants.restore_abandoned(id, writer);
                }
            }
            for (name, text) in &cursor.properties {
                if let Some(hold) = name.strip_prefix(ADDITIONS) {
                    let (id, subscription) = hold.split_once('.')?;
                    participants.restore_additions(id.parse().ok()?, subscription, text.clone());
                }
            }
            self.main_name = Some(cursor.name);
        } else {
            self.shards.load(cursor, participants)?;
        }
        Some(())
    }
}

/// Returns a cursor's `own` properties, together with the properties that mark it as storing transactions.
pub(super) fn cursor_properties<const N: usize>(own: [(&str, String); N]) -> Properties {
    let mut properties = CursorKind::Transactions.properties();
    properties.extend(own.map(|(name, value)| (name.to_owned(), value)));
    properties
}

impl Store {
    pub(super) fn new(ledger: Ledger, participants: Arc<Participants>, cursors: Cursors) -> Self {
        let state = State { cursors: Some(cursors), requests: Requests::default(), is_written: false };
        Self { ledger, participants, state: Mutex::new(state) }
    }

    /// Returns `true` if a write has succeeded since the topic was opened.
    pub(super) fn is_written(&self) -> bool {
        self.state.lock().is_written
    }

    /// Stores the current writers, and lists the transaction `aborted` as aborted.
    ///
    /// The write is fenced, so its success proves that the topic has had no later owner.
    pub(super) fn write(this: &Arc<Self>, aborted: Option<u64>) -> Answer<(), TransactionError> {
        Self::request(this, |requests| requests.aborted.extend(aborted))
    }

    /// Advances the cursors so that they retain nothing, and forgets the aborted transactions that are trimmed.
    pub(super) fn maintain(this: &Arc<Self>) -> Answer<(), TransactionError> {
        Self::request(this, |requests| requests.is_maintenance_due = true)
    }

    /// Returns `true` if maintenance has nothing to do.
    pub(super) fn is_at_rest(&self) -> bool {
        let log_end = self.log_end();
        let first_ledger = self.first_ledger();

        let state = self.state.lock();
        let Some(cursors) = &state.cursors else { return false };
        let is_main_at_rest = match &cursors.main {
            Some(main) => main.backlog() == 0,
            // A stored cursor that has not been opened yet may retain entries.
            None => cursors.main_name.is_none(),
        };
        is_main_at_rest && cursors.shards.is_at_rest(log_end, first_ledger)
    }

    /// Returns the position after the last confirmed entry.
    pub(super) fn log_end(&self) -> Position {
        self.ledger.last_confirmed().next()
    }

    /// Returns the ID of the first ledger that has not been trimmed.
    pub(super) fn first_ledger(&self) -> i64 {
        self.ledger.before(Position::EARLIEST).ledger
    }

    /// Adds a request to the next write, and starts the writing task unless it is running.
    fn request(this: &Arc<Self>, add: impl FnOnce(&mut Requests)) -> Answer<(), TransactionError> {
        let (promise, written) = Promise::new();

        let mut state = this.state.lock();
        add(&mut state.requests);
        state.requests.waiters.push(promise);
        let cursors = state.cursors.take();
        drop(state);

        if let Some(cursors) = cursors {
            detach(Self::run(Arc::clone(this), cursors));
        }
        written
    }

    /// Writes until no request is waiting.
    async fn run(this: Arc<Self>, mut cursors: Cursors) {
        loop {
            let requests = {
                let mut state = this.state.lock();
                if state.requests.waiters.is_empty() {
                    // Under the same lock as the check, so that the next request starts a new task.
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
        let main = &*cursors.main.insert(main);

        cursors.shards.add(self, &requests.aborted).await?;
        if requests.is_maintenance_due {
            cursors.shards.maintain(self).await?;
        }

        // The cursor moves to where the log ended before the writers were listed. A repair can then take each
        // transaction with an earlier entry to be listed or resolved.
        let log_end = self.log_end();

        // This causes a write even if nothing has changed, which callers rely on to detect a later owner.
        main.set_properties(self.main_properties())?;
        main.mark_delete(log_end)?;
        main.flush().await?;
        Ok(())
    }

    fn main_properties(&self) -> Properties {
        let mut writers = String::new();
        let mut previous = [0; 3];
        for (id, after) in self.participants.status().open {
            rows::push(&mut writers, &mut previous, [id.cast_signed(), after.ledger, after.entry]);
        }

        let mut properties = cursor_properties([(WRITERS, writers)]);
        self.participants.visit_additions(|id, subscription, text| {
            properties.insert(format!("{ADDITIONS}{id}.{subscription}"), text);
        });

        // After the writers, so that a transaction that ends in between is in at least one of the lists.
        let mut previous = [0; 3];
        for Release { first, time_ms } in self.participants.releases() {
            let releases = properties.entry(RELEASES.to_owned()).or_default();
            rows::push(releases, &mut previous, [time_ms.cast_signed(), first.ledger, first.entry]);
        }

        let abandoned = format_abandoned(self.participants.abandoned());
        if !abandoned.is_empty() {
            properties.insert(ABANDONED.to_owned(), abandoned);
        }

        let records = &self.participants.records;
        if records.has_journal() {
            properties.insert(TIME.to_owned(), records.now_ms().to_string());
        }
        properties
    }

    /// Opens the main cursor. If it has no `name` yet, chooses a name and creates the cursor.
    async fn open_main(&self, name: &mut Option<String>) -> Result<ManagedCursor, TransactionError> {
        let stored = self.ledger.properties();
        // With a filler, a repair preserves the positions that writers and holds refer to.
        for (property, value) in [(FILLER_PROPERTY, filler()), (USED_PROPERTY, "1".to_owned())] {
            if !stored.contains_key(property) {
                self.ledger.set_property(property, &value).await?;
            }
        }

        let name = match name {
            Some(name) => name,
            None => name.insert(CursorKind::Transactions.unused_name(&self.ledger, WRITERS)?),
        };
        Ok(self.open_cursor(name, cursor_properties([(WRITERS, String::new())])).await?)
    }

    /// Opens the cursor `name`, or creates it with `properties`.
    pub(super) async fn open_cursor(
        &self,
        name: &str,
        properties: Properties,
    ) -> Result<ManagedCursor, CursorError> {
        let options = CursorOptions { first: Position::LATEST, properties, create: true, repair: true };
        let cursor = self.ledger.open_cursor(name, options, || ()).await?;

        // A subscription may have taken the name since it was chosen.
        let is_own = CursorKind::Transactions.matches(&cursor.properties());
        if is_own { Ok(cursor) } else { Err(CursorError::AlreadyOpen) }
    }
}
