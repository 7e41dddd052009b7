//! Passes events from other threads to a replicator.

use folio_ledger::{CursorError, Done, LedgerError, Position, ReadError};
use folio_sync::unwind::{contained, drop_all};
use folio_sync::{Arc, Executor, Mutex, RejectReason};
use folio_turn::{Demand, Turn};

use super::replicator::{ACKED, Driver, EVENT, INTERRUPT};
use super::{RemoteListener, RemoteProducer};
use crate::consumer::Message;
use crate::error::RemoteError;

type StopCallback = Box<dyn FnOnce() + Send>;

/// The events since the replicator's last step.
#[derive(Default)]
pub(super) struct Events {
    pub(super) connected: Option<Box<dyn RemoteProducer>>,
    /// The highest position that the remote has acknowledged.
    pub(super) acked: Option<Position>,
    /// The first failure of the connection or the attempt to connect.
    pub(super) failed: Option<RemoteError>,
    /// Not a `failed` event, because a failing attempt drops its listener before it reports the cause.
    pub(super) is_listener_dropped: bool,
    pub(super) read: Option<Result<Vec<Message>, ReadError>>,
    /// The result of persisting the [`Check`](super::Check).
    pub(super) checked: Option<Result<(), LedgerError>>,
    /// The result of moving the cursor back.
    pub(super) reset: Option<Result<(), CursorError>>,
    pub(super) is_timer_due: bool,
    pub(super) must_stop: bool,
}

impl Drop for Events {
    fn drop(&mut self) {
        // A producer or a payload may have a destructor that panics.
        contained(|| drop(self.connected.take()));
        drop_all(self.read.take().into_iter().flatten().flatten());
    }
}

#[derive(Default)]
struct State {
    /// `None` before the replicator starts and after it terminates.
    turn: Option<Turn<Driver>>,
    events: Events,
    /// The current connection. Events of other connections are ignored.
    connection: u64,
    /// The current timer. Other timers are ignored.
    timer: u64,
    on_stopped: Vec<StopCallback>,
}

/// The link between a replicator and the callbacks of its cursor, connection and timer.
pub(crate) struct Mailbox {
    /// Held only briefly.
    state: Mutex<State>,
    pub(super) executor: Arc<dyn Executor>,
}

