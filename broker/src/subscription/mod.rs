//! Subscriptions: a cursor, a dispatcher, and consumers that come and go.

mod handle;
mod letting_go;
mod statistics;

use std::fmt;

use folio_ledger::{CursorError, Done, Kept, ManagedCursor, Position};
use folio_sync::unwind::contained;
use folio_sync::{Arc, arc_dyn};
use folio_turn::Turn;

use crate::consumer::Consumer;
use crate::dispatch::{
    Around, Behind, CLOSE, Dispatch, MEMBERS, MORE, Member, Notifier, SKIPPED, Shared, State, demand,
};
use crate::error::{Closed, SubscribeError};
use crate::options::{ConsumerOptions, SubscriptionOptions};

pub use self::handle::ConsumerHandle;
pub(crate) use self::letting_go::BytesFrom;
pub use self::statistics::{ConsumerStatistics, SubscriptionStatistics};

pub(crate) struct Inner {
    pub(crate) shared: Arc<Shared>,
    turn: Turn<Dispatch>,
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
    pub(crate) fn over(
        around: Around,
        options: SubscriptionOptions,
        notifier: Arc<Notifier>,
        cursor: ManagedCursor,
    ) -> Self {
        let executor = Arc::clone(&around.executor);
        let shared = Arc::new(Shared::new(around, cursor, options, Arc::clone(&notifier)));
        let turn = Turn::builder(Dispatch::new(Arc::clone(&shared), options)).yield_to(Arc::clone(&executor));
        notifier.tells(turn.clone(), executor);
        Self(Arc::new(Inner { shared, turn, notifier }), None)
    }

    /// One that is still there, for who asks for nothing of it.
    pub(crate) const fn again(inner: Arc<Inner>) -> Self {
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
        let shared = &self.0.shared;
        let others = {
            let mut members = shared.members.lock();
            members.be_of(self.1.as_deref())?;
            let has_place = members.all.len() < members.most() && members.may_have(&options.hashes);
            if has_place { Vec::new() } else { members.all.clone() }
        };
        for other in others {
            let mut is_alive = true;
            contained(|| is_alive = other.consumer.is_alive());
            if !is_alive {
                self.0.remove(&other, Some(Closed::Replaced));
            }
        }
        let mut members = shared.members.lock();
        members.be_of(self.1.as_deref())?;
        match members.state {
            State::Open if members.all.len() >= members.most() => return Err(SubscribeError::Busy),
            State::Open if !members.may_have(&options.hashes) => return Err(SubscribeError::Hashes),
            State::Open => {}
            State::Moving => return Err(SubscribeError::Moving),
            State::Ended(why) => return Err(SubscribeError::Closed(why)),
        }
        let member = Arc::new(Member::new(options, consumer, members.options.kind));
        members.all.push(Arc::clone(&member));
        drop(members);
        self.0.demand(MEMBERS | MORE);
        Ok(ConsumerHandle { subscription: self.clone(), member })
    }

    /// The same for who asks for it with these options, which it has if there are no consumers; refused if there are some of another kind.
    pub(crate) fn of(self, options: Option<SubscriptionOptions>) -> Result<Self, SubscribeError> {
        self.0.shared.members.lock().be_of(options.as_ref())?;
        Ok(Self(self.0, options.map(Arc::new)))
    }

    /// Goes to another place: all before this position is acknowledged, and nothing from there on. `done` hears when that is so and kept.
    ///
    /// Its consumers are closed, and may come again after that.
    pub fn seek(&self, position: Position, done: Done<(), SubscribeError>) {
        self.0.move_to(done, move |cursor, done| cursor.reset(position, done));
    }

    /// Goes to the first message that was published at this time, in milliseconds since 1970, or later, as the producers say; otherwise as [`seek`](Self::seek).
    ///
    /// Times are to follow each other as the messages do. Where payloads are [raw](crate::Contents::Raw) they have none, and it goes behind all of them.
    pub fn seek_to_time(&self, publish_time_ms: u64, done: Done<(), SubscribeError>) {
        let is_behind = move |entry: &folio_ledger::Entry| {
            let entry = folio_wire::Entry::parse_trusted(&entry.payload);
            entry.is_ok_and(|entry| entry.metadata.publish_time_ms >= publish_time_ms)
        };
        self.0.move_to(done, move |cursor, done| cursor.reset_to_first(is_behind, done));
    }

