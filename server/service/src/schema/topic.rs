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

impl<'a> Schemas<'a> {
    pub(super) fn new(registry: &'a Registry, name: &TopicName) -> Self {
        let whole = name.parent().map_or_else(|| name.clone(), |(parent, _)| parent);
        Self { registry, topic: TopicName { is_persistent: true, ..whole }.to_string() }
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

    /// Deletes all versions, without reusing their numbers. Returns the version of the deletion.
    pub async fn delete(&self) -> Result<u64, Error> {
        self.run(0, History::delete).await
    }

    /// Removes all versions from the store, even if they are damaged. The next version is 0.
    pub async fn purge(&self) -> Result<(), Error> {
        let topic = self.topic.clone();
        let factory = match &self.registry.storage {
            Storage::Log(factory) => factory.clone(),
            Storage::Shared(metadata) => {
                return SharedStore { metadata: Arc::clone(metadata), topic }.purge().await;
            }
        };
        let result = self.registry.workers.run(&self.topic, 0, move |cache| {
            cache.remove(&topic);
            Store { factory: &factory, topic: &topic }.delete()
        });
        result.await
    }
}
