//! Stores a topic's schemas in the metadata store of a cluster. docs/internals/formats.md describes the format.
//!
//! Entries never change. One commit writes an entry and replaces the topic's [`Head`] by compare-and-set, so
//! a version is stored only if it was checked against all versions before it. Reading writes nothing, and a
//! cached history is current if it has all entries that the head lists.

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use folio_broker::ledger::storage::{Change, Expected, MAX_VALUE_BYTES, MetadataStore, StoreError};
use folio_broker::ledger::{ask, wait};
use serde::{Deserialize, Serialize};

use super::Error;
use super::history::{History, MAX_VERSIONS};
use super::store::{Append, Entries, Entry, unavailable};
use super::workers::Cache;
use crate::util::concurrently;

const HEADS: &str = "schema/head/";
const ENTRIES: &str = "schema/entry/";
/// Marks a history that has been purged, until its entries are gone.
const PURGED: &str = "schema/purged/";
const FORMAT: u32 = 1;
/// The format of a head whose first version is not 0. A release that ignored that field would reuse numbers.
const FORMAT_WITH_FIRST: u32 = 2;

/// How often a request starts again after a commit whose outcome is unknown.
const MAX_UNKNOWN_OUTCOMES: u32 = 2;
/// The number of keys that one commit deletes.
const DELETE_BATCH: usize = 64;

/// Describes the stored history of a topic. The default is that of a topic without one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Head {
    format: u32,
    /// A random name, so that a topic's history after a purge is not mistaken for the one before.
    id: String,
    /// The first version that has not been dropped.
    #[serde(default, skip_serializing_if = "is_zero")]
    first: u64,
    /// The number of keys that the entry of each version from `first` on is split into.
    chunks: Vec<u8>,
    /// The number of versions that messages name, if a repair has found fewer. Only uploads may take those numbers.
    #[serde(default, skip_serializing_if = "is_zero")]
    reserved: u64,
    /// The fields that a later release has added.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
    /// The version of the head's key, or `None` if it does not exist.
    #[serde(skip)]
    version: Option<u64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn random_id(seed: u64) -> String {
    format!("{:016x}", RandomState::new().hash_one(seed))
}

impl Head {
    /// Returns an estimate of the memory that this head uses.
    pub(super) fn weight(&self) -> usize {
        self.id.len() + self.chunks.len()
    }

    pub(super) fn next_version(&self) -> u64 {
        self.first + self.chunks.len() as u64
    }

    /// Returns `true` if the next number is that of a version that a repair has lost.
    pub(super) fn is_next_reserved(&self) -> bool {
        self.next_version() < self.reserved
    }

    /// Forgets all versions, and makes `first` the next one.
    fn restart_at(&mut self, first: u64) {
        self.format = if first == 0 { FORMAT } else { FORMAT_WITH_FIRST };
        self.first = first;
        self.chunks.clear();
    }

    /// Gives the head a format and an ID, unless it is stored.
    fn initialize(&mut self, seed: u64) {
        if self.version.is_none() {
            self.format = FORMAT;
            self.id = random_id(seed);
        }
    }

    /// Returns `true` if both heads list the same entries, except that one may have more.
    fn has_start_of(&self, other: &Self) -> bool {
        self.id == other.id && self.first == other.first
    }

    fn chunk_key(&self, version: u64, chunk: usize) -> String {
        format!("{ENTRIES}{}/{version}/{chunk}", self.id)
    }
}

/// The stored schemas of one topic.
#[derive(Clone)]
pub(super) struct SharedStore {
    pub(super) metadata: Arc<dyn MetadataStore>,
    /// The topic's full name.
    pub(super) topic: String,
}

impl SharedStore {
    fn head_key(&self) -> String {
        format!("{HEADS}{}", self.topic)
    }

    fn damaged(&self, cause: impl std::fmt::Display) -> Error {
        tracing::warn!(topic = self.topic, error = %cause, "stored schemas cannot be read");
        Error::Damaged(format!("the schemas of {} cannot be read: {cause}", self.topic))
    }

    pub(super) async fn head(&self) -> Result<Head, Error> {
        let stored = ask(|done| self.metadata.get(&self.head_key(), done)).await.map_err(unavailable)?;
        let Some(stored) = stored else { return Ok(Head::default()) };
        let is_known = |head: &Head| matches!(head.format, FORMAT | FORMAT_WITH_FIRST);
        let head = serde_json::from_slice(&stored.value).ok().filter(is_known);
        let head = head.ok_or_else(|| self.damaged("their list is malformed or has a newer format"))?;
        Ok(Head { version: Some(stored.version), ..head })
    }

