//! Creates and decides the records of transactions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{Change, Durability, Expected, MetadataStore, StoreError};
use folio_ledger::{LedgerFactory, ask};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Mutex};

use super::joins::JoinRound;
use super::journal::{Event, Journal, JournalEntry, Part};
use super::record::key;
use super::retirement::Retirement;
use super::{NEXT_ID_KEY, Record, TransactionInfo, TransactionState};
use crate::error::TransactionError;
use crate::options::TransactionOptions;
use crate::util::lock::AsyncLock;
use crate::util::retry::sleep;
use crate::util::time::{millis, unix_millis};

/// The number of IDs that are reserved at a time.
///
/// A block starts at the time in milliseconds multiplied by this size, or later. IDs are therefore not repeated
/// even if a repair loses the counter. Repeating the ID of an aborted transaction would hide new messages.
pub(crate) const BLOCK_SIZE: u64 = 1_024;
/// How long a block is used, so that a repair finds it among the recent entries of the journals.
const BLOCK_LIFETIME_MS: u64 = 60 * 60 * 1_000;
/// The store's [debt](MetadataStore::write_debt) beyond which transactions wait. Cursors are slowed down first.
const MAX_WRITE_DEBT: Duration = Duration::from_secs(120);
/// How long an operation waits for the debt to fall, before it is refused.
const MAX_ADMISSION_TIME: Duration = Duration::from_secs(10);
/// The number of attempts at a write that other brokers compete for.
const MAX_ATTEMPTS: u32 = 64;
/// The number of attempts that a write with an unknown result uses up.
const COST_OF_FAILURE: u32 = MAX_ATTEMPTS / 3;

/// A broker's access to the records.
pub(crate) struct Records {
    pub(super) metadata: Arc<dyn MetadataStore>,
    /// `None` unless the log can outlive the metadata.
    journal: Option<Journal>,
    clock: Arc<dyn Clock>,
    timers: Arc<dyn Timers>,
    options: TransactionOptions,
    /// Whether no other broker uses the stores.
    is_sole_user: bool,
    local: Mutex<Local>,
    /// Locked while an ID is taken, so that only one task reserves the next block.
    reserving: AsyncLock,
    /// The joins that wait for the next round of writes, or `None` if no task is writing joins.
    pub(super) joins: Mutex<Option<JoinRound>>,
    pub(super) retirement: Mutex<Retirement>,
}

/// The transactions that this broker begins.
#[derive(Default)]
struct Local {
    unused_ids: Range<u64>,
    /// Whether the block of `unused_ids` was reserved beside an earlier release, and so is not in the journal.
    is_block_mixed: bool,
    /// The first ID that this process has reserved.
    first_id: Option<u64>,
    /// The deadline of each transaction that is not known to have ended, by ID.
    open: BTreeMap<u64, u64>,
}

