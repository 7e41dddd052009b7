//! Configures and subscribes a consumer or a reader.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use folio_ledger::{MAX_CURSOR_NAME_BYTES, MAX_NAME_BYTES, Position};
use folio_sync::Arc;

use super::Consumer;
use super::settings::{ConsumerConfig, ConsumerSettings, DeadLetterPolicy, StartAt};
use crate::broker::Broker;
use crate::consumer::{Filter, Filtered, Message};
use crate::dispatch::ReaderEnd;
use crate::error::{Cause, Error, ErrorKind};
use crate::options::{KeyShared, SubscriptionOptions, SubscriptionType};
use crate::util::time::to_unix_millis;

impl Broker {
    /// Returns a builder for a consumer of the durable `subscription` of `topic`.
    ///
    /// Await it to subscribe, which creates the topic and the subscription if necessary. By default, the
    /// subscription is exclusive, and starts at the oldest retained message.
    pub fn consumer(&self, topic: &str, subscription: &str) -> ConsumerBuilder {
        let settings = ConsumerSettings::new(SubscriptionType::Exclusive);
        ConsumerBuilder {
            broker: self.clone(),
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            config: ConsumerConfig { is_built: true, ..ConsumerConfig::new(settings) },
            stops_at_end: false,
        }
    }

    /// Returns a builder for a reader: a consumer with no stored subscription that needs no acknowledgements.
    ///
    /// A reader receives each message once, in order, from its [start position](ConsumerBuilder::start_at),
    /// by default the oldest retained message. To read messages that the topic's subscriptions have
    /// acknowledged, give the topic a [retention](crate::TopicPolicies::retention()).
    ///
    /// ```
    /// # use folio_broker::{Broker, Error, TopicPolicies, wait};
    /// # wait(async {
    /// # let broker = Broker::in_memory()?;
    /// broker.set_policies("events", TopicPolicies::new().retain_all()).await?;
    /// let producer = broker.producer("events").await?;
    /// for event in ["created", "paid"] {
    ///     producer.message(event).send().await?;
    /// }
    ///
    /// let saved = broker.reader("events").await?.receive().await?.position.to_string();
    /// let reader = broker.reader("events").start_after(saved.parse()?).await?;
    /// assert_eq!(reader.receive().await?.payload, "paid");
    /// assert_eq!(reader.backlog().await?, 0);
    /// # Ok::<(), Error>(()) }).unwrap();
    /// ```
    pub fn reader(&self, topic: &str) -> ConsumerBuilder {
        let mut builder = self.consumer(topic, "");
        (builder.config.is_reader, builder.config.settings.subscription.is_durable) = (true, false);
        builder
    }
}

/// Configures a [`Consumer`] or a reader. Awaiting the builder subscribes it.
///
/// The `start_` methods apply to a reader, and to a subscription that does not exist yet. To move an existing
/// one, use [`Consumer::seek`].
///
/// # Errors
/// Subscribing fails with [`InUse`](ErrorKind::InUse) if the subscription is exclusive and has a consumer, or
/// has consumers of another type. It also fails if a name or setting is invalid, the broker is closed, or the
/// store fails.
///
/// # Cancel safety
/// Dropping the future abandons the consumer. The topic and the subscription may still be created.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct ConsumerBuilder {
    broker: Broker,
    topic: String,
    subscription: String,
    config: ConsumerConfig,
    stops_at_end: bool,
}

impl ConsumerBuilder {
    /// Makes the subscription [`Exclusive`](SubscriptionType::Exclusive): it has one consumer. This is the
    /// default.
    pub fn exclusive(self) -> Self {
        self.subscription_type(SubscriptionType::Exclusive)
    }

    /// Makes the subscription [`Failover`](SubscriptionType::Failover): one consumer is active, and the
    /// others stand by.
    pub fn failover(self) -> Self {
        self.subscription_type(SubscriptionType::Failover)
    }

    /// Makes the subscription [`Shared`](SubscriptionType::Shared): messages are distributed round-robin.
    pub fn shared(self) -> Self {
        self.subscription_type(SubscriptionType::Shared)
    }

    /// Makes the subscription [`KeyShared`](SubscriptionType::KeyShared): messages are distributed by key.
    pub fn key_shared(self) -> Self {
        self.subscription_type(SubscriptionType::KeyShared(KeyShared::default()))
    }

    /// Receives only the last value of each key from the [compacted](crate::Topic::compact) part of the topic, and
    /// then all later messages. The subscription must be exclusive or failover.
    ///
    /// A consumer that resumes also receives the empty messages that have deleted keys in the meantime. Compressed
    /// batches are split into their messages.
    pub fn compacted(mut self) -> Self {
        self.config.is_compacted = true;
        self
    }

    fn subscription_type(self, kind: SubscriptionType) -> Self {
        self.configure(|options| options.kind = kind)
    }

