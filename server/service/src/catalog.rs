//! The stored settings of clusters, tenants, namespaces, topics and the server.
//!
//! Each has a *record* of fields whose values are JSON. All records are loaded when the server starts. It
//! refuses to start if one is damaged, because the defaults could delete messages or grant access.
//!
//! The records are keys of the metadata store, as [`shared`] describes. A single server is their only writer,
//! so it never polls. It also leaves a [`marker`] of each record in its log, for `folio repair`.

pub(crate) mod import;
pub mod lock;
mod marker;
mod memory;
mod migrate;
mod salvage;
mod shared;
#[cfg(any(test, feature = "test-util"))]
pub mod test_store;
mod unapplied;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use folio_broker::Broker;
use folio_broker::ledger::{LedgerFactory, LedgerOpenError};
use folio_cluster::Cluster;
use folio_sync::Mutex;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use self::lock::ClusterLock;
use self::memory::Usage;
pub use self::salvage::{SalvagedRecords, SalvagedValues};
pub use self::shared::raw::RawCatalog;
use self::shared::{ReadError, Shared};
pub(crate) use self::unapplied::Unapplied;
use crate::error::Error;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The maximum size of a record's fields, which leaves room within the metadata store's limit of 64 KiB.
const MAX_RECORD_BYTES: usize = 48 << 10;

/// What a record describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Cluster,
    Tenant,
    Namespace,
    Topic,
    Server,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Cluster, Self::Tenant, Self::Namespace, Self::Topic, Self::Server];

    const fn prefix(self) -> &'static str {
        match self {
            Self::Cluster => "cluster/",
            Self::Tenant => "tenant/",
            Self::Namespace => "namespace/",
            Self::Topic => "topic/",
            Self::Server => "server/",
        }
    }
}

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(Kind, String);

impl Key {
    pub fn new(kind: Kind, name: &str) -> Self {
        Self(kind, name.to_owned())
    }

    pub fn tenant(tenant: &str) -> Self {
        Self::new(Kind::Tenant, tenant)
    }

    pub fn namespace(namespace: &str) -> Self {
        Self::new(Kind::Namespace, namespace)
    }

    pub fn topic(name: &TopicName) -> Self {
        Self(Kind::Topic, name.to_string())
    }

    pub fn kind(&self) -> Kind {
        self.0
    }

    pub fn name(&self) -> &str {
        &self.1
    }

    /// Returns the record's kind and name, such as `tenant/shop`.
    fn path(&self) -> String {
        format!("{}{}", self.0.prefix(), self.1)
    }

    fn from_path(path: &str) -> Option<Self> {
        Kind::ALL.into_iter().find_map(|kind| Some(Self::new(kind, path.strip_prefix(kind.prefix())?)))
    }
}

/// Returns `false` if a stored field of a record is damaged. Must accept the fields that it does not know.
pub(crate) type FieldCheck = fn(&Key, &str, &Value) -> bool;

/// Decides whether a change matters, from the key and the record before and after it. A missing record is empty.
pub type ChangeFilter = fn(&Key, &Record, &Record) -> bool;

/// The fields of a record. A record without fields is not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record(BTreeMap<String, Value>);

impl Record {
    /// Returns the value of `field`, or `None` if it is missing. Its type was [checked](Self::validate).
    pub fn get<T: DeserializeOwned>(&self, field: &str) -> Option<T> {
        T::deserialize(self.0.get(field)?).ok()
    }

    /// Returns the JSON of `field`, which is `null` if it is missing.
    pub(crate) fn json(&self, field: &str) -> &Value {
        self.0.get(field).unwrap_or(&Value::Null)
    }

    /// Sets `field`, or removes it if `value` serializes as `null`, as `None` does.
    pub fn set(&mut self, field: &str, value: impl Serialize) {
        match serde_json::json!(value) {
            Value::Null => self.0.remove(field),
            value => self.0.insert(field.to_owned(), value),
        };
    }

    /// Fails if a field of the record `key` is damaged. The error omits the value: it may be secret.
    fn validate(&self, key: &Key, is_valid: FieldCheck) -> Result<(), String> {
        let invalid = self.0.iter().find(|(field, value)| !is_valid(key, field, value));
        invalid.map_or(Ok(()), |(field, _)| Err(format!("its field {field:?} has an invalid value")))
    }