impl Records {
    pub(crate) fn new(
        factory: &LedgerFactory,
        clock: Arc<dyn Clock>,
        timers: Arc<dyn Timers>,
        options: TransactionOptions,
        is_sole_user: bool,
    ) -> Self {
        let is_replicated = factory.parts().log.capabilities().durability == Durability::Replicated;
        Self {
            metadata: Arc::clone(&factory.parts().metadata),
            journal: is_replicated.then(|| Journal::new(factory.clone())),
            clock,
            timers,
            options,
            is_sole_user,
            local: Mutex::default(),
            reserving: AsyncLock::default(),
            joins: Mutex::default(),
            retirement: Mutex::default(),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        unix_millis(&*self.clock)
    }

    /// Returns `true` if commits must be [journaled](Self::journal_commit).
    pub(crate) fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Returns `true` if the store keeps a history, so that each byte that is written takes space for a while.
    pub(crate) fn are_writes_costly(&self) -> bool {
        self.metadata.limits().cursor_budget.is_some()
    }

    pub(crate) fn has_earlier_release(&self) -> bool {
        self.metadata.has_earlier_release()
    }

    /// Appends the commit of `id` with what is known of its topics to the journal, if there is one.
    pub(crate) async fn journal_commit(&self, id: u64, parts: Vec<Part>) -> Result<(), TransactionError> {
        self.append_to_journal(Event::Committed { id, parts }).await
    }

    async fn append_to_journal(&self, event: Event) -> Result<(), TransactionError> {
        let Some(journal) = &self.journal else { return Ok(()) };
        journal.append(&JournalEntry { time_ms: self.now_ms(), event }).await
    }

    /// Waits until the store's budget allows a transaction to write more. Fails at once if that would take too long.
    ///
    /// The end of a transaction never waits, because it causes a bounded number of writes.
    pub(crate) async fn admit(&self) -> Result<(), TransactionError> {
        let mut waited = Duration::ZERO;
        loop {
            let excess = self.metadata.write_debt().saturating_sub(MAX_WRITE_DEBT);
            if excess.is_zero() {
                return Ok(());
            }

            waited = waited.saturating_add(excess);
            if waited > MAX_ADMISSION_TIME {
                return Err(TransactionError::OverBudget);
            }
            sleep(&*self.timers, excess).await?;
        }
    }

    /// Returns the number of transactions that this broker has begun, and that it has not seen end.
    pub(crate) fn count_open(&self) -> usize {
        let now_ms = self.now_ms();
        let open = &mut self.local.lock().open;

        // Another broker may have ended a transaction, in which case only its deadline removes it here.
        open.retain(|_, deadline_ms| *deadline_ms > now_ms);
        open.len()
    }

    /// Sets `key` to `value` if it still has the `expected` version.
    ///
    /// Returns `false` if the caller must read the key again, because it has changed or the result is unknown.
    /// Counts each such write in `attempts`, and fails once [`MAX_ATTEMPTS`] are used up.
    pub(super) async fn try_write(
        &self,
        key: String,
        expected: Expected,
        value: Bytes,
        attempts: &mut u32,
    ) -> Result<bool, StoreError> {
        let changes = vec![Change { key, expected, value: Some(value) }];
        let Err(error) = ask(|done| self.metadata.commit(changes, done)).await else { return Ok(true) };

        *attempts += match error {
            StoreError::Conflict { .. } => 1,
            StoreError::Failed(_) | StoreError::Dropped => COST_OF_FAILURE,
            _ => MAX_ATTEMPTS,
        };
        if *attempts < MAX_ATTEMPTS { Ok(false) } else { Err(error) }
    }

    /// Returns an unused ID, and reserves a new block of IDs if necessary.
    async fn next_id(&self) -> Result<u64, TransactionError> {
        let _reserving = self.reserving.lock().await;
        let mut attempts = 0;

        loop {
            let is_mixed = self.has_earlier_release();
            let next = {
                let mut local = self.local.lock();
                local.unused_ids.next().filter(|_| local.is_block_mixed == is_mixed)
            };
            let is_recent = |id: &u64| self.now_ms().saturating_sub(id / BLOCK_SIZE) < BLOCK_LIFETIME_MS;
            if let Some(id) = next.filter(is_recent) {
                return Ok(id);
            }

            let counter = ask(|done| self.metadata.get(NEXT_ID_KEY, done)).await?;
            let expected =
                counter.as_ref().map_or(Expected::Absent, |found| Expected::Version(found.version));

            // Without a valid counter, the clock alone keeps IDs from repeating.
            let stored =
                counter.and_then(|found| found.value[..].try_into().ok()).map_or(0, u64::from_le_bytes);
            let first = stored.max(self.now_ms().saturating_mul(BLOCK_SIZE)).max(1);
            let end =
                first.checked_add(BLOCK_SIZE).ok_or(TransactionError::Malformed(NEXT_ID_KEY.to_owned()))?;

            let value = Bytes::copy_from_slice(&end.to_le_bytes());
            if self.try_write(NEXT_ID_KEY.to_owned(), expected, value, &mut attempts).await? {
                // An earlier release can end any transaction, and would not journal its commit.
                if !is_mixed {
                    self.append_to_journal(Event::Reserved(first..end)).await?;
                }

                let mut local = self.local.lock();
                local.is_block_mixed = is_mixed;
                local.unused_ids = first + 1..end;
                local.first_id.get_or_insert(first);
                return Ok(first);
            }
        }
    }

    /// Creates the record of an open transaction, and returns its ID.
    ///
    /// The future must not be dropped, or a transaction without a record could count towards the limit.
    pub(crate) async fn begin(
        &self,
        timeout: Duration,
        owner: String,
        is_transient: bool,
    ) -> Result<u64, TransactionError> {
        let TransactionOptions { max_timeout, max_open } = self.options;
        if millis(timeout) == 0 || timeout > max_timeout {
            return Err(TransactionError::Timeout(max_timeout));
        }

        self.admit().await?;
        let id = self.next_id().await?;
        let info = TransactionInfo {
            id,
            state: TransactionState::Open,
            owner,
            begun_at_ms: self.now_ms(),
            timeout,
            topics: Vec::new(),
        };
        let record = Record { info, is_transient, ended_at_ms: 0 };
        let changes =
            vec![Change { key: key(id), expected: Expected::Absent, value: Some(record.encode()?) }];

        // The transaction is counted before the check, so that concurrent calls cannot exceed the limit.
        self.local.lock().open.insert(id, record.deadline_ms());
        let result = if max_open > 0 && self.count_open() > max_open {
            Err(TransactionError::TooManyOpen(max_open))
        } else {
            // Nothing depends on the record yet, and a missing record means that the transaction is aborted.
            ask(|done| self.metadata.commit_expendable(changes, done)).await.map_err(TransactionError::from)
        };
        if result.is_err() {
            self.local.lock().open.remove(&id);
        }
        result.map(|_| id)
    }

    /// Returns the record of `id` and its version.
    pub(super) async fn read(&self, id: u64) -> Result<(Record, Expected), TransactionError> {
        let found =
            ask(|done| self.metadata.get(&key(id), done)).await?.ok_or(TransactionError::NotFound(id))?;
        let record = Record::decode(id, &found.value).ok_or_else(|| TransactionError::Malformed(key(id)))?;
        Ok((record, Expected::Version(found.version)))
    }

    /// Returns `true` if an open transaction can no longer be committed.
    fn is_abandoned(&self, record: &Record) -> bool {
        if self.now_ms() >= record.deadline_ms() {
            return true;
        }

        // If no other broker uses the stores, a lower ID is from a process that has exited.
        record.is_transient
            && self.is_sole_user
            && self.local.lock().first_id.is_none_or(|first| record.info.id < first)
    }

    /// Returns the record of `id`, after aborting the transaction if it has timed out.
    pub(crate) async fn get(&self, id: u64) -> Result<Record, TransactionError> {
        self.decide(id, TransactionState::Open).await
    }

    /// Gives an open transaction the state `wanted`, or aborts it if it has timed out.
    ///
    /// Returns the record, whose state differs from `wanted` if the transaction has ended otherwise.
    pub(crate) async fn decide(&self, id: u64, wanted: TransactionState) -> Result<Record, TransactionError> {
        let mut attempts = 0;
        loop {
            let (mut record, version) = self.read(id).await?;
            if record.info.state == TransactionState::Open {
                record.info.state =
                    if self.is_abandoned(&record) { TransactionState::Aborted } else { wanted };
                if record.info.state == TransactionState::Open {
                    return Ok(record);
                }

                record.ended_at_ms = self.now_ms();
                if !self.try_write(key(id), version, record.encode()?, &mut attempts).await? {
                    // A topic has joined, or the transaction has been decided, possibly by this very write.
                    continue;
                }
            }

            self.local.lock().open.remove(&id);
            return Ok(record);
        }
    }
}
