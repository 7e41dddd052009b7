//! The code and the message of each cause of a stall.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{BacklogQuotaPolicy, Position, StallCause};

use super::{Keys, Stall};
use crate::util::number;

/// The maximum numbers of characters that a message quotes of a name or key, and of an error.
pub(super) const MAX_NAME_CHARS: usize = 64;
const MAX_ERROR_CHARS: usize = 300;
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

/// Returns at most `max` characters of `text`, without control characters.
fn shorten(text: &str, max: usize) -> String {
    let mut characters =
        text.chars().map(|character| if character.is_control() { '\u{fffd}' } else { character });
    let mut short: String = characters.by_ref().take(max).collect();
    short.extend(characters.next().map(|_| '…'));
    short
}

pub(super) fn quoted(name: &str) -> String {
    if name.is_empty() { "(unnamed)".to_owned() } else { format!("\"{}\"", shorten(name, MAX_NAME_CHARS)) }
}

pub(super) fn clip(error: &impl Display) -> String {
    shorten(error.to_string().trim_end_matches('.'), MAX_ERROR_CHARS)
}

pub(super) fn count(value: u64, one: &str, many: &str) -> String {
    format!("{} {}", number(value), if value == 1 { one } else { many })
}

pub(super) fn entries(value: u64) -> String {
    count(value, "entry", "entries")
}

fn bytes(value: u64) -> String {
    count(value, "byte", "bytes")
}

/// Returns `duration` in whole seconds, such as `1m 5s`.
pub(super) fn time(duration: Duration) -> String {
    humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string()
}

/// Describes the limits of a rate, of which 0 is none.
pub(super) fn limits(messages: u64, max_bytes: u64) -> String {
    let limits = [(messages, count(messages, "message", "messages")), (max_bytes, bytes(max_bytes))];
    limits.into_iter().filter(|(limit, _)| *limit > 0).map(|(_, text)| text).collect::<Vec<_>>().join(" and ")
}

/// Returns the sentence about the `others` of a cause, with a leading space, or nothing if there are none.
fn also(others: usize, noun: &str) -> String {
    match others {
        0 => String::new(),
        1 => format!(" The same applies to 1 other {noun}."),
        _ => format!(" The same applies to {} other {noun}s.", number(others as u64)),
    }
}

/// Returns the words for `cause`, or `None` if it needs those of a remote.
pub(super) fn describe(cause: &StallCause, subject: Subject<'_>) -> Option<Stall> {
    let (code, message) = of_consumers(cause, subject)
        .or_else(|| of_keys(cause, subject))
        .or_else(|| of_entries(cause, subject))
        .or_else(|| of_producers(cause))?;
    Some(Stall { code, message })
}