impl Mailbox {
    /// Creates a mailbox for a replicator that will run on `executor`.
    pub(crate) fn new(executor: Arc<dyn Executor>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), executor })
    }

    /// Reports that more entries may be available to read.
    pub(crate) fn wake(&self) {
        self.post(EVENT, (), |_| true, |_, ()| ());
    }

    /// Applies `event` and schedules the replicator, if it is running and the event `is_current`.
    ///
    /// Otherwise returns the event, so that it is not dropped under the lock.
    fn post<T>(
        &self,
        demand: Demand,
        event: T,
        is_current: impl FnOnce(&State) -> bool,
        apply: impl FnOnce(&mut State, T),
    ) -> Option<T> {
        let mut state = self.state.lock();
        let Some(turn) = state.turn.as_ref().filter(|_| is_current(&state)).cloned() else {
            return Some(event);
        };
        apply(&mut state, event);
        drop(state);
        if turn.record(demand).must_run()
            && let Err(stranded) = turn.schedule(&*self.executor)
        {
            stranded.settle();
        }
        None
    }

    pub(super) fn attach(&self, turn: Turn<Driver>) {
        self.state.lock().turn = Some(turn);
        self.wake();
    }

    /// Drops the pending events and ignores later ones. Returns the callbacks that wait for termination.
    pub(super) fn detach(&self) -> Vec<StopCallback> {
        let state = std::mem::take(&mut *self.state.lock());
        state.on_stopped
    }

    pub(super) fn take(&self) -> Events {
        std::mem::take(&mut self.state.lock().events)
    }

    /// Asks the replicator to terminate, and calls `done` once it has.
    pub(super) fn stop(&self, done: StopCallback) {
        let request = |state: &mut State, done| {
            state.events.must_stop = true;
            state.on_stopped.push(done);
        };
        if let Some(done) = self.post(INTERRUPT, done, |_| true, request) {
            done();
        }
    }

    /// Ignores the pending and future events of the current connection. Returns the next connection's ID.
    pub(super) fn end_connection(&self) -> u64 {
        let mut state = self.state.lock();
        state.connection += 1;
        (state.events.acked, state.events.failed, state.events.is_listener_dropped) = (None, None, false);
        let (connection, producer) = (state.connection, state.events.connected.take());
        drop(state);
        contained(|| drop(producer));
        connection
    }

    /// Returns the listener and the callback for a new attempt to connect.
    pub(super) fn begin_connection(
        this: &Arc<Self>,
        max_sent: Position,
        last_confirmed: Option<Position>,
    ) -> (Box<dyn RemoteListener>, Done<Box<dyn RemoteProducer>, RemoteError>) {
        let (mailbox, connection) = (Arc::clone(this), this.end_connection());
        let done = Done::new(move |result| match result {
            Ok(producer) => {
                let store = |state: &mut State, producer| state.events.connected = Some(producer);
                drop(mailbox.post(EVENT, producer, |state| state.connection == connection, store));
            }
            Err(error) => mailbox.fail(connection, error),
        });
        (
            Box::new(ConnectionListener { mailbox: Arc::clone(this), connection, max_sent, last_confirmed }),
            done,
        )
    }

    fn fail(&self, connection: u64, error: RemoteError) {
        let store = |state: &mut State, error| {
            state.events.failed.get_or_insert(error);
        };
        self.post(INTERRUPT, error, |state| state.connection == connection, store);
    }

    /// Ignores the current timer, even if it has fired. Returns the next timer's ID.
    pub(super) fn end_timer(&self) -> u64 {
        let mut state = self.state.lock();
        state.events.is_timer_due = false;
        state.timer += 1;
        state.timer
    }

    pub(super) fn timer_fired(&self, timer: u64) {
        self.post(EVENT, (), |state| state.timer == timer, |state, ()| state.events.is_timer_due = true);
    }

    /// Returns the callback of the write that persists the [`Check`](super::Check).
    pub(super) fn check_callback(this: &Arc<Self>) -> Done<(), LedgerError> {
        let mailbox = Arc::clone(this);
        Done::new(move |result| {
            mailbox.post(EVENT, result, |_| true, |state, result| state.events.checked = Some(result));
        })
    }

    /// Returns the callback of the reset that moves the cursor back.
    pub(super) fn reset_callback(this: &Arc<Self>) -> Done<(), CursorError> {
        let mailbox = Arc::clone(this);
        Done::new(move |result| {
            mailbox.post(EVENT, result, |_| true, |state, result| state.events.reset = Some(result));
        })
    }

    /// Returns the callback of a read. If it is dropped without a result, the read fails.
    pub(super) fn read_callback(this: &Arc<Self>) -> impl FnOnce(Result<Vec<Message>, ReadError>) + use<> {
        let mut completion = ReadCompletion(Some(Arc::clone(this)));
        move |result| completion.complete(result)
    }
}

struct ConnectionListener {
    mailbox: Arc<Mailbox>,
    connection: u64,
    max_sent: Position,
    last_confirmed: Option<Position>,
}

impl RemoteListener for ConnectionListener {
    fn acknowledged(&self, position: Position) {
        let store = |state: &mut State, position| state.events.acked = state.events.acked.max(Some(position));
        self.mailbox.post(ACKED, position, |state| state.connection == self.connection, store);
    }

    fn failed(&self, error: RemoteError) {
        self.mailbox.fail(self.connection, error);
    }

    fn max_sent(&self) -> Position {
        self.max_sent
    }

    fn last_confirmed(&self) -> Option<Position> {
        self.last_confirmed
    }
}

impl Drop for ConnectionListener {
    fn drop(&mut self) {
        let store = |state: &mut State, ()| state.events.is_listener_dropped = true;
        self.mailbox.post(INTERRUPT, (), |state| state.connection == self.connection, store);
    }
}

struct ReadCompletion(Option<Arc<Mailbox>>);

impl ReadCompletion {
    fn complete(&mut self, result: Result<Vec<Message>, ReadError>) {
        let Some(mailbox) = self.0.take() else { return };
        let late =
            mailbox.post(INTERRUPT, result, |_| true, |state, result| state.events.read = Some(result));
        drop_all(late.into_iter().flatten().flatten());
    }
}

impl Drop for ReadCompletion {
    fn drop(&mut self) {
        self.complete(Err(ReadError::Rejected(RejectReason::Refused)));
    }
}
