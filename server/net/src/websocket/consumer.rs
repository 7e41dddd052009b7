//! The consumer and reader endpoints: delivers single messages at the pace that the client allows.

mod abandoned;
mod acks;
mod batches;
mod chunks;
mod pattern;
mod sources;
mod unpack;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::security::Access;
use folio_service::util::lenient;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::json;
use tokio::time::{Instant, timeout};

use self::abandoned::Probe;
use self::acks::{Key, Receipt, Unacked};
use self::batches::Batches;
use self::sources::{Received, Source};
use self::unpack::{Single, Unpacker};
use super::client::{Client, OPEN_TIMEOUT, timed_out};
use super::options::Pacing;
use super::session::{Closure, Endpoint, Outbox};
use super::{Caller, ConsumerOptions, ProducerOptions, Publisher, Routing, Timer};

/// The size of unwritten messages at which no more are delivered.
const MAX_OUTBOX_BYTES: usize = 64 << 10;
/// The size of the received entries at which the brokers are no longer read.
const MAX_INBOX_BYTES: usize = 512 << 10;
/// The number of remembered deliveries at which a consumer in pull mode must acknowledge some.
const MAX_UNACKED: usize = 50_000;
/// The number of events, and of messages, that one poll handles.
const STEPS_PER_TURN: usize = 1_024;

/// A message of the client.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    r#type: Option<String>,
    message_id: Option<String>,
    permit_messages: Option<u32>,
}

/// The producer of dead letters, which is created for the first one.
enum DeadLetters {
    Unused,
    Opening(BoxFuture<'static, Result<Publisher<Receipt>, Refusal>>),
    Open(Box<Publisher<Receipt>>),
}

pub struct Consumer {
    client: Client,
    options: ConsumerOptions,
    /// A source for each channel of `client`.
    sources: Vec<Source>,
    /// The partitioned topics, each with the number of its partitions that have a source.
    partitioned: Vec<(TopicName, u32)>,
    /// The source of each combination of a message ID's `topic` and `partition`.
    by_id: BTreeMap<(Option<u32>, Option<i32>), usize>,
    inbox: VecDeque<Received>,
    inbox_bytes: usize,
    /// The entry whose messages are being delivered.
    current: Option<Unpacker>,
    /// The number of messages that a reader or a consumer in pull mode may still get.
    credit: u64,
    unacked: BTreeMap<Key, Unacked>,
    /// The negatively acknowledged messages, each with the time of its redelivery.
    nacked: VecDeque<(Instant, Receipt)>,
    nack_timer: Timer,
    batches: Batches,
    dead_letters: DeadLetters,
    probe: Option<Probe>,
    is_unsubscribing: bool,
}

impl Consumer {
    /// Subscribes to each partition of the topics.
    pub async fn open(caller: Arc<Caller>, options: ConsumerOptions) -> Result<Self, Refusal> {
        let mut consumer = Self {
            client: Client::connect(caller, Access::Consume).await?,
            credit: if options.pacing == Pacing::Replies { options.queue_size.into() } else { 0 },
            options,
            sources: Vec::new(),
            partitioned: Vec::new(),
            by_id: BTreeMap::new(),
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            current: None,
            unacked: BTreeMap::new(),
            nacked: VecDeque::new(),
            nack_timer: Timer::default(),
            batches: Batches::default(),
            dead_letters: DeadLetters::Unused,
            probe: None,
            is_unsubscribing: false,
        };
        consumer.add_topics().await?;
        let opened = poll_fn(|context| {
            while !consumer.sources.iter().all(Source::is_settled) {
                // Nothing is delivered before the first permits, so the inbox stays empty.
                let Poll::Ready(event) = consumer.client.poll_event(context, false) else {
                    consumer.client.flush(context);
                    return Poll::Pending;
                };
                consumer.on_event(event.map_err(|closure| Refusal::temporary(closure.reason))?)?;
            }
            Poll::Ready(Ok(()))
        });
        if let Err(refusal) = timeout(OPEN_TIMEOUT, opened).await.unwrap_or_else(|_| Err(timed_out())) {
            consumer.client.close().await;
            return Err(refusal);
        }
        Ok(consumer)
    }

