//! Subscriptions, each of which combines a cursor, a dispatcher and a set of consumers.

mod admin;
mod batches;
mod compacted;
mod entries;
mod expiry;
mod filter;
mod handle;
mod holds;
mod key_filter;
mod parts;
mod position;
mod properties;
mod replication;
mod skip;
mod statistics;
mod time_search;

use std::fmt;
use std::hash::{BuildHasher, RandomState};

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{
    Answer, CursorError, Done, ManagedCursor, PersistStatus, Position, Properties, ask, detach,
};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Counter, OnceLock, arc_dyn};
use folio_turn::Turn;

use crate::consumer::{Consumer, Filter};
use crate::dispatch::{
    CLOSE, ConsumerState, DIAGNOSE, DeferredSeek, DispatchContext, DispatchState, Dispatcher, ENTRIES,
    EmbeddedClient, MEMBERSHIP, Notifier, POLICIES, SHRINK, SKIPPED, SubscriptionPhase, demand, is_part,
    stored_position, subscription_event,
};
use crate::error::{CloseReason, SubscribeError};
use crate::options::{ConsumerOptions, PayloadFormat, SubscriptionOptions};
use crate::stall::StallCause;
use crate::util::{StdArc, mask};

pub(crate) use self::expiry::BytesFrom;
pub use self::handle::ConsumerHandle;
pub(crate) use self::holds::Storing;
use self::position::{reset, reset_into_batch};
pub(crate) use self::properties::{from_cursor, to_cursor};
pub use self::skip::{OldestMessages, SkipLimits};
pub use self::statistics::{ConsumerStatistics, SubscriptionStatistics};
pub(crate) use self::time_search::find_time;

/// The cursor property that holds the [`stored_id`](Subscription::stored_id).
const ID_PROPERTY: &str = "folio.id";

pub(crate) struct Inner {
    pub(crate) state: Arc<DispatchState>,
    turn: Turn<Dispatcher>,
    notifier: Arc<Notifier>,
    /// Number of seeks since the subscription was opened.
    pub(crate) seeks: Counter,
    id: OnceLock<String>,
}

/// A subscription, which delivers a topic's messages to its consumers and tracks their acknowledgements.
///
/// The dispatcher runs on the topic's executor. If the executor is full, the dispatcher is resubmitted by a
/// timer or on the next event. If the executor is closed, delivery stops and the consumers get a
/// [read error](Consumer::read_failed).
///
/// Cloning is cheap. A non-durable subscription ends when all its clones and consumer handles are dropped.
#[derive(Clone)]
pub struct Subscription(pub(crate) StdArc<Inner>, Option<Arc<SubscriptionOptions>>, Option<Filter>);

impl Subscription {
    /// Creates a subscription and its dispatcher. `cursor` must signal new entries through `notifier`.
    pub(crate) fn new(
        context: DispatchContext,
        options: SubscriptionOptions,
        notifier: Arc<Notifier>,
        cursor: ManagedCursor,
    ) -> Self {
        let executor = Arc::clone(&context.executor);
        let state = Arc::new(DispatchState::new(context, cursor, options, Arc::clone(&notifier)));
        state.load_progress();
        state.load_holds();
        state.load_redelivery_counts();
        let turn =
            Turn::builder(Dispatcher::new(Arc::clone(&state), options)).yield_to(Arc::clone(&executor));
        notifier.attach(turn.clone(), executor);
        subscription_event!(info, state, durable = options.is_durable, "subscription opened");
        Self(
            StdArc::new(Inner { state, turn, notifier, seeks: Counter::default(), id: OnceLock::new() }),
            None,
            None,
        )
    }

    /// Creates a handle to an existing subscription, without requesting any options.
    pub(crate) const fn from_inner(inner: StdArc<Inner>) -> Self {
        Self(inner, None, None)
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
        self.attach(options, arc_dyn!(consumer => dyn Consumer), false, None)
    }