    /// Returns the stored entry of `version`, which has `chunks` keys, or `None` if one of them is missing.
    async fn entry(&self, head: &Head, version: u64, chunks: u8) -> Result<Option<Vec<u8>>, Error> {
        let mut bytes = Vec::new();
        for chunk in 0..chunks.into() {
            let stored = ask(|done| self.metadata.get(&head.chunk_key(version, chunk), done)).await;
            let Some(stored) = stored.map_err(unavailable)? else { return Ok(None) };
            bytes.extend_from_slice(&stored.value);
        }
        Ok(Some(bytes))
    }

    /// Returns a history that has all entries of `head`, or `None` if they have been purged or dropped. Blocks.
    fn load(&self, cache: &mut Cache, head: Head) -> Result<Option<History>, Error> {
        let cached = head.version.and_then(|_| cache.remove(&self.topic));
        let cached = cached.filter(|cached| cached.head.has_start_of(&head));
        let mut history = cached.unwrap_or_else(|| History::empty(&self.topic));
        // The cache is ahead if another request has read a later head in the meantime.
        let listed = (head.first..).zip(head.chunks.iter().copied());
        let missing: Vec<_> = listed.skip(history.head.chunks.len()).collect();
        if missing.is_empty() {
            // A later release may change the head without adding a version.
            if head.version > history.head.version {
                history.head = head;
            }
            return Ok(Some(history));
        }

        let reads = missing.iter().map(|&(version, chunks)| self.entry(&head, version, chunks));
        let stored = wait(concurrently(reads.collect()))?;
        if stored.contains(&None) && !wait(self.head())?.has_start_of(&head) {
            return Ok(None);
        }

        let mut entries = Entries::default();
        for ((version, _), bytes) in missing.into_iter().zip(stored) {
            if let Some(bytes) = bytes {
                entries.push(Entry::decode(&bytes).filter(|entry| entry.version == version));
            }
        }
        if entries.has_unreadable {
            return Err(self.damaged("a version is malformed or has a newer format"));
        }

        history.extend(entries.decoded, head.next_version());
        history.head = head;
        Ok(Some(history))
    }

    /// Calls `action` with a history that is no older than `head`. Blocks.
    ///
    /// If `action` appends, and another broker has done so first, it is called again with the new history.
    pub(super) fn with_history<T>(
        &self,
        cache: &mut Cache,
        mut head: Head,
        action: impl FnOnce(&mut History, &dyn Append) -> Result<T, Error> + Clone,
    ) -> Result<T, Error> {
        let unknown_outcomes = Cell::new(0);
        // Each conflict means that another request has succeeded, and a history is soon full.
        for _ in 0..2 * MAX_VERSIONS {
            if let Some(mut history) = self.load(cache, head)? {
                let writer = Writer::new(self, history.head.clone(), &unknown_outcomes);
                let result = action.clone()(&mut history, &writer);
                history.head = writer.head.take();
                if history.head.version.is_some() {
                    cache.insert(&self.topic, history);
                }
                if !writer.must_repeat.get() {
                    return result;
                }
            }
            head = wait(self.head())?;
        }
        Err(unavailable("other brokers keep changing the topic's schemas"))
    }

    /// Appends a deletion to the history that ends at `head`, without reading its entries. Blocks.
    pub(super) fn delete_unreadable(&self, head: Head) -> Result<(), Error> {
        let deletion = Entry::deletion(head.next_version());
        Writer::new(self, head, &Cell::new(0)).append(&deletion)
    }

    /// Reserves the numbers below `count` for uploads, and returns those that are not listed.
    pub(super) async fn reserve(&self, count: u64) -> Result<Range<u64>, Error> {
        let mut head = self.head().await?;
        let missing = head.next_version()..count;

        if !missing.is_empty() && head.reserved < count {
            head.initialize(count);
            head.reserved = count;
            self.commit(vec![self.replacement(&head)]).await.map_err(unavailable)?;
        }
        Ok(missing)
    }

