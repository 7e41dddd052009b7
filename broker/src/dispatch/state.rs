//! What the dispatcher of a subscription shares with its handles and listeners.

use folio_ledger::{ManagedCursor, Position};
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Counter, Executor, Mutex};

use super::ConsumerState;
use super::membership::Membership;
use super::notifier::Notifier;
use super::reader::ReadResult;
use super::unacked_limiter::UnackedLimiter;
use crate::consumer::Message;
use crate::error::CloseReason;
use crate::options::{PayloadFormat, SubscriptionOptions};

/// What a subscription counts.
#[derive(Debug, Default)]
pub(crate) struct DispatchCounters {
    /// Entries that were given to consumers.
    pub(crate) delivered: Counter,
    /// Entries that are held for consumers without permits.
    pub(crate) held: Counter,
    /// How often all that was not acknowledged came again.
    pub(crate) rewinds: Counter,
    /// Reads whose messages were nobody's any more as they came.
    pub(crate) stale_reads: Counter,
    pub(crate) failed_reads: Counter,
    /// How often the executor did not take the dispatcher.
    pub(crate) refusals: Counter,
    /// Entries that a filter had acknowledged.
    pub(crate) filtered: Counter,
    /// Entries that were given back by who did not have them.
    pub(crate) ignored: Counter,
    /// Messages that were let go since they were too old.
    pub(crate) expired: Counter,
    /// Messages that were let go since there was more to read than may be.
    pub(crate) dropped: Counter,
    /// Entries that are not to be delivered yet.
    pub(crate) delayed: Counter,
    /// Messages that consumers have and have not acknowledged, where they share them.
    pub(crate) unacked: Counter,
    /// Permits of all consumers that share messages.
    pub(crate) permits: Counter,
    /// Reads that are outstanding: of the next entries, and of some that were read before.
    pub(crate) reading: Counter,
    pub(crate) replaying: Counter,
}

/// So many entries that are done with are noted before the dispatcher is told, though nothing waits for them.
const MAX_BUFFERED_ACKS: usize = 10_000;

/// What consumers that share messages have said, and the dispatcher has not read.
#[derive(Default)]
pub(crate) struct ConsumerEvents {
    /// They gave permits, or are ready for more.
    pub(crate) ready: Vec<Arc<ConsumerState>>,
    /// Entries that are done with.
    pub(crate) acked: Vec<Position>,
    /// Entries of which so many messages are left.
    pub(crate) partially_acked: Vec<(Position, u32)>,
    /// Who would have these come again, or all that it has.
    pub(crate) redeliver: Vec<(Arc<ConsumerState>, Option<Vec<Position>>)>,
    /// The dispatcher waits for something to be done with.
    pub(crate) wake_on_ack: bool,
}

/// What the dispatcher, the handles and the listener share.
pub(crate) struct DispatchState {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    pub(crate) cursor: ManagedCursor,
    pub(super) format: PayloadFormat,
    /// Nothing behind this is delivered.
    pub(super) max_read_position: Arc<Mutex<Position>>,
    /// Locked for a look.
    pub(crate) membership: Mutex<Membership>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(super) timers: Arc<dyn Timers>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) unacked_limiter: Option<Arc<UnackedLimiter>>,
    pub(super) notifier: Arc<Notifier>,
    /// Nothing is to be delivered any more.
    closed: AtomicBool,
    /// The result of the read that came back.
    pub(super) read_result: Mutex<Option<ReadResult>>,
    /// Locked to put something in, or to take all out.
    pub(super) events: Mutex<ConsumerEvents>,
    pub(crate) counters: DispatchCounters,
}

/// What a dispatcher works with.
pub(crate) struct DispatchContext {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    pub(crate) format: PayloadFormat,
    pub(crate) max_read_position: Arc<Mutex<Position>>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) unacked_limiter: Option<Arc<UnackedLimiter>>,
}

