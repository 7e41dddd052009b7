//! Stores the catalogue in the metadata store, and keeps a broker's copy current.
//!
//! Each record is a JSON object under `catalog/record/KIND/NAME`. Every change also replaces the [`Head`] by
//! compare-and-set. That orders all changes, and lets a broker check its whole copy with one read.
//!
//! A single server needs no head to start: a migration writes none, and a repair may have lost it.

pub(super) mod raw;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use folio_broker::ledger::storage::{Change, Expected, MetadataStore, StoreError, Versioned};
use folio_broker::ledger::{ask, detach};
use folio_sync::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::oneshot;

use super::{Catalog, FieldCheck, Key, Record};
use crate::refusal::Refusal;
use crate::util::concurrently;

pub(super) const HEAD: &str = "catalog/head";
const RECORDS: &str = "catalog/record/";
const FORMAT: u32 = 1;

/// The number of changes that the head lists. A broker that is further behind lists all records.
const RECENT_CHANGES: usize = 16;
/// How often a read or a write starts again because of other brokers' changes.
const MAX_ATTEMPTS: usize = 1_000;
/// How often a commit is sent while its outcome is unknown.
const MAX_SENDS: usize = 3;

/// The value of `catalog/head`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Head {
    format: u32,
    /// The number of changes so far.
    sequence: u64,
    /// The last changes, oldest first.
    recent: Vec<Recent>,
    /// The fields that a later release has added.
    #[serde(flatten)]
    unknown: Map<String, Value>,
    /// The version of the key, or `None` if the catalogue has never been changed.
    #[serde(skip)]
    version: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Recent {
    /// The record's `KIND/NAME`.
    record: String,
    /// A random number by which the writer recognizes its change after a lost reply.
    id: u32,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl Head {
    /// Returns the changes after the first `sequence`, or `None` if they are not all listed.
    fn since(&self, sequence: u64) -> Option<&[Recent]> {
        let count = self.sequence.checked_sub(sequence)?.try_into().ok()?;
        self.recent.get(self.recent.len().checked_sub(count)?..)
    }

    fn followed_by(&self, change: Recent) -> Self {
        let retained = &self.recent[self.recent.len().saturating_sub(RECENT_CHANGES - 1)..];
        let recent = retained.iter().cloned().chain([change]).collect();
        let unknown = self.unknown.clone();
        Self { format: FORMAT, sequence: self.sequence + 1, recent, unknown, version: None }
    }
}

impl Key {
    pub(super) fn metadata_key(&self) -> String {
        format!("{RECORDS}{}", self.path())
    }

    pub(super) fn from_metadata_key(key: &str) -> Option<Self> {
        Self::from_path(key.strip_prefix(RECORDS)?)
    }
}

/// Returns the change that stores `record`, or that deletes it if it has no fields.
pub(super) fn write_record(key: &Key, record: &Record) -> Change {
    Change { key: key.metadata_key(), expected: Expected::Any, value: record.encode() }
}

/// Why the catalogue could not be read.
#[derive(Clone, Debug)]
pub(super) enum ReadError {
    Store(StoreError),
    /// The value of the metadata key `key` is damaged.
    Damaged {
        key: String,
        cause: String,
    },
}

impl ReadError {
    fn damaged(key: &str, cause: impl std::fmt::Display) -> Self {
        Self::Damaged { key: key.to_owned(), cause: cause.to_string() }
    }

    fn failed(cause: impl Into<String>) -> Self {
        Self::Store(StoreError::ReadFailed(cause.into()))
    }
}

impl From<ReadError> for StoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Store(error) => error,
            ReadError::Damaged { key, cause } => {
                Self::ReadFailed(format!("the metadata key {key:?} cannot be decoded: {cause}"))
            }
        }
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        Self::temporary(format!("cannot read the catalogue: {}", StoreError::from(error)))
    }
}

/// Records with their versions. `None` is a record that does not exist.
type Fetched = BTreeMap<Key, Option<(u64, Record)>>;
type Waiter = oneshot::Sender<Result<(), ReadError>>;

/// The stored state that the broker's copy equals.
#[derive(Default)]
struct Position {
    head: Head,
    versions: BTreeMap<Key, u64>,
}

/// The store of a [`Catalog`], and how far the copy has followed it.
pub(super) struct Shared {
    store: Box<dyn MetadataStore>,
    /// Locked before the catalogue's records, which are locked before its unapplied changes.
    position: Mutex<Position>,
    /// The callers that wait for the next refresh to start, or `None` if none is in flight.
    waiters: Mutex<Option<Vec<Waiter>>>,
    is_valid: FieldCheck,
}

impl Shared {
    pub(super) fn new(store: impl MetadataStore, is_valid: FieldCheck) -> Self {
        Self { store: Box::new(store), position: Mutex::default(), waiters: Mutex::default(), is_valid }
    }

