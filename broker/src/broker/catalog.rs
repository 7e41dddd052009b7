//! Lists, creates, configures, ends and deletes stored topics.

use folio_ledger::{Answer, Done, Position, ask};
use folio_sync::Job;

use super::{ActiveSenders, Broker};
use crate::error::{Error, TopicError};
use crate::options::TopicPolicies;
use crate::topic::{PolicyChange, Topic};

/// The kinds of ledger that the broker and the Folio server name `folio://KIND/...`.
const RECORD_KINDS: [&str; 7] = ["cluster", "compacted", "namespace", "schema", "server", "tenant", "topic"];

/// Returns `false` if the ledger `name` is a compacted snapshot, or has settings or schemas of the Folio server.
pub(super) fn is_topic(name: &str) -> bool {
    let record = name.strip_prefix("folio://").and_then(|rest| rest.split_once('/'));
    !record.is_some_and(|(kind, _)| RECORD_KINDS.contains(&kind))
}

impl Broker {
    /// Returns the names of all stored topics, sorted, without opening them.
    ///
    /// Names that start with `folio://cluster/`, `folio://namespace/`, `folio://schema/`, `folio://server/`,
    /// `folio://tenant/` or `folio://topic/` are reserved for the records of the Folio server, and those with
    /// `folio://compacted/` for snapshots. They are not listed, and are never opened to expire their entries.
    ///
    /// # Errors
    /// Fails if the broker is closed or the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn topics(&self) -> Result<Vec<String>, Error> {
        if self.0.registry.lock().is_draining {
            return Err(TopicError::Shut.into());
        }
        let stored = self.0.context.factory.list().await?;
        Ok(stored.into_iter().map(|stored| stored.name).filter(|name| is_topic(name)).collect())
    }

    /// Opens the topic `name`, and creates it if it does not exist.
    ///
    /// # Errors
    /// Fails if the name is empty or longer than 500 bytes, the broker is closed, or the store fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may still be created.
    pub async fn create_topic(&self, name: &str) -> Result<Topic, Error> {
        ask(|done| self.get_topic(name, true, done)).await.map_err(Error::of_topic(name))
    }

    /// Opens the topic `name` if it exists.
    ///
    /// # Errors
    /// Fails with [`NotFound`](crate::ErrorKind::NotFound) if it does not exist, and otherwise like
    /// [`create_topic`](Self::create_topic).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the topic may still be opened.
    pub async fn existing_topic(&self, name: &str) -> Result<Topic, Error> {
        ask(|done| self.get_topic(name, false, done)).await.map_err(Error::of_topic(name))
    }

    /// Closes the topic `name`, if it is open, after its in-flight publishes, and persists its state.
    ///
    /// Its producers and consumers are notified and may reconnect, which reopens the topic.
    ///
    /// # Errors
    /// Fails if the topic's state could not be stored. It is unloaded anyway.
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic is still unloaded.
    pub fn unload_topic(&self, name: &str) -> Answer<(), Error> {
        ask(|done| self.unload_then(name, of_topic(name, done)))
    }

    /// [Terminates](Topic::terminate) the topic `name`, and returns the position of its last entry.
    ///
    /// It accepts no more messages, and its consumers' streams end after the last one. Messages that
    /// producers still have queued fail, so flush them first.
    ///
    /// # Errors
    /// Fails like [`existing_topic`](Self::existing_topic).
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may still be terminated.
    pub async fn terminate_topic(&self, name: &str) -> Result<Position, Error> {
        let topic = self.existing_topic(name).await?;
        topic.terminate().await.map_err(Error::of_topic(name))
    }

    /// [Compacts](Topic::compact) the topic `name`, and waits until that has ended.
    ///
    /// # Errors
    /// Fails like [`existing_topic`](Self::existing_topic) and like [`Topic::compact`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may still be compacted.
    pub async fn compact_topic(&self, name: &str) -> Result<(), Error> {
        let run = self.existing_topic(name).await?.compact()?;
        run.await
    }

    /// Deletes the topic `name` with its messages, subscriptions and policies.
    ///
    /// The deletion first lets dropped producers disconnect, so await it before you use the name again.
    ///
    /// # Errors
    /// Fails with [`InUse`](crate::ErrorKind::InUse) if the topic has producers or consumers, and otherwise
    /// like [`existing_topic`](Self::existing_topic).
    ///
    /// # Cancel safety
    /// If the future is dropped, the deletion continues.
    pub fn delete_topic(&self, name: &str) -> Answer<(), Error> {
        ask(|done| self.delete_stored(name, false, of_topic(name, done)))
    }

    /// [Deletes](Self::delete_topic) the topic `name` even if it is in use.
    ///
    /// Its producers and consumers fail with [`Closed`](crate::ErrorKind::Closed), and do not reconnect.
    ///
    /// # Errors
    /// Fails like [`existing_topic`](Self::existing_topic).
    ///
    /// # Cancel safety
    /// If the future is dropped, the deletion continues.
    pub fn force_delete_topic(&self, name: &str) -> Answer<(), Error> {
        ask(|done| self.delete_stored(name, true, of_topic(name, done)))
    }

    fn delete_stored(&self, name: &str, force: bool, done: Done<(), TopicError>) {
        // A close waits for the deletion.
        let Some(guard) = ActiveSenders::enter(self.senders()) else {
            return done.complete(Err(TopicError::Shut));
        };
        let done = Done::new(move |result| {
            done.complete(result);
            drop(guard);
        });

        let broker = self.clone();
        let topic = name.to_owned();
        let delete = Done::new(move |_: Result<(), TopicError>| {
            broker.delete_with(&topic, force, done);
        });

        // A producer that was just dropped disconnects on this executor, so queue up after it. If the job is
        // rejected, dropping it starts the deletion.
        let _submitted = self.producer_executor(name).submit(Job::new(|| delete.complete(Ok(()))));
    }

    /// Deletes a durable subscription of `topic`, and with it the backlog that only it needs.
    ///
    /// # Errors
    /// Fails with [`NotFound`](crate::ErrorKind::NotFound) if the topic or the subscription does not exist,
    /// and with [`InUse`](crate::ErrorKind::InUse) if the subscription has consumers.
    ///
    /// # Cancel safety
    /// If the future is dropped, the subscription may still be deleted.
    pub async fn unsubscribe(&self, topic: &str, subscription: &str) -> Result<(), Error> {
        let opened = self.existing_topic(topic).await?;
        let deleted = opened.unsubscribe(subscription).await;
        deleted.map_err(Error::of_subscription(topic, subscription))
    }

    /// [Deletes a subscription](Self::unsubscribe) even if it has consumers.
    ///
    /// They fail with [`Closed`](crate::ErrorKind::Closed), and do not reconnect.
    ///
    /// # Errors
    /// Fails with [`NotFound`](crate::ErrorKind::NotFound) if the topic or the subscription does not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, the subscription may still be deleted.
    pub async fn force_unsubscribe(&self, topic: &str, subscription: &str) -> Result<(), Error> {
        let opened = self.existing_topic(topic).await?;
        let deleted = opened.force_unsubscribe(subscription).await;
        deleted.map_err(Error::of_subscription(topic, subscription))
    }

    /// Returns the stored policies of `topic`.
    ///
    /// # Errors
    /// Fails like [`existing_topic`](Self::existing_topic).
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn policies(&self, topic: &str) -> Result<TopicPolicies, Error> {
        Ok(self.existing_topic(topic).await?.policies())
    }

    /// Replaces all policies of `topic`, which is created if necessary. They are stored with the topic.
    ///
    /// The policies apply at once, and producers and consumers stay connected. Policies that a later release
    /// has stored, and that this one does not know, are preserved.
    ///
    /// The limits on unacknowledged messages, delayed delivery, the compaction threshold and whether a rate is
    /// relative are stored first, in a write of their own.
    /// A failure or an overlapping call can therefore leave only those changed.
    ///
    /// # Errors
    /// Fails if a policy needs message metadata and the topic has [raw](crate::PayloadFormat::Raw) payloads,
    /// and otherwise like [`create_topic`](Self::create_topic).
    ///
    /// # Cancel safety
    /// If the future is dropped, the policies are either left as they were, or stored and applied.
    pub async fn set_policies(&self, topic: &str, policies: TopicPolicies) -> Result<(), Error> {
        let defaults = self.topic_defaults(topic).topic;
        policies.validate(defaults.contents).map_err(Error::of_topic(topic))?;
        let opened = self.topic(topic).await.map_err(Error::of_topic(topic))?;
        let (broker, stored_topic) = (self.clone(), opened.clone());
        let applied = ask(|done| {
            let on_stored = Done::new(move |stored| match stored {
                Ok(()) => broker.apply_policies(stored_topic, PolicyChange::Own, done),
                Err(error) => done.complete(Err(TopicError::Ledger(error))),
            });
            opened.store_policies(&policies, on_stored);
        });
        applied.await.map_err(Error::of_topic(topic))
    }
}

/// Adapts `done` to an operation on the topic `name`, which its error then names.
fn of_topic(name: &str, done: Done<(), Error>) -> Done<(), TopicError> {
    let name = name.to_owned();
    Done::new(move |result: Result<(), _>| done.complete(result.map_err(Error::of_topic(&name))))
}
