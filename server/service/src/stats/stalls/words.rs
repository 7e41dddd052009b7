//! The code and the message of each cause of a stall.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{BacklogQuotaPolicy, Position, StallCause};

use super::text::{also, bytes, clip, count, entries, limits, quoted, time};
use super::{Keys, Stall};
use crate::util::number;

/// The last second that RFC 3339 can express. A producer can set any delivery time.
const MAX_SECONDS: u64 = 253_402_300_799;

/// What a message says about the subscription or remote that it concerns.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) backlog: u64,
    pub(super) is_shared: bool,
    pub(super) keys: &'a Keys,
}

impl Subject<'_> {
    pub(super) const NONE: Self = Self { backlog: 0, is_shared: false, keys: &Keys::new() };

    /// Describes an `unacked` count, which is in messages for a shared subscription and otherwise in entries.
    fn unacked(self, unacked: u64) -> String {
        if self.is_shared {
            count(unacked, "unacknowledged message", "unacknowledged messages")
        } else {
            count(unacked, "unacknowledged entry", "unacknowledged entries")
        }
    }

    /// Names the key of the entry at `position`, or else only its hash.
    fn key(self, position: Position, hash: u16) -> String {
        match self.keys.get(&position) {
            Some(key) => format!("key {} (hash {hash})", quoted(key)),
            None => format!("key hash {hash}"),
        }
    }
}

/// Returns the code and the message of `cause`, or `None` for a cause that only a remote can have.
pub(super) fn describe(cause: &StallCause, subject: Subject<'_>) -> Option<Stall> {
    of_consumers(cause, subject)
        .or_else(|| of_keys(cause, subject))
        .or_else(|| of_entries(cause, subject))
        .or_else(|| of_producers(cause))
}

/// Describes the causes that concern consumers and their acknowledgements.
fn of_consumers(cause: &StallCause, subject: Subject<'_>) -> Option<Stall> {
    let backlog = entries(subject.backlog);

    Some(match cause {
        StallCause::NoConsumer => {
            let message = format!("No consumer is connected, and the backlog is {backlog}.");
            Stall { code: "noConsumer", message }
        }
        StallCause::FailoverDelay { delay, .. } => {
            let message = format!(
                "The active consumer has changed, and delivery waits for {} (the setting \
                 activeConsumerFailoverDelayTimeMillis).",
                time(*delay)
            );
            Stall { code: "failoverDelay", message }
        }
        StallCause::NoPermits { consumer, unacked, idle, others, .. } => {
            let consumer = quoted(consumer);
            let unacked = subject.unacked(*unacked);
            let idle = time(*idle);
            let message = format!(
                "Consumer {consumer} has no permits and {unacked}, and the backlog is {backlog}. It has received \
                 and acknowledged nothing for {idle}: check that its application still takes messages.{}",
                also(*others, "consumer")
            );
            Stall { code: "noPermits", message }
        }
        StallCause::ConsumerNotWritable { consumer, idle, others, .. } => {
            let consumer = quoted(consumer);
            let idle = time(*idle);
            let others = also(*others, "consumer");
            let message = format!(
                "The connection of consumer {consumer} has not taken the messages that were sent {idle} ago or \
                 earlier. Check its process and its network.{others}"
            );
            Stall { code: "consumerNotReading", message }
        }
        StallCause::ConsumerUnackedLimit { consumer, unacked, limit, others, .. } => {
            let consumer = quoted(consumer);
            let unacked = subject.unacked(*unacked);
            let others = also(*others, "consumer");
            let message = format!(
                "Consumer {consumer} has {unacked}, and reached the limit of {} in the policy \
                 maxUnackedMessagesPerConsumer. Delivery to it resumes at {} or fewer.{others}",
                number(*limit),
                number(limit / 2)
            );
            Stall { code: "consumerUnackedLimit", message }
        }
        StallCause::SubscriptionUnackedLimit { unacked, limit, .. } => {
            let message = format!(
                "The subscription has {}, and reached the limit of {} in the policy \
                 maxUnackedMessagesPerSubscription. Delivery resumes below {}.",
                subject.unacked(*unacked),
                number(*limit),
                number(limit.div_ceil(2))
            );
            Stall { code: "subscriptionUnackedLimit", message }
        }
        StallCause::BrokerUnackedLimit { unacked, limit, .. } => {
            let message = format!(
                "The broker reached the limit of {} in the setting maxUnackedMessagesPerBroker, and this \
                 subscription has {}. Delivery resumes when enough of them are acknowledged.",
                number(*limit),
                subject.unacked(*unacked)
            );
            Stall { code: "brokerUnackedLimit", message }
        }
        StallCause::Unacknowledged { consumer, unacked, first, idle, others, .. } => {
            let consumer = quoted(consumer);
            let unacked = subject.unacked(*unacked);
            let idle = time(*idle);
            let message = format!(
                "Consumer {consumer} has {unacked}, and has acknowledged nothing for {idle}. The backlog starts \
                 at message {first}.{}",
                also(*others, "consumer")
            );
            Stall { code: "unacknowledged", message }
        }
        _ => return None,
    })
}

