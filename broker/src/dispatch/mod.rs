//! Reads entries from a subscription's cursor and delivers them to its consumers.
//!
//! [`single_active`] serves Exclusive and Failover subscriptions, and [`shared`] serves Shared and
//! `Key_Shared` subscriptions.
//!
//! # Protocol
//!
//! The dispatcher is a [`Turn`], so one thread at a time runs its steps. Other threads first store their
//! data, then record a [`Demand`] flag:
//!
//! | Data | Stored in | Flag |
//! |---|---|---|
//! | Permits, completed writes | [`ConsumerState`] | [`FLOW`] |
//! | Consumers that joined or left | [`DispatchState::membership`] | [`MEMBERSHIP`] |
//! | Acks of shared consumers | [`DispatchState::events`] | [`ACKED`] |
//! | Redelivery requests of shared consumers | [`DispatchState::events`] | [`REDELIVER`] |
//! | Messages that a transaction has released | [`DispatchState::events`] | [`ACKED`], [`REDELIVER`] |
//! | The topic's policies | [`DispatchState::delivery_limits`] | [`POLICIES`] |
//! | The result of a read | [`DispatchState::read_result`] | [`READ_DONE`] |
//!
//! No thread waits for a step to finish, because locks are held only briefly. All other state is private to
//! the dispatcher. Each entry is therefore assigned to one consumer at a time, and its acknowledgement is
//! counted once, regardless of the thread and order in which acks arrive.
//!
//! At most one read is in flight. It becomes *stale* when its entries must no longer be delivered, for
//! example after a rewind. Its result is then dropped, and the cursor is rewound to the first unacknowledged
//! entry. A consumer's closed flag is checked before each callback.
//!
//! Tests can stall a thread at these `step!` labels, which have the prefix `dispatch.`:
//!
//! | Step | Operation | Performed by |
//! |---|---|---|
//! | `grant` | Adds permits | The consumer's handle, before `FLOW` |
//! | `take` | Collects permits | The dispatcher, on any demand |
//! | `post` | Stores the read result | The thread that completes the read, before `READ_DONE` |
//! | `fetch` | Takes the read result | The dispatcher, on `READ_DONE` |
//! | `close` | Sets the consumer's closed flag | The closing thread, before `MEMBERSHIP` or `CLOSE` |
//! | `acknowledge` | Checks that flag | The acknowledging thread; a seek waits for acks in flight |
//!
//! # Timers and failures
//!
//! - When the active consumer of a Failover subscription changes, delivery pauses until [`FAILOVER`], so that
//!   the previous consumer's acknowledgements can arrive.
//! - A failed read is retried on [`RETRY`], or earlier on other demand such as new permits.
//! - A delayed entry waits until [`DELAY_DUE`]. For an ordered consumer, so do the later ones. See [`ordered_wait`].
//! - When a dispatch rate is exhausted, reading pauses until [`RATE`]. See [`throttle`].
//! - If the ledger is closed or fenced, reading stops and the consumers are closed.
//! - If the executor rejects the turn, its demand stays recorded and its ownership is released. The next
//!   demand or a timer schedules it again. At most one such timer is set at a time. If the executor is
//!   closed, the consumers get a read error instead.

mod ack_gate;
mod advance;
mod batches;
mod consumer_state;
mod delay;
mod expiry;
mod flow;
mod holds;
mod key_filter;
mod membership;
mod notifier;
mod ordered_wait;
mod parse_cache;
mod parts;
mod prefetch;
mod priority;
mod reader;
mod reader_end;
mod redelivery_counts;
mod replication;
mod settings;
mod shared;
mod single_active;
mod snapshot;
mod stalls;
mod state;
mod throttle;
mod ttl_start;
mod unacked_limiter;

use folio_sync::{Arc, Executor, RejectReason};
use folio_turn::{Demand, Next, Panicked, Recovery, Stranded, Turn, Why, Work};

use self::reader::Reader;
use self::shared::SharedDispatcher;
use self::single_active::SingleActiveDispatcher;
use crate::options::SubscriptionOptions;

