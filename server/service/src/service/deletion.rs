//! Deletes topics and schemas.

use futures_util::future::BoxFuture;

use super::Service;
use super::exclusion::Scope;
use super::peers::Task;
use super::steps::Step;
use crate::catalog::{Key, Record};
use crate::names::{Prefix, TopicName};
use crate::refusal::Refusal;
use crate::replication::CLUSTERS;
use crate::schema;

impl Service {
    /// Deletes a topic with its partitions, schemas and record. Succeeds if it does not exist.
    ///
    /// Deleting one partition removes only its messages and subscriptions. Without `force`, nothing is
    /// deleted if the topic has clients or is replicated.
    ///
    /// The caller must [block](Self::while_blocked) the topic. In a cluster, its owner refuses to delete it otherwise.
    pub fn delete_topic<'a>(
        &'a self,
        name: &'a TopicName,
        force: bool,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let _blocked = self.blocks.block(name).await;
            let (topics, states): (Vec<_>, Vec<_>) =
                self.inspect(&self.topics.parts(name)).await?.into_iter().unzip();
            if !force && states.iter().any(|state| state.is_in_use) {
                let message = format!("{name} has producers or consumers; close them, or pass `force=true`");
                return Err(
                    Refusal::permanent(message).with_phrase("Topic has active producers/subscriptions")
                );
            }
            if !force && states.iter().any(|state| state.is_replicated) {
                let message =
                    format!("{name} is replicated to other clusters; stop that, or pass `force=true`");
                return Err(Refusal::permanent(message));
            }
            if self.topics.is_partition(name) {
                return self.on_owners::<()>(&topics, Step::Delete).await.map(drop);
            }
            // An interrupted request can be repeated for as long as the data, the schemas or the record remain.
            self.prepare_deletion(name).await?;
            self.on_owners::<()>(&topics, Step::Delete).await?;
            // The schemas must outlive the messages, or an interruption would let their numbers be reused.
            self.finish_deletion(name).await
        })
    }

    /// Deletes what must go before the stored data of `name`. A partitioned topic or a partition has nothing.
    pub(super) async fn prepare_deletion(&self, name: &TopicName) -> Result<(), Refusal> {
        self.catalog.check_change_lock()?;
        if self.topics.partitions(name) > 0 || self.topics.is_partition(name) {
            return Ok(());
        }
        // Its clusters stay, or the topic could be copied to those of its namespace in the meantime.
        let keep_clusters = |record: &mut Record| {
            let clusters: Option<Vec<String>> = std::mem::take(record).get(CLUSTERS);
            record.set(CLUSTERS, clusters);
        };
        self.catalog.update(&Key::topic(name), keep_clusters).await?;
        Ok(())
    }

    /// Deletes what remains of the topic `name` after its stored data. It must not be a partition.
    pub(super) async fn finish_deletion(&self, name: &TopicName) -> Result<(), Refusal> {
        if !self.shares_schemas(name).await? {
            self.purge_schemas(std::slice::from_ref(name), Scope::topic(name)).await?;
        }
        self.catalog.remove(&Key::topic(name)).await?;
        self.topic_deleted(name);
        Ok(())
    }

    /// Deletes all schemas in a blocked namespace whose topics are gone.
    pub(super) async fn purge_namespace_schemas(&self, namespace: &str) -> Result<(), Refusal> {
        // The registry removes one partition suffix, so this keeps one that a name has itself.
        let owners = self.schemas.topics(&Prefix::of(namespace)).await?;
        let names: Vec<_> = owners.iter().map(|owner| owner.partition(0)).collect();
        self.purge_schemas(&names, Scope::Namespace(namespace.to_owned())).await
    }

    /// Takes the [steps](schema::purges) that remove the schemas of the deleted `names` in the blocked `scope`.
    async fn purge_schemas(&self, names: &[TopicName], scope: Scope) -> Result<(), Refusal> {
        // The lock must not be held while the bucket is down.
        let recorded = self.within_step_time(Box::pin(self.schemas.record_purge(names))).await??;
        if recorded.is_some() {
            self.on_all_brokers::<()>(Task::AwaitOpens(scope)).await?;
        }
        self.schemas.purge(names, recorded).await
    }

    /// Returns `true` if `name` has stored schemas that would be deleted with it.
    pub async fn has_own_schemas(&self, name: &TopicName) -> Result<bool, Refusal> {
        Ok(self.schemas.of(name).is_stored().await? && !self.shares_schemas(name).await?)
    }

    /// Returns `true` if another topic uses the schemas of `name`, whose own partitions must be gone.
    async fn shares_schemas(&self, name: &TopicName) -> Result<bool, Refusal> {
        let namesake = TopicName { is_persistent: !name.is_persistent, ..name.clone() };
        let persistent = TopicName { is_persistent: true, ..name.clone() };
        Ok(name.parent().is_some()
            || self.topics.partitions(&namesake) > 0
            || self.is_stored(&namesake).await?
            // A topic can have the name of a partition without being one.
            || self.has_stored_partition(&persistent).await?)
    }

    /// Deletes all versions of the schema of `name`. Returns the version of the last deletion, if it is known.
    ///
    /// With `force`, it also deletes versions that cannot be decoded. The caller must
    /// [block](Self::while_blocked) the topic.
    pub fn delete_schema<'a>(
        &'a self,
        name: &'a TopicName,
        force: bool,
    ) -> BoxFuture<'a, Result<Option<u64>, Refusal>> {
        Box::pin(async move {
            let schemas = self.schemas.of(name);
            let version = match schemas.is_crowded().await {
                Ok(true) if !self.may_name_versions(name).await? => Some(schemas.clear().await?),
                Ok(_) => schemas.delete().await?,
                Err(schema::Error::Damaged(_)) if force => {
                    schemas.delete_unreadable().await.map(|()| None)?
                }
                Err(error) => return Err(error.into()),
            };

            // The sources of the topic must register their schemas again.
            self.on_all_brokers::<()>(Task::RestartStreams(name.to_string())).await?;
            Ok(version)
        })
    }

    /// Returns `true` if any topic that shares the schemas of `name` has messages or clients.
    async fn may_name_versions(&self, name: &TopicName) -> Result<bool, Refusal> {
        let whole = name.parent().map_or_else(|| name.clone(), |(parent, _)| parent);
        let persistent = TopicName { is_persistent: true, ..whole.clone() };
        let non_persistent = TopicName { is_persistent: false, ..whole };

        // A topic can have the name of a partition without being one.
        let mut topics = self.topics.persistent_topics(&Prefix::partitions(&persistent)).await?;
        topics.retain(|topic| topic.parent().is_some_and(|(parent, _)| parent == persistent));
        let mut topics = Vec::from_iter(topics);
        topics.push(persistent);
        topics.extend(self.topics.parts(&non_persistent));

        let states = self.inspect(&topics).await?;
        Ok(states.iter().any(|(_, state)| state.is_in_use || !state.is_empty))
    }
}
