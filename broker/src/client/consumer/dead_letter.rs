//! Moves messages that were redelivered too often to a dead-letter topic.
//!
//! Such a message is diverted when it arrives. It keeps its permit and its share of the queue's bytes until
//! it is stored in the dead-letter topic and acknowledged. If it cannot be stored, the application gets it.

use std::collections::VecDeque;
use std::time::Duration;

use folio_ledger::detach;

use super::message::Received;
use super::queue::ConsumerInner;
use super::settings::DeadLetterPolicy;
use crate::client::producer::{Draft, Extras};
use crate::client::{Outgoing, Producer, ProducerSettings, SendError};
use crate::error::{CloseReason, Error};
use crate::options::{SubscriptionOptions, SubscriptionType};
use crate::util::StdArc;

/// How long storing dead letters may keep failing before the application gets them instead.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Allows for the framing of the added properties, and for a longer producer name.
const METADATA_SLACK_BYTES: usize = 128;

/// The dead letters of a consumer that are not stored yet.
#[derive(Default)]
pub(super) struct DeadLetters {
    waiting: Vec<Received>,
    /// Number of diverted messages that hold a permit, including those being forwarded.
    count: u64,
    /// Incremented when the queue is cleared, which releases the permits of all diverted messages.
    generation: u64,
    is_forwarding: bool,
}

impl DeadLetters {
    /// Takes the dead letters out of `messages`. Returns `true` if the caller must start forwarding.
    pub(super) fn divert(&mut self, messages: &mut VecDeque<Received>, policy: &DeadLetterPolicy) -> bool {
        let is_dead = |message: &Received| message.redeliveries > policy.max_redeliveries;
        let (dead, live): (VecDeque<_>, _) = std::mem::take(messages).into_iter().partition(is_dead);
        *messages = live;
        self.count += dead.len() as u64;
        self.waiting.extend(dead);
        !self.waiting.is_empty() && !std::mem::replace(&mut self.is_forwarding, true)
    }

    /// Forgets all diverted messages, which will be redelivered. Returns their number.
    pub(super) fn clear(&mut self) -> u64 {
        self.waiting.clear();
        self.generation += 1;
        std::mem::take(&mut self.count)
    }

    /// Returns the next messages to forward and their generation, or ends forwarding if there are none.
    fn take(&mut self) -> Option<(Vec<Received>, u64)> {
        self.is_forwarding = !self.waiting.is_empty();
        self.is_forwarding.then(|| (std::mem::take(&mut self.waiting), self.generation))
    }
}

impl ConsumerInner {
    /// Forwards the waiting dead letters in the background, until there are no more.
    pub(super) fn forward_dead_letters(this: &StdArc<Self>) {
        let this = StdArc::clone(this);
        detach(async move {
            let Some(policy) = &this.config.dead_letter else { return };
            let topic = policy.topic_name(&this.topic, &this.subscription);
            let next = || this.queue.lock().dead_letters.take();
            while let Some((messages, generation)) = next() {
                let results = match this.connect_to_dead_letters(&topic).await {
                    Ok((producer, max_bytes)) => {
                        this.send_dead_letters(&producer, max_bytes, &messages).await
                    }
                    Err(error) => vec![Err(error); messages.len()],
                };
                if let Some(Err(error)) = results.iter().find(|result| result.is_err()) {
                    let (topic, subscription) = (&this.topic, &this.subscription);
                    tracing::warn!(topic, subscription, %error, "failed to store a dead letter; delivering it");
                }
                for (message, result) in messages.iter().zip(results) {
                    this.finish_dead_letter(message, result.is_ok(), generation);
                }
            }
        });
    }

    /// Creates a producer, after making sure that the topic has a subscription that retains its messages.
    ///
    /// Also returns the topic's limit on the message size.
    async fn connect_to_dead_letters(&self, topic: &str) -> Result<(Producer, usize), Error> {
        let opened = self.broker.topic(topic).await.map_err(Error::of_topic(topic))?;
        if opened.subscriptions().is_empty() {
            let options = SubscriptionOptions::new(SubscriptionType::Shared);
            let created = opened.subscribe(&self.subscription, options).await;
            created.map_err(Error::of_subscription(topic, &self.subscription))?;
        }
        // Waiting for a quota would stall the consumer, because the dead letters hold its permits.
        if opened.0.publisher.is_blocked_by_quota() {
            return Err(Error::of_topic(topic)(SendError::Closed(CloseReason::Quota)));
        }
        let settings = ProducerSettings { patience: RETRY_TIMEOUT, ..ProducerSettings::default() };
        Ok((Producer::new(&self.broker, topic, settings), opened.options().max_message_bytes))
    }

    async fn send_dead_letters(
        &self,
        producer: &Producer,
        max_bytes: usize,
        messages: &[Received],
    ) -> Vec<Result<(), Error>> {
        let mut receipts = Vec::new();
        for message in messages {
            receipts.push(producer.draft(self.dead_letter_of(message, max_bytes)).enqueue().await);
        }
        let mut results = Vec::new();
        for receipt in receipts {
            results.push(match receipt {
                Ok(receipt) => receipt.await.map(drop),
                Err(error) => Err(error),
            });
        }
        results
    }

    fn dead_letter_of(&self, message: &Received, max_bytes: usize) -> Draft {
        // Pulsar's clients use the same property names.
        let origin = [
            ("REAL_TOPIC", &*self.topic),
            ("REAL_SUBSCRIPTION", &self.subscription),
            ("ORIGIN_MESSAGE_ID", &message.position.to_string()),
        ];
        // A message that is close to the size limit is copied without them.
        let added_bytes: usize = origin.iter().map(|(name, value)| name.len() + value.len()).sum();
        let fits = message.bytes() + added_bytes + METADATA_SLACK_BYTES <= max_bytes;
        let added = origin.into_iter().filter(|_| fits);
        let own = message.properties().filter(|(name, _)| origin.iter().all(|(other, _)| name != other));
        let extras = Extras {
            properties: own.chain(added).map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            event_time_ms: message.event_time_ms(),
            original: message.part.is_none().then(|| message.source.encoded.clone()),
            ..Extras::default()
        };
        let message = Outgoing { key: message.key.clone(), ..Outgoing::new(message.payload.clone()) };
        let mut draft = Draft::from(message);
        draft.extras = Some(Box::new(extras));
        draft
    }

    /// Acknowledges a dead letter that `is_stored`, and otherwise queues it for the application.
    fn finish_dead_letter(&self, message: &Received, is_stored: bool, generation: u64) {
        if is_stored {
            // If this fails, the message is redelivered, and may become a dead letter again.
            let _acknowledged = self.acknowledge(message);
        }
        let mut refill = None;
        self.update_and_wake(|queue| {
            if queue.dead_letters.generation != generation {
                return;
            }
            queue.dead_letters.count -= 1;
            if is_stored {
                refill = queue.release(message.bytes(), &self.config);
            } else {
                queue.messages.push_back(message.clone());
            }
        });
        if let Some(refill) = refill {
            refill.apply();
        }
    }
}
