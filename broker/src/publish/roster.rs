//! Who may publish to a topic, who waits to, and what follows when a message is not stored.
//!
//! # Protocol
//! | the topic is | next | by |
//! |---|---|---|
//! | open | mending: all producers are closed, and nobody new comes | whoever is told first that a message was not stored |
//! | mending | open: what had been numbered and is not stored is forgotten, and the ledger appends again | whoever finds that no message is on its way any more, of producers that are gone, too |
//! | open, mending | ended | whoever closes, terminates or deletes it; or finds another owner |
//!
//! A producer whose name is taken over has had all of its messages told before the next one begins: two of a name never have messages on their way.

use std::collections::{BTreeMap, VecDeque};

use folio_ledger::{AppendError, Done, LedgerError, LedgerState, ManagedLedger};
use folio_sync::Arc;
use folio_sync::atomic::AtomicU8;
use folio_sync::unwind::contained;

use super::{Access, Core, OnItsWay, Producer, ProducerOptions, Receipts, Wanted};
use crate::backlog::over_quota;
use crate::error::{Closed, MAX_PRODUCER_NAME_BYTES, ProducerError, PublishError};
use crate::options::OverQuota;
use crate::topic::Shared;
use crate::util::gate::Gate;

/// The property of the ledger that has the topic's epoch.
const EPOCH: &str = "folio.topic-epoch";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Mending,
    Ended(Closed),
}

/// Called when nothing of a producer is on its way any more.
pub(crate) type Drained = Box<dyn FnOnce() + Send>;

/// The producers of a topic.
pub(crate) struct Roster {
    state: State,
    live: BTreeMap<String, Arc<Core>>,
    /// Closed ones that have messages on their way.
    leaving: Vec<(Arc<Core>, Option<Drained>)>,
    waiting: VecDeque<Wanted>,
    /// For whom the topic's epoch is being written.
    raising: Option<Box<Wanted>>,
    epoch: u64,
    /// How many names were made up.
    named: u64,
}

/// What becomes of who wants to publish.
enum Decision {
    Admit,
    /// He is to have the topic for himself: that is written first.
    Raise,
    Wait,
    Refuse(ProducerError),
}

/// What is told once the lock is free.
#[derive(Default)]
struct News {
    /// Producers of which nothing is on its way any more.
    gone: Vec<Arc<Core>>,
    closed: Vec<(Arc<Core>, Closed)>,
    answered: Vec<(Wanted, Result<Producer, ProducerError>)>,
    drained: Vec<Drained>,
}

impl News {
    fn tell(self) {
        for producer in self.gone {
            producer.topic.seats.stand_up(&producer);
        }
        for (producer, why) in self.closed {
            producer.tell_closed(why);
        }
        for (wanted, answer) in self.answered {
            wanted.done.tell(answer);
        }
        for drained in self.drained {
            contained(drained);
        }
    }
}

impl Roster {
    pub(crate) fn new(ledger: &ManagedLedger<OnItsWay>) -> Self {
        let is_terminated = ledger.state() == LedgerState::Terminated;
        Self {
            state: if is_terminated { State::Ended(Closed::Terminated) } else { State::Open },
            live: BTreeMap::new(),
            leaving: Vec::new(),
            waiting: VecDeque::new(),
            raising: None,
            epoch: ledger.properties().get(EPOCH).and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            named: 0,
        }
    }

    pub(crate) fn ended(&self) -> Option<Closed> {
        if let State::Ended(why) = self.state { Some(why) } else { None }
    }

    /// The end that was told could not be written: it is closed for this reason instead.
    pub(crate) fn has_no_end(&mut self, why: Closed) {
        self.state = State::Ended(why);
    }

    /// The producers that there are, those that are leaving, too.
    pub(crate) fn producers(&self) -> impl Iterator<Item = &Arc<Core>> {
        self.live.values().chain(self.leaving.iter().map(|(producer, _)| producer))
    }

    pub(crate) fn live(&self) -> usize {
        self.live.len()
    }

    fn is_leaving(&self, name: &str) -> bool {
        self.leaving.iter().any(|(producer, _)| producer.name == name)
    }

    /// Closes those that are live, but for this one.
    fn close_all(&mut self, why: Closed, news: &mut News) {
        for (_, producer) in std::mem::take(&mut self.live) {
            self.close(producer, why, news);
        }
    }

