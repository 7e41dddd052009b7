//! Creates, joins and decides the records of transactions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{Change, Expected, MetadataStore, StoreError};
use folio_ledger::{Answer, Promise, ask, detach};
use folio_sync::time::Clock;
use folio_sync::{Arc, Mutex};

use super::record::key;
use super::retirement::Retirement;
use super::{NEXT_ID_KEY, Record, TransactionInfo, TransactionState};
use crate::error::TransactionError;
use crate::options::TransactionOptions;
use crate::util::lock::AsyncLock;
use crate::util::task::spawn;
use crate::util::time::{millis, unix_millis};

/// The number of IDs that are reserved at a time.
///
/// A block starts at no less than this multiple of the time in milliseconds. IDs are therefore not repeated if a
/// repair loses the counter, which would hide the messages of a new transaction among the aborted ones.
pub(super) const BLOCK_SIZE: u64 = 1_024;
/// The number of attempts at a write that other brokers compete for.
const MAX_ATTEMPTS: u32 = 64;
/// The number of those that a write with an unknown result uses up.
const COST_OF_FAILURE: u32 = MAX_ATTEMPTS / 3;

type Joins = Vec<(String, Promise<(), TransactionError>)>;

/// A broker's access to the records.
pub(crate) struct Records {
    pub(super) metadata: Arc<dyn MetadataStore>,
    clock: Arc<dyn Clock>,
    options: TransactionOptions,
    /// Whether no other broker uses the stores.
    is_sole_user: bool,
    local: Mutex<Local>,
    reserving: AsyncLock,
    /// The topics that wait to be added to each record, or `None` if no task is adding any.
    joins: Mutex<Option<BTreeMap<u64, Joins>>>,
    pub(super) retirement: Mutex<Retirement>,
}

/// The transactions that this broker begins.
#[derive(Default)]
struct Local {
    unused_ids: Range<u64>,
    first_id: Option<u64>,
    /// The deadline of each one that is not known to have ended.
    open: BTreeMap<u64, u64>,
}

impl Records {
    pub(crate) fn new(
        metadata: Arc<dyn MetadataStore>,
        clock: Arc<dyn Clock>,
        options: TransactionOptions,
        is_sole_user: bool,
    ) -> Self {
        let (local, reserving, joins, retirement) = Default::default();
        Self { metadata, clock, options, is_sole_user, local, reserving, joins, retirement }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        unix_millis(&*self.clock)
    }

    /// Returns the number of transactions that this broker has begun, and that it has not seen end.
    pub(crate) fn count_open(&self) -> usize {
        let (now_ms, open) = (self.now_ms(), &mut self.local.lock().open);
        open.retain(|_, deadline_ms| *deadline_ms > now_ms);
        open.len()
    }

