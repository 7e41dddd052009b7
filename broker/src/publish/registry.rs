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

use super::{Access, OnItsWay, Producer, ProducerOptions, ProducerRequest, ProducerState, Receipts};
use crate::backlog::over_quota;
use crate::error::{Closed, MAX_PRODUCER_NAME_BYTES, ProducerError, PublishError};
use crate::options::OverQuota;
use crate::topic::TopicState;
use crate::util::gate::Gate;

/// The property of the ledger that has the topic's epoch.
const EPOCH_PROPERTY: &str = "folio.topic-epoch";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Recovering,
    Closed(Closed),
}

/// Called when nothing of a producer is on its way any more.
pub(crate) type DrainCallback = Box<dyn FnOnce() + Send>;

/// The producers of a topic.
pub(crate) struct ProducerRegistry {
    state: State,
    live: BTreeMap<String, Arc<ProducerState>>,
    /// Closed ones that have messages on their way.
    draining: Vec<(Arc<ProducerState>, Option<DrainCallback>)>,
    waiting: VecDeque<ProducerRequest>,
    /// For whom the topic's epoch is being written.
    awaiting_epoch: Option<Box<ProducerRequest>>,
    epoch: u64,
    /// How many names were made up.
    generated_names: u64,
}

/// What becomes of who wants to publish.
enum Decision {
    Admit,
    /// He is to have the topic for himself: that is written first.
    IncrementEpoch,
    Wait,
    Reject(ProducerError),
}

/// What is told once the lock is free.
#[derive(Default)]
struct DeferredCallbacks {
    /// Producers of which nothing is on its way any more.
    removed: Vec<Arc<ProducerState>>,
    closed: Vec<(Arc<ProducerState>, Closed)>,
    replies: Vec<(ProducerRequest, Result<Producer, ProducerError>)>,
    drained: Vec<DrainCallback>,
}

impl DeferredCallbacks {
    fn run(self) {
        for producer in self.removed {
            producer.publisher.producers.remove(&producer);
        }
        for (producer, why) in self.closed {
            producer.notify_closed(why);
        }
        for (wanted, answer) in self.replies {
            wanted.done.tell(answer);
        }
        for drained in self.drained {
            contained(drained);
        }
    }
}

impl ProducerRegistry {
    pub(crate) fn new(ledger: &ManagedLedger<OnItsWay>) -> Self {
        let is_terminated = ledger.state() == LedgerState::Terminated;
        Self {
            state: if is_terminated { State::Closed(Closed::Terminated) } else { State::Open },
            live: BTreeMap::new(),
            draining: Vec::new(),
            waiting: VecDeque::new(),
            awaiting_epoch: None,
            epoch: ledger.properties().get(EPOCH_PROPERTY).and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            generated_names: 0,
        }
    }

    pub(crate) fn close_reason(&self) -> Option<Closed> {
        if let State::Closed(why) = self.state { Some(why) } else { None }
    }

    /// The end that was told could not be written: it is closed for this reason instead.
    pub(crate) fn replace_close_reason(&mut self, why: Closed) {
        self.state = State::Closed(why);
    }

    /// The producers that there are, those that are leaving, too.
    pub(crate) fn producers(&self) -> impl Iterator<Item = &Arc<ProducerState>> {
        self.live.values().chain(self.draining.iter().map(|(producer, _)| producer))
    }

    pub(crate) fn live(&self) -> usize {
        self.live.len()
    }

    fn is_draining(&self, name: &str) -> bool {
        self.draining.iter().any(|(producer, _)| producer.name == name)
    }

    /// Closes those that are live, but for this one.
    fn close_all(&mut self, why: Closed, news: &mut DeferredCallbacks) {
        for (_, producer) in std::mem::take(&mut self.live) {
            self.close(producer, why, news);
        }
    }

    /// Closes one that is not listed as live any more.
    fn close(&mut self, producer: Arc<ProducerState>, why: Closed, news: &mut DeferredCallbacks) {
        match producer.close(why) {
            Some(true) => self.draining.push((Arc::clone(&producer), None)),
            Some(false) => news.removed.push(Arc::clone(&producer)),
            None => {}
        }
        news.closed.push((producer, why));
    }