    /// Closes one that is not listed as live any more.
    fn close(&mut self, producer: Arc<Core>, why: Closed, news: &mut News) {
        match producer.close(why) {
            Some(true) => self.leaving.push((Arc::clone(&producer), None)),
            Some(false) => news.gone.push(Arc::clone(&producer)),
            None => {}
        }
        news.closed.push((producer, why));
    }

    fn decide(
        &mut self,
        options: &ProducerOptions,
        (most, quota): (usize, Option<OverQuota>),
        news: &mut News,
    ) -> Decision {
        if let State::Ended(why) = self.state {
            return Decision::Refuse(ProducerError::Closed(why));
        }
        match quota {
            Some(OverQuota::HoldProducers) => return Decision::Wait,
            Some(OverQuota::RefuseProducers) => {
                return Decision::Refuse(ProducerError::Closed(Closed::Quota));
            }
            Some(OverQuota::DropOldest) | None => {}
        }
        if options.topic_epoch.is_some_and(|epoch| epoch < self.epoch) {
            return Decision::Refuse(ProducerError::Fenced);
        }
        if self.state == State::Mending || self.raising.is_some() {
            return Decision::Wait;
        }
        let name = options.name.as_deref();
        let mut others = self.live.values().filter(|other| Some(other.name.as_str()) != name).peekable();
        let is_refused = match options.access {
            Access::Shared => {
                let waits = |wanted: &Wanted| wanted.options.access != Access::Shared;
                others.any(|other| other.access != Access::Shared) || self.waiting.iter().any(waits)
            }
            Access::Exclusive => others.peek().is_some(),
            Access::ExclusiveWithFencing | Access::WaitForExclusive => false,
        };
        let before = name.and_then(|name| self.live.get(name));
        if is_refused || before.is_some_and(|before| before.epoch >= options.epoch) {
            return Decision::Refuse(ProducerError::Busy);
        }
        if before.is_none() && self.live.len() + self.leaving.len() >= most {
            return Decision::Refuse(ProducerError::TooMany);
        }
        if let Some(before) = name.and_then(|name| self.live.remove(name)) {
            self.close(before, Closed::Replaced, news);
        }
        if options.access == Access::ExclusiveWithFencing {
            self.close_all(Closed::Replaced, news);
        }
        match options.access {
            Access::Shared if name.is_some_and(|name| self.is_leaving(name)) => Decision::Wait,
            Access::Shared => Decision::Admit,
            _ if self.live.is_empty() && self.leaving.is_empty() => Decision::Raise,
            _ => Decision::Wait,
        }
    }
}

impl Shared {
    /// Lets somebody publish, now or when he may.
    pub(crate) fn producer(this: &Arc<Self>, wanted: Wanted) {
        if let Some(name) = &wanted.options.name {
            let bytes = name.len();
            if bytes > MAX_PRODUCER_NAME_BYTES {
                return wanted.done.tell(Err(ProducerError::Name { bytes }));
            }
        }
        Self::remove_the_dead(this, &wanted.options);
        this.roster.lock().waiting.push_back(wanted);
        Self::admit(this);
    }

    /// Removes those who keep out somebody, or would have him wait, and are not there any more.
    fn remove_the_dead(this: &Arc<Self>, wanted: &ProducerOptions) {
        let is_dead = |receipts: &Arc<dyn Receipts>| {
            let mut is_alive = true;
            contained(|| is_alive = receipts.is_alive());
            !is_alive
        };
        let is_shared = |access| access == Access::Shared;
        let (live, waiting) = {
            let roster = this.roster.lock();
            let is_in_the_way = |other: &&Arc<Core>| {
                let has_name = wanted.name.as_deref() == Some(&other.name);
                has_name || !is_shared(wanted.access) || !is_shared(other.access)
            };
            let live: Vec<_> = roster.live.values().filter(is_in_the_way).map(Arc::clone).collect();
            let waiting = roster.waiting.iter().filter(|other| !is_shared(other.options.access));
            (live, waiting.map(|other| Arc::clone(&other.receipts)).collect::<Vec<_>>())
        };
        // First those who wait: one of them would be let in for the other.
        for dead in waiting.iter().filter(|receipts| is_dead(receipts)) {
            let mut roster = this.roster.lock();
            let at = roster.waiting.iter().position(|other| Arc::ptr_eq(&other.receipts, dead));
            let gone = at.and_then(|at| roster.waiting.remove(at));
            drop(roster);
            if let Some(gone) = gone {
                gone.done.tell(Err(ProducerError::Closed(Closed::Replaced)));
            }
        }
        for dead in live.iter().filter(|producer| is_dead(&producer.receipts)) {
            Self::remove(this, dead, Closed::Replaced, None);
        }
    }

