//! Reads for a dispatcher, one at a time.

use folio_ledger::{Position, ReadBounds, ReadError, Replayed, Wait};
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_sync::{Arc, RejectReason, step};
use folio_turn::Turn;

use super::{DispatchState, Dispatcher, READ_DONE, RETRY, demand, subscription_event};
use crate::consumer::Message;
use crate::error::CloseReason;
use crate::options::SubscriptionOptions;
use crate::util::retry::{Backoff, cancel, schedule};

/// What a read has brought: the next entries, or some that were read before.
pub(crate) enum ReadResult {
    Normal(Result<Vec<Message>, ReadError>),
    Replay(Result<Replayed, ReadError>),
}

/// Brings the result of a read to the dispatcher. If nobody ever gives it one, as where an executor drops its jobs, it brings that the read failed.
struct ReadCompletion {
    turn: Turn<Dispatcher>,
    state: Arc<DispatchState>,
    is_normal: bool,
    is_completed: bool,
}

impl ReadCompletion {
    fn complete(&mut self, brought: ReadResult) {
        self.is_completed = true;
        step!("dispatch.post", *self.state.read_result.lock() = Some(brought));
        demand(&self.turn, &*self.state.executor, READ_DONE);
    }
}

impl Drop for ReadCompletion {
    fn drop(&mut self) {
        if !self.is_completed {
            let lost = ReadError::Rejected(RejectReason::Refused);
            self.complete(if self.is_normal {
                ReadResult::Normal(Err(lost))
            } else {
                ReadResult::Replay(Err(lost))
            });
        }
    }
}

/// A read that is outstanding.
struct PendingRead {
    /// Where the cursor was, if it reads on.
    start: Option<Position>,
    /// Its messages are nobody's any more.
    is_stale: bool,
}

/// What came of a read.
pub(super) enum ReadOutcome {
    /// The next entries.
    Messages(Vec<Message>),
    /// Entries that were read before.
    Replayed(Replayed),
    /// Nothing that is anybody's.
    Nothing,
    /// It is tried again later, unless nothing can be read any more.
    Failed(ReadError),
}

/// Reads from the cursor: at most one at a time, repeated after a while if it fails.
pub(super) struct Reader {
    pub(super) state: Arc<DispatchState>,
    pub(super) options: SubscriptionOptions,
    pending: Option<PendingRead>,
    /// The timer for another read after one that failed.
    retry_timer: Option<TimerId>,
    backoff: Backoff,
    /// How many entries a read may have: one after a failure, and twice as many each time that it works.
    batch_size: usize,
    /// Room for the next read.
    buffer: Vec<Message>,
    /// Nothing can be read any more.
    pub(super) is_ledger_closed: bool,
}

impl Reader {
    pub(super) fn new(shared: Arc<DispatchState>, options: SubscriptionOptions) -> Self {
        Self {
            state: shared,
            options,
            pending: None,
            retry_timer: None,
            backoff: Backoff::new(options.retry_first, options.retry_most),
            batch_size: usize::MAX,
            buffer: Vec::new(),
            is_ledger_closed: false,
        }
    }

    /// Reads for others from now on, by their options.
    pub(super) fn set_options(&mut self, options: SubscriptionOptions) {
        let (first, most) = (options.retry_first, options.retry_most);
        if (self.options.retry_first, self.options.retry_most) != (first, most) {
            self.backoff = Backoff::new(first, most);
        }
        self.options = options;
    }

    /// How many entries the next read has at most.
    pub(super) fn batch_size(&self) -> usize {
        self.options.read_batch.max(1).min(self.batch_size)
    }

