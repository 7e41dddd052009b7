//! The dispatcher of a subscription: a turn that reads from the cursor and gives to consumers.
//!
//! # Protocol
//! One owner at a time takes the steps; everybody else leaves demand: MORE when the ledger has entries, FLOW when a consumer gave permits or has handed on what it was given, MEMBERS when one
//! joined or left, BACK when something is to come again, ACKED when something is done with that is waited for, SKIPPED when messages were let go, RESULT when a read came back, CLOSE at the end. What belongs to the demand is somewhere before it
//! is recorded: permits in their consumer's counter, members in their list, what consumers that share messages say in the mail, the result in the mailbox. At most one read is outstanding; it is *disowned* when its messages are nobody's any more: then its result is
//! dropped, and the cursor goes back to the first message that is not acknowledged. A member that leaves raises a flag, which is looked at before each call of a consumer.
//!
//! Nobody waits for the owner: locks are held for a look, or to put something in. All else is the owner's alone, so that each message is with one consumer, and is settled once, by whatever thread and in whatever order it is acknowledged.
//!
//! | step | of | by |
//! |---|---|---|
//! | `grant` | a consumer's permits | whoever gives them, before FLOW |
//! | `take` | a consumer's permits | the owner, at any demand |
//! | `post` | the mailbox | whoever completes the read, before RESULT |
//! | `fetch` | the mailbox | the owner, at RESULT |
//! | `close` | a consumer's flag | whoever has it leave, before MEMBERS or CLOSE |
//! | `acknowledge` | a consumer's flag | whoever acknowledges; a subscription that goes to another place waits for those that have begun |
//!
//! Either one consumer gets [all](single_active), or several [share](shared) them. When another one is chosen than before, nobody gets anything for a while, so that what the old one acknowledges has its time: a timer leaves SWITCH. Another one leaves DUE when a
//! delayed message is.
//!
//! After a read that failed a timer leaves RETRY; any other reason to dispatch may read again before. From a ledger that is closed, or has another owner,
//! nothing is read any more, and the end is told. A turn that the executor does not take keeps its
//! demand, and nobody's ownership: the next demand schedules it, or a timer that is set then, at most one at a time.

mod ack_gate;
mod consumer_state;
mod flow;
mod membership;
mod notifier;
mod reader;
mod shared;
mod single_active;
mod state;
mod unacked_limiter;

use folio_sync::{Arc, Executor, RejectReason};
use folio_turn::{Demand, Next, Panicked, Recovery, Stranded, Turn, Why, Work};

use self::reader::Reader;
use self::shared::SharedDispatcher;
use self::single_active::SingleActiveDispatcher;
use crate::options::SubscriptionOptions;

pub(crate) use self::ack_gate::{AckGuard, DeferredSeek};
pub(crate) use self::consumer_state::ConsumerState;
pub(crate) use self::membership::SubscriptionPhase;
pub(crate) use self::notifier::Notifier;
pub(crate) use self::state::{DispatchContext, DispatchState, subscription_event};
pub(crate) use self::unacked_limiter::UnackedLimiter;

/// The ledger has more entries.
pub(crate) const ENTRIES: Demand = Demand::soft(0);
/// A consumer gave permits, or is ready for more.
pub(crate) const FLOW: Demand = Demand::soft(1);
/// It is time to read again after a failure.
const RETRY: Demand = Demand::soft(2);
/// A consumer has joined, or left.
pub(crate) const MEMBERSHIP: Demand = Demand::soft(3);
/// What is not acknowledged is to come again.
pub(crate) const REDELIVER: Demand = Demand::soft(4);
/// Who takes over has waited long enough.
const FAILOVER: Demand = Demand::soft(5);
/// Messages are done with, which is waited for.
pub(crate) const ACKED: Demand = Demand::soft(6);
/// Messages were let go.
pub(crate) const SKIPPED: Demand = Demand::soft(7);
/// A delayed message is due.
const DELAY_DUE: Demand = Demand::soft(8);
/// The read that is outstanding came back.
const READ_DONE: Demand = Demand::urgent(0);
/// Nothing is to be delivered any more.
pub(crate) const CLOSE: Demand = Demand::urgent(1);

/// Leaves demand, and has the turn run on its executor if nobody runs it.
pub(crate) fn demand(turn: &Turn<Dispatcher>, executor: &dyn Executor, demand: Demand) {
    if turn.record(demand).must_run()
        && let Err(stranded) = turn.schedule(executor)
    {
        stranded.settle();
    }
}

/// Who gets messages.
enum Mode {
    SingleActive(SingleActiveDispatcher),
    Shared(Box<SharedDispatcher>),
}

/// The state of the turn.
pub(crate) struct Dispatcher {
    reader: Reader,
    mode: Mode,
}

impl Dispatcher {
    pub(crate) fn new(shared: Arc<DispatchState>, options: SubscriptionOptions) -> Self {
        Self {
            reader: Reader::new(shared, options),
            mode: Mode::SingleActive(SingleActiveDispatcher::default()),
        }
    }

    /// Looks who has joined and left; of which kind they are can change while there is nobody.
    fn update_membership(&mut self) {
        let meeting = self.reader.state.membership.lock().pending_update();
        let (reads, kind) = (&mut self.reader, meeting.options.kind);
        match &mut self.mode {
            Mode::SingleActive(single) if kind.is_shared() => {
                single.deactivate(reads);
                let mut many = Box::new(SharedDispatcher::new(&reads.state, kind));
                many.update_membership(reads, &meeting);
                self.mode = Mode::Shared(many);
            }
            Mode::Shared(many) if kind.is_shared() => many.update_membership(reads, &meeting),
            Mode::Shared(many) => {
                many.clear(reads, kind);
                self.mode = Mode::SingleActive(SingleActiveDispatcher::default());
            }
            Mode::SingleActive(_) => {}
        }
    }

    /// Drops the messages that nobody gets any more.
    fn clear(&mut self) {
        let kind = self.reader.options.kind;
        match std::mem::replace(&mut self.mode, Mode::SingleActive(SingleActiveDispatcher::default())) {
            Mode::SingleActive(mut single) => single.deactivate(&mut self.reader),
            Mode::Shared(mut many) => many.clear(&mut self.reader, kind),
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
        if demand.contains(MEMBERSHIP) {
            self.update_membership();
        }
        match &mut self.mode {
            Mode::SingleActive(single) => single.step(&mut self.reader, turn, demand),
            Mode::Shared(many) => many.step(&mut self.reader, turn, demand),
        }
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        // Consumers' panics never come here; what had been asked is asked again.
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        let Stranded { mut ownership, why, .. } = stranded;
        let (shared, closed) = ownership.with(|dispatch| {
            let closed = dispatch.reader.state.is_closed();
            if closed {
                dispatch.clear();
            }
            (Arc::clone(&dispatch.reader.state), closed)
        });
        // What was asked stays recorded, and the timer comes after this: it finds the turn without an owner.
        drop(ownership);
        // From an executor that is closed nothing comes any more.
        if !closed && why != Why::Refused(RejectReason::Closed) {
            shared.counters.refusals.add(1);
            Notifier::reschedule_later(&shared.notifier, &*shared.timers);
        }
    }
}