    /// Lets in those who wait and need not any more.
    fn admit(this: &Arc<Self>) {
        let (mut news, mut raise) = (News::default(), None);
        let limits = (this.options.max_producers, over_quota(&this.ledger, this.options.backlog_quota));
        let mut roster = this.roster.lock();
        for wanted in std::mem::take(&mut roster.waiting) {
            match roster.decide(&wanted.options, limits, &mut news) {
                Decision::Wait => roster.waiting.push_back(wanted),
                Decision::Refuse(error) => news.answered.push((wanted, Err(error))),
                Decision::Admit => {
                    let admitted = Self::admit_one(this, &mut roster, &wanted);
                    news.answered.push((wanted, admitted));
                }
                Decision::Raise => {
                    roster.raising = Some(Box::new(wanted));
                    raise = Some(roster.epoch + 1);
                }
            }
        }
        drop(roster);
        news.tell();
        if let Some(epoch) = raise {
            let mut properties = (*this.ledger.properties()).clone();
            properties.insert(EPOCH.to_owned(), epoch.to_string());
            let topic = Arc::clone(this);
            let done = Done::new(move |written| Self::raised(&topic, epoch, written));
            this.ledger.set_properties(properties, done);
        }
    }

    /// The epoch is written, or is not, with which somebody has the topic for himself.
    fn raised(this: &Arc<Self>, epoch: u64, written: Result<(), LedgerError>) {
        let mut news = News::default();
        let mut roster = this.roster.lock();
        if written.is_ok() {
            roster.epoch = epoch;
        }
        if let Some(wanted) = roster.raising.take().map(|wanted| *wanted) {
            match (written, roster.state) {
                (Ok(()), State::Open) => {
                    let admitted = Self::admit_one(this, &mut roster, &wanted);
                    news.answered.push((wanted, admitted));
                }
                (Ok(()), _) => roster.waiting.push_front(wanted),
                (Err(error), _) => {
                    news.answered.push((wanted, Err(ProducerError::Storage(error.to_string()))));
                }
            }
        }
        drop(roster);
        news.tell();
        Self::admit(this);
    }

    fn admit_one(this: &Arc<Self>, roster: &mut Roster, wanted: &Wanted) -> Result<Producer, ProducerError> {
        let name = wanted.options.name.clone().unwrap_or_else(|| {
            roster.named += 1;
            format!("folio-{}-{}", this.opened_at, roster.named)
        });
        let sequences = match &this.dedup {
            Some(dedup) => Some(dedup.sequences(&name).ok_or(ProducerError::TooMany)?),
            None => None,
        };
        let producer = Arc::new(Core {
            name: name.clone(),
            epoch: wanted.options.epoch,
            access: wanted.options.access,
            receipts: Arc::clone(&wanted.receipts),
            gate: Gate::default(),
            seat: this.seats.find(),
            why: AtomicU8::new(Closed::ByOwner as u8),
            sequences,
            topic: Arc::clone(this),
        });
        this.seats.sit(&producer);
        roster.live.insert(name, Arc::clone(&producer));
        Ok(Producer(producer))
    }

    /// Its owner closes a producer.
    pub(crate) fn close_producer(producer: &Arc<Core>, done: Option<Drained>) {
        Self::remove(&producer.topic, producer, Closed::ByOwner, done);
    }

    fn remove(this: &Arc<Self>, producer: &Arc<Core>, why: Closed, mut done: Option<Drained>) {
        let mut news = News::default();
        let mut roster = this.roster.lock();
        if let Some(is_busy) = producer.close(why) {
            roster.live.remove(&producer.name);
            if roster.live.is_empty() {
                // Its memory goes, too.
                roster.live = BTreeMap::new();
            }
            if is_busy {
                roster.leaving.push((Arc::clone(producer), done.take()));
            } else {
                news.gone.push(Arc::clone(producer));
            }
            if why != Closed::ByOwner {
                news.closed.push((Arc::clone(producer), why));
            }
        } else {
            let mut leaving = roster.leaving.iter_mut();
            if let Some((_, waits)) = leaving.find(|(leaving, _)| Arc::ptr_eq(leaving, producer))
                && waits.is_none()
            {
                *waits = done.take();
            }
        }
        drop(roster);
        news.drained.extend(done);
        news.tell();
        Self::admit(this);
    }

