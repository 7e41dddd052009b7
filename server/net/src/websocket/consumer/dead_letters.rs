//! Moves the messages that were redelivered too often to the dead-letter topic.
//!
//! A message is acknowledged only after its dead letter has been stored, so a failure cannot lose it.

use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Consumer;
use super::ids::Receipt;
use super::message::Message;
use crate::websocket::closure::Closure;
use crate::websocket::publisher::Publisher;
use crate::websocket::{Caller, Draft, ProducerOptions, Routing};

/// The publisher of dead letters. It takes a connection of its own, so it is opened only when it is needed.
pub(super) enum DeadLetters {
    Unused,
    Opening(BoxFuture<'static, Result<Publisher<Receipt>, Refusal>>),
    Open(Box<Publisher<Receipt>>),
}

impl DeadLetters {
    /// Starts to open the publisher if it is unused. Returns `true` if it can accept a message now.
    pub(super) fn prepare(&mut self, caller: &Arc<Caller>, topic: &TopicName, subscription: &str) -> bool {
        match self {
            Self::Unused => {
                let options = ProducerOptions {
                    dead_letters_of: Some(subscription.to_owned()),
                    ..ProducerOptions::new(Routing::RoundRobin)
                };
                *self = Self::Opening(Publisher::new(Arc::clone(caller), topic.clone(), options).boxed());
                false
            }
            Self::Opening(_) => false,
            Self::Open(publisher) => publisher.has_capacity(),
        }
    }
}

impl Consumer {
    /// Returns `true` if `message` has exceeded the redelivery limit, and is small enough to be published again.
    pub(super) fn should_dead_letter(&self, source: usize, message: &Message) -> bool {
        let Some(policy) = &self.options.dead_letter_policy else { return false };
        if message.redelivery_count <= policy.max_redeliveries {
            return false;
        }

        let max_bytes = self.client.caller.service().limits.max_message_bytes;
        if message.draft.fits_dead_letter(max_bytes) {
            return true;
        }

        // The message may return any number of times, so only its first excess delivery is logged.
        if message.redelivery_count - 1 == policy.max_redeliveries {
            tracing::warn!(
                topic = %self.client.topic(source),
                position = %message.id.position(),
                "a dead letter exceeds `maxMessageSize` and cannot be split; delivering it again"
            );
        }
        false
    }

    /// Publishes a dead letter. [`DeadLetters::prepare`] must have returned `true`.
    pub(super) fn send_dead_letter(&mut self, mut draft: Draft, receipt: Receipt) {
        debug_assert!(matches!(self.dead_letters, DeadLetters::Open(_)));
        let DeadLetters::Open(publisher) = &mut self.dead_letters else { return };

        // Another copy of its batch may arrive before the dead letter is stored, and must not publish it again.
        self.batches.note_ack(&receipt);

        let id = receipt.id;
        let batch_suffix = id.batch_index.map_or(String::new(), |index| format!(":{index}"));
        let origin_id = format!("{}:{}:{}{batch_suffix}", id.ledger, id.entry, id.partition.unwrap_or(-1));
        let origin = [
            ("REAL_TOPIC", self.client.topic(receipt.source).to_string()),
            ("REAL_SUBSCRIPTION", self.options.request.subscription.clone()),
            ("ORIGIN_MESSAGE_ID", origin_id),
        ];

        // A message that is already a dead letter still names its first origin.
        for (name, value) in origin {
            draft.properties.entry(name.to_owned()).or_insert(value);
        }
        publisher.send(draft, receipt, 0);
    }

    /// Acknowledges the dead letters that have been stored. Returns `true` if anything has changed.
    pub(super) fn poll_dead_letters(&mut self, context: &mut Context<'_>) -> Result<bool, Closure> {
        let failed = |refusal: Refusal| {
            Refusal::new(refusal.code, format!("cannot publish a dead letter: {}", refusal.message))
        };

        let publisher = match &mut self.dead_letters {
            DeadLetters::Unused => return Ok(false),
            DeadLetters::Opening(opening) => {
                let Poll::Ready(opened) = opening.poll_unpin(context) else { return Ok(false) };
                // A completed future must not be polled again, even if the next line returns an error.
                self.dead_letters = DeadLetters::Unused;
                self.dead_letters = DeadLetters::Open(Box::new(opened.map_err(failed)?));
                return Ok(true);
            }
            DeadLetters::Open(publisher) => publisher,
        };
        publisher.poll(context)?;

        let outcomes: Vec<_> = std::iter::from_fn(|| publisher.take_outcome()).collect();
        let has_changed = !outcomes.is_empty();
        for (receipt, outcome) in outcomes {
            outcome.map_err(failed)?;
            self.acknowledge(&receipt);
        }
        Ok(has_changed)
    }
}