    fn decide(
        &mut self,
        options: &ProducerOptions,
        (most, quota): (usize, Option<OverQuota>),
        news: &mut DeferredCallbacks,
    ) -> Decision {
        if let State::Closed(why) = self.state {
            return Decision::Reject(ProducerError::Closed(why));
        }
        match quota {
            Some(OverQuota::HoldProducers) => return Decision::Wait,
            Some(OverQuota::RefuseProducers) => {
                return Decision::Reject(ProducerError::Closed(Closed::Quota));
            }
            Some(OverQuota::DropOldest) | None => {}
        }
        if options.topic_epoch.is_some_and(|epoch| epoch < self.epoch) {
            return Decision::Reject(ProducerError::Fenced);
        }
        if self.state == State::Recovering || self.awaiting_epoch.is_some() {
            return Decision::Wait;
        }
        let name = options.name.as_deref();
        let mut others = self.live.values().filter(|other| Some(other.name.as_str()) != name).peekable();
        let is_refused = match options.access {
            Access::Shared => {
                let waits = |wanted: &ProducerRequest| wanted.options.access != Access::Shared;
                others.any(|other| other.access != Access::Shared) || self.waiting.iter().any(waits)
            }
            Access::Exclusive => others.peek().is_some(),
            Access::ExclusiveWithFencing | Access::WaitForExclusive => false,
        };
        let before = name.and_then(|name| self.live.get(name));
        if is_refused || before.is_some_and(|before| before.epoch >= options.epoch) {
            return Decision::Reject(ProducerError::Busy);
        }
        if before.is_none() && self.live.len() + self.draining.len() >= most {
            return Decision::Reject(ProducerError::TooMany);
        }
        if let Some(before) = name.and_then(|name| self.live.remove(name)) {
            self.close(before, Closed::Replaced, news);
        }
        if options.access == Access::ExclusiveWithFencing {
            self.close_all(Closed::Replaced, news);
        }
        match options.access {
            Access::Shared if name.is_some_and(|name| self.is_draining(name)) => Decision::Wait,
            Access::Shared => Decision::Admit,
            _ if self.live.is_empty() && self.draining.is_empty() => Decision::IncrementEpoch,
            _ => Decision::Wait,
        }
    }
}

impl TopicState {
    /// Lets somebody publish, now or when he may.
    pub(crate) fn add_producer(this: &Arc<Self>, wanted: ProducerRequest) {
        if let Some(name) = &wanted.options.name {
            let bytes = name.len();
            if bytes > MAX_PRODUCER_NAME_BYTES {
                return wanted.done.tell(Err(ProducerError::Name { bytes }));
            }
        }
        Self::remove_dead_conflicts(this, &wanted.options);
        this.registry.lock().waiting.push_back(wanted);
        Self::admit_waiting(this);
    }

    /// Removes those who keep out somebody, or would have him wait, and are not there any more.
    fn remove_dead_conflicts(this: &Arc<Self>, wanted: &ProducerOptions) {
        let is_dead = |receipts: &Arc<dyn Receipts>| {
            let mut is_alive = true;
            contained(|| is_alive = receipts.is_alive());
            !is_alive
        };
        let is_shared = |access| access == Access::Shared;
        let (live, waiting) = {
            let roster = this.registry.lock();
            let is_in_the_way = |other: &&Arc<ProducerState>| {
                let has_name = wanted.name.as_deref() == Some(&other.name);
                has_name || !is_shared(wanted.access) || !is_shared(other.access)
            };
            let live: Vec<_> = roster.live.values().filter(is_in_the_way).map(Arc::clone).collect();
            let waiting = roster.waiting.iter().filter(|other| !is_shared(other.options.access));
            (live, waiting.map(|other| Arc::clone(&other.listener)).collect::<Vec<_>>())
        };
        // First those who wait: one of them would be let in for the other.
        for dead in waiting.iter().filter(|receipts| is_dead(receipts)) {
            let mut roster = this.registry.lock();
            let at = roster.waiting.iter().position(|other| Arc::ptr_eq(&other.listener, dead));
            let gone = at.and_then(|at| roster.waiting.remove(at));
            drop(roster);
            if let Some(gone) = gone {
                gone.done.tell(Err(ProducerError::Closed(Closed::Replaced)));
            }
        }
        for dead in live.iter().filter(|producer| is_dead(&producer.listener)) {
            Self::remove(this, dead, Closed::Replaced, None);
        }
    }