    /// Sets `key`. Returns `false` if it has changed or the result is unknown, and the caller must read it again.
    async fn write(
        &self,
        (key, expected): (String, Expected),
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

    async fn next_id(&self) -> Result<u64, TransactionError> {
        let (_reserving, mut attempts) = (self.reserving.lock().await, 0);
        loop {
            if let Some(id) = self.local.lock().unused_ids.next() {
                return Ok(id);
            }
            let (stored, expected) = match ask(|done| self.metadata.get(NEXT_ID_KEY, done)).await? {
                Some(found) => (
                    found.value[..].try_into().map_or(0, u64::from_le_bytes),
                    Expected::Version(found.version),
                ),
                None => (0, Expected::Absent),
            };
            let first = stored.max(self.now_ms().saturating_mul(BLOCK_SIZE)).max(1);
            let end =
                first.checked_add(BLOCK_SIZE).ok_or(TransactionError::Malformed(NEXT_ID_KEY.to_owned()))?;
            let value = Bytes::copy_from_slice(&end.to_le_bytes());
            if self.write((NEXT_ID_KEY.to_owned(), expected), value, &mut attempts).await? {
                let mut local = self.local.lock();
                local.unused_ids = first..end;
                local.first_id.get_or_insert(first);
            }
        }
    }

    /// Creates a record, and returns its ID. The future must not be dropped.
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
        let (id, begun_at_ms) = (self.next_id().await?, self.now_ms());
        let info = TransactionInfo {
            id,
            state: TransactionState::Open,
            owner,
            begun_at_ms,
            timeout,
            topics: Vec::new(),
        };
        let record = Record { info, is_transient, ended_at_ms: 0 };
        let changes =
            vec![Change { key: key(id), expected: Expected::Absent, value: Some(record.encode()?) }];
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
    async fn read(&self, id: u64) -> Result<(Record, Expected), TransactionError> {
        let found =
            ask(|done| self.metadata.get(&key(id), done)).await?.ok_or(TransactionError::NotFound(id))?;
        let record = Record::decode(id, &found.value).ok_or_else(|| TransactionError::Malformed(key(id)))?;
        Ok((record, Expected::Version(found.version)))
    }

    /// Returns `true` if an open transaction can no longer be committed.
    fn is_abandoned(&self, record: &Record) -> bool {
        let is_from_earlier_process =
            || self.local.lock().first_id.is_none_or(|first| record.info.id < first);
        self.now_ms() >= record.deadline_ms()
            || record.is_transient && self.is_sole_user && is_from_earlier_process()
    }

    /// Returns the record of `id`, after aborting the transaction if it has timed out.
    pub(crate) async fn get(&self, id: u64) -> Result<Record, TransactionError> {
        self.decide(id, TransactionState::Open).await
    }

    /// Gives an open transaction the state `wanted`, or aborts it if it has timed out. Returns its record.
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
                if !self.write((key(id), version), record.encode()?, &mut attempts).await? {
                    continue;
                }
            }
            self.local.lock().open.remove(&id);
            return Ok(record);
        }
    }

    /// Adds `topic` to the record of an open transaction.
    ///
    /// Records are written in rounds, so that on a busy broker the topics of a transaction share one write.
    pub(crate) fn join(this: &Arc<Self>, id: u64, topic: &str) -> Answer<(), TransactionError> {
        let ((promise, joined), mut waiting) = (Promise::new(), this.joins.lock());
        let is_writing = waiting.is_some();
        waiting.get_or_insert_default().entry(id).or_default().push((topic.to_owned(), promise));
        drop(waiting);
        if !is_writing {
            detach(Self::run_joins(Arc::clone(this)));
        }
        joined
    }

    async fn run_joins(this: Arc<Self>) {
        while let Some(round) = this.take_joins() {
            let start = |(id, joins): (u64, Joins)| -> Answer<(), TransactionError> {
                let this = Arc::clone(&this);
                spawn(async move {
                    let result = this.add_topics(id, &joins).await;
                    for (_, promise) in joins {
                        promise.complete(result.clone());
                    }
                    Ok(())
                })
            };
            let writes: Vec<_> = round.into_iter().map(start).collect();
            for written in writes {
                let _reported = written.await;
            }
        }
    }

    fn take_joins(&self) -> Option<BTreeMap<u64, Joins>> {
        let mut waiting = self.joins.lock();
        let round = waiting.take().filter(|round| !round.is_empty())?;
        *waiting = Some(BTreeMap::new());
        Some(round)
    }

    async fn add_topics(&self, id: u64, joins: &Joins) -> Result<(), TransactionError> {
        let mut attempts = 0;
        loop {
            let (mut record, version) = self.read(id).await?;
            if record.info.state != TransactionState::Open {
                return Err(record.ended());
            }
            let (count, topics) = (record.info.topics.len(), &mut record.info.topics);
            for (topic, _) in joins {
                if let Err(index) = topics.binary_search(topic) {
                    topics.insert(index, topic.clone());
                }
            }
            if topics.len() == count
                || self.write((key(id), version), record.encode()?, &mut attempts).await?
            {
                return Ok(());
            }
        }
    }
}
