//! Reads for a dispatcher, one at a time.

use folio_ledger::{LedgerState, Position, ReadBounds, ReadError, Replayed, Wait};
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_sync::{Arc, RejectReason, step};
use folio_turn::Turn;

use super::{Dispatch, RESULT, RETRY, Shared, demand};
use crate::consumer::{Consumer, Message};
use crate::error::Closed;
use crate::options::SubscriptionOptions;
use crate::util::retry::{Backoff, cancel, later};

/// What a read has brought: the next entries, or some that were read before.
pub(crate) enum Brought {
    Next(Result<Vec<Message>, ReadError>),
    Again(Result<Replayed, ReadError>),
}

/// Brings the result of a read to the dispatcher. If nobody ever gives it one, as where an executor drops its jobs, it brings that the read failed.
struct Courier {
    turn: Turn<Dispatch>,
    shared: Arc<Shared>,
    is_next: bool,
    has_brought: bool,
}

impl Courier {
    fn bring(&mut self, brought: Brought) {
        self.has_brought = true;
        step!("dispatch.post", *self.shared.mailbox.lock() = Some(brought));
        demand(&self.turn, &*self.shared.executor, RESULT);
    }
}

impl Drop for Courier {
    fn drop(&mut self) {
        if !self.has_brought {
            let lost = ReadError::Rejected(RejectReason::Refused);
            self.bring(if self.is_next { Brought::Next(Err(lost)) } else { Brought::Again(Err(lost)) });
        }
    }
}

/// A read that is outstanding.
struct Reading {
    /// Where the cursor was, if it reads on.
    began: Option<Position>,
    /// Its messages are nobody's any more.
    is_disowned: bool,
}

