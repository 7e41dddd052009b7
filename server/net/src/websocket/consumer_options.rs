//! The options of a consumer or reader, and the query parameters that set them.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use folio_service::names::TopicName;
use folio_wire::message;
use folio_wire::protocol::command::{self, InitialPosition, SubscriptionType};

use super::Query;
use super::encoding::MessageId;

const MAX_QUEUE_SIZE: u32 = 1_000;
const MIN_ACK_TIMEOUT_MS: u32 = 1_000;

/// What to do with an encrypted message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnEncrypted {
    Fail,
    Discard,
    Consume,
}

/// What allows the next message to be delivered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pacing {
    /// Fewer than `queue_size` messages are unacknowledged.
    Acks,
    /// The client has sent a permit.
    Pull,
    /// Fewer than `queue_size` messages lack a reply. Only readers are paced this way.
    Replies,
}

/// Selects the persistent topics of one namespace by their names.
#[derive(Clone)]
pub(super) struct TopicPattern {
    pub(super) namespace: String,
    /// Matches a topic's full name, including its domain and namespace.
    pub(super) regex: String,
}

impl TopicPattern {
    fn parse(text: &str) -> Result<Self, String> {
        let name = TopicName::parse(text).map_err(|error| format!("`topicsPattern`: {}", error.message))?;
        if !name.is_persistent {
            return Err("`topicsPattern` can only match persistent topics".to_owned());
        }
        Ok(Self { namespace: name.namespace.clone(), regex: name.to_string() })
    }
}

/// Moves a message to `topic` once it has been redelivered more than `max_redeliveries` times.
pub(super) struct DeadLetterPolicy {
    pub(super) max_redeliveries: u32,
    pub(super) topic: TopicName,
}

impl DeadLetterPolicy {
    fn parse(query: &Query, topics: &[TopicName], subscription: &str) -> Result<Option<Self>, String> {
        let name = query.text("deadLetterTopic");
        let max_redeliveries = match query.number("maxRedeliverCount")? {
            None if name.is_none() => return Ok(None),
            None | Some(0) => return Err("`maxRedeliverCount` must be greater than 0".to_owned()),
            Some(count) => count,
        };

        let name = match (name, topics.first()) {
            (Some(name), _) => name.to_owned(),
            (None, Some(topic)) => format!("{topic}-{subscription}-DLQ"),
            (None, None) => return Err("a pattern needs a `deadLetterTopic`".to_owned()),
        };
        let topic =
            TopicName::parse(&name).map_err(|error| format!("`deadLetterTopic`: {}", error.message))?;
        Ok(Some(Self { max_redeliveries, topic }))
    }
}

pub struct ConsumerOptions {
    /// Empty if there is a pattern.
    pub(super) topics: Vec<TopicName>,
    pub(super) pattern: Option<TopicPattern>,
    /// The fields that the requests for all partitions share.
    pub(super) request: command::Subscribe,
    pub(super) pacing: Pacing,
    pub(super) queue_size: u32,
    pub(super) on_encrypted: OnEncrypted,
    pub(super) ack_timeout: Option<Duration>,
    pub(super) nack_delay: Duration,
    /// The time without a further chunk after which an incomplete message counts as abandoned.
    pub(super) chunk_timeout: Option<Duration>,
    pub(super) dead_letter_policy: Option<DeadLetterPolicy>,
    /// The message after which a reader starts.
    pub(super) start_after: Option<MessageId>,
}

impl ConsumerOptions {
    /// Parses the parameters that consumers and readers share. The other options get a reader's values.
    fn new(query: &Query, topics: Vec<TopicName>, request: command::Subscribe) -> Result<Self, String> {
        let actions = [
            ("FAIL", OnEncrypted::Fail),
            ("DISCARD", OnEncrypted::Discard),
            ("CONSUME", OnEncrypted::Consume),
        ];

        Ok(Self {
            topics,
            pattern: None,
            request,
            pacing: Pacing::Replies,
            queue_size: query.number("receiverQueueSize")?.unwrap_or(MAX_QUEUE_SIZE).clamp(1, MAX_QUEUE_SIZE),
            on_encrypted: query.choice("cryptoFailureAction", &actions)?,
            ack_timeout: None,
            nack_delay: Duration::ZERO,
            chunk_timeout: None,
            dead_letter_policy: None,
            start_after: None,
        })
    }

