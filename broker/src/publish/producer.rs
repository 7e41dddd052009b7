//! The producer handle, its options, and the checks that precede an append.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_ledger::{Answer, ask};
use folio_sync::atomic::{AtomicBool, AtomicU8, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, OnceLock, arc_dyn};

use super::Publisher;
use super::chunk::Chunk;
use super::dedup::{DedupStatus, Sequences};
use super::limits::RateLimiter;
use super::listener::{Backpressure, NoopListener, ProducerListener, Published};
use super::sink::PendingPublish;
use crate::error::{CloseReason, ProducerError, PublishError};
use crate::transaction::{Participants, TransactionGuard};
use crate::util::gate::{Gate, LeaveOutcome};

/// Determines whether other producers may publish to the topic at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessMode {
    /// Allows other shared producers. This is the default.
    #[default]
    Shared,
    /// Requires exclusive access, and fails with [`ProducerError::Busy`] if the topic has another producer.
    Exclusive,
    /// Takes exclusive access by closing all other producers.
    ///
    /// The producers that are waiting for exclusive access fail with [`ProducerError::Fenced`].
    ExclusiveWithFencing,
    /// Waits until the topic has no other producers, then takes exclusive access.
    WaitForExclusive,
}

/// Settings of a producer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerOptions {
    /// The producer's name, which must be unique among the topic's connected producers.
    ///
    /// At most [`MAX_PRODUCER_NAME_BYTES`](crate::MAX_PRODUCER_NAME_BYTES) bytes long. Defaults to `None`,
    /// for which the topic generates a name that it has never generated before.
    pub name: Option<String>,
    /// Whether other producers may publish at the same time. Defaults to [`AccessMode::Shared`].
    pub access: AccessMode,
    /// The number of times that the client has reconnected this producer. Defaults to 0.
    ///
    /// A connected producer with the same name and a lower epoch is closed and replaced by this one.
    pub epoch: u64,
    /// The [topic epoch](Producer::topic_epoch) from before the producer reconnected.
    ///
    /// Creation fails with [`ProducerError::Fenced`] if another producer has had exclusive access since.
    /// Defaults to `None`, which skips the check.
    pub topic_epoch: Option<u64>,
}

impl ProducerOptions {
    /// Returns the options for a shared producer with the given name.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }
}

/// A message to publish, or a batch of messages that is stored as one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The bytes to store.
    ///
    /// Unless the topic has [raw](crate::PayloadFormat::Raw) payloads, this must be an encoded
    /// [`folio_wire::Entry`] whose sequence IDs and message count match the other fields.
    pub payload: Bytes,
    /// The sequence ID of the message, or the lowest one of a batch. Must increase with each new message.
    pub sequence: u64,
    /// The highest sequence ID of a batch. Equal to `sequence` for a single message.
    pub highest_sequence: u64,
    /// The number of messages in the entry.
    pub messages: u32,
    /// Whether deduplication applies to the sequence ID.
    ///
    /// Set this to `false` for markers, and for every chunk of a chunked message except the last. Those
    /// chunks are deduplicated by the sequence ID and the chunk ID in their metadata.
    pub is_numbered: bool,
}

impl Publish {
    /// Creates a single message with the given sequence ID.
    pub const fn new(sequence: u64, payload: Bytes) -> Self {
        Self { payload, sequence, highest_sequence: sequence, messages: 1, is_numbered: true }
    }
}

/// The state of a producer, which outlives its handle while messages are in flight.
///
/// The fields that every publish uses come first, for cache locality.
#[repr(C)]
pub(crate) struct ProducerState {
    pub(super) gate: Gate,
    pub(super) index: u32,
    pub(super) publisher: Arc<Publisher>,
    pub(super) listener: Arc<dyn ProducerListener>,
    /// Set once the topic has had deduplication while the producer was open.
    pub(super) sequences: OnceLock<Arc<Sequences>>,
    /// Whether the last entry was part of, or interleaved with, a chunked message under a backlog quota.
    pub(super) is_chunking: AtomicBool,
    /// The [`CloseReason`] as a `u8`. It is `ByOwner` while the producer is open.
    pub(super) close_reason: AtomicU8,
    pub(super) access: AccessMode,
    pub(super) epoch: u64,
    pub(crate) name: String,
}

