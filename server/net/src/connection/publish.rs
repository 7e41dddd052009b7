//! Publishes the messages of `SEND` frames, and responds to them in the order in which they arrived.
//!
//! The broker reports duplicates and rejections ahead of earlier messages, but clients need their responses
//! in send order. Each producer therefore has a queue of [`Receipts`].

mod labels;
mod numbering;
mod parked;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use folio_broker::{
    Backpressure, CloseReason, Position, ProducerListener, Publish, PublishError, Published, Stored,
    TransactionGuard, unstable,
};
use folio_service::limits::BYTES_PER_UNANSWERED;
use folio_service::refusal::{self, Refusal};
use folio_service::replication::markers::is_stamped;
use folio_service::service::admission::Seat;
use folio_service::service::transactions::transaction_id;
use folio_sync::Mutex;
use folio_sync::time::Instant;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, with_checksum};
use folio_wire::{Entry, EntryError, message};

use self::labels::{Batch, Verdict};
pub(super) use self::labels::{Fence, Labelling, Labels};
pub(super) use self::numbering::Numbering;
pub(super) use self::parked::Parked;
use self::parked::with_transaction;
use super::mailbox::{Event, Key, Mailbox, ProducerEvent};
use super::output::Output;
use super::position::message_id;
use super::producers::{Created, ProducerPhase};
use super::{Connection, Violation};

/// The ID in the receipt of a discarded message. Pulsar gives it to all non-persistent messages.
const DISCARDED_ID: Position = Position { ledger: 0, entry: 0 };

/// The response to a message that is not appended.
enum Unstored {
    Duplicate,
    /// The topic is non-persistent, and has no subscription that could receive the message.
    Discarded,
    Rejected(Refusal),
}

/// A `SEND` without a response.
struct Pending {
    sequence_id: u64,
    highest_sequence_id: u64,
    /// What it adds to the connection's unanswered publishes: 1, or more for a large message.
    weight: usize,
    /// `None` while the message is in flight.
    unstored: Option<Box<Unstored>>,
}

/// The `SEND`s of one producer that have no response yet, oldest first. The first one is in flight.
#[derive(Default)]
pub(super) struct Receipts(VecDeque<Pending>);

impl Receipts {
    pub(super) fn weight(&self) -> usize {
        self.0.iter().map(|pending| pending.weight).sum()
    }

    /// Responds to the oldest `count` messages in flight, and to those that waited for them.
    ///
    /// Returns their total weight.
    pub(super) fn on_stored(&mut self, id: u64, first: Position, count: u32, output: &mut Output) -> usize {
        let (mut weight, mut position) = (0, first);
        output.reserve(count as usize * 32);
        for _ in 0..count {
            let Some(pending) = self.0.pop_front() else { break };
            pending.write_receipt(id, position, output);
            position = position.next();
            weight += pending.weight + self.flush_unstored(id, output);
        }
        weight
    }

    /// Responds to the unstored messages at the front of the queue, and returns their total weight.
    #[inline]
    fn flush_unstored(&mut self, producer_id: u64, output: &mut Output) -> usize {
        let mut weight = 0;
        while let Some(unstored) = self.0.front_mut().and_then(|pending| pending.unstored.take())
            && let Some(pending) = self.0.pop_front()
        {
            match *unstored {
                Unstored::Duplicate => pending.write_receipt(producer_id, Position::EARLIEST, output),
                Unstored::Discarded => pending.write_receipt(producer_id, DISCARDED_ID, output),
                Unstored::Rejected(refusal) => {
                    output.push(&Command::SendError(message!(command::SendError {
                        producer_id,
                        // Java finds a batch by the ID of its last message.
                        sequence_id: pending.sequence_id.max(pending.highest_sequence_id),
                        error: refusal.code.into(),
                        message: refusal.message,
                    })));
                }
            }
            weight += pending.weight;
        }
        weight
    }
}