type Words = Option<(&'static str, String)>;

fn of_consumers(cause: &StallCause, subject: Subject<'_>) -> Words {
    let backlog = entries(subject.backlog);
    Some(match cause {
        StallCause::NoConsumer => {
            ("noConsumer", format!("No consumer is connected, and the backlog is {backlog}."))
        }
        StallCause::FailoverDelay { delay, .. } => {
            let message = format!(
                "The active consumer has changed, and delivery waits for {} (the setting \
                 activeConsumerFailoverDelayTimeMillis).",
                time(*delay)
            );
            ("failoverDelay", message)
        }
        StallCause::NoPermits { consumer, unacked, idle, others, .. } => {
            let (consumer, unacked, idle) = (quoted(consumer), subject.unacked(*unacked), time(*idle));
            let message = format!(
                "Consumer {consumer} has no permits and {unacked}, and the backlog is {backlog}. It has received \
                 and acknowledged nothing for {idle}: check that its application still takes messages.{}",
                also(*others, "consumer")
            );
            ("noPermits", message)
        }
        StallCause::ConsumerNotWritable { consumer, idle, others, .. } => {
            let (consumer, idle, others) = (quoted(consumer), time(*idle), also(*others, "consumer"));
            let message = format!(
                "The connection of consumer {consumer} has not taken the messages that were sent {idle} ago or \
                 earlier. Check its process and its network.{others}"
            );
            ("consumerNotReading", message)
        }
        StallCause::ConsumerUnackedLimit { consumer, unacked, limit, others, .. } => {
            let (consumer, unacked, others) =
                (quoted(consumer), subject.unacked(*unacked), also(*others, "consumer"));
            let message = format!(
                "Consumer {consumer} has {unacked}, and reached the limit of {} in the policy \
                 maxUnackedMessagesPerConsumer. Delivery to it resumes at {} or fewer.{others}",
                number(*limit),
                number(limit / 2)
            );
            ("consumerUnackedLimit", message)
        }
        StallCause::SubscriptionUnackedLimit { unacked, limit, .. } => {
            let message = format!(
                "The subscription has {}, and reached the limit of {} in the policy \
                 maxUnackedMessagesPerSubscription. Delivery resumes below {}.",
                subject.unacked(*unacked),
                number(*limit),
                number(limit.div_ceil(2))
            );
            ("subscriptionUnackedLimit", message)
        }
        StallCause::BrokerUnackedLimit { unacked, limit, .. } => {
            let message = format!(
                "The broker reached the limit of {} in the setting maxUnackedMessagesPerBroker, and this \
                 subscription has {}. Delivery resumes when enough of them are acknowledged.",
                number(*limit),
                subject.unacked(*unacked)
            );
            ("brokerUnackedLimit", message)
        }
        StallCause::Unacknowledged { consumer, unacked, first, idle, others, .. } => {
            let (consumer, unacked, idle) = (quoted(consumer), subject.unacked(*unacked), time(*idle));
            let message = format!(
                "Consumer {consumer} has {unacked}, and has acknowledged nothing for {idle}. The backlog starts \
                 at message {first}.{}",
                also(*others, "consumer")
            );
            ("unacknowledged", message)
        }
        _ => return None,
    })
}

fn of_keys(cause: &StallCause, subject: Subject<'_>) -> Words {
    Some(match cause {
        StallCause::KeyDraining { hash, position, owner, holder, held, others, .. } => {
            let (key, owner, holder) = (subject.key(*position, *hash), quoted(owner), quoted(holder));
            let message = format!(
                "Message {position} with {key} is blocked by consumer {holder}, which has not acknowledged message \
                 {held} with the same hash. The key has moved to consumer {owner}, which must wait for that.{}",
                also(*others, "key")
            );
            ("keyBlocked", message)
        }
        StallCause::KeyWithoutConsumer { hash, position, entries: waiting, .. } => {
            let (key, waiting) = (subject.key(*position, *hash), entries(*waiting as u64));
            let message = format!(
                "Message {position} has {key}, which is in no consumer's hash range. Connect consumers for the \
                 missing ranges to deliver {waiting}."
            );
            ("keyWithoutConsumer", message)
        }
        StallCause::KeyConsumerFull { hash, position, consumer, entries: waiting, others, .. } => {
            let (key, consumer, waiting) =
                (subject.key(*position, *hash), quoted(consumer), entries(*waiting as u64));
            let message = format!(
                "Message {position} with {key} belongs to consumer {consumer}, which cannot take more messages and \
                 has {waiting} queued.{}",
                also(*others, "consumer")
            );
            ("keyConsumerFull", message)
        }
        StallCause::KeyQueueFull { entries: waiting, .. } => {
            let message = format!(
                "The queue for keys that cannot be delivered is full, with {}. No later message is read, so all \
                 other keys wait too.",
                entries(*waiting)
            );
            ("keyQueueFull", message)
        }
        _ => return None,
    })
}

fn of_entries(cause: &StallCause, subject: Subject<'_>) -> Words {
    Some(match cause {
        StallCause::Delayed { entries, next_due_ms, pauses_reading, .. } => {
            let due = UNIX_EPOCH + Duration::from_secs((next_due_ms / 1_000).min(MAX_SECONDS));
            let (delayed, due) =
                (count(*entries, "entry is", "entries are"), humantime::format_rfc3339_seconds(due));
            let pause =
                if *pauses_reading { " There are so many that no later message is read." } else { "" };
            ("delayed", format!("{delayed} delayed, and the next is due at {due}.{pause}"))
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
            let (limits, backlog) = (limits(rate.messages, rate.bytes), entries(subject.backlog));
            let message = format!(
                "Delivery is limited to {limits} per {period}{relative} by the policy {policy}. The backlog is \
                 {backlog}."
            );
            ("dispatchRate", message)
        }
        StallCause::OpenTransaction { id, first, .. } => {
            let message = format!(
                "Transaction (0,{id}) is open, and holds back all messages from {first} on until it commits, aborts \
                 or times out."
            );
            ("openTransaction", message)
        }
        StallCause::PendingAcks { id, others, .. } => {
            let message = format!(
                "Transaction (0,{id}) is open and has acknowledged messages. They stay in the backlog, and are not \
                 redelivered, until it commits, aborts or times out.{}",
                also(*others, "transaction")
            );
            ("pendingAcks", message)
        }
        StallCause::ReadFailed { error, .. } => {
            ("readFailed", format!("Reading from storage has failed, and is retried: {}.", clip(error)))
        }
        StallCause::SlowRead { elapsed, .. } => {
            ("slowRead", format!("A read from storage has not completed after {}.", time(*elapsed)))
        }
        _ => return None,
    })
}

fn of_producers(cause: &StallCause) -> Words {
    Some(match cause {
        StallCause::Terminated => {
            ("terminated", "The topic is terminated, and refuses all producers.".to_owned())
        }
        StallCause::BacklogQuota { quota, subscription, bytes: backlog, .. } => {
            let effect = if quota.then == BacklogQuotaPolicy::HoldProducers { "held" } else { "refused" };
            let (subscription, backlog, quota) = (quoted(subscription), bytes(*backlog), bytes(quota.bytes));
            let message = format!(
                "Subscription {subscription} has a backlog of {backlog}, above the {quota} of the policy \
                 backlogQuota. Producers are {effect} until it is consumed or skipped."
            );
            ("backlogQuota", message)
        }
        StallCause::PublishRate { rate, is_broker_wide, .. } => {
            let source = if *is_broker_wide {
                "the settings brokerPublisherThrottlingMaxMessageRate and brokerPublisherThrottlingMaxByteRate, \
                 which all topics share"
            } else {
                "the policy publishRate"
            };
            let limits = limits(rate.messages, rate.bytes);
            ("publishRate", format!("Producers are limited to {limits} per second by {source}."))
        }
        StallCause::PublishBufferFull { limit, .. } => {
            let message = format!(
                "Producers are paused, because the messages that all topics are storing reached the {} of the \
                 setting maxMessagePublishBufferSizeInMB.",
                bytes(*limit)
            );
            ("publishBufferFull", message)
        }
        StallCause::WaitingForExclusive { producer, holder, others, .. } => {
            let producer = producer
                .as_ref()
                .map_or("A producer".to_owned(), |name| format!("Producer {}", quoted(name)));
            let (holder, others) = (quoted(holder), also(*others, "producer"));
            let message = format!(
                "{producer} waits for exclusive access while producer {holder} is connected.{others}"
            );
            ("waitingForExclusive", message)
        }
        StallCause::WriteFailed { error, .. } => {
            let message = format!(
                "The last write to storage failed, which disconnected the producers: {}.",
                clip(error)
            );
            ("writeFailed", message)
        }
        StallCause::SlowWrite { pending, elapsed, .. } => {
            let (elapsed, pending) = (time(*elapsed), entries(*pending));
            ("slowWrite", format!("Storage has confirmed no write for {elapsed}, with {pending} in flight."))
        }
        _ => return None,
    })
}