impl ProducerState {
    /// Closes the producer. The caller must hold the registry lock.
    ///
    /// Returns whether messages are in flight, or `None` if the producer was already closed.
    pub(super) fn close(&self, reason: CloseReason) -> Option<bool> {
        // Relaxed: closing the gate publishes the reason. The registry lock serializes callers, so the first
        // reason other than `ByOwner` is never overwritten.
        if self.close_reason() == CloseReason::ByOwner {
            self.close_reason.store(reason as u8, Ordering::Relaxed);
        }
        self.gate.close()
    }

    fn close_reason(&self) -> CloseReason {
        // Relaxed: see `close`.
        CloseReason::ALL
            .get(usize::from(self.close_reason.load(Ordering::Relaxed)))
            .copied()
            .unwrap_or(CloseReason::ByOwner)
    }

    /// Returns the sequence IDs of the producer's name if deduplication is enabled.
    #[inline]
    fn tracked_sequences(&self) -> Option<&Sequences> {
        self.publisher.dedup()?;
        self.sequences.get().map(|sequences| &**sequences)
    }

    /// Returns the number of publishes in flight.
    pub(crate) fn pending(&self) -> u64 {
        self.gate.count()
    }

    /// Reports the result of a rejected or duplicate message, and drops its payload.
    fn complete_without_append(
        &self,
        sequence: u64,
        payload: Bytes,
        result: Result<Published, PublishError>,
    ) {
        contained(|| self.listener.published(sequence, result, self.publisher.clock.coarse()));
        // The payload may have a user-defined destructor. If that panics, the other messages must still be
        // counted and completed.
        contained(|| drop(payload));
    }

    pub(super) fn notify_closed(&self, reason: CloseReason) {
        contained(|| self.listener.closed(reason));
    }

    pub(super) fn resume(&self) {
        contained(|| self.listener.resumed());
    }

    /// Removes `messages` from the in-flight count, which may resume the producer or finish closing it.
    #[inline]
    pub(super) fn finish(this: &Arc<Self>, messages: u64) {
        let outcome = this.gate.leave(messages, this.publisher.options.max_pending_messages / 2);
        if outcome.resumes || outcome.drained {
            Self::resume_or_drain(this, outcome);
        }
    }

    #[cold]
    fn resume_or_drain(this: &Arc<Self>, outcome: LeaveOutcome) {
        if outcome.resumes {
            this.resume();
        }
        if outcome.drained {
            Publisher::on_drained(&this.publisher, this);
        }
    }
}

impl Drop for ProducerState {
    fn drop(&mut self) {
        if let Some(dedup) = self.publisher.dedup() {
            dedup.release(&self.name);
        }
        // The listener's destructor may panic. That would abort the process during unwinding, for example
        // when several producers are dropped together.
        let listener = std::mem::replace(&mut self.listener, arc_dyn!(NoopListener => dyn ProducerListener));
        contained(|| drop(listener));
    }
}

/// Publishes messages to a topic.
///
/// Messages are stored in publish order, and each result is reported to the [`ProducerListener`].
///
/// If the topic fails to store a message, it closes all of its producers, so that no later message is stored
/// after the gap. To recover without loss or reordering, create a new producer and republish every message
/// that was not reported as stored.
///
/// Dropping a producer closes it. Messages in flight are still stored.
pub struct Producer(pub(super) Arc<ProducerState>);

impl Producer {
    /// Returns the producer's name.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the highest sequence ID that is stored or in flight under this producer's name.
    ///
    /// Returns `None` if there is none or deduplication is disabled.
    pub fn last_sequence(&self) -> Option<u64> {
        self.0.tracked_sequences()?.last()
    }

    /// Makes deduplication accept the sequence IDs from `first` on again, for a client that has restarted its count.
    ///
    /// This becomes durable with the next stored message. An earlier message with such an ID is stored again if it
    /// is resent. Does nothing if deduplication is disabled.
    #[doc(hidden)]
    pub fn rewind_sequence(&mut self, first: u64) {
        if let Some(sequences) = self.0.tracked_sequences() {
            sequences.rewind(first);
        }
    }

    /// Tells deduplication that this is a client's first producer, so that no batch is a resend of an earlier one.
    ///
    /// Encrypted batches and batches by key otherwise count as resent if they start with a duplicate and are no
    /// newer than the name's last batch. Call this before publishing. Does nothing if deduplication is disabled.
    #[doc(hidden)]
    pub fn expect_no_resends(&mut self) {
        if let Some(sequences) = self.0.tracked_sequences() {
            sequences.forget_publish_time();
        }
    }

