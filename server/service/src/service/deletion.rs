//! Deletes topics.

use futures_util::future::BoxFuture;

use super::Service;
use super::steps::Step;
use crate::catalog::{Key, Record};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::replication::CLUSTERS;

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
            // Whatever makes the topic exist is removed last, so that an interrupted request can be repeated.
            // That is the record of a partitioned topic, and the stored data of any other.
            self.prepare_deletion(name).await?;
            self.on_owners::<()>(&topics, Step::Delete).await?;
            // Producers can register schemas until they are closed.
            self.finish_deletion(name).await
        })
    }

    /// Deletes what must go before the stored data of `name`. A partitioned topic or a partition has nothing.
    pub(super) async fn prepare_deletion(&self, name: &TopicName) -> Result<(), Refusal> {
        self.catalog.check_change_lock()?;
        if self.topics.partitions(name) > 0 || self.topics.is_partition(name) {
            return Ok(());
        }
        self.delete_schemas(name).await?;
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
        self.delete_schemas(name).await?;
        self.catalog.remove(&Key::topic(name)).await?;
        self.topic_deleted(name);
        Ok(())
    }

    /// Deletes all schemas of the topic `name`, which is being deleted, unless another topic shares them.
    async fn delete_schemas(&self, name: &TopicName) -> Result<(), Refusal> {
        let namesake = TopicName { is_persistent: !name.is_persistent, ..name.clone() };
        let is_shared = name.parent().is_some()
            || self.topics.partitions(&namesake) > 0
            || self.is_stored(&namesake).await?;
        if !is_shared {
            self.catalog.check_change_lock()?;
            self.schemas.of(name).purge().await?;
        }
        Ok(())
    }
}
