//! The query parameters of the endpoints.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use folio_service::names::TopicName;
use folio_wire::message;
use folio_wire::protocol::command::{self, InitialPosition, SubscriptionType};

use super::Routing;
use super::encoding::{CODECS, EncryptionKey, MessageId, decode_base64};

const MAX_QUEUE_SIZE: u32 = 1_000;
const MIN_ACK_TIMEOUT_MS: u32 = 1_000;

struct Parameter {
    value: String,
    /// Atomic only so that the query can be shared.
    is_read: AtomicBool,
}

/// The first value of each parameter of a query. Errors name the parameter.
pub struct Query(BTreeMap<String, Parameter>);

impl Query {
    pub fn new(pairs: Vec<(String, String)>) -> Self {
        let unread = |(name, value)| (name, Parameter { value, is_read: AtomicBool::new(false) });
        Self(pairs.into_iter().rev().map(unread).collect())
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        let parameter = self.0.get(name)?;
        parameter.is_read.store(true, Ordering::Relaxed);
        Some(&parameter.value)
    }

    /// Returns the names of the parameters that have not been read, and so have no effect.
    pub fn unread(&self) -> impl Iterator<Item = &str> {
        let unread = self.0.iter().filter(|(_, parameter)| !parameter.is_read.load(Ordering::Relaxed));
        unread.map(|(name, _)| name.as_str())
    }

    /// Returns the parameter, or a random name. The names of consumers decide which keys each gets.
    fn name(&self, parameter: &str) -> String {
        let random = || format!("{:08x}", RandomState::new().hash_one(()) >> 32);
        self.text(parameter).filter(|name| !name.is_empty()).map_or_else(random, str::to_owned)
    }

    fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let invalid = |_| format!("`{name}` must be a whole number that is not negative or too large");
        self.text(name).map(|text| text.parse().map_err(invalid)).transpose()
    }

    fn millis(&self, name: &str, default: u32) -> Result<Duration, String> {
        Ok(Duration::from_millis(self.number(name)?.unwrap_or(default).into()))
    }

    /// Returns the value of the named choice, or that of the first one.
    fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<T, String> {
        let text = self.text(name).unwrap_or(choices[0].0);
        let found = choices.iter().find(|(choice, _)| choice.eq_ignore_ascii_case(text));
        found.map(|(_, value)| *value).ok_or_else(|| {
            let names: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
            format!("`{name}` must be one of {}", names.join(", "))
        })
    }

    fn flag(&self, name: &str) -> Result<bool, String> {
        self.choice(name, &[("false", false), ("true", true)])
    }
}

#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct ProducerOptions {
    pub name: Option<String>,
    /// Whether to wait while another producer has the name.
    pub waits_for_name: bool,
    /// Whether a missing topic is created, if the policies allow that.
    pub may_create: bool,
    /// Whether a message that exceeds `maxMessageSize` is split into chunks, or else may use a frame's padding.
    pub(super) may_chunk: bool,
    pub(crate) routing: Routing,
    pub schema: Option<command::Schema>,
    pub(super) initial_sequence_id: Option<i64>,
    pub(super) uses_murmur: bool,
    pub(super) send_timeout: Option<Duration>,
    /// The keys with which the client has encrypted its messages.
    pub(super) encryption_keys: Vec<EncryptionKey>,
}

impl ProducerOptions {
    pub fn new(routing: Routing) -> Self {
        Self {
            name: None,
            waits_for_name: false,
            may_create: true,
            may_chunk: false,
            routing,
            schema: None,
            initial_sequence_id: None,
            uses_murmur: false,
            send_timeout: Some(Duration::from_secs(30)),
            encryption_keys: Vec::new(),
        }
    }

    pub fn parse(query: &Query) -> Result<Self, String> {
        // These choose how Pulsar packs entries, which consumers do not see.
        query.flag("batchingEnabled")?;
        query.choice("compressionType", &CODECS)?;
        for name in ["batchingMaxMessages", "batchingMaxPublishDelay", "maxPendingMessages"] {
            query.number::<u32>(name)?;
        }
        let routings = [
            ("SinglePartition", Routing::Single),
            ("RoundRobinPartition", Routing::RoundRobin),
            ("CustomPartition", Routing::Single),
        ];
        Ok(Self {
            name: query.text("producerName").filter(|name| !name.is_empty()).map(str::to_owned),
            initial_sequence_id: query.number("initialSequenceId")?,
            uses_murmur: query
                .choice("hashingScheme", &[("JavaStringHash", false), ("Murmur3_32Hash", true)])?,
            send_timeout: Some(query.millis("sendTimeoutMillis", 30_000)?).filter(|time| !time.is_zero()),
            encryption_keys: query
                .text("encryptionKeys")
                .map(encryption_keys)
                .transpose()?
                .unwrap_or_default(),
            ..Self::new(query.choice("messageRoutingMode", &routings)?)
        })
    }
}

fn encryption_keys(text: &str) -> Result<Vec<EncryptionKey>, String> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Key {
        key_value: String,
        metadata: Option<BTreeMap<String, String>>,
    }
    let convert = |(name, Key { key_value, metadata })| {
        let pairs = metadata.unwrap_or_default().into_iter();
        let metadata =
            pairs.map(|(key, value)| message!(command::KeyValue { key: key.into(), value: value.into() }));
        Some(EncryptionKey { name, value: decode_base64(&key_value).ok()?, metadata: metadata.collect() })
    };
    let json = decode_base64(&text.trim().replace(' ', "+")).unwrap_or_default();
    let keys = serde_json::from_slice::<BTreeMap<String, Key>>(&json).ok().filter(|keys| !keys.is_empty());
    keys.and_then(|keys| keys.into_iter().map(convert).collect()).ok_or_else(|| {
        r#"Folio does not encrypt messages, so `encryptionKeys` must be the Base64 of {"NAME": {"keyValue": ...}}"#
            .to_owned()
    })
}

