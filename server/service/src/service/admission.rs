//! Admits producers, consumers and subscriptions according to the policies of their topic.
//!
//! Only a topic's owner has its clients, so the counts are local. A client takes its [`Seat`] first, so a
//! refused one creates no subscription and no schema.

mod rate;
mod seats;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use folio_broker::Topic;
use folio_sync::Mutex;
use folio_wire::protocol::command::{self, ErrorCode};
use tokio::sync::OwnedMutexGuard;

use self::rate::Windows;
pub use self::seats::Seat;
use self::seats::{Callback, Occupant, Seats};
use super::{Service, dead_letters};
use crate::catalog::Kind;
use crate::names::TopicName;
use crate::policy::Policy;
use crate::policy::table::admission::{
    ENCRYPTION_REQUIRED, MAX_CONSUMERS, MAX_PRODUCERS, MAX_SUBSCRIPTION_CONSUMERS, MAX_SUBSCRIPTIONS,
    SUBSCRIBE_RATE, SUBSCRIPTION_TYPE_NAMES, SUBSCRIPTION_TYPES,
};
use crate::refusal::Refusal;

pub(super) fn limit_reached(subject: impl Display, max: u32, items: &str) -> Refusal {
    Refusal::limit(format!("{subject} has reached its limit of {max} {items}"))
}

/// Pulsar reports this with the code for metadata errors.
pub fn unencrypted(name: &TopicName) -> Refusal {
    Refusal::new(ErrorCode::Metadata, format!("the messages of {name} must be encrypted"))
        .with_phrase("Encryption is required")
}

/// The state that the policies are checked against.
#[derive(Default)]
pub(crate) struct Admission {
    /// Named like their producer. The callback closes one that does not encrypt.
    producers: Seats,
    /// Named like their subscription. The callback checks that the client still responds.
    consumers: Seats,
    subscribes: Mutex<Windows>,
    /// The locks of the topics that are gaining a subscription under a limit.
    subscribing: Mutex<BTreeMap<TopicName, Weak<tokio::sync::Mutex<()>>>>,
}

impl Service {
    /// Returns the value of `policy` for `name`, unless it is 0, which means no limit.
    fn limit(&self, policy: &Policy<u32>, name: &TopicName) -> Option<u32> {
        self.policies.get(policy, name).filter(|max| *max > 0)
    }

    pub fn requires_encryption(&self, name: &TopicName) -> bool {
        self.policies.get(&ENCRYPTION_REQUIRED, name) == Some(true)
    }

    /// Counts a producer of `name`. Calls `close` if it does not encrypt, and that becomes required.
    pub fn seat_producer(
        &self,
        name: &TopicName,
        request: &command::Producer,
        close: impl Fn() + Send + Sync + 'static,
    ) -> Result<Seat, Refusal> {
        if !name.is_persistent {
            self.topics.check_non_persistent_room()?;
        }

        let (max, own) = (self.limit(&MAX_PRODUCERS, name), request.producer_name());
        let callback = (!request.encrypted()).then(|| Arc::new(close) as Callback);
        let is_waiting = request.access_mode() == command::AccessMode::WaitForExclusive;
        let occupant = Occupant { name: own.to_owned(), callback, is_waiting };
        let seat = self.admission.producers.take(name, occupant, |others| {
            let count = || others.values().filter(|other| !other.is_waiting).count();
            let Some(max) = max.filter(|max| count() >= *max as usize) else { return Ok(()) };
            // The broker either refuses such a producer, or closes another for it.
            let takes_over = request.access_mode() == command::AccessMode::ExclusiveWithFencing
                || !own.is_empty() && others.values().any(|other| other.name == own);
            let refusal = || {
                Refusal::new(ErrorCode::ProducerBusy, limit_reached(name, max, "producers").message)
                    .with_phrase(format_args!("Topic '{name}' reached max producers limit"))
            };
            if takes_over { Ok(()) } else { Err(refusal()) }
        })?;
        // After the seat is taken, so that `close_unencrypted_producers` sees any later change.
        if !request.encrypted() && self.requires_encryption(name) {
            return Err(unencrypted(name));
        }
        Ok(seat)
    }

    /// Closes the producers that do not encrypt whenever their namespace requires it. Never completes.
    pub(super) async fn close_unencrypted_producers(&self) {
        let mut changes = self.catalog.changes_where(|key, _, _| key.kind() == Kind::Namespace);
        while changes.changed().await.is_ok() {
            for topics in self.admission.producers.topics().chunk_by(|a, b| a.namespace == b.namespace) {
                if self.requires_encryption(&topics[0]) {
                    for name in topics {
                        self.admission.producers.notify(name, |_| true);
                    }
                }
            }
        }
    }