    async fn read(&self, key: &str) -> Result<Option<Versioned>, ReadError> {
        ask(|done| self.store.get(key, done)).await.map_err(|error| match error {
            StoreError::Damaged(damage) => ReadError::damaged(key, damage),
            error => ReadError::Store(error),
        })
    }

    async fn read_head(&self) -> Result<Head, ReadError> {
        let Some(stored) = self.read(HEAD).await? else { return Ok(Head::default()) };
        let head: Head =
            serde_json::from_slice(&stored.value).map_err(|error| ReadError::damaged(HEAD, error))?;
        if head.format != FORMAT {
            return Err(ReadError::failed(format!("{HEAD} has format {}; upgrade Folio", head.format)));
        }
        Ok(Head { version: Some(stored.version), ..head })
    }

    async fn read_record(&self, key: Key) -> Result<(Key, Option<(u64, Record)>), ReadError> {
        let name = key.metadata_key();
        let Some(stored) = self.read(&name).await? else { return Ok((key, None)) };
        let record = Record::decode(&stored.value).map_err(|error| ReadError::damaged(&name, error))?;
        record.validate(&key, self.is_valid).map_err(|cause| ReadError::damaged(&name, cause))?;
        Ok((key, Some((stored.version, record))))
    }

    /// Returns the records whose stored version is neither in `fetched` nor, failing that, in the copy.
    async fn list_changed(&self, fetched: &Fetched) -> Result<BTreeSet<Key>, ReadError> {
        let listed = ask(|done| self.store.list(RECORDS, done)).await.map_err(ReadError::Store)?.into_iter();
        let stored: BTreeMap<_, _> =
            listed.filter_map(|(name, version)| Some((Key::from_metadata_key(&name)?, version))).collect();
        let position = self.position.lock();
        let known = |key| match fetched.get(key) {
            Some(found) => found.as_ref().map(|(version, _)| version),
            None => position.versions.get(key),
        };
        let keys = stored.keys().chain(fetched.keys()).chain(position.versions.keys());
        Ok(keys.filter(|key| stored.get(key) != known(key)).cloned().collect())
    }

    /// Returns the current head, and the records that differ from the copy as they were at that head.
    ///
    /// `must_list` finds the records by listing them, even if the head seems to name all that have changed.
    async fn fetch(&self, mut must_list: bool) -> Result<(Head, Fetched), ReadError> {
        let (mut sequence, mut fetched) = (self.position.lock().head.sequence, Fetched::new());
        // A record may be newer than the head that led to it, so the head must be the same afterwards.
        for _ in 0..MAX_ATTEMPTS {
            let head = self.read_head().await?;
            let changed = match head.since(sequence) {
                _ if std::mem::take(&mut must_list) => self.list_changed(&fetched).await?,
                Some([]) => return Ok((head, fetched)),
                Some(recent) => recent.iter().filter_map(|change| Key::from_path(&change.record)).collect(),
                None if head.sequence > sequence => self.list_changed(&fetched).await?,
                None => {
                    let cause = "etcd has lost changes that this broker has seen; restart all brokers";
                    return Err(ReadError::failed(cause));
                }
            };
            fetched
                .extend(concurrently(changed.into_iter().map(|key| self.read_record(key)).collect()).await?);
            sequence = head.sequence;
        }
        Err(ReadError::failed("the catalogue keeps changing"))
    }

    /// Moves the copy to `head`, unless it is there or further. `is_foreign` lists the changes as unapplied.
    fn install(&self, catalog: &Catalog, head: Head, fetched: Fetched, is_foreign: bool) {
        let mut position = self.position.lock();
        // Without a head, the first load does not advance the sequence.
        let is_first_load = head.sequence == 0 && position.head.sequence == 0 && !fetched.is_empty();
        if head.sequence <= position.head.sequence && !is_first_load {
            return;
        }
        let mut records = catalog.records.lock();
        for (key, found) in fetched {
            let previous = if let Some((version, record)) = found {
                position.versions.insert(key.clone(), version);
                records.insert(key.clone(), record)
            } else {
                position.versions.remove(&key);
                records.remove(&key)
            };
            catalog.memory.on_replaced(&key, previous.as_ref(), records.get(&key));
            catalog.notify_filtered(&key, previous.as_ref(), records.get(&key));
            if is_foreign {
                catalog.unapplied.add(&key, previous.as_ref(), records.get(&key), head.sequence);
            }
        }
        position.head = head;
        drop((records, position));
        catalog.changes.send_replace(());
    }

    /// Reads all records, without relying on the head to name them.
    pub(super) async fn load(&self, catalog: &Catalog) -> Result<(), ReadError> {
        let (head, fetched) = self.fetch(true).await?;
        if head.sequence == 0 && !fetched.is_empty() && catalog.is_in_cluster() {
            return Err(ReadError::damaged(HEAD, "it is missing or empty, although there are records"));
        }
        self.install(catalog, head, fetched, false);
        Ok(())
    }

