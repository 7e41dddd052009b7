//! Deduplicates, stamps and publishes the entries of one replication connection.
//!
//! The work runs as a [`Turn`] on the destination's executor, so the source's thread only queues batches.
//!
//! Positions must ascend within a connection, and a connection is admitted only after the entries of its
//! predecessor have completed. Duplicates are therefore a prefix of what it sends, and the status of an
//! entry is never unknown. After any failure the connection stores nothing more, which rules out gaps.

use std::collections::VecDeque;

use folio_ledger::{ManagedLedger, Position};
use folio_sync::time::Instant;
use folio_sync::unwind::{self, contained, drop_all};
use folio_sync::{Arc, Executor, Mutex};
use folio_turn::{Demand, Next, Panicked, Recovery, Stranded, Turn, Work};

use super::stamper::{Rejection, Stamper};
use crate::consumer::Message;
use crate::dispatch::has_callback_debt;
use crate::error::{CloseReason, PublishError, RemoteError};
use crate::publish::{
    Backpressure, PendingPublish, Producer, ProducerListener, Publish, Published, Publisher, Stored,
    StreamPosition,
};
use crate::replicate::{RemoteListener, RemoteProducer, ReplicationStream};
use crate::topic::TopicState;
use crate::util::StdArc;

/// A batch was queued, or appends have completed.
const BATCH: Demand = Demand::soft(0);
/// The topic's backpressure has ended.
const RESUMED: Demand = Demand::soft(1);

#[derive(Default)]
struct Inbox {
    /// `None` before the connection starts and after it ends.
    turn: Option<Turn<Receiver>>,
    batches: VecDeque<Vec<Message>>,
    /// Whether backpressure, storage or slow consumer callbacks were delaying the turn at its last step.
    is_delayed: bool,
}

/// The state that a connection's handle, its turn and its producer's listener share.
pub(super) struct Inbound {
    listener: Box<dyn RemoteListener>,
    stored: StreamPosition,
    /// The source positions of the entries that are being appended, in order.
    appending: Mutex<VecDeque<Position>>,
    inbox: Mutex<Inbox>,
    executor: Arc<dyn Executor>,
}

impl Inbound {
    pub(super) fn new(
        listener: Box<dyn RemoteListener>,
        stored: StreamPosition,
        executor: Arc<dyn Executor>,
    ) -> StdArc<Self> {
        StdArc::new(Self { listener, stored, appending: Mutex::default(), inbox: Mutex::default(), executor })
    }

    /// Starts the connection. `producer` must report to an [`InboundListener`] of `this`.
    pub(super) fn start(
        this: StdArc<Self>,
        topic: &TopicState,
        stream: ReplicationStream,
        producer: Producer,
    ) -> Box<dyn RemoteProducer> {
        let last_position = *this.stored.lock();
        let receiver = Receiver {
            inbound: StdArc::clone(&this),
            publisher: Arc::clone(&topic.publisher),
            ledger: topic.ledger.clone(),
            max_queued: topic.publisher.options.ledger.max_queued / 2,
            stamper: Stamper::new(
                stream,
                topic.publisher.options.max_message_bytes,
                topic.ledger.max_entry_bytes(),
            ),
            producer,
            duplicates_up_to: last_position,
            last_received: None,
            is_paused: false,
            messages: Vec::new(),
        };
        // A batch is much more work than a dispatcher's step, so yield after each.
        this.inbox.lock().turn = Some(Turn::builder(receiver).budget(1).yield_to(Arc::clone(&this.executor)));
        Box::new(Connection { inbound: this, last_position })
    }

    fn notify(&self, demand: Demand) {
        let turn = self.inbox.lock().turn.clone();
        if let Some(turn) = turn
            && turn.record(demand).must_run()
            && let Err(stranded) = turn.schedule(&*self.executor)
        {
            stranded.settle();
        }
    }

    /// Drops the queued batches and ignores later ones. The producer closes when the turn is released.
    fn close(&self) {
        let Inbox { turn, batches, .. } = std::mem::take(&mut *self.inbox.lock());
        drop_all(batches.into_iter().flatten());
        drop(turn);
    }

    pub(super) fn fail(&self, error: RemoteError) {
        self.close();
        contained(|| self.listener.failed(error));
    }

    /// Records and acknowledges the oldest `count` entries that were being appended.
    fn on_stored(&self, count: usize) {
        let last = self.appending.lock().drain(..count).next_back();
        if let Some(last) = last {
            *self.stored.lock() = Some(last);
            contained(|| self.listener.acknowledged(last));
        }
        if !self.inbox.lock().batches.is_empty() {
            self.notify(BATCH);
        }
    }
}

/// The listener of a connection's producer.
pub(super) struct InboundListener(pub(super) StdArc<Inbound>);