    /// Attaches a consumer like [`consumer`](Self::consumer). `embedded` is set for a client consumer.
    pub(crate) fn attach(
        &self,
        options: ConsumerOptions,
        consumer: Arc<dyn Consumer>,
        is_compacted: bool,
        embedded: Option<EmbeddedClient>,
    ) -> Result<ConsumerHandle, SubscribeError> {
        let state = &self.0.state;
        state.check_holds().map_err(SubscribeError::Cursor)?;
        let eviction_candidates = {
            let mut membership = state.membership.lock();
            membership.adopt_options(self.1.as_deref())?;
            let can_attach = membership.consumers.len() < membership.max_consumers()
                && membership.accepts_hashes(&options.hashes);
            if can_attach { Vec::new() } else { membership.consumers.clone() }
        };
        for candidate in eviction_candidates {
            let mut is_alive = true;
            contained(|| is_alive = candidate.callbacks.is_alive());
            if !is_alive {
                self.0.remove_consumer(&candidate, Some(CloseReason::Replaced));
            }
        }
        let mut membership = state.membership.lock();
        membership.adopt_options(self.1.as_deref())?;
        if is_compacted && (membership.options.kind.is_shared() || state.format == PayloadFormat::Raw) {
            return Err(SubscribeError::NotCompactable);
        }
        match membership.phase {
            SubscriptionPhase::Open if membership.consumers.len() >= membership.max_consumers() => {
                return Err(SubscribeError::Busy);
            }
            SubscriptionPhase::Open if !membership.accepts_hashes(&options.hashes) => {
                return Err(SubscribeError::Hashes);
            }
            SubscriptionPhase::Open => {}
            SubscriptionPhase::Seeking => return Err(SubscribeError::Moving),
            SubscriptionPhase::Closed(reason) => return Err(SubscribeError::Closed(reason)),
        }
        if is_compacted {
            // Under the lock, so that neither the dispatcher nor a seek sees the consumer first.
            state.attach_compacted(membership.consumers.is_empty(), membership.options.is_durable);
        } else {
            state.attach_to_log();
        }
        let SubscriptionOptions { kind, is_durable, .. } = membership.options;
        let filter = self.2.clone();
        let attached = Arc::new(ConsumerState::new(options, consumer, kind, is_compacted, embedded, filter));
        attached.note_progress(state.clock.now());
        membership.add(&attached);
        drop(membership);

        if is_durable {
            state.adopt_ttl_start(attached.ttl_start());
        }
        subscription_event!(debug, state, consumer = attached.options.name, "consumer connected");
        self.0.demand(MEMBERSHIP | ENTRIES);
        Ok(ConsumerHandle { subscription: self.clone(), consumer: attached })
    }

    /// Returns a handle that requests `options`, and applies them if the subscription has no consumers.
    ///
    /// Fails if it has consumers of an incompatible type.
    pub(crate) fn with_options(self, options: Option<SubscriptionOptions>) -> Result<Self, SubscribeError> {
        self.0.state.membership.lock().adopt_options(options.as_ref())?;
        Ok(Self(self.0, options.map(Arc::new), self.2))
    }

    /// Resets the subscription so that exactly the entries before `position` are acknowledged.
    ///
    /// All consumers are closed with [`CloseReason::Moved`], and may reconnect after the seek. Open
    /// transactions that hold its messages are aborted. The future completes when the new position is persisted.
    ///
    /// The position of a [part](crate::stored_position) stands for the start of its batch.
    pub fn seek(&self, position: Position) -> Answer<(), SubscribeError> {
        ask(|done| self.seek_then(position, done))
    }

    pub(crate) fn seek_then(&self, position: Position, done: Done<(), SubscribeError>) {
        self.0.seek_with(done, move |state, done| reset(&state, stored_position(position), done));
    }

    /// [Seeks](Self::seek) to the batch entry at `position`, and acknowledges the messages in it whose bits are
    /// cleared in [`ack_set`](ConsumerHandle::acknowledge_batch_indexes).
    ///
    /// Those are persisted later, like other acknowledgements. If there is no such entry, `ack_set` is ignored.
    pub fn seek_into_batch(&self, position: Position, ack_set: Vec<u64>) -> Answer<(), SubscribeError> {
        ask(|done| {
            if is_part(position) {
                return self.seek_then(position, done);
            }
            self.0
                .seek_with(done, move |state, done| reset_into_batch(&state, position, ack_set, None, done));
        })
    }

