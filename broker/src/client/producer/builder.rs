//! Configures and connects a producer.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use super::Producer;
use super::settings::{ProducerConfig, ProducerSettings};
use crate::broker::Broker;
use crate::error::{Error, TopicError};

impl Broker {
    /// Returns a builder for a producer of `topic`. Await it to connect, which creates the topic if
    /// necessary.
    ///
    /// Messages are retained only for the subscriptions that exist when they are sent, unless the topic
    /// has a [retention](crate::TopicPolicies::retention()).
    pub fn producer(&self, topic: &str) -> ProducerBuilder {
        let config = ProducerConfig { is_built: true, ..ProducerConfig::new(ProducerSettings::default()) };
        ProducerBuilder { broker: self.clone(), topic: topic.to_owned(), config }
    }
}

/// Configures a [`Producer`]. Awaiting the builder connects the producer.
///
/// While a [`HoldProducers`](crate::BacklogQuotaPolicy::HoldProducers) quota is exceeded, connecting and
/// sending wait, without a time limit, until enough of the backlog is consumed.
///
/// # Errors
/// Connecting fails if a name is invalid, the topic is terminated or rejects new producers, the broker is
/// closed, or the store fails.
///
/// # Cancel safety
/// Dropping the future abandons the producer. The topic may still be created.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct ProducerBuilder {
    broker: Broker,
    topic: String,
    config: ProducerConfig,
}

impl ProducerBuilder {
    /// Sets the [name](ProducerSettings::name) by which the topic deduplicates the producer's messages.
    ///
    /// A connected producer with the same name is closed. By default, a new name is generated.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.settings.name = Some(name.into());
        self
    }

    /// Sets the number of messages in flight at which sends wait. 0 is treated as 1. Defaults to 10,000.
    pub fn max_pending(mut self, messages: usize) -> Self {
        self.config.settings.max_pending = messages;
        self
    }

    /// Sets the number of bytes in flight at which sends wait. 0 is treated as 1. Defaults to 32 MiB.
    ///
    /// All producers of a broker also share 1/16 of its [memory budget](crate::BrokerBuilder::memory_budget), and at
    /// most 128 MiB. At that limit, each can still have 16 KiB or one message in flight.
    pub fn max_pending_bytes(mut self, bytes: usize) -> Self {
        self.config.max_pending_bytes = bytes;
        self
    }

    /// Sets how long the producer retries while it cannot store its messages. Defaults to 30
    /// seconds.
    ///
    /// It then stops permanently, so that no message is stored after a gap. Create a new producer to
    /// continue.
    pub fn retry_timeout(mut self, timeout: Duration) -> Self {
        self.config.settings.patience = timeout;
        self
    }
}

impl IntoFuture for ProducerBuilder {
    type Output = Result<Producer, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if self.broker.senders().is_closed() {
                return Err(Error::of_topic(&self.topic)(TopicError::Shut));
            }
            let producer = Producer::with_config(&self.broker, &self.topic, self.config);
            producer.last_sequence().await.map_err(Error::of_topic(&self.topic))?;
            Ok(producer)
        })
    }
}