    /// Parses the options of a consumer of `topics`, or of `topicsPattern` if there are none.
    pub fn of_consumer(query: &Query, topics: Vec<TopicName>, subscription: String) -> Result<Self, String> {
        let kinds = [
            ("Exclusive", SubscriptionType::Exclusive),
            ("Shared", SubscriptionType::Shared),
            ("Failover", SubscriptionType::Failover),
            ("Key_Shared", SubscriptionType::KeyShared),
        ];
        let kind = query.choice("subscriptionType", &kinds)?;
        let positions = [("Latest", InitialPosition::Latest), ("Earliest", InitialPosition::Earliest)];
        let priority = query.number::<u32>("priorityLevel")?;
        let dead_letter_policy = DeadLetterPolicy::parse(query, &topics, &subscription)?;

        let ack_timeout = query.timeout("ackTimeoutMillis", 0)?;
        if ack_timeout.is_some_and(|time| time.as_millis() < MIN_ACK_TIMEOUT_MS.into()) {
            return Err(format!("`ackTimeoutMillis` must be 0 or at least {MIN_ACK_TIMEOUT_MS}"));
        }

        let pattern = match query.text("topicsPattern") {
            Some(text) if topics.is_empty() => Some(TopicPattern::parse(text)?),
            _ => None,
        };

        let request = message!(command::Subscribe {
            subscription,
            // Subscribing again must not recreate a matching topic that was deleted.
            force_topic_creation: Some(pattern.is_none()),
            subscription_type: kind.into(),
            key_shared: (kind == SubscriptionType::KeyShared).then(command::KeySharedPolicy::default),
            consumer_name: Some(consumer_name(query, "consumerName")),
            priority_level: priority.map(|level| level.try_into().unwrap_or(i32::MAX)),
            durable: Some(query.choice("subscriptionMode", &[("Durable", true), ("NonDurable", false)])?),
            initial_position: Some(query.choice("subscriptionInitialPosition", &positions)?.into()),
        });

        Ok(Self {
            pacing: if query.flag("pullMode")? { Pacing::Pull } else { Pacing::Acks },
            pattern,
            ack_timeout,
            nack_delay: query.millis("negativeAckRedeliveryDelay", 60_000)?,
            chunk_timeout: query.timeout("expireTimeOfIncompleteChunkedMessageMillis", 60_000)?,
            dead_letter_policy,
            ..Self::new(query, topics, request)?
        })
    }

    /// Parses the options of a reader, whose subscription gets the name `subscription`.
    pub fn of_reader(query: &Query, topic: TopicName, subscription: String) -> Result<Self, String> {
        let (position, start_after) = parse_start(query.text("messageId").unwrap_or_default().trim())?;

        let named_partition = start_after.and_then(|id| u32::try_from(id.partition?).ok());
        if let Some(named) = named_partition
            && let Some((_, index)) = topic.parent()
            && named != index
        {
            return Err(format!(
                "`messageId` is of partition {named}, but the reader is of partition {index}"
            ));
        }

        let request = message!(command::Subscribe {
            subscription,
            consumer_name: Some(consumer_name(query, "readerName")),
            durable: Some(false),
            initial_position: Some(position.into()),
        });
        Ok(Self { start_after, ..Self::new(query, vec![topic], request)? })
    }

    pub(super) fn is_reader(&self) -> bool {
        self.pacing == Pacing::Replies
    }

    /// Returns `true` if one consumer at a time receives a partition's messages, in order.
    pub(super) fn is_ordered(&self) -> bool {
        matches!(self.request.subscription_type(), SubscriptionType::Exclusive | SubscriptionType::Failover)
    }
}

/// Returns the name in `parameter`, or else a random name, because names decide which keys each consumer gets.
fn consumer_name(query: &Query, parameter: &str) -> String {
    match query.non_empty(parameter) {
        Some(name) => name.to_owned(),
        None => format!("{:08x}", RandomState::new().hash_one(()) >> 32),
    }
}

/// Parses a reader's `messageId` into its initial position, and the message to start after, if it names one.
fn parse_start(text: &str) -> Result<(InitialPosition, Option<MessageId>), String> {
    if text.is_empty() || text.eq_ignore_ascii_case("latest") {
        return Ok((InitialPosition::Latest, None));
    }
    if text.eq_ignore_ascii_case("earliest") {
        return Ok((InitialPosition::Earliest, None));
    }

    let id = MessageId::parse(text).or_else(|| MessageId::parse_printed(text));
    let id = id.ok_or("`messageId` must be `earliest`, `latest` or a message ID")?;

    // Pulsar's clients also represent the two ends of a topic as message IDs.
    Ok(match id.ledger {
        i64::MAX => (InitialPosition::Latest, None),
        ..0 => (InitialPosition::Earliest, None),
        _ => (InitialPosition::Earliest, Some(id)),
    })
}