    /// Lets in those who wait and need not any more.
    fn admit_waiting(this: &Arc<Self>) {
        let (mut news, mut raise) = (DeferredCallbacks::default(), None);
        let limits = (this.options.max_producers, over_quota(&this.ledger, this.options.backlog_quota));
        let mut roster = this.registry.lock();
        for wanted in std::mem::take(&mut roster.waiting) {
            match roster.decide(&wanted.options, limits, &mut news) {
                Decision::Wait => roster.waiting.push_back(wanted),
                Decision::Reject(error) => news.replies.push((wanted, Err(error))),
                Decision::Admit => {
                    let admitted = Self::admit_one(this, &mut roster, &wanted);
                    news.replies.push((wanted, admitted));
                }
                Decision::IncrementEpoch => {
                    roster.awaiting_epoch = Some(Box::new(wanted));
                    raise = Some(roster.epoch + 1);
                }
            }
        }
        drop(roster);
        news.run();
        if let Some(epoch) = raise {
            let mut properties = (*this.ledger.properties()).clone();
            properties.insert(EPOCH_PROPERTY.to_owned(), epoch.to_string());
            let topic = Arc::clone(this);
            let done = Done::new(move |written| Self::on_epoch_written(&topic, epoch, written));
            this.ledger.set_properties(properties, done);
        }
    }

    /// The epoch is written, or is not, with which somebody has the topic for himself.
    fn on_epoch_written(this: &Arc<Self>, epoch: u64, written: Result<(), LedgerError>) {
        let mut news = DeferredCallbacks::default();
        let mut roster = this.registry.lock();
        if written.is_ok() {
            roster.epoch = epoch;
        }
        if let Some(wanted) = roster.awaiting_epoch.take().map(|wanted| *wanted) {
            match (written, roster.state) {
                (Ok(()), State::Open) => {
                    let admitted = Self::admit_one(this, &mut roster, &wanted);
                    news.replies.push((wanted, admitted));
                }
                (Ok(()), _) => roster.waiting.push_front(wanted),
                (Err(error), _) => {
                    news.replies.push((wanted, Err(ProducerError::Storage(error.to_string()))));
                }
            }
        }
        drop(roster);
        news.run();
        Self::admit_waiting(this);
    }

    fn admit_one(
        this: &Arc<Self>,
        roster: &mut ProducerRegistry,
        wanted: &ProducerRequest,
    ) -> Result<Producer, ProducerError> {
        let name = wanted.options.name.clone().unwrap_or_else(|| {
            roster.generated_names += 1;
            format!("folio-{}-{}", this.open_id, roster.generated_names)
        });
        let sequences = match &this.dedup {
            Some(dedup) => Some(dedup.sequences(&name).ok_or(ProducerError::TooMany)?),
            None => None,
        };
        let producer = Arc::new(ProducerState {
            name: name.clone(),
            epoch: wanted.options.epoch,
            access: wanted.options.access,
            listener: Arc::clone(&wanted.listener),
            gate: Gate::default(),
            index: this.producers.free_index(),
            close_reason: AtomicU8::new(Closed::ByOwner as u8),
            sequences,
            publisher: Arc::clone(this),
        });
        this.producers.insert(&producer);
        roster.live.insert(name, Arc::clone(&producer));
        Ok(Producer(producer))
    }

    /// Its owner closes a producer.
    pub(crate) fn close_producer(producer: &Arc<ProducerState>, done: Option<DrainCallback>) {
        Self::remove(&producer.publisher, producer, Closed::ByOwner, done);
    }

    fn remove(this: &Arc<Self>, producer: &Arc<ProducerState>, why: Closed, mut done: Option<DrainCallback>) {
        let mut news = DeferredCallbacks::default();
        let mut roster = this.registry.lock();
        if let Some(is_busy) = producer.close(why) {
            roster.live.remove(&producer.name);
            if roster.live.is_empty() {
                // Its memory goes, too.
                roster.live = BTreeMap::new();
            }
            if is_busy {
                roster.draining.push((Arc::clone(producer), done.take()));
            } else {
                news.removed.push(Arc::clone(producer));
            }
            if why != Closed::ByOwner {
                news.closed.push((Arc::clone(producer), why));
            }
        } else {
            let mut leaving = roster.draining.iter_mut();
            if let Some((_, waits)) = leaving.find(|(leaving, _)| Arc::ptr_eq(leaving, producer))
                && waits.is_none()
            {
                *waits = done.take();
            }
        }
        drop(roster);
        news.drained.extend(done);
        news.run();
        Self::admit_waiting(this);
    }