    /// Counts a consumer of `name`. Calls `probe` if another one is refused, so that a dead client is noticed.
    pub fn seat_consumer(
        &self,
        name: &TopicName,
        (request, address): (&command::Subscribe, IpAddr),
        probe: impl Fn() + Send + Sync + 'static,
    ) -> Result<Seat, Refusal> {
        if name.is_persistent {
            self.check_subscription_type(name, request.subscription_type())?;
            self.check_subscribe_rate(name, request, address)?;
        }
        let (own, seats) = (&request.subscription, &self.admission.consumers);
        let (of_topic, of_subscription) =
            (self.limit(&MAX_CONSUMERS, name), self.limit(&MAX_SUBSCRIPTION_CONSUMERS, name));
        let (occupant, mut is_topic_full) =
            (Occupant { name: own.clone(), callback: Some(Arc::new(probe)), is_waiting: false }, false);
        let taken = seats.take(name, occupant, |others| {
            if let Some(max) = of_topic.filter(|max| others.len() >= *max as usize) {
                is_topic_full = true;
                return Err(limit_reached(name, max, "consumers"));
            }
            let count = || others.values().filter(|other| other.name == *own).count();
            of_subscription.filter(|max| count() >= *max as usize).map_or(Ok(()), |max| {
                Err(limit_reached(format_args!("the subscription {own:?} of {name}"), max, "consumers"))
            })
        });
        taken.map_err(|refusal| {
            seats.notify(name, |other| is_topic_full || other.name == *own);
            let subject = if is_topic_full { "Topic" } else { "Subscription" };
            Refusal::new(ErrorCode::ConsumerBusy, refusal.message)
                .with_phrase(format_args!("{subject} reached max consumers limit"))
        })
    }

    fn check_subscription_type(
        &self,
        name: &TopicName,
        kind: command::SubscriptionType,
    ) -> Result<(), Refusal> {
        let Some(enabled) = self.policies.get(&SUBSCRIPTION_TYPES, name).filter(|all| !all.contains(&kind))
        else {
            return Ok(());
        };
        let names = SUBSCRIPTION_TYPE_NAMES.iter().filter(|(_, kind)| enabled.contains(kind));
        let names = names.map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        let refused =
            SUBSCRIPTION_TYPE_NAMES.iter().find(|(_, other)| *other == kind).map_or("this", |(name, _)| name);
        Err(Refusal::permanent(format!("{name} allows only these subscription types: {names}"))
            .with_phrase(format_args!("Topic doesn't support {refused} sub type")))
    }

    fn check_subscribe_rate(
        &self,
        name: &TopicName,
        request: &command::Subscribe,
        address: IpAddr,
    ) -> Result<(), Refusal> {
        let rate = self.policies.get(&SUBSCRIBE_RATE, name).unwrap_or_default();
        let (Ok(max @ 1..), Ok(seconds @ 1..)) = (rate.requests.try_into(), rate.seconds.try_into()) else {
            return Ok(());
        };
        let consumer = (name.stored(), address, request.consumer_name(), request.consumer_id);
        if self.admission.subscribes.lock().try_count(consumer, max, seconds, Instant::now()) {
            return Ok(());
        }
        Err(Refusal::permanent(format!(
            "a consumer may subscribe to {name} at most {max} times in {seconds} seconds"
        ))
        .with_phrase("Subscribe limited by subscribe rate limit per consumer"))
    }

    /// Fails if a client may not create the durable `subscription` of the persistent topic `name`.
    pub fn check_subscription_creation(
        &self,
        (name, topic): (&TopicName, &Topic),
        subscription: &str,
    ) -> Result<(), Refusal> {
        if self.creates_subscriptions(name)
            || topic.ledger().cursors().iter().any(|cursor| cursor.name == subscription)
        {
            return Ok(());
        }
        let message = format!(
            "{name} has no subscription {subscription:?}, and automatic creation of subscriptions is disabled"
        );
        Err(Refusal::new(ErrorCode::SubscriptionNotFound, message).with_phrase("Subscription does not exist"))
    }

    /// Fails if `subscription` is new, and the topic has as many as it may have.
    ///
    /// The caller must hold the result until it has created the subscription.
    pub async fn reserve_subscription(
        &self,
        (name, topic): (&TopicName, &Topic),
        subscription: &str,
    ) -> Result<Option<OwnedMutexGuard<()>>, Refusal> {
        let Some(max) = self.limit(&MAX_SUBSCRIPTIONS, name).filter(|_| name.is_persistent) else {
            return Ok(None);
        };
        let lock = {
            let mut locks = self.admission.subscribing.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(name.clone(), Arc::downgrade(&lock));
            lock
        };
        let guard = self.acquire(lock.lock_owned()).await?;
        let mut names = self.transient.names(topic);
        names.extend(topic.subscriptions().into_iter().map(|info| info.name));

        // The placeholder must not keep out the subscription that takes its dead letters over.
        names.retain(|name| name != dead_letters::PLACEHOLDER);
        if names.len() >= max as usize && !names.iter().any(|name| name == subscription) {
            return Err(limit_reached(name, max, "subscriptions")
                .with_phrase("Exceed the maximum number of subscriptions of the topic"));
        }
        Ok(Some(guard))
    }
}