    /// Nothing of a producer that is closed is on its way any more.
    pub(crate) fn drained(this: &Arc<Self>, producer: &Arc<Core>) {
        let mut roster = this.roster.lock();
        let at = roster.leaving.iter().position(|(leaving, _)| Arc::ptr_eq(leaving, producer));
        let left = at.map(|at| roster.leaving.swap_remove(at));
        if roster.leaving.is_empty() {
            roster.leaving = Vec::new();
        }
        let is_mended = roster.leaving.is_empty() && roster.state == State::Mending;
        if let (true, Some(dedup)) = (is_mended, &this.dedup) {
            dedup.forget_what_was_not_stored();
        }
        drop(roster);
        this.seats.stand_up(producer);
        if let Some((_, Some(drained))) = left {
            contained(drained);
        }
        if is_mended {
            // No publish is in flight. On a full disk the deduplication cursor must not hold back trimming.
            if let Some(dedup) = &this.dedup {
                dedup.keep(this.ledger.last_confirmed().next());
            }
            let topic = Arc::clone(this);
            this.ledger.ready(Done::new(move |state| Self::mended(&topic, &state)));
        } else {
            Self::admit(this);
        }
    }

    /// The ledger appends again, or never will.
    fn mended(this: &Arc<Self>, ledger: &Result<LedgerState, LedgerError>) {
        let ended = match ledger {
            Ok(LedgerState::Closed) | Err(_) => Some(Closed::Unloaded),
            Ok(LedgerState::Terminated) => Some(Closed::Terminated),
            Ok(LedgerState::Fenced) => Some(Closed::Fenced),
            Ok(LedgerState::FencedForDeletion) => Some(Closed::Deleted),
            Ok(_) => None,
        };
        let mut roster = this.roster.lock();
        if roster.state == State::Mending {
            roster.state = ended.map_or(State::Open, State::Ended);
        }
        drop(roster);
        Self::admit(this);
    }

    /// A message was not stored: nobody publishes any more until all that is on its way is told. What its producer is told.
    pub(crate) fn not_stored(this: &Arc<Self>, error: AppendError) -> PublishError {
        this.counts.not_stored.add(1);
        let end = match error {
            AppendError::Closed => Some(Closed::Unloaded),
            AppendError::Terminated => Some(Closed::Terminated),
            AppendError::Fenced => Some(Closed::Fenced),
            _ => None,
        };
        if let Some(why) = end {
            return PublishError::Closed(Self::end(this, why));
        }
        let mut news = News::default();
        let mut roster = this.roster.lock();
        if roster.state == State::Open {
            roster.state = State::Mending;
            this.counts.fences.add(1);
            roster.close_all(Closed::NotStored, &mut news);
        }
        drop(roster);
        news.tell();
        PublishError::NotStored(error)
    }

    /// Nothing is published any more, for good; the first reason for that.
    pub(crate) fn end(this: &Arc<Self>, why: Closed) -> Closed {
        let mut news = News::default();
        let mut roster = this.roster.lock();
        let why = roster.ended().unwrap_or(why);
        roster.state = State::Ended(why);
        roster.close_all(why, &mut news);
        for wanted in std::mem::take(&mut roster.waiting) {
            news.answered.push((wanted, Err(ProducerError::Closed(why))));
        }
        drop(roster);
        news.tell();
        why
    }

    /// Closes the producers if there is more to read than may be, and lets those in who waited for there to be less.
    pub(crate) fn keep_quota(this: &Arc<Self>) {
        if let Some(OverQuota::HoldProducers | OverQuota::RefuseProducers) =
            over_quota(&this.ledger, this.options.backlog_quota)
        {
            let mut news = News::default();
            this.roster.lock().close_all(Closed::Quota, &mut news);
            news.tell();
        }
        Self::admit(this);
    }

    pub(crate) fn topic_epoch(&self) -> u64 {
        self.roster.lock().epoch
    }
}