    /// Nothing of a producer that is closed is on its way any more.
    pub(crate) fn on_drained(this: &Arc<Self>, producer: &Arc<ProducerState>) {
        let mut roster = this.registry.lock();
        let at = roster.draining.iter().position(|(leaving, _)| Arc::ptr_eq(leaving, producer));
        let left = at.map(|at| roster.draining.swap_remove(at));
        if roster.draining.is_empty() {
            roster.draining = Vec::new();
        }
        let is_mended = roster.draining.is_empty() && roster.state == State::Recovering;
        if let (true, Some(dedup)) = (is_mended, &this.dedup) {
            dedup.reset_to_stored();
        }
        drop(roster);
        this.producers.remove(producer);
        if let Some((_, Some(drained))) = left {
            contained(drained);
        }
        if is_mended {
            // No publish is in flight. On a full disk the deduplication cursor must not hold back trimming.
            if let Some(dedup) = &this.dedup {
                dedup.snapshot(this.ledger.last_confirmed().next());
            }
            let topic = Arc::clone(this);
            this.ledger.ready(Done::new(move |state| Self::on_recovered(&topic, &state)));
        } else {
            Self::admit_waiting(this);
        }
    }

    /// The ledger appends again, or never will.
    fn on_recovered(this: &Arc<Self>, ledger: &Result<LedgerState, LedgerError>) {
        let ended = match ledger {
            Ok(LedgerState::Closed) | Err(_) => Some(Closed::Unloaded),
            Ok(LedgerState::Terminated) => Some(Closed::Terminated),
            Ok(LedgerState::Fenced) => Some(Closed::Fenced),
            Ok(LedgerState::FencedForDeletion) => Some(Closed::Deleted),
            Ok(_) => None,
        };
        let mut roster = this.registry.lock();
        if roster.state == State::Recovering {
            roster.state = ended.map_or(State::Open, State::Closed);
        }
        drop(roster);
        Self::admit_waiting(this);
    }

    /// A message was not stored: nobody publishes any more until all that is on its way is told. What its producer is told.
    pub(crate) fn on_append_failed(this: &Arc<Self>, error: AppendError) -> PublishError {
        this.counters.not_stored.add(1);
        let end = match error {
            AppendError::Closed => Some(Closed::Unloaded),
            AppendError::Terminated => Some(Closed::Terminated),
            AppendError::Fenced => Some(Closed::Fenced),
            _ => None,
        };
        if let Some(why) = end {
            return PublishError::Closed(Self::close(this, why));
        }
        let mut news = DeferredCallbacks::default();
        let mut roster = this.registry.lock();
        if roster.state == State::Open {
            roster.state = State::Recovering;
            this.counters.fences.add(1);
            roster.close_all(Closed::NotStored, &mut news);
        }
        drop(roster);
        news.run();
        PublishError::NotStored(error)
    }

    /// Nothing is published any more, for good; the first reason for that.
    pub(crate) fn close(this: &Arc<Self>, why: Closed) -> Closed {
        let mut news = DeferredCallbacks::default();
        let mut roster = this.registry.lock();
        let why = roster.close_reason().unwrap_or(why);
        roster.state = State::Closed(why);
        roster.close_all(why, &mut news);
        for wanted in std::mem::take(&mut roster.waiting) {
            news.replies.push((wanted, Err(ProducerError::Closed(why))));
        }
        drop(roster);
        news.run();
        why
    }

    /// Closes the producers if there is more to read than may be, and lets those in who waited for there to be less.
    pub(crate) fn enforce_quota(this: &Arc<Self>) {
        if let Some(OverQuota::HoldProducers | OverQuota::RefuseProducers) =
            over_quota(&this.ledger, this.options.backlog_quota)
        {
            let mut news = DeferredCallbacks::default();
            this.registry.lock().close_all(Closed::Quota, &mut news);
            news.run();
        }
        Self::admit_waiting(this);
    }

    pub(crate) fn topic_epoch(&self) -> u64 {
        self.registry.lock().epoch
    }
}