    pub(super) fn is_reading(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether a read failed, and is to be repeated later.
    pub(super) fn is_backing_off(&self) -> bool {
        self.retry_timer.is_some()
    }

    /// Whether there is more to read.
    pub(super) fn wait(&self) -> Wait {
        if self.is_ledger_closed { Wait::Closed } else { self.state.cursor.wait() }
    }

    fn begin_read(&mut self, turn: &Turn<Dispatcher>, began: Option<Position>) -> ReadCompletion {
        self.pending = Some(PendingRead { start: began, is_stale: false });
        let pending =
            if began.is_some() { &self.state.counters.reading } else { &self.state.counters.replaying };
        pending.set(1);
        let (turn, shared) = (turn.clone(), Arc::clone(&self.state));
        ReadCompletion { turn, state: shared, is_normal: began.is_some(), is_completed: false }
    }

    /// Begins to read on, whose result may be here when this returns; false if there is nothing that may be read yet.
    pub(super) fn read(&mut self, turn: &Turn<Dispatcher>, most: usize) -> bool {
        let (began, max_position) = (self.state.cursor.position(), *self.state.max_read_position.lock());
        if began > max_position {
            return false;
        }
        let mut courier = self.begin_read(turn, Some(began));
        let bounds =
            ReadBounds { max_entries: most, max_bytes: self.options.max_read_bytes.max(1), max_position };
        self.state.cursor.read(bounds, std::mem::take(&mut self.buffer), move |result| {
            courier.complete(ReadResult::Normal(result));
        });
        true
    }

    /// Begins to read these again, as above.
    pub(super) fn replay(&mut self, turn: &Turn<Dispatcher>, positions: Vec<Position>) {
        let mut courier = self.begin_read(turn, None);
        self.state.cursor.replay(positions, move |result| courier.complete(ReadResult::Replay(result)));
    }

    /// Takes what a read has brought.
    pub(super) fn take_result(&mut self) -> ReadOutcome {
        let Some(brought) = step!("dispatch.fetch", self.state.read_result.lock().take()) else {
            return ReadOutcome::Nothing;
        };
        let Some(PendingRead { start: began, is_stale: is_disowned }) = self.pending.take() else {
            return ReadOutcome::Nothing;
        };
        self.state.counters.reading.set(0);
        self.state.counters.replaying.set(0);
        let brought = match brought {
            ReadResult::Normal(Ok(messages)) => Ok(ReadOutcome::Messages(messages)),
            ReadResult::Replay(Ok(replayed)) => Ok(ReadOutcome::Replayed(replayed)),
            ReadResult::Normal(Err(error)) | ReadResult::Replay(Err(error)) => Err(error),
        };
        match brought {
            Ok(outcome) => {
                self.cancel_retry();
                self.backoff.halve();
                self.batch_size = self.batch_size.saturating_mul(2);
                if !is_disowned {
                    return outcome;
                }
                self.state.counters.stale_reads.add(1);
                contained(|| drop(outcome));
                // It may have gone on from where the cursor was set to.
                self.state.cursor.rewind();
                ReadOutcome::Nothing
            }
            Err(error) => {
                self.state.counters.failed_reads.add(1);
                if let ReadError::Closed | ReadError::Fenced = error {
                    self.is_ledger_closed = true;
                    self.cancel_retry();
                } else if is_disowned {
                    // Whoever gets messages now has not seen a read fail.
                    self.state.cursor.rewind();
                    return ReadOutcome::Nothing;
                } else {
                    if let Some(began) = began {
                        self.state.cursor.seek(began);
                    }
                    self.schedule_retry(&error);
                }
                ReadOutcome::Failed(error)
            }
        }
    }

    /// Takes back the room of what was read.
    pub(super) fn recycle(&mut self, buffer: Vec<Message>) {
        self.buffer = buffer;
    }

    /// What is on its way is nobody's.
    pub(super) fn mark_stale(&mut self) {
        if let Some(reading) = &mut self.pending {
            reading.is_stale = true;
        }
    }

    /// All that is not acknowledged comes again.
    pub(super) fn rewind(&mut self) {
        self.mark_stale();
        self.state.counters.rewinds.add(1);
        self.state.cursor.rewind();
    }

    /// Has a timer read again, unless one is set already.
    fn schedule_retry(&mut self, error: &ReadError) {
        self.batch_size = 1;
        if self.retry_timer.is_none() {
            let retry_in = self.backoff.next();
            // Once per backoff, because every publish can trigger another failing read.
            subscription_event!(warn, self.state, %error, ?retry_in, "read failed");
            // The notifier forgets the turn as the subscription is closed: the timer keeps nothing alive.
            let notifier = Arc::clone(&self.state.notifier);
            self.retry_timer = schedule(&*self.state.timers, retry_in, move || notifier.notify(RETRY));
        }
    }

    /// The timer has come.
    pub(super) fn on_retry_timer(&mut self) {
        self.retry_timer = None;
    }

    pub(super) fn cancel_retry(&mut self) {
        if let Some(timer) = self.retry_timer.take() {
            cancel(&*self.state.timers, timer);
        }
    }

    /// Nothing more comes here, though it may elsewhere: closes all consumers, if so.
    pub(super) fn close_consumers_if_ledger_closed(&self) -> bool {
        let Some(why) = CloseReason::for_closed_ledger(self.state.cursor.ledger_state()) else {
            return false;
        };
        let members = self.state.membership.lock().consumers.clone();
        for member in members.iter().filter(|member| member.close()) {
            self.state.notify_closed(member, why);
        }
        true
    }

    /// Drops what nobody gets any more.
    pub(super) fn clear(&mut self) {
        self.cancel_retry();
        let result = self.state.read_result.lock().take();
        let mail = std::mem::take(&mut *self.state.events.lock());
        let buffer = std::mem::take(&mut self.buffer);
        contained(|| drop((result, mail, buffer)));
    }
}