    /// Returns the topic epoch, which is incremented each time a producer gains exclusive access.
    ///
    /// An exclusive producer passes it as [`ProducerOptions::topic_epoch`] when it reconnects.
    pub fn topic_epoch(&self) -> u64 {
        self.0.publisher.topic_epoch()
    }

    /// Returns the reason if the topic has closed this producer.
    pub(crate) fn closed(&self) -> Option<CloseReason> {
        Some(self.0.close_reason()).filter(|reason| *reason != CloseReason::ByOwner)
    }

    /// Returns how many messages can be published together without overshooting a limit. At least 1.
    pub(crate) fn batch_limit(&self) -> u64 {
        let publisher = &self.0.publisher;
        if publisher.limiters.has_rates() || publisher.limiters.buffers.current().is_some() {
            return 1;
        }
        publisher.options.max_pending_messages.saturating_sub(self.pending()).max(1)
    }

    /// Returns the number of publishes in flight. A batch counts as one.
    pub fn pending(&self) -> u64 {
        self.0.gate.count()
    }

    /// Returns a guard with which to publish messages in the transaction `id`, or `None` if it is not open or has
    /// not [joined](crate::Topic::join_transaction) the topic.
    ///
    /// Each of those entries must have `id` as its [`txn_least_bits`](folio_wire::Metadata::txn_least_bits). No entry
    /// may have the ID of a transaction unless it is published with such a guard.
    pub fn enter_transaction(&self, id: u64) -> Option<TransactionGuard> {
        Participants::enter(&self.0.publisher.delivery_limits.participants()?, id)
    }

    /// Publishes a message, and returns whether the producer should pause before the next one.
    ///
    /// Backpressure never rejects a message. The result is reported to the [`ProducerListener`].
    #[inline]
    pub fn publish(&mut self, message: Publish) -> Backpressure {
        let (producer, publisher) = (&self.0, &self.0.publisher);
        let Some(pending) = producer.gate.enter(1) else {
            producer.reject_closed(message);
            return Backpressure::None;
        };
        let mut totals = Admitted::default();
        match ProducerState::admit::<false>(producer, message, &mut totals) {
            Some((payload, message)) => publisher.ledger.append(payload, message),
            None => ProducerState::finish(producer, 1),
        }
        ProducerState::backpressure(producer, pending, &totals)
    }

    /// Publishes `messages` in order, and returns whether the producer should pause afterwards.
    ///
    /// This is cheaper than calling [`publish`](Self::publish) for each message. The vector is left empty and
    /// retains its capacity.
    ///
    /// Backpressure applies only after all messages are submitted, so one large call can overshoot the
    /// limits. Messages beyond the ledger's [`max_queued`](folio_ledger::LedgerOptions::max_queued) are not
    /// stored, which closes all producers of the topic.
    pub fn publish_all(&mut self, messages: &mut Vec<Publish>) -> Backpressure {
        self.submit_all::<false>(messages)
    }

    /// Publishes entries that another topic has already admitted, and whose size the caller has checked.
    ///
    /// None is rejected on its own, which would leave a gap. `max_pending_messages` does not apply, because
    /// the source limits the entries in flight.
    pub(crate) fn publish_replicated(&mut self, messages: &mut Vec<Publish>) -> Backpressure {
        self.submit_all::<true>(messages)
    }

    #[inline]
    fn submit_all<const IS_REPLICATED: bool>(&mut self, messages: &mut Vec<Publish>) -> Backpressure {
        let (producer, publisher) = (&self.0, &self.0.publisher);
        let Some(pending) = producer.gate.enter(messages.len() as u64) else {
            messages.drain(..).for_each(|message| producer.reject_closed(message));
            return Backpressure::None;
        };
        let (mut totals, mut completed) = (Admitted::default(), 0);
        publisher.ledger.append_all(messages.drain(..).filter_map(|message| {
            let admitted = ProducerState::admit::<IS_REPLICATED>(producer, message, &mut totals);
            completed += u64::from(admitted.is_none());
            admitted
        }));
        if completed > 0 {
            ProducerState::finish(producer, completed);
        }
        ProducerState::backpressure(producer, if IS_REPLICATED { 0 } else { pending }, &totals)
    }

