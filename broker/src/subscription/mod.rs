//! Subscriptions: a cursor, a dispatcher, and consumers that come and go.

mod expiry;
mod handle;
mod statistics;

use std::fmt;

use folio_ledger::{CursorError, Done, ManagedCursor, PersistStatus, Position};
use folio_sync::unwind::contained;
use folio_sync::{Arc, arc_dyn};
use folio_turn::Turn;

use crate::consumer::Consumer;
use crate::dispatch::{
    CLOSE, ConsumerState, DeferredSeek, DispatchContext, DispatchState, Dispatcher, ENTRIES, MEMBERSHIP,
    Notifier, SKIPPED, SubscriptionPhase, demand, subscription_event,
};
use crate::error::{CloseReason, SubscribeError};
use crate::options::{ConsumerOptions, SubscriptionOptions};

pub(crate) use self::expiry::BytesFrom;
pub use self::handle::ConsumerHandle;
pub use self::statistics::{ConsumerStatistics, SubscriptionStatistics};

pub(crate) struct Inner {
    pub(crate) state: Arc<DispatchState>,
    turn: Turn<Dispatcher>,
    notifier: Arc<Notifier>,
}

/// Consumers that share the messages of a topic, and how far they are.
///
/// Dispatching runs on the executor of its topic. When that does not take it, since it is full, it is offered again later, by a timer, or with
/// the next reason to dispatch; from an executor that is closed nothing comes any more.
///
/// It is cheap to clone. One that is not durable ends when nobody has it, nor one of its consumers, any more.
#[derive(Clone)]
pub struct Subscription(pub(crate) Arc<Inner>, Option<Arc<SubscriptionOptions>>);

impl Subscription {
    /// Over a cursor that tells this notifier.
    pub(crate) fn new(
        around: DispatchContext,
        options: SubscriptionOptions,
        notifier: Arc<Notifier>,
        cursor: ManagedCursor,
    ) -> Self {
        let executor = Arc::clone(&around.executor);
        let shared = Arc::new(DispatchState::new(around, cursor, options, Arc::clone(&notifier)));
        let turn =
            Turn::builder(Dispatcher::new(Arc::clone(&shared), options)).yield_to(Arc::clone(&executor));
        notifier.attach(turn.clone(), executor);
        subscription_event!(info, shared, durable = options.is_durable, "subscription opened");
        Self(Arc::new(Inner { state: shared, turn, notifier }), None)
    }

    /// One that is still there, for who asks for nothing of it.
    pub(crate) const fn from_inner(inner: Arc<Inner>) -> Self {
        Self(inner, None)
    }

    /// Has a consumer join. It has no permits yet.
    ///
    /// The subscription is of the kind that was asked for with this handle: others may have asked for another one since.
    ///
    /// # Errors
    /// [`SubscribeError`] when there is no place for it: one that has a place and is [dead](Consumer::is_alive) makes way.
    pub fn consumer(
        &self,
        options: ConsumerOptions,
        consumer: impl Consumer,
    ) -> Result<ConsumerHandle, SubscribeError> {
        let consumer = arc_dyn!(consumer => dyn Consumer);
        let shared = &self.0.state;
        let others = {
            let mut members = shared.membership.lock();
            members.adopt_options(self.1.as_deref())?;
            let has_place =
                members.consumers.len() < members.max_consumers() && members.accepts_hashes(&options.hashes);
            if has_place { Vec::new() } else { members.consumers.clone() }
        };
        for other in others {
            let mut is_alive = true;
            contained(|| is_alive = other.callbacks.is_alive());
            if !is_alive {
                self.0.remove_consumer(&other, Some(CloseReason::Replaced));
            }
        }
        let mut members = shared.membership.lock();
        members.adopt_options(self.1.as_deref())?;
        match members.phase {
            SubscriptionPhase::Open if members.consumers.len() >= members.max_consumers() => {
                return Err(SubscribeError::Busy);
            }
            SubscriptionPhase::Open if !members.accepts_hashes(&options.hashes) => {
                return Err(SubscribeError::Hashes);
            }
            SubscriptionPhase::Open => {}
            SubscriptionPhase::Seeking => return Err(SubscribeError::Moving),
            SubscriptionPhase::Closed(why) => return Err(SubscribeError::Closed(why)),
        }
        let member = Arc::new(ConsumerState::new(options, consumer, members.options.kind));
        members.consumers.push(Arc::clone(&member));
        drop(members);
        subscription_event!(debug, shared, consumer = member.options.name, "consumer connected");
        self.0.demand(MEMBERSHIP | ENTRIES);
        Ok(ConsumerHandle { subscription: self.clone(), consumer: member })
    }

