//! Consumers that share messages: whoever has permits gets the next one, or whom its key belongs to.
//!
//! An entry that nobody has permits for *waits* in a lane, in the order of the topic: where messages are shared by key in that of its owner, otherwise in the common one. New ones go behind those that wait. What came before and is to
//! come again waits without its payload, and is read again when it is first and there are permits. A consumer that has messages of a key *holds* its hash: what comes for another owner meanwhile is *barred*, until all that
//! is held is acknowledged, given back, or left.

mod assign;
mod events;
mod queueing;
mod rebalance;
mod routing;

use std::collections::{HashMap, HashSet};
use std::time::{Duration, UNIX_EPOCH};

use folio_ledger::{Position, Wait};
use folio_sync::timers::TimerId;
use folio_turn::{Demand, Next, Turn};

use self::routing::{
    DelayedEntries, DispatchQueue, HashSelector, PendingAcks, PriorityRoundRobin, QueuedEntry,
    RoutingMetadata, RoutingParser, UnackedHashes,
};
use super::flow::ConsumerFlow;
use super::reader::{ReadOutcome, Reader};
use super::state::{ConsumerEvents, DispatchState};
use super::unacked_limiter::UnackedLimiter;
use super::{DELAY_DUE, Dispatcher, ENTRIES, FLOW, MEMBERSHIP, READ_DONE, RETRY, SKIPPED};
use crate::consumer::Message;
use crate::options::Kind;

pub(super) use self::routing::{ConsumerIndex, MAX_SHARED_CONSUMERS};

/// A consumer that has joined.
struct ConsumerSlot {
    outlet: ConsumerFlow,
    /// What waits for it alone.
    lane: DispatchQueue,
    /// Messages to deliver in this step, how often they have come again, if one has, and how many permits they use.
    out: Vec<Message>,
    redeliveries: Vec<u32>,
    used: i64,
    /// Messages that it has and has not acknowledged.
    unacked: u64,
    /// It has too many of them.
    is_full: bool,
    /// It is to be looked at what waits for it.
    is_listed: bool,
}

impl ConsumerSlot {
    fn is_ready(&self) -> bool {
        !self.is_full && self.outlet.is_ready()
    }

    fn priority(&self) -> i32 {
        self.outlet.consumer.options.priority
    }
}

/// Consumers that share messages.
pub(super) struct SharedDispatcher {
    places: Vec<Option<ConsumerSlot>>,
    free: Vec<ConsumerIndex>,
    consumers: usize,
    /// How often there had been nobody when they joined.
    generation: Option<u64>,
    keys: RoutingParser,
    /// Room for what the messages of a read say.
    found: Vec<RoutingMetadata>,
    /// Whom each key belongs to; none where whoever has permits gets a message.
    owners: Option<HashSelector>,
    /// Who has messages of a hash. By key that is the owner, and is not counted but while consumers come and go, and as long as some hashes are draining.
    holders: Option<UnackedHashes>,
    /// Hashes of which another consumer has messages than the one to whom they belong now.
    draining: HashSet<u16>,
    /// What others hold than those to whom it belongs.
    barred: HashMap<u16, DispatchQueue>,
    /// What waits for whoever has permits, or belongs to nobody.
    common: DispatchQueue,
    pending: PendingAcks,
    delayed: DelayedEntries,
    /// The timer for the first of them, and when that is due.
    timer: Option<(TimerId, u64)>,
    rota: PriorityRoundRobin,
    /// Whose turn it is, and how many messages it gets yet.
    round: Option<(ConsumerIndex, u32)>,
    to_serve: Vec<ConsumerIndex>,
    outgoing: Vec<ConsumerIndex>,
    /// Those of all consumers together.
    permits: i64,
    unacked: u64,
    /// All together have too many messages that they have not acknowledged.
    is_full: bool,
    /// How many consumers have too many.
    full: usize,
    /// Those of all subscriptions have too many, and this one a great part of them.
    is_held: bool,
    /// How many of them those of all subscriptions know of.
    known: u64,
    /// How many entries wait, of how many the payload is to be read, and how many bytes the others have.
    waiting: usize,
    unread: usize,
    held_bytes: usize,
    /// What is being read again, and the hashes.
    rereading: Vec<(Position, u16)>,
    /// All is read, and not acknowledged.
    awaits_end: bool,
    /// How many entries were acknowledged that nobody had: they may be among those that wait.
    strays: usize,
    mail: ConsumerEvents,
}

