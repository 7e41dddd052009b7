//! Publishes the messages of one request to the REST producer.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use futures_util::future::BoxFuture;

use super::publisher::Publisher;
use super::{Caller, Draft, Outcome, ProducerOptions};

/// The producers of one request.
pub struct RestProducer {
    publisher: Publisher<()>,
}

impl RestProducer {
    /// Opens the producer of one partition, which registers a new schema by the rules for any producer.
    pub fn open(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> BoxFuture<'static, Result<Self, Refusal>> {
        Box::pin(async move {
            let mut publisher = Publisher::new(caller, topic, options).await?;
            publisher.open(1).await?;
            Ok(Self { publisher })
        })
    }

    /// Returns the version that the broker has reported for the schema in the options.
    pub fn schema_version(&self) -> &[u8] {
        self.publisher.schema_version()
    }

    /// Publishes `drafts`, closes the producers, and returns the outcome of each message in order.
    pub fn publish(mut self, drafts: Vec<Draft>) -> BoxFuture<'static, Vec<Outcome>> {
        Box::pin(async move {
            let count = drafts.len();
            let mut unsent = drafts.into_iter();
            let mut outcomes = Vec::with_capacity(count);

            let published = poll_fn(|context| self.poll_publish(context, &mut unsent, &mut outcomes)).await;
            if let Err(refusal) = published {
                outcomes.resize(count, Err(refusal));
            }

            self.publisher.close().await;
            outcomes
        })
    }

    /// Sends messages as capacity allows, and collects their outcomes. An error applies to all remaining messages.
    fn poll_publish(
        &mut self,
        context: &mut Context<'_>,
        unsent: &mut std::vec::IntoIter<Draft>,
        outcomes: &mut Vec<Outcome>,
    ) -> Poll<Result<(), Refusal>> {
        let publisher = &mut self.publisher;
        loop {
            while publisher.has_capacity()
                && let Some(draft) = unsent.next()
            {
                publisher.send(draft, (), 0);
            }

            // The receipts that have arrived before a failure are still reported.
            let polled = publisher.poll(context);
            let earlier_outcomes = outcomes.len();
            while let Some(((), outcome)) = publisher.take_outcome() {
                outcomes.push(outcome);
            }
            polled.map_err(|closure| Refusal::temporary(closure.reason))?;

            if publisher.is_empty() && unsent.len() == 0 {
                return Poll::Ready(Ok(()));
            }

            // Messages that have timed out in flight hold the capacity for as long as the broker is stuck.
            if publisher.is_empty() && !publisher.has_capacity() {
                let reason = "the message was not sent, because earlier ones have timed out";
                return Poll::Ready(Err(Refusal::temporary(reason)));
            }

            if outcomes.len() == earlier_outcomes {
                return Poll::Pending;
            }
        }
    }
}