    /// Lists the reserved versions that have not been uploaded. They have no keys, and so count as lost.
    pub(super) async fn list_reserved(&self) -> Result<(), Error> {
        let mut head = self.head().await?;
        while head.is_next_reserved() {
            head.chunks.extend((head.next_version()..head.reserved).map(|_| 1));

            // The partitions of a topic are released concurrently.
            match self.commit(vec![self.replacement(&head)]).await {
                Err(StoreError::Conflict { .. }) => head = self.head().await?,
                committed => return committed.map(drop).map_err(unavailable),
            }
        }
        Ok(())
    }

    /// Returns the change that stores `head`, unless the stored head has changed since `head` was read.
    fn replacement(&self, head: &Head) -> Change {
        let expected = head.version.map_or(Expected::Absent, Expected::Version);
        let value = serde_json::json!(head).to_string();
        Change { expected, ..put(self.head_key(), value.as_bytes()) }
    }

    /// Returns the ID of the history, if one is stored. That of a damaged head is made up.
    pub(super) async fn id(&self) -> Result<Option<String>, Error> {
        match self.head().await {
            Ok(head) => Ok(head.version.map(|_| head.id)),
            Err(Error::Damaged(_)) => Ok(Some(random_id(0))),
            Err(error) => Err(error),
        }
    }

    /// Moves the history to `topic`, unless that has one. Does nothing if none is stored.
    pub(super) async fn move_to(&self, topic: &str) -> Result<(), Error> {
        let key = self.head_key();
        let stored = ask(|done| self.metadata.get(&key, done)).await.map_err(unavailable)?;
        let Some(stored) = stored else { return Ok(()) };

        let removal = Change { key, expected: Expected::Any, value: None };
        let addition = Change { expected: Expected::Absent, ..put(format!("{HEADS}{topic}"), &stored.value) };
        match self.commit(vec![removal, addition]).await {
            Ok(_) | Err(StoreError::Conflict { .. }) => Ok(()),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Removes the history without reading its entries, and finishes the purges that were interrupted.
    ///
    /// `check_lock` must fail if another broker can have changed the topic since its deletion began.
    pub(super) async fn purge(&self, check_lock: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
        let key = self.head_key();
        while let Some(stored) = ask(|done| self.metadata.get(&key, done)).await.map_err(unavailable)? {
            // Checked after reading the head, so the commit fails if it is that of a later topic with this name.
            check_lock()?;

            let head = serde_json::from_slice::<Head>(&stored.value).ok();
            let marker = head.map(|head| put(format!("{PURGED}{}", head.id), &[]));
            let deletion =
                Change { key: key.clone(), expected: Expected::Version(stored.version), value: None };
            match self.commit([deletion].into_iter().chain(marker).collect()).await {
                Ok(_) => break,
                Err(StoreError::Conflict { .. }) => {}
                Err(error) => return Err(unavailable(error)),
            }
        }
        self.delete_purged_entries().await.map_err(unavailable)
    }

    async fn delete_purged_entries(&self) -> Result<(), StoreError> {
        for (marker, _) in ask(|done| self.metadata.list(PURGED, done)).await? {
            self.delete_entries_before(&marker[PURGED.len()..], u64::MAX).await?;
            self.commit(vec![Change { key: marker, expected: Expected::Any, value: None }]).await?;
        }
        Ok(())
    }

    /// Deletes the keys of the versions before `end` of the history `id`.
    async fn delete_entries_before(&self, id: &str, end: u64) -> Result<(), StoreError> {
        let prefix = format!("{ENTRIES}{id}/");
        let is_retained = |key: &str| {
            let version = key[prefix.len()..].split('/').next().and_then(|text| text.parse::<u64>().ok());
            version.is_some_and(|version| version >= end)
        };

        let keys = ask(|done| self.metadata.list(&prefix, done)).await?.into_iter().map(|(key, _)| key);
        let deletions: Vec<_> = keys
            .filter(|key| !is_retained(key))
            .map(|key| Change { key, expected: Expected::Any, value: None })
            .collect();
        for batch in deletions.chunks(DELETE_BATCH) {
            self.commit(batch.to_vec()).await?;
        }
        Ok(())
    }

    async fn commit(&self, changes: Vec<Change>) -> Result<Vec<Option<u64>>, StoreError> {
        ask(|done| self.metadata.commit(changes, done)).await
    }
}

fn put(key: String, value: &[u8]) -> Change {
    Change { key, expected: Expected::Any, value: Some(value.to_vec().into()) }
}

/// Returns the keys and values of a whole history, or `None` if a head cannot describe it. `id` must be unique.
///
/// Those of the first `versions` that are not among `entries` have no key, and so count as lost.
pub(super) fn history_values(
    topic: &str,
    id: u64,
    entries: &[Entry],
    versions: u64,
) -> Option<Vec<(String, Bytes)>> {
    let mut head = Head { id: format!("{id:016x}"), ..Head::default() };
    // The versions before a deletion may have been dropped. Without a deletion, a missing version is lost.
    let has_deletion = entries.iter().any(|entry| entry.definition.is_none());
    head.restart_at(entries.first().filter(|_| has_deletion).map_or(0, |first| first.version));
    head.chunks = vec![1; u16::try_from(versions - head.first).ok()?.into()];

    let mut values = Vec::new();
    for entry in entries {
        let listed = usize::try_from(entry.version - head.first).ok()?;
        let bytes = entry.encode();
        let chunks = bytes.chunks(MAX_VALUE_BYTES);

        *head.chunks.get_mut(listed)? = chunks.len().try_into().ok()?;
        for (index, chunk) in chunks.enumerate() {
            values.push((head.chunk_key(entry.version, index), bytes.slice_ref(chunk)));
        }
    }

    values.push((format!("{HEADS}{topic}"), serde_json::json!(head).to_string().into()));
    Some(values)
}

/// Returns the full names of the topics that have stored schemas, and start with `prefix`.
pub(super) async fn topics(metadata: &dyn MetadataStore, prefix: &str) -> Result<Vec<String>, Error> {
    let heads = ask(|done| metadata.list(&format!("{HEADS}{prefix}"), done)).await.map_err(unavailable)?;
    Ok(heads.into_iter().map(|(key, _)| key[HEADS.len()..].to_owned()).collect())
}

/// Appends to the history that ends at `head`.
struct Writer<'a> {
    store: &'a SharedStore,
    head: RefCell<Head>,
    unknown_outcomes: &'a Cell<u32>,
    /// Set if an append has failed, and the request must start again with the current history.
    must_repeat: Cell<bool>,
}

impl Append for Writer<'_> {
    fn append(&self, entry: &Entry) -> Result<(), Error> {
        let head = self.head.borrow().clone();
        self.append_to(head, entry)
    }