impl Pending {
    #[inline]
    fn write_receipt(&self, producer_id: u64, position: Position, output: &mut Output) {
        let receipt = Command::SendReceipt(message!(command::SendReceipt {
            producer_id,
            sequence_id: self.sequence_id,
            message_id: Some(message_id(position)),
            highest_sequence_id: Some(self.highest_sequence_id),
        }));
        output.push_with(|out| receipt.encode_frame(0, out));
    }
}

/// Consecutive messages of one producer from one socket read, which are published in one call.
///
/// Their sequence IDs increase, so an ID identifies the message that the broker rejects during that call.
#[derive(Default)]
pub(super) struct PublishRun<'a> {
    producer_id: u64,
    /// Whether a policy restricts the producer's messages.
    has_rules: bool,
    /// Whether the producer's client can label a batch wrongly.
    checks_labels: bool,
    /// The ticket at which the current message arrived, if it has been parked since.
    arrival: Option<u64>,
    /// The messages, without their payloads.
    messages: Vec<Publish>,
    /// For each message: its payload, the sequence ID in its metadata, and its `SEND`.
    frames: Vec<(Cow<'a, [u8]>, u64, Pending)>,
    /// The transaction of the messages, which cannot end on the topic before they are published.
    transaction: Option<(u64, TransactionGuard)>,
    /// The replication stream that has an unflushed batch.
    stream: Option<u64>,
    /// The only frame of the read, if it has an allocation of its own.
    frame: Option<&'a Bytes>,
}

impl<'a> PublishRun<'a> {
    /// Creates the run of one frame that was assembled from several reads.
    pub(super) fn of_frame(frame: &'a Bytes) -> Self {
        Self { frame: Some(frame), ..Self::default() }
    }

    /// Returns the entries in one allocation, so that a cached entry does not keep a read buffer alive.
    fn entries(&self) -> Bytes {
        if let (Some(frame), [(Cow::Borrowed(entry), ..)]) = (self.frame, &self.frames[..])
            // The cache does not account for the rest of the frame, so it must be negligible.
            && frame.len() - entry.len() <= entry.len() / 64
        {
            return frame.slice_ref(entry);
        }
        let mut buffer = Vec::with_capacity(self.frames.iter().map(|(entry, ..)| entry.len()).sum());
        self.frames.iter().for_each(|(entry, ..)| buffer.extend_from_slice(entry));
        buffer.into()
    }
}

/// How to handle the first `SEND` of a run.
enum RunKind {
    Plain,
    /// The message is in a transaction, or must not overtake the producer's [`Parked`] messages.
    Transactional,
    /// The producer is the replicator of another cluster.
    Stream,
    /// The client sent the message before it learned that the producer is closed, and will resend it.
    Discarded,
}

/// Checks an entry, and returns its message without the payload. Sets `transaction`, and a batch's publish time.
#[inline]
fn parse(
    entry: &[u8],
    transaction: &mut Option<u64>,
    batch_time_ms: &mut Option<u64>,
    is_persistent: impl FnOnce() -> bool,
) -> Result<Publish, Refusal> {
    let metadata = match Entry::parse(entry) {
        Ok(entry) => entry.metadata,
        Err(error @ EntryError::Checksum { .. }) => return Err(Refusal::new(ErrorCode::Checksum, error)),
        Err(error) => return Err(Refusal::permanent(format!("malformed message: {error}"))),
    };
    *batch_time_ms = metadata.messages_in_batch.map(|_| metadata.publish_time_ms);
    if metadata.txn_least_bits.is_some() || metadata.txn_most_bits.is_some() {
        let id = transaction_id(metadata.txn_most_bits.unwrap_or(0), metadata.txn_least_bits.unwrap_or(0));
        *transaction = Some(id.map_err(|refusal| Refusal::permanent(refusal.message))?);
    }
    // Replication trusts the source position of a copy. A stream ignores this refusal, and on a non-persistent topic,
    // Pulsar's replicator is an ordinary producer.
    if is_stamped(&metadata) && is_persistent() {
        return Err(Refusal::permanent(
            "only a replicator may set both `replicated_from` and `folio.source`",
        ));
    }
    let is_last_chunk = metadata.chunk_id.unwrap_or(0) + 1 >= metadata.chunks.unwrap_or(1);
    Ok(Publish {
        payload: Bytes::new(),
        sequence: metadata.sequence_id,
        highest_sequence: metadata.last_sequence_id(),
        messages: metadata.messages(),
        is_numbered: is_last_chunk && metadata.marker_type.is_none(),
    })
}