    fn decode(value: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(value).map(Self)
    }

    /// Returns the value to store, or `None` if the record has no fields.
    fn encode(&self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| serde_json::json!(self.0).to_string().into())
    }
}

/// A copy of all records.
pub struct Catalog {
    records: Mutex<BTreeMap<Key, Record>>,
    pub(crate) memory: Usage,
    /// Set once the records are loaded.
    loaded: OnceLock<LedgerFactory>,
    is_valid: FieldCheck,
    pub(crate) unapplied: Unapplied,
    /// A single server's lock on administrative changes.
    changing: Arc<tokio::sync::Mutex<()>>,
    /// Held while a record is being stored.
    writing: tokio::sync::Mutex<()>,
    changes: watch::Sender<()>,
    /// The receivers that want only some changes. Locked after the records.
    filtered_changes: Mutex<Vec<(ChangeFilter, watch::Sender<()>)>>,
    /// `None` on a single server.
    cluster_lock: Option<ClusterLock>,
    /// Set from the start in a cluster, and by [`load`](Self::load) on a single server.
    shared: OnceLock<Arc<Shared>>,
}

impl Catalog {
    /// Creates an empty copy of the catalogue of `cluster`, or of a single server.
    pub fn new(cluster: Option<&Cluster>, is_valid: FieldCheck) -> Self {
        let shared = cluster.map(|cluster| Arc::new(Shared::new(cluster.metadata(), is_valid)));
        Self {
            records: Mutex::default(),
            memory: Usage::new(u64::MAX),
            loaded: OnceLock::new(),
            is_valid,
            unapplied: Unapplied::default(),
            changing: Arc::default(),
            writing: tokio::sync::Mutex::default(),
            changes: watch::Sender::default(),
            filtered_changes: Mutex::default(),
            cluster_lock: cluster.map(|cluster| ClusterLock::new(cluster.lock(lock::NAME))),
            shared: shared.map_or_else(OnceLock::new, OnceLock::from),
        }
    }

    /// Refuses the changes that would make the records take more than about `bytes` of memory.
    pub(crate) fn with_max_bytes(self, bytes: u64) -> Self {
        Self { memory: Usage::new(bytes), ..self }
    }

    fn is_in_cluster(&self) -> bool {
        self.cluster_lock.is_some()
    }

    /// Reads all records. A single server first migrates those that an earlier release has stored.
    pub async fn load(self: &Arc<Self>, broker: &Broker) -> Result<(), Error> {
        let factory = broker.ledger_factory();
        if !self.is_in_cluster() {
            migrate::migrate(factory, self.is_valid).await?;
        }
        let own = || Arc::new(Shared::new(Arc::clone(&factory.parts().metadata), self.is_valid));
        self.shared.get_or_init(own).load(self).await.map_err(|error| match error {
            ReadError::Damaged { key, cause } if !self.is_in_cluster() => {
                let name = Key::from_metadata_key(&key).map_or(key, |record| marker::name(&record));
                Error::DamagedRecord { name, cause }
            }
            error => Error::Catalog(LedgerOpenError::Storage(error.into())),
        })?;
        self.loaded.get_or_init(|| factory.clone());
        Ok(())
    }