/// Describes the causes that are specific to `Key_Shared` subscriptions.
fn of_keys(cause: &StallCause, subject: Subject<'_>) -> Option<Stall> {
    Some(match cause {
        StallCause::KeyDraining { hash, position, owner, holder, held, others, .. } => {
            let key = subject.key(*position, *hash);
            let owner = quoted(owner);
            let holder = quoted(holder);
            let message = format!(
                "Message {position} with {key} is blocked by consumer {holder}, which has not acknowledged message \
                 {held} with the same hash. The key has moved to consumer {owner}, which must wait for that.{}",
                also(*others, "key")
            );
            Stall { code: "keyBlocked", message }
        }
        StallCause::KeyWithoutConsumer { hash, position, entries: waiting, .. } => {
            let key = subject.key(*position, *hash);
            let waiting = entries(*waiting as u64);
            let message = format!(
                "Message {position} has {key}, which is in no consumer's hash range. Connect consumers for the \
                 missing ranges to deliver {waiting}."
            );
            Stall { code: "keyWithoutConsumer", message }
        }
        StallCause::KeyConsumerFull { hash, position, consumer, entries: waiting, others, .. } => {
            let key = subject.key(*position, *hash);
            let consumer = quoted(consumer);
            let waiting = entries(*waiting as u64);
            let message = format!(
                "Message {position} with {key} belongs to consumer {consumer}, which cannot take more messages and \
                 has {waiting} queued.{}",
                also(*others, "consumer")
            );
            Stall { code: "keyConsumerFull", message }
        }
        StallCause::KeyQueueFull { entries: waiting, .. } => {
            let message = format!(
                "The queue for keys that cannot be delivered is full, with {}. No later message is read, so all \
                 other keys wait too.",
                entries(*waiting)
            );
            Stall { code: "keyQueueFull", message }
        }
        _ => return None,
    })
}

/// Describes the causes that keep entries from all consumers.
fn of_entries(cause: &StallCause, subject: Subject<'_>) -> Option<Stall> {
    Some(match cause {
        StallCause::Delayed { entries, next_due_ms, pauses_reading, .. } => {
            let due = UNIX_EPOCH + Duration::from_secs((next_due_ms / 1_000).min(MAX_SECONDS));
            let delayed = count(*entries, "entry is", "entries are");
            let due = humantime::format_rfc3339_seconds(due);
            let pause =
                if *pauses_reading { " There are so many that no later message is read." } else { "" };

            let message = format!("{delayed} delayed, and the next is due at {due}.{pause}");
            Stall { code: "delayed", message }
        }
        StallCause::DispatchRate { rate, is_topic_wide, .. } => {
            let period =
                if rate.period == Duration::from_secs(1) { "second".to_owned() } else { time(rate.period) };
            let relative = if rate.is_relative { " above the publish rate" } else { "" };
            let policy = if *is_topic_wide {
                "dispatchRate, which all subscriptions of the topic share"
            } else {
                "subscriptionDispatchRate"
            };
            let limits = limits(rate.messages, rate.bytes);
            let backlog = entries(subject.backlog);

            let message = format!(
                "Delivery is limited to {limits} per {period}{relative} by the policy {policy}. The backlog is \
                 {backlog}."
            );
            Stall { code: "dispatchRate", message }
        }
        StallCause::OpenTransaction { id, first, .. } => {
            let message = format!(
                "Transaction (0,{id}) is open, and holds back all messages from {first} on until it commits, aborts \
                 or times out."
            );
            Stall { code: "openTransaction", message }
        }
        StallCause::PendingAcks { id, others, .. } => {
            let message = format!(
                "Transaction (0,{id}) is open and has acknowledged messages. They stay in the backlog, and are not \
                 redelivered, until it commits, aborts or times out.{}",
                also(*others, "transaction")
            );
            Stall { code: "pendingAcks", message }
        }
        StallCause::ReadFailed { error, .. } => {
            let message = format!("Reading from storage has failed, and is retried: {}.", clip(error));
            Stall { code: "readFailed", message }
        }
        StallCause::SlowRead { elapsed, .. } => {
            let message = format!("A read from storage has not completed after {}.", time(*elapsed));
            Stall { code: "slowRead", message }
        }
        _ => return None,
    })
}

