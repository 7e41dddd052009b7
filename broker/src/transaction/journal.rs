//! Repeats commits in the log, for stores whose log can outlive their metadata.
//!
//! Each broker appends to a managed ledger of its own, and starts another each day. A commit is appended before its
//! client is answered, and before any topic applies it. A block of IDs is appended before its first transaction
//! begins. So if the journals have the block of a transaction but no commit, nobody has seen it committed, and a
//! repair can abort it. While a broker of an earlier release runs, blocks are therefore not appended.

mod entry;

use std::hash::{BuildHasher, RandomState};

use folio_ledger::{
    AppendError, LedgerFactory, LedgerOpenError, LedgerOptions, ManagedLedger, Promises, detach,
};
use folio_sync::Mutex;

use crate::error::TransactionError;
use crate::util::lock::AsyncLock;

pub(crate) use self::entry::{Event, JournalEntry, Part};

/// The start of each journal's name, which continues with its day and a random number.
///
/// Every release reserves `folio://server/`, and so does not expire these ledgers like topics.
pub(crate) const JOURNAL_PREFIX: &str = "folio://server/transactions/";
pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The number of days before that of the newest journal for which all journals exist.
pub(crate) const COMPLETE_DAYS: u64 = 7;
/// A commit can be in an earlier day than its block, if the clocks of two brokers differ.
const KEPT_DAYS: u64 = COMPLETE_DAYS + 1;

/// Returns the day of the journal `name`, counted from the Unix epoch, or `None` if it is not a journal.
pub(crate) fn journal_day(name: &str) -> Option<u64> {
    name.strip_prefix(JOURNAL_PREFIX)?.split_once('-')?.0.parse().ok()
}

#[derive(Default)]
struct State {
    /// The day of the newest entry.
    day: u64,
    /// The journal of that day, unless it has failed.
    ledger: Option<ManagedLedger>,
    /// The last day on which old journals were deleted.
    pruned_on: u64,
}

/// The journal of one broker.
pub(crate) struct Journal {
    factory: LedgerFactory,
    /// Tells this broker's journals from those of the others.
    suffix: u64,
    state: Mutex<State>,
    opening: AsyncLock,
}

impl Journal {
    pub(crate) fn new(factory: LedgerFactory) -> Self {
        let suffix = RandomState::new().hash_one(());
        Self { factory, suffix, state: Mutex::default(), opening: AsyncLock::default() }
    }

    /// Stores `entry`. The future must not be dropped.
    pub(crate) async fn append(&self, entry: &JournalEntry) -> Result<(), TransactionError> {
        let mut is_last_attempt = false;
        loop {
            let ledger = self.ledger_for(entry.time_ms / DAY_MS).await?;
            let Err(error) = append_whole(&ledger, entry).await else {
                self.prune_once_a_day();
                return Ok(());
            };

            // The day may have ended, or a tool may have opened the ledger.
            self.close(&ledger).await;
            if is_last_attempt {
                return Err(TransactionError::Journal(error.to_string()));
            }
            is_last_attempt = true;
        }
    }

    /// Returns the open journal, after opening one if there is none or `day` is later.
    async fn ledger_for(&self, day: u64) -> Result<ManagedLedger, TransactionError> {
        let _opening = self.opening.lock().await;

        let day = {
            let mut state = self.state.lock();
            if let Some(ledger) = state.ledger.as_ref().filter(|_| day <= state.day) {
                return Ok(ledger.clone());
            }
            state.day = day.max(state.day);
            state.day
        };
        let previous = self.state.lock().ledger.take();
        if let Some(previous) = previous {
            drop(previous.close());
        }

        let name = format!("{JOURNAL_PREFIX}{day}-{:016x}", self.suffix);
        let opened = open_untrimmed(&self.factory, &name, true).await;
        let ledger = opened.map_err(|error| TransactionError::Journal(error.to_string()))?;
        self.state.lock().ledger = Some(ledger.clone());
        Ok(ledger)
    }

    /// Closes a `failed` journal, so that the next append opens it again.
    async fn close(&self, failed: &ManagedLedger) {
        let _opening = self.opening.lock().await;

        let current = self.state.lock().ledger.take_if(|ledger| ledger.epoch() == failed.epoch());
        if let Some(ledger) = current {
            let _fenced_or_closed = ledger.close().await;
        }
    }

    /// Starts deleting the old journals of all brokers.
    ///
    /// This follows an append, so that a repair can tell from the newest journal which days are complete.
    fn prune_once_a_day(&self) {
        let mut state = self.state.lock();
        let today = state.day;
        if std::mem::replace(&mut state.pruned_on, today) == today {
            return;
        }
        drop(state);

        let factory = self.factory.clone();
        detach(async move {
            for name in factory.names(JOURNAL_PREFIX).await.unwrap_or_default() {
                let is_old = journal_day(&name).is_some_and(|day| day.saturating_add(KEPT_DAYS) < today);

                // Other brokers compete for the deletion. What all of them miss is left for the next day.
                if is_old && let Ok(ledger) = open_untrimmed(&factory, &name, true).await {
                    let _deleted = ledger.delete().await;
                }
            }
        });
    }
}

/// Opens a managed ledger so that none of its entries is trimmed.
pub(crate) async fn open_untrimmed(
    factory: &LedgerFactory,
    name: &str,
    create: bool,
) -> Result<ManagedLedger, LedgerOpenError> {
    let options =
        LedgerOptions { retention_time: None, retention_bytes: None, create, ..LedgerOptions::default() };
    factory.open_with(name, options, Promises).await
}

async fn append_whole(ledger: &ManagedLedger, entry: &JournalEntry) -> Result<(), AppendError> {
    let payloads = entry.encode(ledger.max_entry_bytes());
    let appends: Vec<_> = payloads.into_iter().map(|payload| ledger.append_future(payload)).collect();

    for append in appends {
        append.await?;
    }
    Ok(())
}