    /// Lets go of the first messages that are not acknowledged, at most so many, whether consumers have them or not; how many they were.
    ///
    /// # Errors
    /// While nothing can be acknowledged.
    pub fn skip(&self, messages: u64) -> Result<u64, CursorError> {
        self.0.shared.cursor.skip(messages).inspect(|_| self.0.demand(MORE | SKIPPED))
    }

    /// Has all written that was acknowledged before; `done` hears when that is so.
    pub fn flush(&self, done: Done<Kept, CursorError>) {
        self.0.shared.cursor.flush(done);
    }

    /// The position of the first message that is not acknowledged.
    pub fn mark_deleted(&self) -> Position {
        self.0.shared.cursor.mark_deleted()
    }

    /// Messages that are published and not read for this subscription yet.
    pub fn unread(&self) -> u64 {
        self.0.shared.cursor.unread()
    }

    /// What it has done and has.
    pub fn statistics(&self) -> SubscriptionStatistics {
        let Shared { counts, cursor, members, .. } = &*self.0.shared;
        let members = members.lock().all.clone();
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
            left_out: cursor.left_out(),
            unread: cursor.unread(),
            delivered: counts.delivered.get(),
            held: counts.held.get(),
            rewinds: counts.rewinds.get(),
            disowned_reads: counts.disowned_reads.get(),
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
            is_rereading: counts.rereading.get() > 0,
            consumers: consumers.collect(),
        }
    }

    /// Whether consumers have joined.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.0.shared.members.lock().all.is_empty()
    }

    /// Nothing comes any more, for this reason: consumers are closed.
    pub(crate) fn end(&self, why: Closed) {
        self.0.end(State::Ended(why), why);
        self.0.close();
    }

    /// There may be more to deliver than before.
    pub(crate) fn look(&self) {
        self.0.demand(MORE);
    }
}

impl Inner {
    fn demand(&self, what: folio_turn::Demand) {
        demand(&self.turn, &*self.shared.executor, what);
    }

    /// A consumer leaves, or is closed; what it has not acknowledged comes again.
    fn remove(&self, member: &Arc<Member>, why: Option<Closed>) {
        // First: who sees others in its place sees that it is gone.
        let is_first = member.leave();
        self.shared.members.lock().remove(member);
        if is_first {
            if let Some(why) = why {
                contained(|| member.consumer.closed(why));
            }
            self.demand(MEMBERS);
        }
    }

    /// Closes all consumers, which are told; none if that was so already, or they cannot be now.
    fn end(&self, state: State, why: Closed) -> Option<Vec<Arc<Member>>> {
        let mut members = self.shared.members.lock();
        let is_open = members.state == State::Open;
        if is_open || matches!(state, State::Ended(_)) {
            members.state = state;
        }
        let all = if is_open { members.take() } else { Vec::new() };
        drop(members);
        for member in all.iter().filter(|member| member.leave()) {
            contained(|| member.consumer.closed(why));
        }
        self.demand(MEMBERS);
        is_open.then_some(all)
    }

    /// Closes the consumers, and has the cursor go to another place when nothing of them is being acknowledged any more.
    fn move_to(
        self: &Arc<Self>,
        done: Done<(), SubscribeError>,
        goes: impl FnOnce(&ManagedCursor, Done<(), CursorError>) + Send + 'static,
    ) {
        let Some(closed) = self.end(State::Moving, Closed::Moved) else {
            let state = self.shared.members.lock().state;
            return done.tell(Err(match state {
                State::Ended(why) => SubscribeError::Closed(why),
                _ => SubscribeError::Moving,
            }));
        };
        let subscription = Arc::clone(self);
        let moved = Done::new(move |moved: Result<(), _>| {
            let mut members = subscription.shared.members.lock();
            if members.state == State::Moving {
                members.state = State::Open;
            }
            drop(members);
            done.tell(moved.map_err(SubscribeError::Cursor));
        });
        let shared = Arc::clone(&self.shared);
        let behind = Arc::new(Behind::new(move || goes(&shared.cursor, moved)));
        for member in closed {
            member.acks.end(&behind);
        }
    }

    /// Ends it: what a consumer is being given at this moment is the last, and what was held is dropped.
    fn close(&self) {
        self.shared.close();
        // The listener would keep the dispatcher alive.
        self.notifier.forget();
        self.demand(CLOSE);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("statistics", &self.statistics()).finish_non_exhaustive()
    }
}