    /// [Seeks](Self::seek) to the message `first` of the batch at `position`, which has `size` messages.
    ///
    /// Unlike [`seek_into_batch`](Self::seek_into_batch), this is for an operator. No client knows the index, so the
    /// batch is divided as it is by a skip.
    #[doc(hidden)]
    pub fn reset_to_index(&self, position: Position, first: u32, size: u32) -> Answer<(), SubscribeError> {
        ask(|done| {
            let ack_set = mask::complement(&mask::first(first), size);
            let divided_size = self.is_durable().then_some(size);
            self.0.seek_with(done, move |state, done| {
                reset_into_batch(&state, position, ack_set, divided_size, done);
            });
        })
    }

    /// [Seeks](Self::seek) to the first message published at or after `publish_time_ms`.
    ///
    /// The time is in milliseconds since the Unix epoch. Producers set publish times, and their clocks can be behind. A
    /// message that the broker has stored over a second after its publish time therefore counts as published when it
    /// was stored, unless it is a copy from another cluster. Earlier messages can follow the first one. They also come
    /// first if the search, which reads from shortly before that time, takes over 10 seconds.
    ///
    /// [Raw](crate::PayloadFormat::Raw) payloads have no publish time, so the seek fails with
    /// [`SubscribeError::RawTopic`] and changes nothing.
    pub fn seek_to_time(&self, publish_time_ms: u64) -> Answer<(), SubscribeError> {
        ask(|done| {
            if self.0.state.format == PayloadFormat::Raw {
                return done.complete(Err(SubscribeError::RawTopic));
            }
            self.0.seek_with(done, move |state, done| {
                detach(async move {
                    let snapshots = state.delivery_limits.snapshots();
                    match find_time(&state.cursor, snapshots, &*state.clock, publish_time_ms).await {
                        Ok(position) => reset(&state, position, done),
                        Err(error) => done.complete(Err(error.into())),
                    }
                });
            });
        })
    }

    /// Acknowledges up to `count` of the oldest unacknowledged entries, even if they were already delivered.
    ///
    /// Returns the number of entries skipped, of which a batch is one. Only `u64::MAX` also skips the compacted values
    /// that the log has lost.
    ///
    /// # Errors
    /// Returns a [`CursorError`] if the cursor cannot accept acknowledgements, for example during a seek.
    pub fn skip(&self, count: u64) -> Result<u64, CursorError> {
        let state = &self.0.state;
        state
            .skip_with(count == u64::MAX, || state.skip_locally(count))
            .inspect(|_| self.0.demand(ENTRIES | SKIPPED))
    }

    /// Stops this non-durable subscription from retaining its backlog. Does nothing to a durable one.
    ///
    /// Entries that no other subscription needs are then trimmed by the retention policy, and delivery
    /// continues at the oldest retained one. See [`ManagedCursor::allow_trimming`].
    pub fn allow_trimming(&self) {
        let notifier = Arc::clone(&self.0.notifier);
        self.0.state.cursor.allow_trimming(move || notifier.notify(ENTRIES | SKIPPED));
    }

    /// Returns the total size in bytes of the [ack sets](ConsumerHandle::ack_set) of partially acknowledged
    /// entries.
    pub fn ack_set_bytes(&self) -> usize {
        self.0.state.cursor.ack_set_bytes() + self.0.state.held_index_bytes()
    }