impl SharedDispatcher {
    pub(super) fn new(shared: &DispatchState, kind: Kind) -> Self {
        let (owners, key_of) = match kind {
            Kind::KeyShared(by) => (Some(HashSelector::new()), Some(by.key_of)),
            _ => (None, None),
        };
        Self {
            places: Vec::new(),
            free: Vec::new(),
            consumers: 0,
            generation: None,
            keys: RoutingParser::new(shared.format, key_of),
            found: Vec::new(),
            owners,
            holders: None,
            draining: HashSet::new(),
            barred: HashMap::new(),
            common: DispatchQueue::default(),
            pending: PendingAcks::default(),
            delayed: DelayedEntries::default(),
            timer: None,
            rota: PriorityRoundRobin::default(),
            round: None,
            to_serve: Vec::new(),
            outgoing: Vec::new(),
            permits: 0,
            unacked: 0,
            is_full: false,
            full: 0,
            is_held: false,
            known: 0,
            waiting: 0,
            unread: 0,
            held_bytes: 0,
            rereading: Vec::new(),
            awaits_end: false,
            strays: 0,
            mail: ConsumerEvents::default(),
        }
    }

    fn place(&mut self, seat: ConsumerIndex) -> Option<&mut ConsumerSlot> {
        self.places.get_mut(usize::from(seat))?.as_mut()
    }

    fn is_ready(&self, seat: ConsumerIndex) -> bool {
        self.places.get(usize::from(seat)).and_then(Option::as_ref).is_some_and(ConsumerSlot::is_ready)
    }

    /// A consumer may be ready for more.
    fn wake(&mut self, seat: ConsumerIndex) {
        if let Some(Some(place)) = self.places.get_mut(usize::from(seat)) {
            if place.is_ready() {
                self.rota.insert(place.priority(), seat);
            }
            if !std::mem::replace(&mut place.is_listed, true) {
                self.to_serve.push(seat);
            }
        }
    }

    /// What is first for somebody with permits and to be read again.
    fn find_absent(&mut self, reads: &Reader) -> Vec<Position> {
        let (most, most_bytes) = (reads.batch_size(), reads.options.max_read_bytes);
        let mut bytes = 0_u64;
        let rereading = &mut self.rereading;
        rereading.clear();
        let mut add = |lane: &mut DispatchQueue, wanted: usize| {
            for QueuedEntry { position, info: facts, .. } in lane.leading_replays().take(wanted) {
                bytes += u64::from(facts.bytes);
                if rereading.len() >= most || bytes > most_bytes && !rereading.is_empty() {
                    break;
                }
                rereading.push((*position, facts.hash));
            }
        };
        let mut wanted = 0_usize;
        for place in self.places.iter_mut().flatten().filter(|place| place.is_ready()) {
            let entries = place.outlet.entries_for(place.outlet.permits);
            wanted = wanted.saturating_add(entries);
            add(&mut place.lane, entries);
        }
        if self.owners.is_none() && wanted > 0 {
            add(&mut self.common, wanted);
        }
        rereading.sort_unstable();
        rereading.iter().map(|(position, _)| *position).collect()
    }

