//! The consumer and reader endpoints, which deliver single messages at the pace that the client allows.
//!
//! Each partition is a *source*. Its entries wait in the inbox, are unpacked one at a time, and enter the outbox as
//! JSON messages.
//!
//! | Module | Job |
//! |---|---|
//! | [`sources`], [`pattern`] | Subscribe to each partition, and follow new partitions and topics |
//! | [`inbox`] | Grants permits, and queues entries |
//! | [`unpack`], [`chunks`], [`message`] | Turn entries into single messages |
//! | [`requests`] | Handles the client's messages |
//! | [`acks`], [`batches`] | Acknowledge messages, and request their redelivery |
//! | [`dead_letters`], [`abandoned`] | Dispose of messages that fail repeatedly or stay incomplete |
//! | [`resume`] | Tracks where a non-durable subscription continues after a reconnection |

mod abandoned;
mod acks;
mod batches;
mod chunks;
mod dead_letters;
mod ids;
mod inbox;
mod message;
mod pattern;
mod requests;
mod resume;
mod sources;
mod unpack;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::limits::{SMALL_FRAME_BYTES, Share};
use folio_service::refusal::Refusal;
use folio_service::security::Access;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use self::abandoned::Probe;
use self::acks::{Nacked, Unacked};
use self::batches::Batches;
use self::dead_letters::DeadLetters;
use self::ids::{MessageKey, Receipt, SourceTag};
use self::inbox::Received;
use self::message::Message;
use self::sources::{PartitionedTopic, Source};
use self::unpack::Unpacker;
use super::client::{Client, OPEN_TIMEOUT, timed_out};
use super::closure::Closure;
use super::consumer_options::Pacing;
use super::outbox::Outbox;
use super::session::Endpoint;
use super::space::Request;
use super::{Caller, ConsumerOptions, Timer};

/// The size of unwritten messages at which no more are delivered.
const MAX_OUTBOX_BYTES: usize = 64 << 10;
/// The size of the received entries at which the brokers are no longer read.
const MAX_INBOX_BYTES: usize = 512 << 10;
/// The number of remembered deliveries at which a consumer in pull mode must acknowledge some.
const MAX_UNACKED: usize = 50_000;
/// The number of events, and of messages, that one poll handles.
const STEPS_PER_TURN: usize = 1_024;
/// The number of unwritten messages at which the client's requests are no longer read.
const MAX_OUTBOX_MESSAGES: usize = 8 * STEPS_PER_TURN;

pub(super) struct Consumer {
    client: Client,
    options: ConsumerOptions,
    /// A source for each channel of `client`.
    sources: Vec<Source>,
    partitioned: Vec<PartitionedTopic>,
    /// Finds the source of a message ID.
    sources_by_tag: BTreeMap<SourceTag, usize>,
    inbox: VecDeque<Received>,
    inbox_bytes: usize,
    /// The entry whose messages are being delivered.
    current: Option<Unpacker>,
    /// The request for the space in which the next entry is decompressed.
    unpacking_request: Request,
    /// The number of messages that a reader or a consumer in pull mode may still get.
    credit: u64,
    unacked: BTreeMap<MessageKey, Unacked>,
    /// Ordered by the time of redelivery, because all messages have the same delay.
    nacked: VecDeque<Nacked>,
    nack_timer: Timer,
    batches: Batches,
    dead_letters: DeadLetters,
    probe: Option<Probe>,
    is_unsubscribing: bool,
    /// Counts the session among those that share the limit on prefetched entries.
    _counted: Share,
}