    /// Sets a function that decides which entries are delivered. Requires a Shared or `Key_Shared` subscription.
    ///
    /// The [filter](crate::Subscription::with_filter) applies to the whole subscription, so give each of its consumers
    /// the same one. It sees an entry as it is stored, and accepts or drops a batch as a whole. [`wire`](crate::wire)
    /// parses the entry's metadata.
    ///
    /// ```
    /// # use folio_broker::{Broker, Error, Filtered, wait};
    /// # wait(async {
    /// # let broker = Broker::in_memory()?;
    /// let region = String::from("eu");
    /// let consumer = broker.consumer("orders", "billing").shared().filter(move |entry| {
    ///     match folio_broker::wire::Entry::parse(&entry.payload) {
    ///         Ok(entry) if entry.metadata.partition_key != Some(region.as_bytes()) => Filtered::Drop,
    ///         _ => Filtered::Accept,
    ///     }
    /// });
    /// let consumer = consumer.await?;
    /// # Ok::<(), Error>(()) }).unwrap();
    /// ```
    pub fn filter(mut self, filter: impl Fn(&Message) -> Filtered + Send + Sync + 'static) -> Self {
        self.config.filter = Some(Filter::new(filter));
        self
    }

    /// Changes the subscription's other options, such as its limits.
    pub fn configure(mut self, change: impl FnOnce(&mut SubscriptionOptions)) -> Self {
        change(&mut self.config.settings.subscription);
        self
    }