    /// Persists the acknowledgements made so far.
    ///
    /// Concurrent calls share one write. For compacted values that the log no longer has, the count in
    /// [`PersistStatus::Partly`] is a lower bound.
    pub fn flush(&self) -> Answer<PersistStatus, CursorError> {
        ask(|done| {
            let state = &self.0.state;
            if !state.has_unstored_progress() {
                return state.cursor.flush_then(done);
            }
            state.cursor.flush_then(Done::new(move |status| {
                done.complete(match status {
                    Ok(PersistStatus::Persisted) => Ok(PersistStatus::Partly { left_out: 1 }),
                    other => other,
                });
            }));
        })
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
        let DispatchState { counters, cursor, membership, .. } = &*self.0.state;
        let attached = membership.lock().consumers.clone();
        let consumers =
            attached.iter().map(|consumer| ConsumerStatistics::of(consumer, &*self.0.state.clock));
        SubscriptionStatistics {
            backlog: cursor.backlog(),
            left_out: cursor.unpersisted_acks(),
            unread: cursor.unread(),
            delivered: counters.delivered.get(),
            held: counters.held.get(),
            rewinds: counters.rewinds.get(),
            disowned_reads: counters.stale_reads.get(),
            failed_reads: counters.failed_reads.get(),
            refusals: counters.refusals.get(),
            write_pauses: counters.write_pauses.get(),
            filtered: counters.filtered.get(),
            ignored: counters.ignored.get(),
            expired: counters.expired.get(),
            dropped: counters.dropped.get(),
            delayed: counters.delayed.get(),
            unacked: counters.unacked.get(),
            permits: counters.permits.get().cast_signed(),
            is_reading: counters.reading.get() > 0,
            is_rereading: counters.replaying.get() > 0,
            is_blocked: self.0.state.is_blocked(),
            draining_hashes: counters.draining.get(),
            read_position: cursor.position(),
            last_expired_ms: counters.expired_at_ms.get(),
            last_advanced_ms: self.0.state.date_advance(),
            consumers: consumers.collect(),
        }
    }

    /// Returns why the subscription's backlog is not being consumed, or is slowed by a rate limit.
    ///
    /// The list is empty if there is no backlog or it advances freely. The call does not wait for the dispatcher, so
    /// causes that concern keys appear only in a later call. While a `Shared` or `Key_Shared` dispatcher has buffered
    /// acknowledgements, most causes are left out: see [`refresh_statistics`](ConsumerHandle::refresh_statistics).
    pub fn stalls(&self) -> Vec<StallCause> {
        let causes = self.0.state.stalls();
        if self.0.state.has_waiting_keys() {
            self.0.demand(DIAGNOSE);
        }
        causes
    }

    /// Returns a random ID that is stored with the cursor, and assigns one on first use.
    ///
    /// It tells apart subscriptions with equal names on stores that have no ID of their own.
    pub(crate) fn stored_id(&self) -> &str {
        let cursor = &self.0.state.cursor;
        let properties = cursor.properties();
        let random = || format!("{:016x}", RandomState::new().hash_one(()));
        let id = self.0.id.get_or_init(|| properties.get(ID_PROPERTY).cloned().unwrap_or_else(random));
        if !properties.contains_key(ID_PROPERTY) {
            // If this fails, the next call tries again.
            let _stored =
                cursor.set_properties_under(ID_PROPERTY, &Properties::from([(String::new(), id.clone())]));
        }
        id
    }

    fn is_durable(&self) -> bool {
        self.0.state.membership.lock().options.is_durable
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.0.state.membership.lock().phase, SubscriptionPhase::Closed(_))
    }

    /// Returns `true` if the subscription has consumers.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.0.state.membership.lock().consumers.is_empty()
    }

    /// Closes the subscription and all its consumers with `reason`.
    pub(crate) fn close(&self, reason: CloseReason) {
        self.0.close_consumers(SubscriptionPhase::Closed(reason), reason);
        self.0.close(reason);
    }

    /// Wakes the dispatcher to check for deliverable entries.
    pub(crate) fn wake(&self) {
        self.0.demand(ENTRIES);
    }

    /// Makes the dispatcher apply the topic's current policies.
    pub(crate) fn apply_policies(&self) {
        self.0.demand(ENTRIES | POLICIES);
    }

    /// Makes the dispatcher free its spare buffers, if it has delivered anything since it last did.
    ///
    /// Also makes it drop its queued payloads if other subscriptions may need the memory.
    pub(crate) fn shrink(&self) {
        let counters = &self.0.state.counters;
        let delivered = counters.delivered.get();
        if delivered != counters.delivered_at_shrink.get() || self.0.state.should_shed_payloads() {
            counters.delivered_at_shrink.set(delivered);
            self.0.demand(SHRINK);
        }
    }
}

