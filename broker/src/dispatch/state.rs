//! What the dispatcher of a subscription shares with its handles and listeners.

use folio_ledger::{ManagedCursor, Position};
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Counter, Executor, Mutex};

use super::load::Load;
use super::members::{Member, Members};
use super::notifier::Notifier;
use super::reads::Brought;
use crate::consumer::Message;
use crate::options::{Contents, SubscriptionOptions};

/// What a subscription counts.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Entries that were given to consumers.
    pub(crate) delivered: Counter,
    /// Entries that are held for consumers without permits.
    pub(crate) held: Counter,
    /// How often all that was not acknowledged came again.
    pub(crate) rewinds: Counter,
    /// Reads whose messages were nobody's any more as they came.
    pub(crate) disowned_reads: Counter,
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
    pub(crate) rereading: Counter,
}

/// So many entries that are done with are noted before the dispatcher is told, though nothing waits for them.
const MOST_NOTED: usize = 10_000;

/// What consumers that share messages have said, and the dispatcher has not read.
#[derive(Default)]
pub(crate) struct Mail {
    /// They gave permits, or are ready for more.
    pub(crate) ready: Vec<Arc<Member>>,
    /// Entries that are done with.
    pub(crate) done: Vec<Position>,
    /// Entries of which so many messages are left.
    pub(crate) less: Vec<(Position, u32)>,
    /// Who would have these come again, or all that it has.
    pub(crate) back: Vec<(Arc<Member>, Option<Vec<Position>>)>,
    /// The dispatcher waits for something to be done with.
    pub(crate) is_awaited: bool,
}

/// What the dispatcher, the handles and the listener share.
pub(crate) struct Shared {
    pub(crate) topic: String,
    pub(crate) cursor: ManagedCursor,
    pub(super) contents: Contents,
    /// Nothing behind this is delivered.
    pub(super) max_position: Arc<Mutex<Position>>,
    /// Locked for a look.
    pub(crate) members: Mutex<Members>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(super) timers: Arc<dyn Timers>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) load: Option<Arc<Load>>,
    pub(super) notifier: Arc<Notifier>,
    /// Nothing is to be delivered any more.
    closed: AtomicBool,
    /// The result of the read that came back.
    pub(super) mailbox: Mutex<Option<Brought>>,
    /// Locked to put something in, or to take all out.
    pub(super) mail: Mutex<Mail>,
    pub(crate) counts: Counts,
}

/// What a dispatcher works with.
pub(crate) struct Around {
    pub(crate) topic: String,
    pub(crate) contents: Contents,
    pub(crate) max_position: Arc<Mutex<Position>>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) load: Option<Arc<Load>>,
}

impl Shared {
    pub(crate) fn new(
        around: Around,
        cursor: ManagedCursor,
        options: SubscriptionOptions,
        notifier: Arc<Notifier>,
    ) -> Self {
        let Around { topic, contents, max_position, executor, timers, clock, load } = around;
        Self {
            topic,
            cursor,
            contents,
            max_position,
            members: Mutex::new(Members::new(options)),
            executor,
            timers,
            clock,
            load,
            notifier,
            closed: AtomicBool::new(false),
            mailbox: Mutex::default(),
            mail: Mutex::default(),
            counts: Counts::default(),
        }
    }

    /// Nothing is delivered any more; CLOSE is recorded after this.
    pub(crate) fn close(&self) {
        // Relaxed: a flag that publishes nothing; who takes the demand that is recorded after it sees it.
        self.closed.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_closed(&self) -> bool {
        // Relaxed: as above.
        self.closed.load(Ordering::Relaxed)
    }

    /// How many permits a message uses: one for each that it has and that is not acknowledged.
    #[inline]
    pub(super) fn permits_for(&self, message: &Message) -> i64 {
        if self.contents == Contents::Raw {
            return 1;
        }
        // What cannot be read is one message to whoever gets it.
        let entry = folio_wire::Entry::parse_trusted(&message.payload);
        match entry.map_or(1, |entry| entry.metadata.messages()) {
            1 => 1,
            messages => self.left_of(message, messages).into(),
        }
    }

    /// How many of an entry's messages are not acknowledged.
    pub(super) fn left_of(&self, message: &Message, messages: u32) -> u32 {
        let left = self.cursor.left_of(message.position);
        left.map_or(messages, |left| left.iter().map(|word| word.count_ones()).sum::<u32>().min(messages))
    }

    /// A consumer that shares messages is ready for more.
    pub(crate) fn note_ready(&self, member: &Arc<Member>) {
        let mut mail = self.mail.lock();
        // Who has left would be kept.
        if !member.is_gone() {
            mail.ready.push(Arc::clone(member));
        }
    }

    /// A consumer would have these come again, or all that it has.
    pub(crate) fn note_back(&self, member: &Arc<Member>, positions: Option<Vec<Position>>) {
        let mut mail = self.mail.lock();
        if !member.is_gone() {
            mail.back.push((Arc::clone(member), positions));
        }
    }

    /// Entries are done with, or there is less of them; whether the dispatcher is to be told.
    pub(crate) fn note_done(
        &self,
        member: &Member,
        done: &[Position],
        less: Option<(Position, u32)>,
    ) -> bool {
        let mut mail = self.mail.lock();
        let before = mail.done.len() + mail.less.len();
        if member.is_gone() {
            // They may be others' who are there. If the subscription has gone elsewhere meanwhile they need not be done with any more.
            mail.done.extend(done.iter().filter(|position| self.cursor.is_deleted(**position)));
        } else {
            mail.done.extend_from_slice(done);
            mail.less.extend(less);
        }
        let is_much = before < MOST_NOTED && mail.done.len() + mail.less.len() >= MOST_NOTED;
        std::mem::take(&mut mail.is_awaited) || is_much
    }
}