impl Consumer {
    /// Subscribes to each partition of the topics.
    pub(super) async fn open(caller: Arc<Caller>, options: ConsumerOptions) -> Result<Self, Refusal> {
        let mut consumer = Self {
            _counted: caller.service().buffers.websocket_consumers.add(1),
            client: Client::connect(caller, Access::Consume).await?,
            credit: if options.is_reader() { options.queue_size.into() } else { 0 },
            options,
            sources: Vec::new(),
            partitioned: Vec::new(),
            sources_by_tag: BTreeMap::new(),
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            current: None,
            unpacking_request: Request::default(),
            unacked: BTreeMap::new(),
            nacked: VecDeque::new(),
            nack_timer: Timer::default(),
            batches: Batches::default(),
            dead_letters: DeadLetters::Unused,
            probe: None,
            is_unsubscribing: false,
        };
        consumer.add_topics().await?;

        let opened = poll_fn(|context| consumer.poll_subscribed(context));
        if let Err(refusal) = timeout(OPEN_TIMEOUT, opened).await.unwrap_or_else(|_| Err(timed_out())) {
            // The subscriptions that did succeed must be free again before the client sees the refusal.
            consumer.client.close().await;
            return Err(refusal);
        }
        Ok(consumer)
    }

    /// Handles events until every source has subscribed. No entry arrives, because no permit has been granted yet.
    fn poll_subscribed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Refusal>> {
        while !self.sources.iter().all(Source::is_settled) {
            let Poll::Ready(event) = self.client.poll_event(context, false) else {
                self.client.flush(context);
                return Poll::Pending;
            };
            self.on_event(event.map_err(|closure| Refusal::temporary(closure.reason))?)?;
        }
        Poll::Ready(Ok(()))
    }

    fn is_inbox_full(&self) -> bool {
        self.inbox_bytes >= MAX_INBOX_BYTES
    }

    /// Returns the size of the entries and messages between the brokers and the client.
    ///
    /// The chunks of incomplete messages have a limit of their own, and must not keep the next chunk from its space.
    fn bytes_in_transit(&self, outbox: &Outbox) -> usize {
        let current_bytes = self.current.as_ref().map_or(0, Unpacker::payload_bytes);
        self.client.large_frame_bytes() + self.inbox_bytes + current_bytes + outbox.allocated_bytes()
    }

    /// Waits for buffer space if the next step decompresses a large entry.
    fn poll_space_to_unpack(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let next = self.inbox.front().filter(|_| self.current.is_none());
        let Some(received) = next.filter(|received| received.decompressed_bytes > SMALL_FRAME_BYTES) else {
            self.unpacking_request.cancel();
            return Poll::Ready(());
        };

        let bytes = received.decompressed_bytes;
        let buffers = &self.client.caller.service().buffers;
        self.unpacking_request.poll_to_decompress(context, buffers, &mut self.client.space, bytes)
    }

    fn may_deliver(&self, outbox: &Outbox) -> bool {
        let is_allowed = match self.options.pacing {
            Pacing::Acks => self.unacked.len() < self.options.queue_size as usize,
            Pacing::Pull | Pacing::Replies => self.credit > 0 && self.unacked.len() < MAX_UNACKED,
        };
        is_allowed && outbox.bytes() < MAX_OUTBOX_BYTES && !self.is_unsubscribing
    }

    /// Unpacks the next entry, or delivers the next message of the current entry. Returns `false` if it must wait.
    fn advance(&mut self, outbox: &mut Outbox) -> Result<bool, Refusal> {
        let Some(current) = &mut self.current else {
            let Some(received) = self.pop_inbox() else { return Ok(false) };
            self.cancel_redeliveries(received.key());
            self.current = self.unpack(received)?;
            return Ok(true);
        };

        // A message cannot be put back into its entry, so the dead-letter publisher must be ready beforehand.
        if let Some(policy) = &self.options.dead_letter_policy
            && current.redelivery_count() > policy.max_redeliveries
            && !self.dead_letters.prepare(
                &self.client.caller,
                &policy.topic,
                &self.options.request.subscription,
            )
        {
            return Ok(false);
        }

        let source = current.key().source;
        let message =
            current.next_message().map_err(|cause| current.failure(self.client.topic(source), &cause))?;
        if current.is_finished() {
            if let Some(position) = current.reader_position() {
                self.sources[source].reader_ack_due = Some(position);
            }
            self.current = None;
        }

        if let Some(message) = message {
            self.deliver(source, message, outbox);
        }
        Ok(true)
    }