impl Connection {
    #[inline]
    pub(super) fn on_send<'a>(
        &mut self,
        send: &command::Send,
        payload: &'a [u8],
        run: &mut PublishRun<'a>,
    ) -> Result<(), Violation> {
        let producer_id = send.producer_id;
        let mut entry = with_checksum(payload);
        if send.txn_least_bits() | send.txn_most_bits() != 0 {
            entry = with_transaction(send, entry);
        }

        let mut transaction = None;
        let mut batch_time_ms = None;
        let message =
            parse(&entry, &mut transaction, &mut batch_time_ms, || self.has_persistent_topic(producer_id));
        let is_batch = batch_time_ms.is_some();
        let continues_run = run.producer_id == producer_id
            && run.transaction.as_ref().map(|(id, _)| *id) == transaction
            && matches!((run.messages.last(), &message), (Some(last), Ok(next)) if next.sequence > last.sequence);
        let mut pending = Pending {
            sequence_id: send.sequence_id,
            highest_sequence_id: send.highest_sequence_id(),
            weight: (entry.len() / BYTES_PER_UNANSWERED).max(1),
            unstored: None,
        };

        if !continues_run {
            match self.start_run(producer_id, transaction.is_some(), run)? {
                RunKind::Plain => {}
                RunKind::Transactional => {
                    match self.start_transactional_run(send, &entry, transaction, is_batch, pending, run) {
                        Some(admitted) => pending = admitted,
                        None => return Ok(()),
                    }
                }
                RunKind::Stream => {
                    self.on_stream_send(send, &entry, message.err());
                    return Ok(());
                }
                RunKind::Discarded => return Ok(()),
            }
        }

        if run.checks_labels
            && let Some(publish_time_ms) = batch_time_ms
            && let Ok(message) = &message
        {
            let batch = Batch { label: transaction, messages: message.messages, publish_time_ms };
            match self.check_label(producer_id, batch, run.arrival.unwrap_or(u64::MAX)) {
                Verdict::Exact => {}
                Verdict::MustWait(ids) => {
                    self.await_explanation(send, &entry, ids, &pending, run);
                    return Ok(());
                }
                Verdict::Doubtful(doubt) => {
                    self.refuse_batch(producer_id, transaction, doubt, pending, run);
                    return Ok(());
                }
            }
        }

        if (run.has_rules || entry.len() > self.service.limits.max_message_bytes)
            && message.is_ok()
            && let Err(refusal) = self.check_rules(producer_id, &entry)
        {
            // The responses to the earlier messages come first.
            self.publish(run);
            self.reject(producer_id, transaction, pending, refusal);
            return Ok(());
        }

        match message {
            Ok(message) => {
                run.frames.push((entry, message.sequence, pending));
                run.messages.push(message);
            }
            Err(refusal) => self.reject(producer_id, transaction, pending, refusal),
        }
        Ok(())
    }

    /// Publishes the previous run, starts a run for `producer_id`, and returns how to handle its first `SEND`.
    #[inline]
    fn start_run(
        &mut self,
        producer_id: u64,
        has_transaction: bool,
        run: &mut PublishRun<'_>,
    ) -> Result<RunKind, Violation> {
        // Every `SEND` of a replication stream gets here, and consecutive ones must stay in one batch.
        if run.stream != Some(producer_id) {
            self.publish(run);
        }

        match self.producers.get_mut(&producer_id).map(|slot| (&mut slot.state, slot.parked.is_some())) {
            Some((ProducerPhase::Open(created), has_parked)) => {
                run.producer_id = producer_id;
                run.has_rules = created.rules.refresh(&self.service);
                run.checks_labels = created.labels.is_some();
                Ok(if has_parked || has_transaction { RunKind::Transactional } else { RunKind::Plain })
            }
            Some((ProducerPhase::Stream(_), _)) => {
                run.stream = Some(producer_id);
                Ok(RunKind::Stream)
            }
            Some((ProducerPhase::Closing(_), _)) => Ok(RunKind::Discarded),
            None if self.has_closed_producer => Ok(RunKind::Discarded),
            _ => Err(Violation::UnknownProducer(producer_id)),
        }
    }

    #[cold]
    fn has_persistent_topic(&self, producer_id: u64) -> bool {
        match self.producers.get(&producer_id).map(|slot| &slot.state) {
            Some(ProducerPhase::Open(created)) => created.is_persistent,
            _ => true,
        }
    }

    #[inline(never)]
    fn check_rules(&self, producer_id: u64, entry: &[u8]) -> Result<(), Refusal> {
        match self.producers.get(&producer_id).map(|slot| &slot.state) {
            Some(ProducerPhase::Open(created)) => created.rules.check(entry),
            _ => Ok(()),
        }
    }

    #[cold]
    fn reject(&mut self, producer_id: u64, transaction: Option<u64>, mut pending: Pending, refusal: Refusal) {
        self.abort_for_go(transaction);
        tracing::debug!(error = refusal.message, "message rejected");
        let Some(slot) = self.producers.get_mut(&producer_id) else { return };
        pending.unstored = Some(Box::new(Unstored::Rejected(refusal)));
        self.unanswered += pending.weight;
        slot.receipts.0.push_back(pending);
        self.unanswered -= slot.receipts.flush_unstored(producer_id, &mut self.output);
    }

    /// Publishes the messages of `run`, and empties it.
    pub(super) fn publish(&mut self, run: &mut PublishRun<'_>) {
        let guard = run.transaction.take();
        if run.messages.is_empty() {
            if let Some(id) = run.stream.take() {
                self.flush_stream(id);
            }
            return;
        }
        let Some(slot) = self.producers.get_mut(&run.producer_id) else { return };
        let ProducerPhase::Open(Created { producer, topic, stats, is_persistent, numbering, .. }) =
            &mut slot.state
        else {
            return;
        };
        let mut buffer = run.entries();
        stats.record(
            run.messages.iter().map(|message| u64::from(message.messages)).sum(),
            buffer.len() as u64,
        );
        for (message, (entry, ..)) in run.messages.iter_mut().zip(&run.frames) {
            message.payload = buffer.split_to(entry.len());
            // The quota of a non-persistent topic bounds its memory, so chunks get no exemption from it.
            message.is_numbered |= !*is_persistent;
        }
        numbering.observe(&run.messages, producer);

        // A subscription of a non-persistent topic is open for as long as it exists, and starts at the latest message.
        let is_discarded = !*is_persistent && !unstable::has_open_subscription(topic);
        let backpressure = if is_discarded {
            unstable::discard_all(producer, &mut run.messages)
        } else {
            producer.publish_all(&mut run.messages)
        };
        if backpressure == Backpressure::Wait && !slot.is_paused {
            slot.is_paused = true;
            self.paused_producers += 1;
        }
        self.unanswered += run.frames.iter().map(|(.., pending)| pending.weight).sum::<usize>();
        let unstored = std::mem::take(&mut *slot.listener.unstored.lock());
        let has_rejected = unstored.iter().any(|(_, unstored)| matches!(unstored, Unstored::Rejected(_)));
        let mut unstored = unstored.into_iter().peekable();
        slot.receipts.0.extend(run.frames.drain(..).map(|(_, sequence, pending)| {
            let reported = unstored.next_if(|(id, _)| *id == sequence).map(|(_, unstored)| unstored);
            let unstored = reported.or(is_discarded.then_some(Unstored::Discarded));
            Pending { unstored: unstored.map(Box::new), ..pending }
        }));
        self.unanswered -= slot.receipts.flush_unstored(run.producer_id, &mut self.output);

        if has_rejected {
            self.abort_for_go(guard.map(|(id, _)| id));
        }
    }
}