pub(crate) use self::ack_gate::{AckGuard, DeferredSeek};
pub(crate) use self::batches::{ClientId, Coverage, Selection};
pub use self::batches::{ClientTraits, EntryLimits};
pub(crate) use self::consumer_state::{ConsumerState, EmbeddedClient};
pub(crate) use self::delay::delivery_time_ms;
pub(crate) use self::expiry::EntryAge;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::holds::acknowledge_stored;
pub use self::holds::{Acknowledgement, HeldPrefix};
pub(crate) use self::holds::{HoldEvents, Indexes, Returned, stored_holders};
pub(crate) use self::key_filter::{KeyFilter, LogSearch, SnapshotSearch};
pub(crate) use self::membership::SubscriptionPhase;
pub(crate) use self::notifier::Notifier;
pub(crate) use self::parse_cache::{ParseCache, ParsedEntries};
pub(crate) use self::parts::{Division, PartId, is_part};
pub use self::parts::{lower_position, raise_position, stored_position};
pub(crate) use self::priority::has_callback_debt;
pub(crate) use self::reader_end::ReaderEnd;
pub use self::replication::SubscriptionReplication;
pub(crate) use self::settings::{ConsumerSelection, DispatchSettings};
pub(crate) use self::snapshot::start_property;
pub(crate) use self::state::{DispatchContext, DispatchState, subscription_event};
pub(crate) use self::ttl_start::TtlStart;
pub(crate) use self::unacked_limiter::UnackedLimiter;

/// More entries may be available to read.
pub(crate) const ENTRIES: Demand = Demand::soft(0);
/// A consumer has granted permits or completed a deferred write.
pub(crate) const FLOW: Demand = Demand::soft(1);
/// The backoff after a failed read has elapsed.
const RETRY: Demand = Demand::soft(2);
/// A consumer has joined or left.
pub(crate) const MEMBERSHIP: Demand = Demand::soft(3);
/// A consumer has requested redelivery of unacknowledged entries.
pub(crate) const REDELIVER: Demand = Demand::soft(4);
/// The takeover delay of a Failover subscription has elapsed.
const FAILOVER: Demand = Demand::soft(5);
/// An awaited acknowledgement has arrived, or many acknowledgements are buffered.
pub(crate) const ACKED: Demand = Demand::soft(6);
/// Entries were skipped, expired, trimmed, or dropped by the backlog quota.
pub(crate) const SKIPPED: Demand = Demand::soft(7);
/// A delayed entry is due.
const DELAY_DUE: Demand = Demand::soft(8);
/// The wait for the dispatch rate has elapsed.
const RATE: Demand = Demand::soft(9);
/// The buffers that past deliveries have grown can be freed.
pub(crate) const SHRINK: Demand = Demand::soft(10);
/// The topic's policies have changed.
pub(crate) const POLICIES: Demand = Demand::soft(11);
/// The statistics need the entries that wait for their keys. See [`stalls`].
pub(crate) const DIAGNOSE: Demand = Demand::soft(12);
/// The batches whose redelivery waits for their consumer must be checked.
const RETURN_TICK: Demand = Demand::soft(13);
/// The read in flight has completed.
const READ_DONE: Demand = Demand::urgent(0);
/// The subscription is closed.
pub(crate) const CLOSE: Demand = Demand::urgent(1);

/// Records `demand`, and schedules the turn on `executor` unless it is already scheduled or running.
pub(crate) fn demand(turn: &Turn<Dispatcher>, executor: &dyn Executor, demand: Demand) {
    if turn.record(demand).must_run()
        && let Err(stranded) = turn.schedule(executor)
    {
        stranded.settle();
    }
}

/// The dispatch strategy for the current subscription type.
enum Mode {
    SingleActive(SingleActiveDispatcher),
    Shared(Box<SharedDispatcher>),
}

/// The dispatcher's private state, accessed only by the thread that runs its [`Turn`].
pub(crate) struct Dispatcher {
    reader: Reader,
    mode: Mode,
}