    /// The same for who asks for it with these options, which it has if there are no consumers; refused if there are some of another kind.
    pub(crate) fn with_options(self, options: Option<SubscriptionOptions>) -> Result<Self, SubscribeError> {
        self.0.state.membership.lock().adopt_options(options.as_ref())?;
        Ok(Self(self.0, options.map(Arc::new)))
    }

    /// Goes to another place: all before this position is acknowledged, and nothing from there on. `done` hears when that is so and kept.
    ///
    /// Its consumers are closed, and may come again after that.
    pub fn seek(&self, position: Position, done: Done<(), SubscribeError>) {
        self.0.seek_with(done, move |cursor, done| cursor.reset(position, done));
    }

    /// Goes to the first message that was published at this time, in milliseconds since 1970, or later, as the producers say; otherwise as [`seek`](Self::seek).
    ///
    /// Times are to follow each other as the messages do. Where payloads are [raw](crate::PayloadFormat::Raw) they have none, and it goes behind all of them.
    pub fn seek_to_time(&self, publish_time_ms: u64, done: Done<(), SubscribeError>) {
        let is_behind = move |entry: &folio_ledger::Entry| {
            let entry = folio_wire::Entry::parse_trusted(&entry.payload);
            entry.is_ok_and(|entry| entry.metadata.publish_time_ms >= publish_time_ms)
        };
        self.0.seek_with(done, move |cursor, done| cursor.reset_to_first(is_behind, done));
    }

    /// Lets go of the first messages that are not acknowledged, at most so many, whether consumers have them or not; how many they were.
    ///
    /// # Errors
    /// While nothing can be acknowledged.
    pub fn skip(&self, messages: u64) -> Result<u64, CursorError> {
        self.0.state.cursor.skip(messages).inspect(|_| self.0.demand(ENTRIES | SKIPPED))
    }

    /// Has all written that was acknowledged before; `done` hears when that is so.
    pub fn flush(&self, done: Done<PersistStatus, CursorError>) {
        self.0.state.cursor.flush(done);
    }

    /// The position of the first message that is not acknowledged.
    pub fn first_unacked(&self) -> Position {
        self.0.state.cursor.first_unacked()
    }

    /// Messages that are published and not read for this subscription yet.
    pub fn unread(&self) -> u64 {
        self.0.state.cursor.unread()
    }

    /// What it has done and has.
    pub fn statistics(&self) -> SubscriptionStatistics {
        let DispatchState { counters: counts, cursor, membership: members, .. } = &*self.0.state;
        let members = members.lock().consumers.clone();
        let consumers = members.iter().map(|member| ConsumerStatistics {
            name: member.options.name.clone(),
            is_active: member.is_active(),
            delivered: member.delivered.get(),
            permits: member.permits.get().cast_signed(),
            panics: member.panics.get(),
            unacked: member.unacked.get(),
        });
        SubscriptionStatistics {
            backlog: cursor.backlog(),
            left_out: cursor.unpersisted_acks(),
            unread: cursor.unread(),
            delivered: counts.delivered.get(),
            held: counts.held.get(),
            rewinds: counts.rewinds.get(),
            disowned_reads: counts.stale_reads.get(),
            failed_reads: counts.failed_reads.get(),
            refusals: counts.refusals.get(),
            filtered: counts.filtered.get(),
            ignored: counts.ignored.get(),
            expired: counts.expired.get(),
            dropped: counts.dropped.get(),
            delayed: counts.delayed.get(),
            unacked: counts.unacked.get(),
            permits: counts.permits.get().cast_signed(),
            is_reading: counts.reading.get() > 0,
            is_rereading: counts.replaying.get() > 0,
            consumers: consumers.collect(),
        }
    }