/// What came of a read.
pub(super) enum Outcome {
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
pub(super) struct Reads {
    pub(super) shared: Arc<Shared>,
    pub(super) options: SubscriptionOptions,
    reading: Option<Reading>,
    /// The timer for another read after one that failed.
    retry: Option<TimerId>,
    backoff: Backoff,
    /// How many entries a read may have: one after a failure, and twice as many each time that it works.
    batch: usize,
    /// Room for the next read.
    buffer: Vec<Message>,
    /// Nothing can be read any more.
    pub(super) is_cut_off: bool,
}

impl Reads {
    pub(super) fn new(shared: Arc<Shared>, options: SubscriptionOptions) -> Self {
        Self {
            shared,
            options,
            reading: None,
            retry: None,
            backoff: Backoff::new(options.retry_first, options.retry_most),
            batch: usize::MAX,
            buffer: Vec::new(),
            is_cut_off: false,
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
    pub(super) fn batch(&self) -> usize {
        self.options.read_batch.max(1).min(self.batch)
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Whether a read failed, and is to be repeated later.
    pub(super) fn is_waiting(&self) -> bool {
        self.retry.is_some()
    }

    /// Whether there is more to read.
    pub(super) fn wait(&self) -> Wait {
        if self.is_cut_off { Wait::Closed } else { self.shared.cursor.wait() }
    }

    fn courier(&mut self, turn: &Turn<Dispatch>, began: Option<Position>) -> Courier {
        self.reading = Some(Reading { began, is_disowned: false });
        let pending =
            if began.is_some() { &self.shared.counts.reading } else { &self.shared.counts.rereading };
        pending.set(1);
        let (turn, shared) = (turn.clone(), Arc::clone(&self.shared));
        Courier { turn, shared, is_next: began.is_some(), has_brought: false }
    }

    /// Begins to read on, whose result may be here when this returns; false if there is nothing that may be read yet.
    pub(super) fn read(&mut self, turn: &Turn<Dispatch>, most: usize) -> bool {
        let (began, max_position) = (self.shared.cursor.position(), *self.shared.max_position.lock());
        if began > max_position {
            return false;
        }
        let mut courier = self.courier(turn, Some(began));
        let bounds =
            ReadBounds { max_entries: most, max_bytes: self.options.max_read_bytes.max(1), max_position };
        self.shared.cursor.read(bounds, std::mem::take(&mut self.buffer), move |result| {
            courier.bring(Brought::Next(result));
        });
        true
    }

    /// Begins to read these again, as above.
    pub(super) fn read_again(&mut self, turn: &Turn<Dispatch>, positions: Vec<Position>) {
        let mut courier = self.courier(turn, None);
        self.shared.cursor.replay(positions, move |result| courier.bring(Brought::Again(result)));
    }

    /// Takes what a read has brought.
    pub(super) fn fetch(&mut self) -> Outcome {
        let Some(brought) = step!("dispatch.fetch", self.shared.mailbox.lock().take()) else {
            return Outcome::Nothing;
        };
        let Some(Reading { began, is_disowned }) = self.reading.take() else { return Outcome::Nothing };
        self.shared.counts.reading.set(0);
        self.shared.counts.rereading.set(0);
        let brought = match brought {
            Brought::Next(Ok(messages)) => Ok(Outcome::Messages(messages)),
            Brought::Again(Ok(replayed)) => Ok(Outcome::Replayed(replayed)),
            Brought::Next(Err(error)) | Brought::Again(Err(error)) => Err(error),
        };
        match brought {
            Ok(outcome) => {
                self.forget_retry();
                self.backoff.ease();
                self.batch = self.batch.saturating_mul(2);
                if !is_disowned {
                    return outcome;
                }
                self.shared.counts.disowned_reads.add(1);
                contained(|| drop(outcome));
                // It may have gone on from where the cursor was set to.
                self.shared.cursor.rewind();
                Outcome::Nothing
            }
            Err(error) => {
                self.shared.counts.failed_reads.add(1);
                if let ReadError::Closed | ReadError::Fenced = error {
                    self.is_cut_off = true;
                    self.forget_retry();
                } else if is_disowned {
                    // Whoever gets messages now has not seen a read fail.
                    self.shared.cursor.rewind();
                    return Outcome::Nothing;
                } else {
                    if let Some(began) = began {
                        self.shared.cursor.seek(began);
                    }
                    self.read_later();
                }
                Outcome::Failed(error)
            }
        }
    }

    /// Takes back the room of what was read.
    pub(super) fn reuse(&mut self, buffer: Vec<Message>) {
        self.buffer = buffer;
    }

    /// What is on its way is nobody's.
    pub(super) fn disown(&mut self) {
        if let Some(reading) = &mut self.reading {
            reading.is_disowned = true;
        }
    }

    /// All that is not acknowledged comes again.
    pub(super) fn go_back(&mut self) {
        self.disown();
        self.shared.counts.rewinds.add(1);
        self.shared.cursor.rewind();
    }

    /// Has a timer read again, unless one is set already.
    fn read_later(&mut self) {
        self.batch = 1;
        if self.retry.is_none() {
            // The notifier forgets the turn as the subscription is closed: the timer keeps nothing alive.
            let notifier = Arc::clone(&self.shared.notifier);
            self.retry = later(&*self.shared.timers, self.backoff.next(), move || notifier.tell(RETRY));
        }
    }

    /// The timer has come.
    pub(super) fn retries(&mut self) {
        self.retry = None;
    }

    pub(super) fn forget_retry(&mut self) {
        if let Some(timer) = self.retry.take() {
            cancel(&*self.shared.timers, timer);
        }
    }

    /// Nothing more comes here, though it may elsewhere: closes all consumers, if so.
    pub(super) fn close_if_gone(&self) -> bool {
        let why = match self.shared.cursor.ledger_state() {
            LedgerState::Closed => Closed::Unloaded,
            LedgerState::Fenced => Closed::Fenced,
            LedgerState::FencedForDeletion => Closed::Deleted,
            _ => return false,
        };
        let members = self.shared.members.lock().all.clone();
        for member in members.iter().filter(|member| member.leave()) {
            contained(|| member.consumer.closed(why));
        }
        true
    }

    /// Drops what nobody gets any more.
    pub(super) fn let_go(&mut self) {
        self.forget_retry();
        let result = self.shared.mailbox.lock().take();
        let mail = std::mem::take(&mut *self.shared.mail.lock());
        let buffer = std::mem::take(&mut self.buffer);
        contained(|| drop((result, mail, buffer)));
    }
}