    fn may_deliver(&self, outbox: &Outbox) -> bool {
        let is_allowed = match self.options.pacing {
            Pacing::Acks => self.unacked.len() < self.options.queue_size as usize,
            Pacing::Pull | Pacing::Replies => self.credit > 0 && self.unacked.len() < MAX_UNACKED,
        };
        is_allowed && outbox.bytes() < MAX_OUTBOX_BYTES && !self.is_unsubscribing
    }

    /// Delivers a message, or takes a step towards that. Returns `false` if it has to wait.
    fn deliver(&mut self, outbox: &mut Outbox) -> Result<bool, Refusal> {
        let Some(current) = &mut self.current else {
            let Some(received) = self.inbox.pop_front() else { return Ok(false) };
            self.inbox_bytes -= received.weight();
            self.on_copy((received.source, received.position()));
            self.current = self.unpack(received)?;
            return Ok(true);
        };
        let (source, dead_letters) = (current.source(), self.options.dead_letters.as_ref());
        let dead_letters = dead_letters.filter(|(max, _)| current.redelivery_count() > *max);
        match (dead_letters, &self.dead_letters) {
            (Some((_, topic)), DeadLetters::Unused) => {
                let options =
                    ProducerOptions { may_chunk: true, ..ProducerOptions::new(Routing::RoundRobin) };
                let opening = Publisher::new(Arc::clone(&self.client.caller), topic.clone(), options);
                self.dead_letters = DeadLetters::Opening(opening.boxed());
                return Ok(true);
            }
            (Some(_), DeadLetters::Opening(_)) => return Ok(false),
            (Some(_), DeadLetters::Open(publisher)) if !publisher.has_capacity() => return Ok(false),
            _ => {}
        }
        let is_dead = dead_letters.is_some();
        let is_newly_dead = dead_letters.is_some_and(|(max, _)| current.redelivery_count() - 1 == *max);
        let single =
            current.next_message().map_err(|cause| current.failure(self.client.topic(source), &cause))?;
        if current.is_finished() {
            self.sources[source].read_up_to = current.reader_position().or(self.sources[source].read_up_to);
            self.current = None;
        }
        let Some(mut single) = single else { return Ok(true) };
        (single.id.topic, single.id.partition) = self.sources[source].in_id;
        let receipt = Receipt { source, id: single.id, chunks: std::mem::take(&mut single.chunks) };
        let max_bytes = self.client.caller.service().limits.max_message_bytes;
        if self.is_surplus(&receipt) {
            return Ok(true);
        } else if is_dead && single.draft.fits_dead_letter(max_bytes) {
            self.batches.note_ack(&receipt);
            self.send_dead_letter(single, receipt);
        } else {
            if is_newly_dead {
                tracing::warn!(
                    topic = %self.client.topic(source),
                    position = %receipt.entry().1,
                    "a dead letter exceeds `maxMessageSize` and cannot be split; delivering it again"
                );
            }
            outbox.push(&single.to_json());
            self.credit = self.credit.saturating_sub(1);
            self.record_delivery(receipt);
        }
        Ok(true)
    }

    fn send_dead_letter(&mut self, Single { id, mut draft, .. }: Single, receipt: Receipt) {
        let DeadLetters::Open(publisher) = &mut self.dead_letters else { return };
        let index = id.batch_index.map_or(String::new(), |index| format!(":{index}"));
        for (name, value) in [
            ("REAL_TOPIC", self.client.topic(receipt.source).to_string()),
            ("REAL_SUBSCRIPTION", self.options.request.subscription.clone()),
            (
                "ORIGIN_MESSAGE_ID",
                format!("{}:{}:{}{index}", id.ledger, id.entry, id.partition.unwrap_or(-1)),
            ),
        ] {
            draft.properties.entry(name.to_owned()).or_insert(value);
        }
        publisher.send(draft, receipt, 0);
    }