/// Returns the namespace of a pattern, and the pattern with that namespace.
fn pattern(text: &str) -> Result<(String, String), String> {
    let name = TopicName::parse(text).map_err(|error| format!("`topicsPattern`: {}", error.message))?;
    if !name.is_persistent {
        return Err("`topicsPattern` can only match persistent topics".to_owned());
    }
    Ok((name.namespace.clone(), name.to_string()))
}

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
    /// Fewer than the queue size are unacknowledged.
    Acks,
    /// The client has sent a permit.
    Pull,
    /// The client of a reader has replied to all but the queue size.
    Replies,
}

pub struct ConsumerOptions {
    /// Empty if there is a pattern.
    pub(super) topics: Vec<TopicName>,
    /// A namespace, and the pattern of its topics.
    pub(super) pattern: Option<(String, String)>,
    /// The fields that the requests for all partitions share.
    pub(super) request: command::Subscribe,
    pub(super) pacing: Pacing,
    pub(super) queue_size: u32,
    pub(super) on_encrypted: OnEncrypted,
    pub(super) ack_timeout: Option<Duration>,
    pub(super) nack_delay: Duration,
    /// The time without a further chunk after which an incomplete message counts as abandoned.
    pub(super) chunk_timeout: Option<Duration>,
    /// The number of redeliveries after which a message moves to this topic.
    pub(super) dead_letters: Option<(u32, TopicName)>,
    /// The message after which a reader starts.
    pub(super) start: Option<MessageId>,
}

impl ConsumerOptions {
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
            dead_letters: None,
            start: None,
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
        let dead_letters = match (query.number("maxRedeliverCount")?, query.text("deadLetterTopic")) {
            (None, None) => None,
            (None | Some(0), _) => return Err("`maxRedeliverCount` must be greater than 0".to_owned()),
            (Some(count), name) => {
                let default = topics.first().map(|topic| format!("{topic}-{subscription}-DLQ"));
                let name =
                    name.map(str::to_owned).or(default).ok_or("a pattern needs a `deadLetterTopic`")?;
                let name = TopicName::parse(&name)
                    .map_err(|error| format!("`deadLetterTopic`: {}", error.message))?;
                Some((count, name))
            }
        };
        let ack_timeout = Some(query.millis("ackTimeoutMillis", 0)?).filter(|time| !time.is_zero());
        if ack_timeout.is_some_and(|time| time.as_millis() < MIN_ACK_TIMEOUT_MS.into()) {
            return Err(format!("`ackTimeoutMillis` must be 0 or at least {MIN_ACK_TIMEOUT_MS}"));
        }
        let pattern = query.text("topicsPattern").filter(|_| topics.is_empty()).map(pattern).transpose()?;
        let request = message!(command::Subscribe {
            subscription,
            force_topic_creation: Some(pattern.is_none()),
            subscription_type: kind.into(),
            key_shared: (kind == SubscriptionType::KeyShared).then(command::KeySharedPolicy::default),
            consumer_name: Some(query.name("consumerName")),
            priority_level: priority.map(|level| level.try_into().unwrap_or(i32::MAX)),
            durable: Some(query.choice("subscriptionMode", &[("Durable", true), ("NonDurable", false)])?),
            initial_position: Some(query.choice("subscriptionInitialPosition", &positions)?.into()),
        });
        Ok(Self {
            pacing: if query.flag("pullMode")? { Pacing::Pull } else { Pacing::Acks },
            pattern,
            ack_timeout,
            nack_delay: query.millis("negativeAckRedeliveryDelay", 60_000)?,
            chunk_timeout: Some(query.millis("expireTimeOfIncompleteChunkedMessageMillis", 60_000)?)
                .filter(|time| !time.is_zero()),
            dead_letters,
            ..Self::new(query, topics, request)?
        })
    }

    /// Parses the options of a reader, whose subscription gets the name `subscription`.
    pub fn of_reader(query: &Query, topic: TopicName, subscription: String) -> Result<Self, String> {
        let (position, start) = match query.text("messageId").map(str::trim) {
            None | Some("") => (InitialPosition::Latest, None),
            Some(text) if text.eq_ignore_ascii_case("latest") => (InitialPosition::Latest, None),
            Some(text) if text.eq_ignore_ascii_case("earliest") => (InitialPosition::Earliest, None),
            Some(text) => match MessageId::parse(text).or_else(|| MessageId::parse_printed(text)) {
                Some(id) if id.ledger == i64::MAX => (InitialPosition::Latest, None),
                Some(id) => (InitialPosition::Earliest, Some(id).filter(|id| id.ledger >= 0)),
                None => return Err("`messageId` must be `earliest`, `latest` or a message ID".to_owned()),
            },
        };
        let named_partition = start.and_then(|id| u32::try_from(id.partition?).ok());
        if let Some((named, (_, index))) = named_partition.zip(topic.parent())
            && named != index
        {
            return Err(format!(
                "`messageId` is of partition {named}, but the reader is of partition {index}"
            ));
        }

        let request = message!(command::Subscribe {
            subscription,
            consumer_name: Some(query.name("readerName")),
            durable: Some(false),
            initial_position: Some(position.into()),
        });
        Ok(Self { start, ..Self::new(query, vec![topic], request)? })
    }

    /// Returns `true` if one consumer at a time receives a partition's messages, in order.
    pub(super) fn is_ordered(&self) -> bool {
        matches!(self.request.subscription_type(), SubscriptionType::Exclusive | SubscriptionType::Failover)
    }
}
