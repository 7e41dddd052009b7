//! Subscriptions, each of which combines a cursor, a dispatcher and a set of consumers.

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

/// A subscription, which delivers a topic's messages to its consumers and tracks their acknowledgements.
///
/// The dispatcher runs on the topic's executor. If the executor is full, the dispatcher is resubmitted by a
/// timer or on the next event. If the executor is closed, delivery stops.
///
/// Cloning is cheap. A non-durable subscription ends when all its clones and consumer handles are dropped.
#[derive(Clone)]
pub struct Subscription(pub(crate) Arc<Inner>, Option<Arc<SubscriptionOptions>>);

impl Subscription {
    /// Creates a subscription and its dispatcher. `cursor` must signal new entries through `notifier`.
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

    /// Creates a handle to an existing subscription, without requesting any options.
    pub(crate) const fn from_inner(inner: Arc<Inner>) -> Self {
        Self(inner, None)
    }

    /// Attaches a consumer with no permits, and returns its handle.
    ///
    /// If there are no other consumers, the subscription adopts the options that this handle was requested
    /// with, even if another caller has since requested different ones. If the consumer limit or a hash range
    /// conflict would reject the new consumer, consumers that are not [alive](Consumer::is_alive) are closed
    /// first.
    ///
    /// # Errors
    /// Returns a [`SubscribeError`] if the consumer limit is reached, other consumers use a different
    /// subscription type, the sticky hash ranges are invalid, or the subscription is seeking or closed.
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

    /// Returns a handle that requests `options`, and applies them if the subscription has no consumers.
    ///
    /// Fails if it has consumers of an incompatible type.
    pub(crate) fn with_options(self, options: Option<SubscriptionOptions>) -> Result<Self, SubscribeError> {
        self.0.state.membership.lock().adopt_options(options.as_ref())?;
        Ok(Self(self.0, options.map(Arc::new)))
    }

    /// Resets the subscription so that exactly the entries before `position` are acknowledged.
    ///
    /// All consumers are closed with [`CloseReason::Moved`], and may reconnect after the seek. `done`
    /// completes when the new position is persisted.
    pub fn seek(&self, position: Position, done: Done<(), SubscribeError>) {
        self.0.seek_with(done, move |cursor, done| cursor.reset(position, done));
    }

    /// [Seeks](Self::seek) to the first message published at or after `publish_time_ms`.
    ///
    /// The time is in milliseconds since the Unix epoch, as recorded by the producers. The search assumes
    /// that publish times never decrease along the topic. [Raw](crate::PayloadFormat::Raw) payloads have no
    /// publish time, so a raw topic seeks to its end.
    pub fn seek_to_time(&self, publish_time_ms: u64, done: Done<(), SubscribeError>) {
        let is_behind = move |entry: &folio_ledger::Entry| {
            let entry = folio_wire::Entry::parse_trusted(&entry.payload);
            entry.is_ok_and(|entry| entry.metadata.publish_time_ms >= publish_time_ms)
        };
        self.0.seek_with(done, move |cursor, done| cursor.reset_to_first(is_behind, done));
    }

    /// Acknowledges up to `count` of the oldest unacknowledged entries, even if they were already delivered.
    ///
    /// Returns the number of entries skipped.
    ///
    /// # Errors
    /// Returns a [`CursorError`] if the cursor cannot accept acknowledgements, for example during a seek.
    pub fn skip(&self, messages: u64) -> Result<u64, CursorError> {
        self.0.state.cursor.skip(messages).inspect(|_| self.0.demand(ENTRIES | SKIPPED))
    }

    /// Persists the acknowledgements made so far, then completes `done`.
    pub fn flush(&self, done: Done<PersistStatus, CursorError>) {
        self.0.state.cursor.flush(done);
    }

    /// Returns the position of the first unacknowledged entry.
    ///
    /// This is one entry after Pulsar's mark-delete position, which is the last entry of the fully
    /// acknowledged prefix.
    pub fn first_unacked(&self) -> Position {
        self.0.state.cursor.first_unacked()
    }

    /// Returns the number of stored entries that the subscription has not read yet.
    pub fn unread(&self) -> u64 {
        self.0.state.cursor.unread()
    }

    /// Returns a snapshot of the statistics of the subscription and its consumers.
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

    /// Returns `true` if the subscription has consumers.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.0.state.membership.lock().consumers.is_empty()
    }

    /// Closes the subscription and all its consumers with `reason`.
    pub(crate) fn close(&self, why: CloseReason) {
        self.0.close_consumers(SubscriptionPhase::Closed(why), why);
        self.0.close(why);
    }

    /// Wakes the dispatcher to check for deliverable entries.
    pub(crate) fn wake(&self) {
        self.0.demand(ENTRIES);
    }
}

impl Inner {
    fn demand(&self, what: folio_turn::Demand) {
        demand(&self.turn, &*self.state.executor, what);
    }

    /// Closes and removes a consumer, so that its unacknowledged messages are redelivered.
    ///
    /// The consumer is notified only if a `reason` is given.
    fn remove_consumer(&self, member: &Arc<ConsumerState>, why: Option<CloseReason>) {
        // Close before removing, so that a thread that sees a replacement also sees this consumer as closed.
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

    /// Enters `phase`, then closes, notifies and returns all consumers.
    ///
    /// Returns `None` if the subscription was already seeking or closed. In that case, only a `Closed` phase
    /// is applied.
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

    /// Closes all consumers, and calls `reset_cursor` once their in-flight acknowledgements have finished.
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

    /// Stops the dispatcher, which finishes any delivery in progress and drops its buffered entries.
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