    /// Sets the consumer's name, which appears in statistics and logs.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.settings.consumer.name = name.into();
        self
    }

    /// Sets the consumer's [priority](crate::ConsumerOptions::priority). Lower values come first.
    pub fn priority(mut self, priority: i32) -> Self {
        self.config.settings.consumer.priority = priority;
        self
    }

    /// Starts at the next message to be published.
    pub fn start_at_latest(self) -> Self {
        self.start_at(Position::LATEST)
    }

    /// Starts at the oldest retained entry at or after `position`.
    pub fn start_at(mut self, position: Position) -> Self {
        self.config.start = Some(StartAt::Position(position));
        self
    }

    /// Starts after the entry at `position`, and so after all messages of a batch.
    pub fn start_after(self, position: Position) -> Self {
        self.start_at(position.next())
    }

    /// Starts at the oldest retained message that was published at or after `time`, or else at the next one.
    #[expect(clippy::disallowed_types, reason = "the caller supplies the time; no clock is read")]
    pub fn start_at_time(mut self, time: std::time::SystemTime) -> Self {
        self.config.start = Some(StartAt::Time(to_unix_millis(time)));
        self
    }

    /// Makes a [reader](Broker::reader) stop at the end that its topic has when the builder is awaited.
    ///
    /// Its stream then ends, and receives fail with [`ReachedEnd`](super::ReceiveError::ReachedEnd). A seek resumes
    /// it, up to the same end. If the broker is closed before the end, the stream yields that as an error.
    ///
    /// The end includes every message whose send, or whose transaction's commit, has completed. The reader waits
    /// for an open transaction only if such a message follows one of the transaction's. A
    /// [compacted](Self::compacted) reader reads all of a snapshot that it has begun, so that it misses no key. If
    /// the topic is compacted while it reads, it can therefore receive later values too.
    ///
    /// ```
    /// # use folio_broker::{Broker, Error, wait};
    /// # wait(async {
    /// # let broker = Broker::in_memory()?;
    /// let producer = broker.producer("events").await?;
    /// producer.message("created").send().await?;
    /// let mut reader = broker.reader("events").stop_at_end().await?;
    /// producer.message("paid").send().await?;
    ///
    /// while let Some(event) = reader.next().await {
    ///     assert_eq!(event?.payload, "created");
    /// }
    /// # Ok::<(), Error>(()) }).unwrap();
    /// ```
    pub fn stop_at_end(mut self) -> Self {
        self.stops_at_end = true;
        self
    }

    /// Sets the number of messages that the consumer prefetches. 0 is treated as 1. Defaults to 1,000.
    pub fn queue_size(mut self, messages: u32) -> Self {
        self.config.settings.queue = messages;
        self
    }

    /// Sets the number of prefetched bytes at which prefetching pauses. Defaults to 16 MiB.
    ///
    /// One delivery can exceed the limit. The queues of all consumers of a broker also share 1/8 of its [memory
    /// budget](crate::BrokerBuilder::memory_budget), and at most 128 MiB. Once half of that is in use, messages are
    /// read only for the consumers that have been asked for one, and at least one entry for each.
    pub fn queue_bytes(mut self, bytes: usize) -> Self {
        self.config.max_queue_bytes = bytes;
        self
    }

    /// Redelivers a message that is not acknowledged within `timeout` of being received. Must be greater than
    /// 0. By default, there is no timeout.
    ///
    /// The effect is that of a [negative acknowledgement](Consumer::negative_acknowledge).
    pub fn ack_timeout(mut self, timeout: Duration) -> Self {
        self.config.ack_timeout = Some(timeout);
        self
    }

    /// Sets the delay before a [negatively acknowledged](Consumer::negative_acknowledge) message is
    /// redelivered. Defaults to 1 minute.
    pub fn negative_ack_delay(mut self, delay: Duration) -> Self {
        self.config.settings.retry_after = delay;
        self
    }

    /// Moves a message to the topic `{topic}-{subscription}-DLQ` instead of redelivering it more than
    /// `max_redeliveries` times. Requires a Shared or `Key_Shared` subscription.
    ///
    /// The copy keeps its key, properties and event time, and gains the properties `REAL_TOPIC`,
    /// `REAL_SUBSCRIPTION` and `ORIGIN_MESSAGE_ID`. If the dead-letter topic has no subscription, it gets one
    /// with this subscription's name, so that the copies are retained. If a copy cannot be stored, the
    /// message is redelivered to the application instead.
    ///
    /// See [`Received::redeliveries`](super::Received::redeliveries) for what counts as a redelivery.
    pub fn dead_letter(mut self, max_redeliveries: u32) -> Self {
        self.config.dead_letter = Some(DeadLetterPolicy { max_redeliveries, topic: None });
        self
    }

    /// Like [`dead_letter`](Self::dead_letter), but moves the messages to `topic`.
    pub fn dead_letter_to(mut self, topic: impl Into<String>, max_redeliveries: u32) -> Self {
        self.config.dead_letter = Some(DeadLetterPolicy { max_redeliveries, topic: Some(topic.into()) });
        self
    }

    async fn find_end(&self) -> Result<Position, Error> {
        match self.broker.existing_topic(&self.topic).await {
            Ok(topic) => topic.committed_end().await,
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Position::EARLIEST),
            Err(error) => Err(error),
        }
    }

    fn validate(&self) -> Result<(), InvalidSetting> {
        let ConsumerConfig { settings, ack_timeout, dead_letter, is_reader, .. } = &self.config;
        let options = &settings.subscription;
        let is_plain = matches!(options.kind, SubscriptionType::Exclusive) && !options.is_durable;
        if *is_reader && (!is_plain || ack_timeout.is_some() || dead_letter.is_some()) {
            return Err(InvalidSetting::Reader);
        }
        if self.stops_at_end && !is_reader {
            return Err(InvalidSetting::StopAtEnd);
        }
        if options.is_durable && !(1..=MAX_CURSOR_NAME_BYTES).contains(&self.subscription.len()) {
            return Err(InvalidSetting::Name(self.subscription.len()));
        }
        if ack_timeout.is_some_and(|timeout| timeout.is_zero()) {
            return Err(InvalidSetting::AckTimeout);
        }
        if self.config.filter.is_some() && !options.kind.is_shared() {
            return Err(InvalidSetting::FilterType);
        }
        let Some(policy) = dead_letter else { return Ok(()) };
        let topic = policy.topic_name(&self.topic, &self.subscription);
        if !options.kind.is_shared() {
            Err(InvalidSetting::DeadLetterType)
        } else if topic == self.topic {
            Err(InvalidSetting::DeadLetterLoop)
        } else if topic.is_empty() || topic.len() > MAX_NAME_BYTES {
            Err(InvalidSetting::DeadLetterName(topic.len()))
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum InvalidSetting {
    #[error("the subscription's name must be 1 to {MAX_CURSOR_NAME_BYTES} bytes long, got {0}")]
    Name(usize),
    #[error(
        "a reader cannot have a subscription type, an ack timeout or a dead-letter topic; use a consumer"
    )]
    Reader,
    #[error("only a reader can stop at the end of its topic")]
    StopAtEnd,
    #[error("`ack_timeout` must be greater than 0")]
    AckTimeout,
    #[error("a filter needs a `shared` or `key_shared` subscription")]
    FilterType,
    #[error(
        "dead letters need a `shared` or `key_shared` subscription, because others do not count redeliveries"
    )]
    DeadLetterType,
    #[error("the dead-letter topic must differ from the topic that is consumed")]
    DeadLetterLoop,
    #[error("the dead-letter topic's name must be 1 to {MAX_NAME_BYTES} bytes long, got {0}")]
    DeadLetterName(usize),
}

impl Cause for InvalidSetting {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::InvalidInput, false)
    }
}

impl IntoFuture for ConsumerBuilder {
    type Output = Result<Consumer, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            self.validate().map_err(Error::of_subscription(&self.topic, &self.subscription))?;
            if self.stops_at_end {
                self.config.end = Some(Arc::new(ReaderEnd::new(self.find_end().await?)));
            }
            let consumer = Consumer::with_config(&self.broker, &self.topic, &self.subscription, self.config);
            consumer.attached().await?;
            Ok(consumer)
        })
    }
}