impl ProducerListener for InboundListener {
    fn published(&self, _sequence: u64, result: Result<Published, PublishError>, _at: Instant) {
        match result {
            Ok(_) => self.0.on_stored(1),
            Err(error @ PublishError::Closed(reason)) => {
                self.0.fail(RemoteError::of_topic(error, Some(reason)));
            }
            Err(error) => self.0.fail(RemoteError::retryable(error)),
        }
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, _at: Instant) {
        self.0.on_stored(stored.count());
    }

    fn resumed(&self) {
        self.0.notify(RESUMED);
    }

    fn closed(&self, reason: CloseReason) {
        // After a failed append, the result of an entry follows and names the cause.
        if reason != CloseReason::NotStored {
            self.0.fail(RemoteError::of_topic(reason, Some(reason)));
        }
    }
}

struct Connection {
    inbound: StdArc<Inbound>,
    last_position: Option<Position>,
}

impl RemoteProducer for Connection {
    fn send(&mut self, entries: Vec<Message>) {
        let mut inbox = self.inbound.inbox.lock();
        if inbox.turn.is_none() {
            drop(inbox);
            return drop_all(entries);
        }
        inbox.batches.push_back(entries);
        drop(inbox);
        self.inbound.notify(BATCH);
    }

    fn last_position(&self) -> Option<Position> {
        self.last_position
    }

    fn tracks_position(&self) -> bool {
        true
    }

    fn needs_cpu(&self) -> bool {
        let inbox = self.inbound.inbox.lock();
        !inbox.batches.is_empty() && !inbox.is_delayed
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.inbound.close();
    }
}

/// The private state of a connection's turn.
struct Receiver {
    inbound: StdArc<Inbound>,
    publisher: Arc<Publisher>,
    ledger: ManagedLedger<PendingPublish>,
    /// The number of queued appends up to which entries are published. The rest is left to local producers.
    max_queued: usize,
    stamper: Stamper,
    producer: Producer,
    duplicates_up_to: Option<Position>,
    last_received: Option<Position>,
    is_paused: bool,
    /// Reused for each batch.
    messages: Vec<Publish>,
}

impl Receiver {
    /// Publishes the entries of `batch` that are new, up to the first that cannot be stored.
    fn receive(&mut self, batch: &[Message]) -> Result<(), Rejection> {
        for entry in batch {
            if self.last_received.replace(entry.position) >= Some(entry.position) {
                return Err((entry.position, "it was sent out of order".to_owned()));
            }
        }
        let (duplicates, new) =
            batch.split_at(batch.partition_point(|entry| Some(entry.position) <= self.duplicates_up_to));
        if let Some(last) = duplicates.last() {
            self.publisher.counters.duplicates.add(duplicates.len() as u64);
            contained(|| self.inbound.listener.acknowledged(last.position));
        }
        let result = self.stamper.stamp_all(new, &mut self.messages);
        if !self.messages.is_empty() {
            self.inbound
                .appending
                .lock()
                .extend(new[..self.messages.len()].iter().map(|entry| entry.position));
            self.is_paused = self.producer.publish_replicated(&mut self.messages) == Backpressure::Wait;
        }
        result
    }
}

impl Work for Receiver {
    fn step(&mut self, _turn: &Turn<Self>, demand: Demand) -> Next {
        self.is_paused &= !demand.contains(RESUMED);
        // With nothing in flight, no completion would wake this turn, so it must publish one entry.
        let is_idle = self.inbound.appending.lock().is_empty();
        let capacity = self.max_queued.saturating_sub(self.ledger.queued()).max(is_idle.into());
        let is_blocked = self.is_paused || capacity == 0;
        let mut inbox = self.inbound.inbox.lock();
        inbox.is_delayed = is_blocked || has_callback_debt();
        if is_blocked {
            return Next::Idle;
        }
        let Some(mut batch) = inbox.batches.pop_front() else { return Next::Idle };
        if batch.len() > capacity {
            inbox.batches.push_front(batch.split_off(capacity));
        }
        let has_more = !inbox.batches.is_empty();
        drop(inbox);
        let received = self.receive(&batch);
        drop_all(batch);
        if let Err((position, cause)) = received {
            self.inbound.fail(RemoteError::retryable(format!("cannot store entry {position}: {cause}")));
        }
        if has_more { Next::Again } else { Next::Idle }
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        self.inbound
            .fail(RemoteError::retryable(format!("it panicked: {}", unwind::message(&**panicked.payload))));
        Recovery::Contain(Demand::NONE)
    }

    fn stranded(Stranded { mut ownership, why }: Stranded<Self>) {
        let inbound = ownership.with(|receiver| StdArc::clone(&receiver.inbound));
        inbound.fail(RemoteError::retryable(format!("its job was {why}")));
    }
}