    /// Acknowledges the dead letters that have been stored. Returns `true` if anything has changed.
    fn poll_dead_letters(&mut self, context: &mut Context<'_>) -> Result<bool, Closure> {
        let failed = |refusal: Refusal| {
            Refusal::new(refusal.code, format!("cannot publish a dead letter: {}", refusal.message))
        };
        let publisher = match &mut self.dead_letters {
            DeadLetters::Unused => return Ok(false),
            DeadLetters::Opening(opening) => {
                let Poll::Ready(opened) = opening.poll_unpin(context) else { return Ok(false) };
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

    fn unsubscribe(&mut self) -> Result<(), Refusal> {
        if std::mem::replace(&mut self.is_unsubscribing, true) {
            return Ok(());
        }
        if !self.sources.iter().all(Source::is_settled) {
            return Err(Refusal::temporary("cannot unsubscribe while the consumer is reconnecting"));
        }
        for (index, id) in (0..self.sources.len()).zip(0..) {
            let request = message!(command::Unsubscribe { consumer_id: id, request_id: id });
            self.client.send(index, &Command::Unsubscribe(request), &[]);
        }
        Ok(())
    }
}

impl Endpoint for Consumer {
    /// Acknowledgements are read while deliveries wait, but answers to `isEndOfTopic` must not pile up.
    fn wants_input(&self, outbox: &Outbox) -> bool {
        outbox.len() < 8 * STEPS_PER_TURN && self.client.unwritten() < MAX_INBOX_BYTES
    }

    fn on_text(&mut self, text: &str, outbox: &mut Outbox) -> Result<(), Closure> {
        let request: Request = lenient::from_slice(text.as_bytes())
            .map_err(|cause| Closure::invalid(format!("the message must be a JSON object: {cause}")))?;
        match (request.r#type.as_deref(), self.options.pacing) {
            (Some("isEndOfTopic"), _) => {
                let is_drained =
                    self.inbox.is_empty() && self.current.is_none() && self.options.pattern.is_none();
                outbox
                    .push(&json!({ "endOfTopic": is_drained && self.sources.iter().all(|it| it.has_ended) }));
            }
            (_, Pacing::Replies) => self.credit = (self.credit + 1).min(self.options.queue_size.into()),
            (Some("permit"), _) => {
                let missing = || Closure::invalid("a permit needs `permitMessages`".to_owned());
                self.credit = self.credit.saturating_add(request.permit_messages.ok_or_else(missing)?.into());
            }
            (Some("unsubscribe"), _) => self.unsubscribe()?,
            (kind @ (None | Some("" | "ack" | "acknowledge" | "negativeAcknowledge")), _) => {
                let receipt = self.take_receipt(request.message_id.as_deref()).map_err(Closure::invalid)?;
                if kind == Some("negativeAcknowledge") {
                    self.schedule_redelivery(receipt);
                } else {
                    self.acknowledge(&receipt);
                }
            }
            // Acknowledging a misspelled negative acknowledgement would lose the message.
            (Some(_), _) => {
                let known =
                    "`type` must be absent, `negativeAcknowledge`, `permit`, `isEndOfTopic` or `unsubscribe`";
                return Err(Closure::invalid(known.to_owned()));
            }
        }
        Ok(())
    }

    fn poll(&mut self, context: &mut Context<'_>, outbox: &mut Outbox) -> Result<bool, Closure> {
        let (was_paused, mut steps) = (self.inbox_bytes >= MAX_INBOX_BYTES, 0);
        while steps < STEPS_PER_TURN
            && let Poll::Ready(event) = self.client.poll_event(context, self.inbox_bytes >= MAX_INBOX_BYTES)
        {
            self.on_event(event?)?;
            steps += 1;
        }
        self.redeliver_due(context);
        self.poll_probe(context);
        let has_events = std::mem::take(&mut steps) > 0;
        while steps < STEPS_PER_TURN && self.may_deliver(outbox) && self.deliver(outbox)? {
            steps += 1;
        }
        let has_dead_letters = self.poll_dead_letters(context)?;
        self.update_brokers();
        let has_resumed = was_paused && self.inbox_bytes < MAX_INBOX_BYTES;
        Ok(self.client.flush(context) || has_events || steps > 0 || has_dead_letters || has_resumed)
    }

    fn held_bytes(&self) -> usize {
        let chunks: usize = self.sources.iter().map(|source| source.chunks.bytes()).sum();
        self.inbox_bytes + self.current.as_ref().map_or(0, Unpacker::bytes) + chunks
    }

    async fn close(&mut self) {
        self.client.close().await;
    }
}