    /// Checks `messages` and applies the rate limits like [`publish_all`](Self::publish_all), but stores nothing.
    ///
    /// Only the rejected messages are reported to the listener. The topic must not have deduplication.
    pub(crate) fn discard_all(&mut self, messages: &mut Vec<Publish>) -> Backpressure {
        let producer = &self.0;
        let publisher = &producer.publisher;
        debug_assert!(producer.tracked_sequences().is_none(), "the sequence IDs would stay in flight");

        let count = messages.len() as u64;
        if producer.gate.enter(count).is_none() {
            messages.drain(..).for_each(|message| producer.reject_closed(message));
            return Backpressure::None;
        }

        let mut totals = Admitted::default();
        for message in messages.drain(..) {
            match producer.check_size_and_delay(&message.payload) {
                Ok(()) => totals.add(&message),
                Err(error) => producer.complete_without_append(message.sequence, message.payload, Err(error)),
            }
        }

        publisher.counters.discarded.add(totals.entries.into());
        ProducerState::finish(producer, count);
        ProducerState::backpressure(producer, 0, &totals)
    }

    /// Closes the producer, and completes once the results of all in-flight messages have been reported.
    pub fn close(self) -> Answer<(), ProducerError> {
        ask(|done| Publisher::close_producer(&self.0, Some(Box::new(|| done.complete(Ok(()))))))
    }
}

/// Totals of the messages that one publish call admitted, from which backpressure is computed.
#[derive(Default)]
struct Admitted {
    entries: u32,
    messages: u32,
    bytes: usize,
    /// Whether the broker's limit on in-flight bytes was exceeded.
    is_buffer_full: bool,
    /// Whether the backlog quota closed the producer during the call.
    is_closed: bool,
}

impl Admitted {
    #[inline]
    fn add(&mut self, message: &Publish) {
        self.entries += 1;
        self.messages = self.messages.saturating_add(message.messages);
        self.bytes += message.payload.len();
    }
}

impl ProducerState {
    /// Rejects a message because the producer is closed.
    #[cold]
    fn reject_closed(&self, message: Publish) {
        self.publisher.counters.refused.add(1);
        self.complete_without_append(
            message.sequence,
            message.payload,
            Err(PublishError::Closed(self.close_reason())),
        );
    }

    /// Checks a message, adds it to `totals`, and returns the payload and token to append.
    ///
    /// Returns `None` for a rejected or duplicate message, after reporting its result.
    #[inline]
    fn admit<const IS_REPLICATED: bool>(
        this: &Arc<Self>,
        message: Publish,
        totals: &mut Admitted,
    ) -> Option<(Bytes, PendingPublish)> {
        // Relaxed: only the owner of the producer's handle uses the flag.
        let may_be_chunked = !message.is_numbered || this.is_chunking.load(Ordering::Relaxed);
        if may_be_chunked && this.publisher.quota.get().is_some() {
            totals.is_closed = totals.is_closed || !Self::track_chunks(this, &message.payload);
            if totals.is_closed {
                this.reject_closed(message);
                return None;
            }
        }
        let bytes = message.payload.len();
        let mut pending = PendingPublish {
            producer_index: this.index,
            sequence: message.sequence,
            next_sequence: 0,
            has_detail: false,
            buffer: this.publisher.limiters.buffers.current_index(),
            // This never saturates, because `max_message_bytes` is at most `u32::MAX`.
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            messages: message.messages,
        };
        if !IS_REPLICATED && let Some(result) = this.precheck(&message, &mut pending) {
            this.complete_without_append(message.sequence, message.payload, result);
            return None;
        }
        totals.add(&message);
        totals.is_buffer_full |=
            this.publisher.limiters.buffers.get(pending.buffer).is_some_and(|limiter| limiter.acquire(bytes));
        Some((message.payload, pending))
    }

    /// Applies the limits to a publish call, and returns whether the producer should pause.
    ///
    /// `pending` is the number of publishes in flight, including those of this call.
    #[inline]
    fn backpressure(this: &Arc<Self>, pending: u64, totals: &Admitted) -> Backpressure {
        let publisher = &this.publisher;
        let has_capacity = pending < publisher.options.max_pending_messages && !totals.is_buffer_full;
        if totals.entries == 0 || has_capacity && !publisher.limiters.has_rates() {
            return Backpressure::None;
        }
        Self::apply_limits(this, pending, totals)
    }

