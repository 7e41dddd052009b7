//! Deletes topics.

use folio_broker::{ErrorKind, Topic};

use super::Service;
use super::partitions::concurrently;
use crate::catalog::Key;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::schema;

impl Service {
    /// Deletes a topic with its partitions, schemas and record. Succeeds if it does not exist.
    ///
    /// Deleting one partition removes only its messages and subscriptions. Without `force`, nothing is
    /// deleted if the topic has clients or is replicated.
    pub(crate) async fn delete_topic(&self, name: &TopicName, force: bool) -> Result<(), Refusal> {
        let _blocked = self.block(name).await;
        let topics = self.stored_parts(name).await?;
        if !force && topics.iter().any(Topic::is_in_use) {
            let message = format!("{name} has producers or consumers; close them, or pass `force=true`");
            return Err(Refusal::permanent(message));
        }
        if !force && topics.iter().any(|topic| !topic.remotes().is_empty()) {
            let message = format!("{name} is replicated to other clusters; stop that, or pass `force=true`");
            return Err(Refusal::permanent(message));
        }
        if self.is_partition(name) {
            return self.discard(name, topics).await;
        }
        // Whatever makes the topic exist is removed last, so that an interrupted request can be repeated.
        // That is the record of a partitioned topic, and the stored data of any other.
        let key = Key::topic(name);
        if self.catalog.partitions(name) == 0 {
            schema::delete_all(self, name).await?;
            self.catalog.remove(&self.broker, &key).await?;
        }
        self.discard(name, topics).await?;
        // Producers can register schemas until they are closed.
        schema::delete_all(self, name).await?;
        self.catalog.remove(&self.broker, &key).await?;
        Ok(())
    }

    /// Closes the clients of `topics`, which are parts of `name`, and deletes their stored data.
    pub(crate) async fn discard(&self, name: &TopicName, topics: Vec<Topic>) -> Result<(), Refusal> {
        let broker = &self.broker_of(name)?;
        let delete = |topic: Topic| async move {
            match broker.force_delete_topic(topic.name()).await {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
                _ => Ok(()),
            }
        };
        concurrently(topics.into_iter().map(delete).collect()).await.map(drop)
    }
}