/// Describes the causes that pause, block or refuse producers.
fn of_producers(cause: &StallCause) -> Option<Stall> {
    Some(match cause {
        StallCause::Terminated => {
            let message = "The topic is terminated, and refuses all producers.".to_owned();
            Stall { code: "terminated", message }
        }
        StallCause::BacklogQuota { quota, subscription, bytes: backlog, .. } => {
            let effect = if quota.then == BacklogQuotaPolicy::HoldProducers { "held" } else { "refused" };
            let subscription = quoted(subscription);
            let backlog = bytes(*backlog);
            let quota = bytes(quota.bytes);

            let message = format!(
                "Subscription {subscription} has a backlog of {backlog}, above the {quota} of the policy \
                 backlogQuota. Producers are {effect} until it is consumed or skipped."
            );
            Stall { code: "backlogQuota", message }
        }
        StallCause::BacklogAgeQuota { quota, subscription, .. } => {
            let effect = if quota.then == BacklogQuotaPolicy::HoldProducers { "held" } else { "refused" };
            let subscription = quoted(subscription);
            let age = time(quota.age());

            let message = format!(
                "Subscription {subscription} has messages older than the {age} of the policy backlogQuota, type \
                 message_age. Producers are {effect} until those are consumed or skipped."
            );
            Stall { code: "backlogAgeQuota", message }
        }
        StallCause::PublishRate { rate, is_broker_wide, .. } => {
            let source = if *is_broker_wide {
                "the settings brokerPublisherThrottlingMaxMessageRate and brokerPublisherThrottlingMaxByteRate, \
                 which all topics share"
            } else {
                "the policy publishRate"
            };
            let limits = limits(rate.messages, rate.bytes);
            let message = format!("Producers are limited to {limits} per second by {source}.");
            Stall { code: "publishRate", message }
        }
        StallCause::PublishBufferFull { limit, .. } => {
            let message = format!(
                "Producers are paused, because the messages that all topics are storing reached the {} of the \
                 setting maxMessagePublishBufferSizeInMB.",
                bytes(*limit)
            );
            Stall { code: "publishBufferFull", message }
        }
        StallCause::WaitingForExclusive { producer, holder, others, .. } => {
            let producer = match producer {
                Some(name) => format!("Producer {}", quoted(name)),
                None => "A producer".to_owned(),
            };
            let holder = quoted(holder);
            let others = also(*others, "producer");

            let message = format!(
                "{producer} waits for exclusive access while producer {holder} is connected.{others}"
            );
            Stall { code: "waitingForExclusive", message }
        }
        StallCause::WriteFailed { error, .. } => {
            let message = format!(
                "The last write to storage failed, which disconnected the producers: {}.",
                clip(error)
            );
            Stall { code: "writeFailed", message }
        }
        StallCause::SlowWrite { pending, elapsed, .. } => {
            let elapsed = time(*elapsed);
            let pending = entries(*pending);
            let message = format!("Storage has confirmed no write for {elapsed}, with {pending} in flight.");
            Stall { code: "slowWrite", message }
        }
        _ => return None,
    })
}