    fn apply_limits(this: &Arc<Self>, pending: u64, totals: &Admitted) -> Backpressure {
        let (limiters, max_pending) = (&this.publisher.limiters, this.publisher.options.max_pending_messages);
        let mut backpressure = Backpressure::None;
        if pending >= max_pending && this.gate.pause(max_pending / 2) {
            backpressure = Backpressure::Wait;
        }
        if totals.is_buffer_full
            && let Some(limiter) = limiters.buffers.current()
        {
            this.publisher.note_buffer_full();
            limiter.pause(this);
            backpressure = Backpressure::Wait;
        }
        let waits = limiters
            .rates()
            .filter_map(|limiter| Some((limiter, limiter.acquire(totals.messages, totals.bytes)?)));
        if let Some((limiter, wait)) = waits.max_by_key(|(_, wait)| *wait) {
            this.publisher.note_throttled(limiter, wait);
            RateLimiter::pause(limiter, this, wait);
            backpressure = Backpressure::Wait;
        }
        if backpressure == Backpressure::Wait {
            this.publisher.counters.producer_pauses.add(1);
        }
        backpressure
    }

    /// Returns the topic's maximum delay if the message's delivery time is further in the future.
    #[cold]
    fn exceeded_max_delay(&self, payload: &[u8]) -> Option<Duration> {
        let entry = folio_wire::Entry::parse_trusted(payload).ok()?;
        let due = Duration::from_millis(entry.metadata.deliver_at_ms?.try_into().ok()?);
        let now = self.publisher.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.publisher.max_delay().filter(|max_delay| due > now.saturating_add(*max_delay))
    }

    #[inline]
    fn check_size_and_delay(&self, payload: &[u8]) -> Result<(), PublishError> {
        let publisher = &self.publisher;
        let (bytes, max_bytes) = (payload.len(), publisher.max_message_bytes as usize);
        if bytes > max_bytes {
            publisher.counters.refused.add(1);
            return Err(PublishError::TooLarge { bytes, most: max_bytes });
        }
        // Relaxed: the flag publishes no data.
        if publisher.has_max_delay.load(Ordering::Relaxed)
            && let Some(max_delay) = self.exceeded_max_delay(payload)
        {
            publisher.counters.refused.add(1);
            return Err(PublishError::DelayedTooLong { most: max_delay });
        }
        Ok(())
    }

    /// Checks a message's size, delay and sequence ID, and notes in `pending` how deduplication tracks it.
    ///
    /// Returns the result of a rejected or duplicate message, or `None` if the message must be appended.
    #[inline]
    fn precheck(
        &self,
        message: &Publish,
        pending: &mut PendingPublish,
    ) -> Option<Result<Published, PublishError>> {
        let publisher = &self.publisher;
        let payload = &message.payload;
        if let Err(error) = self.check_size_and_delay(payload) {
            return Some(Err(error));
        }
        let sequences = self.tracked_sequences()?;
        let status = if message.is_numbered {
            pending.next_sequence = message.highest_sequence.max(message.sequence).saturating_add(1);
            if pending.next_sequence == u64::MAX {
                publisher.counters.refused.add(1);
                return Some(Err(PublishError::LastNumber));
            }
            if message.messages > 1
                && message.highest_sequence <= message.sequence
                && let Some(status) = sequences.check_and_advance_batch(payload)
            {
                // A batch that starts with duplicates must not lower the stored ID.
                pending.next_sequence = sequences.next_pushed();
                pending.has_detail = true;
                status
            } else {
                sequences.check_and_advance(pending.next_sequence)
            }
        } else {
            let chunk = Chunk::parse(payload).filter(|chunk| !chunk.is_last())?;
            pending.has_detail = true;
            sequences.check_and_advance_chunk(chunk)
        };
        match status {
            DedupStatus::New => None,
            DedupStatus::Duplicate => {
                publisher.counters.duplicates.add(1);
                Some(Ok(Published::Duplicate))
            }
            DedupStatus::Unknown => {
                publisher.counters.undecided.add(1);
                Some(Err(PublishError::Unknown))
            }
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        Publisher::close_producer(&self.0, None);
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("name", &self.0.name)
            .field("pending", &self.pending())
            .finish_non_exhaustive()
    }
}

/// A request to create a producer.
pub(crate) struct ProducerRequest {
    pub(crate) options: ProducerOptions,
    pub(crate) listener: Arc<dyn ProducerListener>,
    pub(crate) done: folio_ledger::Done<Producer, ProducerError>,
}

impl ProducerRequest {
    pub(crate) fn new(
        options: ProducerOptions,
        listener: impl ProducerListener,
        done: folio_ledger::Done<Producer, ProducerError>,
    ) -> Self {
        Self { options, listener: arc_dyn!(listener => dyn ProducerListener), done }
    }
}