    fn restart_at(&self, deletion: &Entry) -> Result<(), Error> {
        let mut head = self.head.borrow().clone();
        let id = head.id.clone();
        head.restart_at(deletion.version);
        self.append_to(head, deletion)?;

        // The next restart, or the purge, deletes any keys that remain.
        if let Err(error) = wait(self.store.delete_entries_before(&id, deletion.version)) {
            tracing::warn!(topic = self.store.topic, %error, "cannot delete the keys of dropped schemas");
        }
        Ok(())
    }
}

impl<'a> Writer<'a> {
    fn new(store: &'a SharedStore, head: Head, unknown_outcomes: &'a Cell<u32>) -> Self {
        Self { store, head: RefCell::new(head), unknown_outcomes, must_repeat: Cell::new(false) }
    }

    /// Stores `entry`, and replaces the stored head with `head` and that entry.
    fn append_to(&self, mut head: Head, entry: &Entry) -> Result<(), Error> {
        let bytes = entry.encode();
        head.initialize(entry.timestamp);
        let chunks = bytes.chunks(MAX_VALUE_BYTES).enumerate();
        let mut changes: Vec<_> =
            chunks.map(|(index, chunk)| put(head.chunk_key(entry.version, index), chunk)).collect();
        head.chunks.push(changes.len().try_into().expect("the size of a schema is limited"));
        changes.push(self.store.replacement(&head));

        let error = match wait(self.store.commit(changes)) {
            Ok(mut versions) => {
                self.head.replace(Head { version: versions.pop().flatten(), ..head });
                return Ok(());
            }
            Err(error) => error,
        };
        self.must_repeat.set(match error {
            StoreError::Conflict { .. } => true,
            // A repeated registration finds its own version, but a repeated deletion could remove newer ones.
            StoreError::Dropped if entry.definition.is_some() => {
                self.unknown_outcomes.replace(self.unknown_outcomes.get() + 1) < MAX_UNKNOWN_OUTCOMES
            }
            _ => false,
        });
        Err(unavailable(error))
    }
}