    /// Whether consumers have joined.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.0.state.membership.lock().consumers.is_empty()
    }

    /// Nothing comes any more, for this reason: consumers are closed.
    pub(crate) fn close(&self, why: CloseReason) {
        self.0.close_consumers(SubscriptionPhase::Closed(why), why);
        self.0.close(why);
    }

    /// There may be more to deliver than before.
    pub(crate) fn wake(&self) {
        self.0.demand(ENTRIES);
    }
}

impl Inner {
    fn demand(&self, what: folio_turn::Demand) {
        demand(&self.turn, &*self.state.executor, what);
    }

    /// A consumer leaves, or is closed; what it has not acknowledged comes again.
    fn remove_consumer(&self, member: &Arc<ConsumerState>, why: Option<CloseReason>) {
        // First: who sees others in its place sees that it is gone.
        let is_first = member.close();
        self.state.membership.lock().remove(member);
        if is_first {
            if let Some(why) = why {
                self.state.notify_closed(member, why);
            } else {
                let (consumer, reason) = (&member.options.name, CloseReason::ByOwner);
                subscription_event!(debug, self.state, consumer, ?reason, "consumer closed");
            }
            self.demand(MEMBERSHIP);
        }
    }

    /// Closes all consumers, which are told; none if that was so already, or they cannot be now.
    fn close_consumers(&self, state: SubscriptionPhase, why: CloseReason) -> Option<Vec<Arc<ConsumerState>>> {
        let mut members = self.state.membership.lock();
        let is_open = members.phase == SubscriptionPhase::Open;
        if is_open || matches!(state, SubscriptionPhase::Closed(_)) {
            members.phase = state;
        }
        let all = if is_open { members.remove_all() } else { Vec::new() };
        drop(members);
        for member in all.iter().filter(|member| member.close()) {
            self.state.notify_closed(member, why);
        }
        self.demand(MEMBERSHIP);
        is_open.then_some(all)
    }

    /// Closes the consumers, and has the cursor go to another place when nothing of them is being acknowledged any more.
    fn seek_with(
        self: &Arc<Self>,
        done: Done<(), SubscribeError>,
        goes: impl FnOnce(&ManagedCursor, Done<(), CursorError>) + Send + 'static,
    ) {
        let Some(closed) = self.close_consumers(SubscriptionPhase::Seeking, CloseReason::Moved) else {
            let state = self.state.membership.lock().phase;
            return done.complete(Err(match state {
                SubscriptionPhase::Closed(why) => SubscribeError::Closed(why),
                _ => SubscribeError::Moving,
            }));
        };
        let subscription = Arc::clone(self);
        let moved = Done::new(move |moved: Result<(), _>| {
            let mut members = subscription.state.membership.lock();
            if members.phase == SubscriptionPhase::Seeking {
                members.phase = SubscriptionPhase::Open;
            }
            drop(members);
            done.complete(moved.map_err(SubscribeError::Cursor));
        });
        let shared = Arc::clone(&self.state);
        let behind = Arc::new(DeferredSeek::new(move || goes(&shared.cursor, moved)));
        for member in closed {
            member.ack_gate.close(&behind);
        }
    }

    /// Ends it: what a consumer is being given at this moment is the last, and what was held is dropped.
    fn close(&self, reason: CloseReason) {
        if self.state.close() {
            subscription_event!(info, self.state, ?reason, "subscription closed");
        }
        // The listener would keep the dispatcher alive.
        self.notifier.detach();
        self.demand(CLOSE);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close(CloseReason::ByOwner);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("statistics", &self.statistics()).finish_non_exhaustive()
    }
}
