//! The operations on the schemas of one topic.

use std::sync::Arc;

use super::history::History;
use super::shared::SharedStore;
use super::store::{Append, Store};
use super::workers::Cache;
use super::{Definition, Error, Origin, Registry, Storage, Strategy, Version};
use crate::names::TopicName;

/// The schemas of a topic.
///
/// As in Pulsar, all partitions share them, and so do a persistent and a non-persistent topic of one name.
pub struct Schemas<'a> {
    registry: &'a Registry,
    /// The full name of the persistent topic, without a partition.
    topic: String,
}

/// Returns the full name under which the schemas of `name` are stored.
pub fn owner_of(name: &TopicName) -> String {
    let whole = name.parent().map_or_else(|| name.clone(), |(parent, _)| parent);
    TopicName { is_persistent: true, ..whole }.to_string()
}

impl<'a> Schemas<'a> {
    pub(super) fn new(registry: &'a Registry, name: &TopicName) -> Self {
        Self { registry, topic: owner_of(name) }
    }

    /// Returns the name that clients see in a schema: `tenant/namespace/topic`.
    pub fn name(&self) -> String {
        self.topic.split_once("://").map_or("", |(_, path)| path).to_owned()
    }

    async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        action: impl FnOnce(&mut History, &dyn Append) -> Result<T, Error> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let topic = self.topic.clone();
        let factory = match &self.registry.storage {
            Storage::Log(factory) => factory.clone(),
            Storage::Shared(metadata) => {
                let store = SharedStore { metadata: Arc::clone(metadata), topic };
                // The head is read before the job is queued, so that requests do not wait for etcd in turn.
                let prepare = async {
                    let head = store.head().await?;
                    Ok(move |cache: &mut Cache| store.with_history(cache, head, action))
                };
                return self.registry.workers.run_after(&self.topic, bytes, prepare).await;
            }
        };
        let result = self.registry.workers.run(&self.topic, bytes, move |cache| {
            let store = Store { factory: &factory, topic: &topic };
            cache.with_history(&store, |history| action(history, &store))
        });
        result.await
    }

    /// Calls `action` on the topic's thread with its history and `definition`.
    ///
    /// In a cluster, it is called again if it appends and another broker has done so first.
    pub(super) async fn run_with<T: Send + 'static>(
        &self,
        definition: Definition,
        action: impl FnOnce(&mut History, &dyn Append, Definition) -> Result<T, Error> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        definition.check_size()?;
        self.run(definition.weight(), |history, store| action(history, store, definition)).await
    }

    pub(super) async fn is_empty(&self) -> Result<bool, Error> {
        self.run(0, |history, _| Ok(history.is_empty())).await
    }

    /// Returns version `number`, or the latest version if that is `None`.
    pub async fn get(&self, number: Option<u64>) -> Result<Option<Arc<Version>>, Error> {
        self.run(0, move |history, _| number.map_or_else(|| history.latest(), |number| history.get(number)))
            .await
    }

    /// Returns the version `number` that a message names, even if it has been deleted.
    pub async fn get_stored(&self, number: u64) -> Result<Option<Arc<Version>>, Error> {
        self.run(0, move |history, _| history.get_stored(number)).await
    }

    pub async fn all(&self) -> Result<Vec<Arc<Version>>, Error> {
        self.run(0, |history, _| Ok(history.all().cloned().collect())).await
    }

    /// Returns the version that has the type and the bytes of `definition`.
    pub async fn version_of(&self, definition: Definition) -> Result<Option<u64>, Error> {
        self.run_with(definition, |history, _, definition| Ok(history.find_identical(&definition))).await
    }

    /// Checks that `definition` is valid and compatible, without registering it.
    pub async fn check(&self, definition: Definition, strategy: Strategy) -> Result<(), Error> {
        self.run_with(definition, move |history, _, definition| history.check_next(&definition, strategy))
            .await
    }

    /// Returns the version of `definition`, which is registered if it is new and `strategy` allows it.
    pub async fn register(&self, definition: Definition, strategy: Strategy) -> Result<u64, Error> {
        self.run_with(definition, move |history, store, definition| {
            history.register(store, definition, strategy, Origin::Client)
        })
        .await
    }

    /// Returns `true` if the stored versions approach their limits.
    pub(crate) async fn is_crowded(&self) -> Result<bool, Error> {
        self.run(0, |history, _| Ok(history.is_crowded())).await
    }

    /// Deletes all versions, which stay stored. Returns the version of the last deletion, if there is any.
    pub(crate) async fn delete(&self) -> Result<Option<u64>, Error> {
        self.run(0, History::delete).await
    }

    /// Deletes all versions and drops them from the store. Their numbers are not reused.
    pub(crate) async fn clear(&self) -> Result<u64, Error> {
        self.run(0, History::clear).await
    }

    /// Deletes all versions of a history that is damaged. Those that can be decoded stay stored.
    pub(crate) async fn delete_unreadable(&self) -> Result<(), Error> {
        let workers = &self.registry.workers;
        let topic = self.topic.clone();
        match &self.registry.storage {
            Storage::Log(factory) => {
                let factory = factory.clone();
                let delete = move |cache: &mut Cache| {
                    cache.remove(&topic);
                    Store { factory: &factory, topic: &topic }.delete_unreadable()
                };
                workers.run(&self.topic, 0, delete).await
            }
            Storage::Shared(metadata) => {
                let store = SharedStore { metadata: Arc::clone(metadata), topic };
                let head = store.head().await?;
                workers.run(&self.topic, 0, move |_| store.delete_unreadable(head)).await
            }
        }
    }

    /// Returns `true` if the topic has ever had a schema, even if that is deleted or damaged.
    pub(crate) async fn is_stored(&self) -> Result<bool, Error> {
        match self.run(0, |history, _| Ok(history.has_entries())).await {
            Err(Error::Damaged(_)) => Ok(true),
            result => result,
        }
    }

    /// Removes all versions from the store, even if they are damaged.
    ///
    /// The next version is 0, so the messages that name them must be gone.
    pub(super) async fn purge(&self) -> Result<(), Error> {
        let topic = self.topic.clone();
        let factory = match &self.registry.storage {
            Storage::Log(factory) => factory.clone(),
            Storage::Shared(metadata) => {
                let catalog = &self.registry.catalog;
                let check_lock =
                    || catalog.check_change_lock().map_err(|lost| Error::Unavailable(lost.message));
                return SharedStore { metadata: Arc::clone(metadata), topic }.purge(check_lock).await;
            }
        };
        let result = self.registry.workers.run(&self.topic, 0, move |cache| {
            cache.remove(&topic);
            Store { factory: &factory, topic: &topic }.delete()
        });
        result.await
    }
}