impl Inner {
    fn demand(&self, signal: folio_turn::Demand) {
        demand(&self.turn, &*self.state.executor, signal);
    }

    /// Closes and removes a consumer, so that its unacknowledged messages are redelivered.
    ///
    /// The consumer is notified only if a `reason` is given.
    fn remove_consumer(&self, consumer: &Arc<ConsumerState>, reason: Option<CloseReason>) {
        // Close before removing, so that a thread that sees a replacement also sees this consumer as closed.
        let was_open = consumer.close();
        self.state.membership.lock().remove(consumer);
        if was_open {
            if let Some(reason) = reason {
                self.state.notify_closed(consumer, reason);
            } else {
                let (consumer, reason) = (&consumer.options.name, CloseReason::ByOwner);
                subscription_event!(debug, self.state, consumer, ?reason, "consumer closed");
            }
            self.demand(MEMBERSHIP);
        }
    }

    /// Enters `phase`, then closes, notifies and returns all consumers.
    ///
    /// Returns `None` if the subscription was already seeking or closed. In that case, only a `Closed` phase
    /// is applied.
    fn close_consumers(
        &self,
        phase: SubscriptionPhase,
        reason: CloseReason,
    ) -> Option<Vec<Arc<ConsumerState>>> {
        let mut membership = self.state.membership.lock();
        let is_open = membership.phase == SubscriptionPhase::Open;
        if is_open || matches!(phase, SubscriptionPhase::Closed(_)) {
            membership.phase = phase;
        }
        let consumers = if is_open { membership.remove_all() } else { Vec::new() };
        drop(membership);
        for consumer in consumers.iter().filter(|consumer| consumer.close()) {
            self.state.notify_closed(consumer, reason);
        }
        self.demand(MEMBERSHIP);
        is_open.then_some(consumers)
    }

    /// Closes all consumers, and calls `reset_cursor` once their in-flight acknowledgements have finished.
    fn seek_with(
        self: &StdArc<Self>,
        done: Done<(), SubscribeError>,
        reset_cursor: impl FnOnce(Arc<DispatchState>, Done<(), CursorError>) + Send + 'static,
    ) {
        let Some(closed) = self.close_consumers(SubscriptionPhase::Seeking, CloseReason::Moved) else {
            let phase = self.state.membership.lock().phase;
            return done.complete(Err(match phase {
                SubscriptionPhase::Closed(reason) => SubscribeError::Closed(reason),
                _ => SubscribeError::Moving,
            }));
        };
        self.seeks.add(1);
        let subscription = StdArc::clone(self);
        let on_reset = Done::new(move |result: Result<(), _>| {
            let mut membership = subscription.state.membership.lock();
            if membership.phase == SubscriptionPhase::Seeking {
                membership.phase = SubscriptionPhase::Open;
            }
            drop(membership);
            done.complete(result.map_err(SubscribeError::Cursor));
        });
        let (inner, state) = (StdArc::clone(self), Arc::clone(&self.state));
        let deferred_seek = Arc::new(DeferredSeek::new(move || {
            state.await_progress();
            inner.settle_holds(Done::new(move |settled| match settled {
                Ok(()) => reset_cursor(state, on_reset),
                Err(error) => on_reset.complete(Err(error)),
            }));
        }));
        for consumer in closed {
            consumer.ack_gate.close(&deferred_seek);
        }
    }

    /// Stops the dispatcher, which finishes any delivery in progress and drops its buffered entries.
    fn close(&self, reason: CloseReason) {
        if self.state.close() {
            self.state.store_redelivery_counts();
            self.state.log_expired();
            self.state.log_evicted();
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