    /// Completes once the copy has all changes that were stored before this call.
    ///
    /// Callers that arrive during a refresh share the next one.
    pub(super) async fn refresh(self: &Arc<Self>, catalog: &Arc<Catalog>) -> Result<(), ReadError> {
        let (waiter, refreshed) = oneshot::channel();
        let is_idle = {
            let mut waiters = self.waiters.lock();
            let is_idle = waiters.is_none();
            waiters.get_or_insert_default().push(waiter);
            is_idle
        };
        if is_idle {
            let (shared, catalog) = (Arc::clone(self), Arc::clone(catalog));
            detach(async move {
                while let Some(waiters) = shared.take_waiters() {
                    let result = shared.fetch(false).await;
                    let result = result
                        .map(|(head, fetched)| shared.install(&catalog, head, fetched, catalog.is_loaded()));
                    for waiter in waiters {
                        let _abandoned = waiter.send(result.clone());
                    }
                }
            });
        }
        refreshed.await.unwrap_or(Err(ReadError::Store(StoreError::Shut)))
    }

    /// Takes the callers of the next refresh. Returns `None`, and marks the refreshes idle, if it has none.
    fn take_waiters(&self) -> Option<Vec<Waiter>> {
        let mut waiters = self.waiters.lock();
        let taken = waiters.take().filter(|taken| !taken.is_empty())?;
        *waiters = Some(Vec::new());
        Some(taken)
    }

    /// Stores what `change` makes of the latest record. Calls `change` again if another broker writes first.
    pub(super) async fn update(
        self: &Arc<Self>,
        catalog: &Arc<Catalog>,
        key: &Key,
        change: &(dyn Fn(&mut Record) + Sync),
    ) -> Result<(), Refusal> {
        for _ in 0..MAX_ATTEMPTS {
            self.refresh(catalog).await?;
            // The head is read first, so the commit fails if the record is from a later one.
            let base = self.position.lock().head.clone();
            // Checked after reading the head, so the commit fails if a later holder has changed anything.
            catalog.check_change_lock()?;
            let Some(record) = catalog.changed(key, change)? else { return Ok(()) };
            if self.commit(catalog, &base, key, record).await? {
                return Ok(());
            }
        }
        Err(Refusal::temporary(format!(
            "other brokers keep changing the catalogue; retry to change {}",
            key.1
        )))
    }

    /// Stores `record` as the change after `base`. Returns `false` if another change came first.
    async fn commit(
        &self,
        catalog: &Catalog,
        base: &Head,
        key: &Key,
        record: Record,
    ) -> Result<bool, Refusal> {
        let id = u32::try_from(RandomState::new().hash_one(base.sequence) >> 32).unwrap_or_default();
        let head = base.followed_by(Recent { record: key.path(), id, unknown: Map::new() });
        let mut changes = vec![
            Change {
                key: HEAD.to_owned(),
                expected: base.version.map_or(Expected::Absent, Expected::Version),
                value: Some(serde_json::json!(head).to_string().into()),
            },
            write_record(key, &record),
        ];
        if !catalog.is_in_cluster() {
            // A release that supports only format 2 would overlook the records, and delete messages by the default
            // policies.
            changes.push(Change::raise_format());
        }

        // All copies expect the same head, so at most one is applied.
        for sent in 0..MAX_SENDS {
            match ask(|done| self.store.commit(changes.clone(), done)).await {
                Ok(versions) => {
                    let fetched =
                        Fetched::from([(key.clone(), versions[1].map(|version| (version, record)))]);
                    self.install(catalog, Head { version: versions[0], ..head }, fetched, false);
                    return Ok(true);
                }
                Err(StoreError::Dropped) => {}
                Err(StoreError::Conflict { .. }) if sent == 0 => return Ok(false),
                Err(StoreError::Conflict { .. }) => {
                    let Ok((current, fetched)) = self.fetch(false).await else { break };
                    let winner = current.since(base.sequence).and_then(<[_]>::first).map(|change| change.id);
                    self.install(catalog, current, fetched, true);
                    let Some(winner) = winner else { break };
                    return Ok(winner == id);
                }
                Err(error @ StoreError::TooLarge { .. }) => {
                    return Err(Refusal::permanent(format!(
                        "cannot store the settings of {}: {error}",
                        key.1
                    )));
                }
                Err(error) if sent == 0 => return Err(Refusal::temporary(error)),
                Err(_) => break,
            }
        }
        Err(Refusal::temporary(format!(
            "the metadata store did not confirm the change of {}, which may or may not have been stored; retry",
            key.1
        )))
    }
}