    /// Sends a message to the client, or to the dead-letter topic.
    fn deliver(&mut self, source: usize, mut message: Message, outbox: &mut Outbox) {
        let tag = self.sources[source].tag;
        message.id.topic_hash = tag.topic_hash;
        message.id.partition = tag.partition;

        let earlier_chunks = std::mem::take(&mut message.earlier_chunks);
        let receipt = Receipt { source, id: message.id, earlier_chunks };
        if self.is_unwanted_copy(&receipt) {
            return;
        }

        if self.should_dead_letter(source, &message) {
            self.send_dead_letter(message.draft, receipt);
        } else {
            outbox.push(&message.to_json());
            self.credit = self.credit.saturating_sub(1);
            self.record_delivery(receipt);
        }
    }
}

impl Endpoint for Consumer {
    /// Acknowledgements are read while deliveries wait, but answers to `isEndOfTopic` must not pile up.
    fn wants_input(&self, outbox: &Outbox) -> bool {
        outbox.len() < MAX_OUTBOX_MESSAGES && self.client.unwritten_bytes() < MAX_INBOX_BYTES
    }

    fn on_text(&mut self, text: &str, outbox: &mut Outbox) -> Result<(), Closure> {
        self.on_request(text, outbox)
    }

    fn poll(&mut self, context: &mut Context<'_>, outbox: &mut Outbox) -> Result<bool, Closure> {
        let was_paused = self.is_inbox_full();
        let mut events = 0;
        while events < STEPS_PER_TURN
            && let Poll::Ready(event) = self.client.poll_event(context, self.is_inbox_full())
        {
            self.on_event(event?)?;
            events += 1;
        }
        if self.is_inbox_full() {
            self.client.cancel_waiting();
        }

        self.redeliver_due(context);
        self.poll_probe(context);

        let mut steps = 0;
        while steps < STEPS_PER_TURN
            && self.may_deliver(outbox)
            && self.poll_space_to_unpack(context).is_ready()
            && self.advance(outbox)?
        {
            steps += 1;
        }
        if !self.may_deliver(outbox) {
            self.unpacking_request.cancel();
        }

        // This follows the deliveries, which may have queued dead letters or started to open their publisher.
        let have_dead_letters_advanced = self.poll_dead_letters(context)?;
        self.update_brokers();
        let has_written = self.client.flush(context);

        // The links were not polled while the inbox was full, so they would not wake the task.
        let has_resumed = was_paused && !self.is_inbox_full();
        Ok(events > 0 || steps > 0 || have_dead_letters_advanced || has_written || has_resumed)
    }

    fn buffered_bytes(&self) -> usize {
        let chunk_bytes: usize = self.sources.iter().map(|source| source.chunks.bytes()).sum();
        self.inbox_bytes + self.current.as_ref().map_or(0, Unpacker::payload_bytes) + chunk_bytes
    }

    fn is_using_pools(&self) -> bool {
        self.unpacking_request.is_waiting() || self.client.space.is_in_pool()
    }

    fn on_written(&mut self, outbox: &Outbox) {
        if !self.client.space.is_in_use() {
            return;
        }
        let bytes = self.bytes_in_transit(outbox);
        self.client.space.shrink_to(bytes);

        // Only the client's acknowledgements or permits let the entries go on, and those can take long.
        if outbox.len() == 0 && !self.may_deliver(outbox) && self.client.large_frame_bytes() == 0 {
            self.client.space.set_aside(&self.client.caller.service().buffers, bytes);
        }
    }

    fn on_tick(&mut self, outbox: &Outbox, progress_bytes: usize) -> Result<(), Closure> {
        // The client is not slow if it waits for the server.
        if self.unpacking_request.is_waiting() && outbox.len() == 0 {
            return Ok(());
        }

        let bytes = self.bytes_in_transit(outbox);
        // The server has chosen to prefetch this much, and can exceed it if the messages grow.
        let exempt_bytes = 2 * self.prefetch_bytes() + MAX_OUTBOX_BYTES;
        self.client.space.on_tick(&self.client.caller.service().buffers, bytes, exempt_bytes, progress_bytes)
    }

    fn close(&mut self) -> BoxFuture<'_, ()> {
        self.unpacking_request.cancel();
        Box::pin(self.client.close())
    }
}