impl DispatchState {
    pub(crate) fn new(
        around: DispatchContext,
        cursor: ManagedCursor,
        options: SubscriptionOptions,
        notifier: Arc<Notifier>,
    ) -> Self {
        let DispatchContext {
            topic,
            subscription,
            format: contents,
            max_read_position: max_position,
            executor,
            timers,
            clock,
            unacked_limiter: load,
        } = around;
        Self {
            topic,
            subscription,
            cursor,
            format: contents,
            max_read_position: max_position,
            membership: Mutex::new(Membership::new(options)),
            executor,
            timers,
            clock,
            unacked_limiter: load,
            notifier,
            closed: AtomicBool::new(false),
            read_result: Mutex::default(),
            events: Mutex::default(),
            counters: DispatchCounters::default(),
        }
    }

    /// Nothing is delivered any more; CLOSE is recorded after this. Returns `false` if already closed.
    pub(crate) fn close(&self) -> bool {
        // Relaxed: a flag that publishes nothing; who takes the demand that is recorded after it sees it.
        !self.closed.swap(true, Ordering::Relaxed)
    }

    /// Logs that the broker has closed `consumer`, and calls its `closed` callback.
    pub(crate) fn notify_closed(&self, consumer: &ConsumerState, reason: CloseReason) {
        if reason == CloseReason::Fenced {
            subscription_event!(warn, self, consumer = consumer.options.name, "consumer fenced");
        } else {
            subscription_event!(debug, self, consumer = consumer.options.name, ?reason, "consumer closed");
        }
        contained(|| consumer.callbacks.closed(reason));
    }

    pub(super) fn is_closed(&self) -> bool {
        // Relaxed: as above.
        self.closed.load(Ordering::Relaxed)
    }

    /// How many permits a message uses: one for each that it has and that is not acknowledged.
    #[inline]
    pub(super) fn permits_for(&self, message: &Message) -> i64 {
        if self.format == PayloadFormat::Raw {
            return 1;
        }
        // What cannot be read is one message to whoever gets it.
        let entry = folio_wire::Entry::parse_trusted(&message.payload);
        match entry.map_or(1, |entry| entry.metadata.messages()) {
            1 => 1,
            messages => self.unacked_messages(message, messages).into(),
        }
    }

    /// How many of an entry's messages are not acknowledged.
    pub(super) fn unacked_messages(&self, message: &Message, messages: u32) -> u32 {
        let left = self.cursor.ack_set(message.position);
        left.map_or(messages, |left| left.iter().map(|word| word.count_ones()).sum::<u32>().min(messages))
    }

    /// A consumer that shares messages is ready for more.
    pub(crate) fn push_ready(&self, member: &Arc<ConsumerState>) {
        let mut mail = self.events.lock();
        // Who has left would be kept.
        if !member.is_closed() {
            mail.ready.push(Arc::clone(member));
        }
    }

    /// A consumer would have these come again, or all that it has.
    pub(crate) fn push_redelivery(&self, member: &Arc<ConsumerState>, positions: Option<Vec<Position>>) {
        let mut mail = self.events.lock();
        if !member.is_closed() {
            mail.redeliver.push((Arc::clone(member), positions));
        }
    }

    /// Entries are done with, or there is less of them; whether the dispatcher is to be told.
    pub(crate) fn push_acks(
        &self,
        member: &ConsumerState,
        done: &[Position],
        less: Option<(Position, u32)>,
    ) -> bool {
        let mut mail = self.events.lock();
        let before = mail.acked.len() + mail.partially_acked.len();
        if member.is_closed() {
            // They may be others' who are there. If the subscription has gone elsewhere meanwhile they need not be done with any more.
            mail.acked.extend(done.iter().filter(|position| self.cursor.is_deleted(**position)));
        } else {
            mail.acked.extend_from_slice(done);
            mail.partially_acked.extend(less);
        }
        let is_much =
            before < MAX_BUFFERED_ACKS && mail.acked.len() + mail.partially_acked.len() >= MAX_BUFFERED_ACKS;
        std::mem::take(&mut mail.wake_on_ack) || is_much
    }
}

/// Emits a `tracing` event with the `topic` and `subscription` fields of a [`DispatchState`].
macro_rules! subscription_event {
    ($level:ident, $state:expr, $($rest:tt)+) => {
        tracing::$level!(topic = $state.topic, subscription = $state.subscription, $($rest)+)
    };
}
pub(crate) use subscription_event;