    /// Reads the changes that other brokers have stored before this call. Does nothing on a single server.
    ///
    /// If nothing has changed, this costs one read, which concurrent callers share. A failure is temporary
    /// and leaves the copy as it was. Cancel safe.
    pub fn refresh(self: &Arc<Self>) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let Some(shared) = self.shared.get().filter(|_| self.is_in_cluster()) else { return Ok(()) };
            Ok(shared.refresh(self).await?)
        })
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded.get().is_some()
    }

    /// Returns a receiver that is notified after each change of a record.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns a receiver that is notified after each change that `filter` selects.
    pub fn changes_where(&self, filter: ChangeFilter) -> watch::Receiver<()> {
        let (sender, receiver) = watch::channel(());
        let mut filtered = self.filtered_changes.lock();
        filtered.retain(|(_, sender)| !sender.is_closed());
        filtered.push((filter, sender));
        receiver
    }

    /// Notifies the receivers whose filters select a change. The caller holds the records, so they find it applied.
    fn notify_filtered(&self, key: &Key, previous: Option<&Record>, current: Option<&Record>) {
        let missing = Record::default();
        for (filter, sender) in self.filtered_changes.lock().iter() {
            if filter(key, previous.unwrap_or(&missing), current.unwrap_or(&missing)) {
                sender.send_replace(());
            }
        }
    }

    /// Passes the JSON of a field to `read`, which must not use the catalogue. A missing field is `null`.
    ///
    /// Unlike [`get`](Self::get), this does not copy a large field to look at one of its entries.
    pub(crate) fn inspect<T>(&self, key: &Key, field: &str, read: impl FnOnce(&Value) -> T) -> T {
        read(self.records.lock().get(key).map_or(&Value::Null, |record| record.json(field)))
    }

    /// Returns one field of a record.
    pub fn get<T: DeserializeOwned>(&self, key: &Key, field: &str) -> Option<T> {
        self.records.lock().get(key)?.get(field)
    }

    pub fn record(&self, key: &Key) -> Option<Record> {
        self.records.lock().get(key).cloned()
    }

    /// Returns the sorted names of the records of `kind` that start with `prefix`.
    pub fn names(&self, kind: Kind, prefix: &str) -> Vec<String> {
        let records = self.records.lock();
        let keys = records.range(Key::new(kind, prefix)..).map(|(key, _)| key);
        keys.take_while(|key| key.0 == kind && key.1.starts_with(prefix)).map(|key| key.1.clone()).collect()
    }

    /// Fails if the memory budget has no room to store all of `records`, which belong to a change of `key`.
    pub fn check_room(&self, records: impl Iterator<Item = (Key, Record)>, key: &Key) -> Result<(), Refusal> {
        let growth = |(key, next): (Key, Record)| memory::growth(&key, self.records.lock().get(&key), &next);
        self.memory.check_room(key, records.map(growth).sum())
    }

    /// Returns the record that `change` makes of the current one, or `None` if it is the same.
    fn changed(&self, key: &Key, change: impl FnOnce(&mut Record)) -> Result<Option<Record>, Refusal> {
        let previous = self.record(key).unwrap_or_default();
        let mut record = previous.clone();
        change(&mut record);
        if record == previous {
            return Ok(None);
        }
        let bytes: usize = record.0.iter().map(|(field, value)| field.len() + value.to_string().len()).sum();
        if bytes > MAX_RECORD_BYTES {
            let message = format!("the settings of {} must be at most {MAX_RECORD_BYTES} bytes long", key.1);
            return Err(Refusal::permanent(message));
        }
        self.memory.check_room(key, memory::growth(key, Some(&previous), &record))?;
        Ok(Some(record))
    }

    /// Stores the record that `change` makes of the current one, and then applies it.
    ///
    /// `change` may run more than once, for example if another broker writes first. The future must not be
    /// dropped before it completes.
    pub async fn update(
        self: &Arc<Self>,
        key: &Key,
        change: impl FnOnce(&mut Record) + Clone + Sync,
    ) -> Result<(), Refusal> {
        self.store(key, &|record| change.clone()(record)).await
    }

    fn store<'a>(
        self: &'a Arc<Self>,
        key: &'a Key,
        change: &'a (dyn Fn(&mut Record) + Sync),
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let _writing = self.writing.lock().await;
            let (factory, shared) =
                self.loaded.get().zip(self.shared.get()).expect("the catalogue is loaded");
            if self.is_in_cluster() {
                return shared.update(self, key, change).await;
            }
            if self.changed(key, change)?.is_none() {
                return Ok(());
            }
            let marker = marker::open(factory, key).await?;
            let stored = shared.update(self, key, change).await;
            marker::close(marker, self.record(key).is_some()).await;
            stored
        })
    }

    /// Stores one field of a record. See [`Record::set`].
    pub async fn set(self: &Arc<Self>, key: &Key, field: &str, value: impl Serialize) -> Result<(), Refusal> {
        let value = serde_json::json!(value);
        self.update(key, |record| record.set(field, value)).await
    }

    pub(crate) async fn remove(self: &Arc<Self>, key: &Key) -> Result<(), Refusal> {
        self.update(key, |record| record.0.clear()).await
    }
}