/// Passes the broker's callbacks for one producer to its connection.
pub(super) struct Listener {
    mailbox: Arc<Mailbox>,
    pub(super) key: Key,
    /// The messages that the current publish call did not append, by sequence ID.
    unstored: Mutex<Vec<(u64, Unstored)>>,
    is_abandoned: AtomicBool,
    /// Held here, because the broker can retain the request of a client that has given up.
    seat: Mutex<Option<Seat>>,
}

impl Listener {
    pub(super) fn new(mailbox: Arc<Mailbox>, key: Key) -> Self {
        let (unstored, is_abandoned, seat) = Default::default();
        Self { mailbox, key, unstored, is_abandoned, seat }
    }

    /// Returns a function that closes the producer.
    pub(super) fn closer(&self) -> impl Fn() + Send + Sync + use<> {
        let (mailbox, key) = (Arc::clone(&self.mailbox), self.key);
        move || mailbox.post(Event::Producer(key, ProducerEvent::Closed))
    }

    /// Retains `seat` until the producer is [abandoned](Self::abandon).
    pub(super) fn hold(&self, seat: Seat) {
        let mut held = self.seat.lock();
        // Relaxed: `abandon` takes the lock after it has set the flag.
        if !self.is_abandoned.load(Ordering::Relaxed) {
            *held = Some(seat);
        }
    }

