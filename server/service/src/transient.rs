//! Named subscriptions that end with their last consumer.
//!
//! Readers and non-durable consumers use them, and so do all consumers of non-persistent topics.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use folio_broker::ledger::Properties;
use folio_broker::{Position, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, Topic};
use folio_sync::Mutex;

use crate::refusal::Refusal;

/// The stored name of a topic, and the name of one of its subscriptions.
type Key = (String, String);
type Registry = Mutex<BTreeMap<Key, Weak<Transient>>>;

/// What a reader's request says about it, by which it is recognized on another connection.
#[derive(Clone)]
pub struct Reader {
    pub address: IpAddr,
    pub consumer_id: u64,
    pub name: String,
    pub start: Option<Position>,
}

impl Reader {
    /// Returns `true` if this can be `earlier` after a seek whose target the client does not repeat.
    ///
    /// The Java client then asks for the earliest message, and the others repeat their previous start.
    fn continues(&self, earlier: &Self) -> bool {
        (self.address, self.consumer_id, &self.name) == (earlier.address, earlier.consumer_id, &earlier.name)
            && !self.name.is_empty()
            && (self.start == earlier.start || self.start == Some(Position::EARLIEST))
    }
}

/// A consumer that asks for a transient subscription.
pub struct Visitor<'a> {
    /// The subscription that a seek has removed the same consumer of the same connection from.
    pub left: Option<Arc<Transient>>,
    pub reader: Option<&'a Reader>,
}

enum Occupancy {
    Occupied,
    /// A seek has closed the consumers, and none has joined since. The reader may use another connection.
    Vacant(Option<Reader>),
}

/// A subscription that ends when its last `Arc` is dropped.
pub struct Transient {
    pub subscription: Subscription,
    kind: SubscriptionType,
    topic: Topic,
    /// The name of the durable cursor to delete at the end, if it has one.
    cursor: Option<String>,
    occupancy: Mutex<Occupancy>,
    key: Key,
    registry: Arc<Registry>,
}

impl Drop for Transient {
    fn drop(&mut self) {
        let mut registry = self.registry.lock();
        if registry.get(&self.key).is_some_and(|entry| entry.strong_count() == 0) {
            registry.remove(&self.key);
        }
        drop(registry);
        if let Some(cursor) = &self.cursor {
            self.topic.force_unsubscribe(cursor).on_complete(drop);
        }
    }
}

impl Transient {
    /// Ends the subscription now, and closes its consumers. Those that reconnect create a new one.
    pub fn close(&self) {
        let mut registry = self.registry.lock();
        if registry.get(&self.key).is_some_and(|entry| std::ptr::eq(entry.as_ptr(), self)) {
            registry.remove(&self.key);
        }
        drop(registry);
        match &self.cursor {
            Some(cursor) => self.topic.force_unsubscribe(cursor).on_complete(drop),
            None => self.subscription.close_non_durable(),
        }
    }

    /// Records that a seek has closed the consumers. `reader` is recognized if it returns on any connection.
    pub fn vacate(&self, reader: Option<Reader>) {
        *self.occupancy.lock() = Occupancy::Vacant(reader);
    }

    /// Records that a consumer has joined. Returns `true` if it is the first since a seek.
    pub fn occupy(&self) -> bool {
        let previous = std::mem::replace(&mut *self.occupancy.lock(), Occupancy::Occupied);
        matches!(previous, Occupancy::Vacant(_))
    }

    /// Returns `true` if the subscription is waiting for its only consumer, and `visitor` is another one.
    fn awaits_other_than(&self, visitor: &Visitor<'_>) -> bool {
        let Occupancy::Vacant(awaited) = &*self.occupancy.lock() else { return false };
        let is_awaited = visitor.left.as_deref().is_some_and(|left| std::ptr::eq(left, self))
            || visitor
                .reader
                .zip(awaited.as_ref())
                .is_some_and(|(reader, awaited)| reader.continues(awaited));
        matches!(self.kind, SubscriptionType::Exclusive) && !is_awaited
    }

    /// Returns `true` if the subscription belongs to this instance of its topic, and not to an unloaded one.
    fn belongs_to(&self, topic: &Topic) -> bool {
        std::ptr::eq(self.topic.ledger(), topic.ledger())
    }
}

#[derive(Default)]
pub struct TransientSubscriptions(Arc<Registry>);

impl TransientSubscriptions {
    pub fn contains(&self, topic: &Topic, name: &str) -> bool {
        self.0.lock().contains_key(&(topic.name().to_owned(), name.to_owned()))
    }

    pub(crate) fn get(&self, topic: &Topic, name: &str) -> Option<Arc<Transient>> {
        let found = self.0.lock().get(&(topic.name().to_owned(), name.to_owned())).and_then(Weak::upgrade);
        found.filter(|found| found.belongs_to(topic))
    }

    /// Returns the sorted names of the subscriptions of `topic`.
    pub(crate) fn names(&self, topic: &Topic) -> Vec<String> {
        let registry = self.0.lock();
        let keys = registry.range((topic.name().to_owned(), String::new())..).map(|(key, _)| key);
        keys.take_while(|(stored, _)| stored == topic.name()).map(|(_, name)| name.clone()).collect()
    }

    /// Returns the subscription `name`, and creates it at `start` with `properties` if it does not exist.
    ///
    /// A new reader replaces a subscription whose reader has not returned from a seek.
    ///
    /// With a `cursor` name, a new subscription is backed by a durable cursor, so the backlog quota applies.
    /// Without one, it retains no messages.
    pub async fn subscribe(
        &self,
        topic: &Topic,
        name: &str,
        (options, start, properties): (SubscriptionOptions, Position, &Properties),
        cursor: Option<String>,
        visitor: Visitor<'_>,
    ) -> Result<Arc<Transient>, Refusal> {
        let options = SubscriptionOptions { is_durable: cursor.is_some(), ..options };
        let stored = cursor.as_deref().unwrap_or(name);
        let subscription = topic.subscribe_with_properties(stored, options, start, properties).await?;
        subscription.allow_trimming();
        let (key, occupancy) = ((topic.name().to_owned(), name.to_owned()), Mutex::new(Occupancy::Occupied));
        let (kind, registry) = (options.kind, Arc::clone(&self.0));
        let created = Arc::new(Transient {
            subscription,
            kind,
            topic: topic.clone(),
            cursor,
            occupancy,
            key,
            registry,
        });
        // Both references must outlive the lock, because dropping the last one takes it.
        let mut registry = self.0.lock();
        let existing = registry.get(&created.key).and_then(Weak::upgrade);
        let is_usable =
            |existing: &&Arc<Transient>| existing.belongs_to(topic) && !existing.awaits_other_than(&visitor);
        let chosen = existing.as_ref().filter(is_usable).unwrap_or(&created);
        registry.insert(chosen.key.clone(), Arc::downgrade(chosen));
        drop(registry);
        if chosen.kind.is_compatible_with(&kind) {
            Ok(Arc::clone(chosen))
        } else {
            Err(SubscribeError::OtherKind.into())
        }
    }
}