    /// What all subscriptions have not acknowledged, once it knows this one's.
    fn load<'a>(&mut self, reads: &'a Reader) -> Option<&'a UnackedLimiter> {
        let load = reads.state.unacked_limiter.as_deref()?;
        load.update(std::mem::replace(&mut self.known, self.unacked), self.unacked);
        Some(load)
    }

    /// How many entries to read next.
    fn wanted(&mut self, reads: &Reader) -> usize {
        if let Some(load) = self.load(reads) {
            self.is_held = load.block_if_over_limit(self.is_held, self.unacked, &reads.state.notifier);
        }
        let options = &reads.options;
        let least = if self.is_full { options.max_unacked.div_ceil(2) } else { options.max_unacked };
        self.is_full = self.unacked >= least.max(1);
        let places = &self.places;
        let is_ready =
            |seat: ConsumerIndex| places[usize::from(seat)].as_ref().is_some_and(ConsumerSlot::is_ready);
        let Some(first) = self.rota.next(is_ready).and_then(|seat| places[usize::from(seat)].as_ref()) else {
            return 0;
        };
        // Those that are delayed alike need not be known before the first is due.
        let is_later = self.delayed.len() >= options.max_same_delay.max(1) && self.delayed.is_in_order();
        if self.is_full
            || is_later
            || self.delayed.len() >= options.max_delayed.max(1)
            || self.held_bytes >= options.max_held_bytes.max(1)
            || self.is_held
        {
            return 0;
        }
        let most =
            options.max_held_per_consumer.max(1).saturating_mul(self.consumers).min(options.max_held.max(1));
        let batch = reads.batch_size().min(most.saturating_sub(self.waiting));
        // By key they are for others, too.
        if self.owners.is_some() {
            return batch;
        }
        // The sum may be below zero though one of them has permits.
        batch.min(first.outlet.entries_for(self.permits.max(first.outlet.permits)))
    }

    fn read(&mut self, reads: &mut Reader, turn: &Turn<Dispatcher>) -> Next {
        // What came before goes first: the tail may be waited at for ever.
        if self.unread > 0 && !reads.is_ledger_closed {
            let positions = self.find_absent(reads);
            if !positions.is_empty() {
                reads.replay(turn, positions);
                return Next::Again;
            }
        }
        match reads.wait() {
            Wait::More => {
                let most = self.wanted(reads);
                if most > 0 && reads.read(turn, most) {
                    return Next::Again;
                }
            }
            Wait::Waiting => {}
            Wait::Closed => self.end(reads),
        }
        self.rest(reads)
    }

    /// Nothing more comes: all are told once nothing can come again.
    fn end(&mut self, reads: &Reader) {
        if reads.close_consumers_if_ledger_closed() {
            return;
        }
        self.awaits_end = reads.state.cursor.backlog() > 0;
        if !self.awaits_end {
            // Who hears of it may look.
            self.count(reads);
            self.places.iter().flatten().for_each(|place| place.outlet.consumer.notify_end());
        }
    }

    fn count(&mut self, reads: &Reader) {
        self.load(reads);
        let counts = &reads.state.counters;
        counts.held.set(self.waiting as u64);
        counts.delayed.set(self.delayed.len() as u64);
        counts.unacked.set(self.unacked);
        counts.permits.set(self.permits.cast_unsigned());
    }

    /// There is nothing to do, unless consumers have said meanwhile what is waited for.
    fn rest(&mut self, reads: &Reader) -> Next {
        self.count(reads);
        // Other subscriptions may wait for room that is made here.
        let makes_room = self.known > 0;
        let waits = !self.barred.is_empty()
            || self.full > 0
            || self.is_full
            || self.is_held
            || self.awaits_end
            || makes_room;
        if waits {
            let mut mail = reads.state.events.lock();
            if !mail.acked.is_empty() || !mail.partially_acked.is_empty() {
                return Next::Again;
            }
            mail.wake_on_ack = true;
        }
        Next::Idle
    }

    pub(super) fn step(&mut self, reads: &mut Reader, turn: &Turn<Dispatcher>, demand: Demand) -> Next {
        self.open_mail(reads);
        if demand.contains(SKIPPED) {
            self.forget_before(reads.state.cursor.mark_deleted());
        }
        if demand.contains(DELAY_DUE) {
            self.timer = None;
        }
        let mut failed = None;
        if demand.contains(READ_DONE) {
            match reads.take_result() {
                ReadOutcome::Messages(mut messages) => {
                    self.hand_out(reads, &mut messages);
                    reads.recycle(messages);
                }
                ReadOutcome::Replayed(replayed) => self.take_again(reads, replayed),
                ReadOutcome::Failed(error) => failed = Some(error),
                ReadOutcome::Nothing => {}
            }
        }
        self.release_delayed(reads);
        self.serve(reads);
        self.deliver(reads);
        if let Some(error) = failed {
            for place in self.places.iter().flatten() {
                place.outlet.consumer.call(|consumer| consumer.read_failed(&error));
            }
            // What failed once may fail again at once: the timer is waited for, or another reason to dispatch.
            return if reads.is_ledger_closed { Next::Again } else { self.rest(reads) };
        }
        let is_reason = [ENTRIES, FLOW, MEMBERSHIP, RETRY].into_iter().any(|reason| demand.contains(reason));
        if self.consumers == 0 || reads.is_reading() || reads.is_backing_off() && !is_reason {
            return self.rest(reads);
        }
        self.read(reads, turn)
    }
}

/// The time of day since 1970.
fn now(reads: &Reader) -> Duration {
    reads.state.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn now_ms(reads: &Reader) -> u64 {
    u64::try_from(now(reads).as_millis()).unwrap_or(u64::MAX)
}

/// What is due by then is delivered now.
fn due_by(reads: &Reader) -> u64 {
    let tick = if reads.options.is_delay_strict { Duration::ZERO } else { reads.options.delay_tick };
    now_ms(reads).saturating_add(u64::try_from(tick.as_millis()).unwrap_or(u64::MAX))
}