impl Dispatcher {
    pub(crate) fn new(state: Arc<DispatchState>, options: SubscriptionOptions) -> Self {
        Self {
            reader: Reader::new(state, options),
            mode: Mode::SingleActive(SingleActiveDispatcher::default()),
        }
    }

    /// Switches to the mode for the subscription type, and applies membership changes in shared mode.
    ///
    /// The type can change only while the subscription has no consumers.
    fn update_membership(&mut self) {
        let update = self.reader.state.membership.lock().pending_update();
        self.reader.count_prefetches(update.has_clients);

        let (reader, kind) = (&mut self.reader, update.options.kind);
        match &mut self.mode {
            Mode::SingleActive(single) if kind.is_shared() => {
                single.deactivate(reader);
                reader.state.clear_stall_notes(|notes| notes.failover_since = None);
                let mut shared = Box::new(SharedDispatcher::new(&reader.state, kind));
                shared.update_membership(reader, &update);
                self.mode = Mode::Shared(shared);
            }
            Mode::Shared(shared) if kind.is_shared() => shared.update_membership(reader, &update),
            Mode::Shared(shared) => {
                shared.clear(reader, kind);
                self.mode = Mode::SingleActive(SingleActiveDispatcher::default());
            }
            Mode::SingleActive(_) => {}
        }
    }

    /// Releases what only a dispatcher with a read in flight needs.
    fn on_idle(&mut self) {
        self.reader.priority.on_idle(&self.reader.state);
        self.reader.release_prefetch();

        // The budget does not count these buffers, and the next maintenance may be a minute away.
        if self.reader.has_large_buffer() {
            self.reader.free_buffers();
            if let Mode::Shared(shared) = &mut self.mode {
                shared.free_read_buffers();
            }
        }
    }

    /// Drops the consumers and buffered entries of a closed subscription.
    fn clear(&mut self) {
        let kind = self.reader.options.kind;
        match std::mem::replace(&mut self.mode, Mode::SingleActive(SingleActiveDispatcher::default())) {
            Mode::SingleActive(mut single) => single.deactivate(&mut self.reader),
            Mode::Shared(mut shared) => shared.clear(&mut self.reader, kind),
        }
        self.reader.clear();
    }
}

impl Work for Dispatcher {
    fn step(&mut self, turn: &Turn<Self>, demand: Demand) -> Next {
        if self.reader.state.is_closed() {
            self.clear();
            return Next::Idle;
        }
        if demand.contains(RETRY) {
            self.reader.on_retry_timer();
        }
        if demand.contains(RATE) {
            self.reader.on_rate_timer();
        }
        if demand.contains(MEMBERSHIP) {
            self.update_membership();
        }
        let next = match &mut self.mode {
            Mode::SingleActive(single) => single.step(&mut self.reader, turn, demand),
            Mode::Shared(shared) => shared.step(&mut self.reader, turn, demand),
        };
        if demand.contains(SHRINK) {
            self.reader.free_buffers();
            if let Mode::Shared(shared) = &mut self.mode {
                shared.shrink(&self.reader.state);
            }
        }
        match next {
            Next::Again => {}
            _ if self.reader.is_reading() => self.reader.priority.start_wait(&self.reader.state),
            _ => self.on_idle(),
        }
        next
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        // Consumer panics are caught earlier and never get here. Retry with the same demand.
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        let Stranded { mut ownership, why, .. } = stranded;
        let (state, closed) = ownership.with(|dispatcher| {
            dispatcher.reader.priority.end_pause();
            let closed = dispatcher.reader.state.is_closed();
            if closed {
                dispatcher.clear();
            } else if why == Why::Refused(RejectReason::Closed) {
                dispatcher.reader.report_closed_executor();
            }
            (Arc::clone(&dispatcher.reader.state), closed)
        });
        // The demand stays recorded. Release the turn before setting the timer, so the timer can acquire it.
        drop(ownership);
        // A closed executor never accepts another job, so a retry would be useless.
        if !closed && why != Why::Refused(RejectReason::Closed) {
            state.counters.refusals.add(1);
            Notifier::reschedule_later(&state.notifier, &*state.timers);
        }
    }
}