    pub(super) fn confirm_seat(&self, name: &str) {
        if let Some(seat) = &*self.seat.lock() {
            seat.confirm(name);
        }
    }

    pub(super) fn post(&self, event: ProducerEvent) {
        self.mailbox.post(Event::Producer(self.key, event));
    }

    /// Frees the producer's seat, and lets the broker drop its request if that is still waiting.
    pub(super) fn abandon(&self) {
        // Relaxed: the flag publishes no other data.
        self.is_abandoned.store(true, Ordering::Relaxed);
        *self.seat.lock() = None;
    }
}

pub(super) struct SharedListener(pub(super) Arc<Listener>);

impl ProducerListener for SharedListener {
    fn published(&self, sequence: u64, result: Result<Published, PublishError>, _: Instant) {
        let unstored = match result {
            Ok(Published::At(first)) => return self.0.post(ProducerEvent::Stored { first, count: 1 }),
            Err(PublishError::Closed(_)) => return self.0.post(ProducerEvent::Closed),
            Err(PublishError::NotStored(_)) => return self.0.post(ProducerEvent::NotStored),
            // `Unknown` means that the original is in flight. Its receipt comes first, and if it fails,
            // neither message gets one.
            Ok(Published::Duplicate) | Err(PublishError::Unknown) => Unstored::Duplicate,
            Err(error) => Unstored::Rejected(refusal::of_message(&error)),
        };
        self.0.unstored.lock().push((sequence, unstored));
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, _: Instant) {
        let Some((_, mut first)) = stored.next() else { return };
        let (mut last, mut count) = (first, 1);
        for (_, position) in stored {
            if position != last.next() {
                self.0.post(ProducerEvent::Stored { first, count });
                (first, count) = (position, 0);
            }
            (last, count) = (position, count + 1);
        }
        self.0.post(ProducerEvent::Stored { first, count });
    }

    fn resumed(&self) {
        self.0.post(ProducerEvent::Resumed);
    }

    fn closed(&self, reason: CloseReason) {
        self.0.post(match reason {
            CloseReason::NotStored => ProducerEvent::NotStored,
            _ => ProducerEvent::Closed,
        });
    }

    fn is_alive(&self) -> bool {
        !self.is_abandoned() && self.0.mailbox.probe()
    }

    fn is_abandoned(&self) -> bool {
        // Relaxed: see `abandon`.
        self.0.is_abandoned.load(Ordering::Relaxed)
    }
}
