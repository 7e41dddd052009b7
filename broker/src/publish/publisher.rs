//! Admits and closes the producers of a topic, and recovers from failed appends.
//!
//! # State transitions
//!
//! - `Open` to `Recovering`: the first failed append closes all producers. New producers wait.
//! - `Recovering` to `Open`: once no message is in flight, including those of dropped producers,
//!   deduplication is reset to the stored sequence IDs and the ledger resumes appends.
//! - Either state to `Closed`: the topic is closed, terminated, deleted or fenced.
//!
//! A producer that takes over a name is admitted only after all messages of its predecessor have completed.
//! Two producers with the same name therefore never have messages in flight at the same time.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{AppendError, Done, LedgerError, LedgerState, ManagedLedger, Position, detach};
use folio_sync::atomic::{AtomicBool, AtomicU8, Ordering};
use folio_sync::time::Clock;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Counter, Mutex, OnceLock};

use super::registry::{
    Decision, DeferredCallbacks, DrainCallback, EPOCH_PROPERTY, ProducerRegistry, State, generated_name,
};
use super::{
    AccessMode, Dedup, PendingPublish, Producer, ProducerListener, ProducerOptions, ProducerRequest,
    ProducerState, ProducerTable, PublishLimiters, QuotaEnforcer, Sources,
};
use crate::delivery_limits::DeliveryLimits;
use crate::error::{CloseReason, MAX_PRODUCER_NAME_BYTES, ProducerError, PublishError};
use crate::options::{BacklogQuotaPolicy, PayloadFormat, TopicOptions, TopicPolicies};
use crate::util::gate::Gate;

/// The publish statistics that a topic collects in addition to those of its ledger.
#[derive(Debug, Default)]
pub(crate) struct PublishCounters {
    pub(crate) extra_batch_messages: Counter,
    pub(crate) duplicates: Counter,
    pub(crate) undecided: Counter,
    pub(crate) refused: Counter,
    pub(crate) discarded: Counter,
    pub(crate) not_stored: Counter,
    pub(crate) fences: Counter,
    pub(crate) producer_pauses: Counter,
    pub(crate) failed_cleanups: Counter,
}

/// The publishing side of a topic, shared by the topic and its producers.
///
/// It has no reference to the topic's subscriptions, so a producer does not keep them alive.
pub(crate) struct Publisher {
    pub(crate) ledger: ManagedLedger<PendingPublish>,
    pub(super) clock: Arc<dyn Clock>,
    pub(crate) options: Arc<TopicOptions>,
    /// The configured message size limit, capped at what storage accepts.
    pub(super) max_message_bytes: u32,
    /// Whether [`max_delay`](Self::max_delay) is set, so that other topics need not parse their messages.
    pub(super) has_max_delay: AtomicBool,
    /// Whether stored messages are recorded in `delivery_limits`. Set once the topic has had a relative rate.
    pub(super) is_metered: AtomicBool,
    pub(crate) delivery_limits: Arc<DeliveryLimits>,
    /// Set once the topic has had deduplication. See [`dedup`](Self::dedup()).
    pub(crate) dedup: OnceLock<Box<Dedup>>,
    /// Set once the topic is known to receive replicated entries, and their positions are recovered.
    pub(crate) sources: OnceLock<Box<Sources>>,
    pub(crate) limiters: PublishLimiters,
    /// Set once the topic has had a backlog quota.
    pub(crate) quota: OnceLock<Box<QuotaEnforcer>>,
    pub(crate) registry: Mutex<ProducerRegistry>,
    pub(super) producers: ProducerTable,
    pub(crate) counters: PublishCounters,
}

impl Publisher {
    /// Creates the publisher of a newly opened topic. `producers` must be the table of the ledger's sink.
    pub(crate) fn new(
        ledger: ManagedLedger<PendingPublish>,
        clock: Arc<dyn Clock>,
        options: Arc<TopicOptions>,
        limiters: PublishLimiters,
        producers: ProducerTable,
        dedup: Option<Dedup>,
    ) -> Self {
        let cell = OnceLock::new();
        if let Some(dedup) = dedup {
            cell.get_or_init(|| Box::new(dedup));
        }
        Self {
            max_message_bytes: options
                .max_message_bytes
                .min(ledger.max_entry_bytes())
                .try_into()
                .unwrap_or(u32::MAX),
            has_max_delay: AtomicBool::new(options.max_delay.is_some()),
            is_metered: AtomicBool::new(false),
            delivery_limits: Arc::new(DeliveryLimits::new()),
            registry: Mutex::new(ProducerRegistry::new(&ledger, &*clock)),
            counters: PublishCounters::default(),
            dedup: cell,
            sources: OnceLock::new(),
            quota: OnceLock::new(),
            ledger,
            clock,
            options,
            limiters,
            producers,
        }
    }

    /// Applies the dispatch rates and the delivery policies. Calls must not overlap.
    ///
    /// Returns `true` if they have changed, in which case the caller must notify the dispatchers.
    pub(crate) fn set_delivery_policies(&self, policies: &TopicPolicies) -> bool {
        if policies.dispatch_rates().is_relative() {
            self.enable_meter();
        }
        let has_changed = self.delivery_limits.set_policies(policies);
        // Relaxed: the flag publishes no data, because the limit is read under a lock.
        self.has_max_delay.store(self.max_delay().is_some(), Ordering::Relaxed);
        has_changed
    }

    pub(crate) fn enable_meter(&self) {
        // Relaxed: the flag publishes no data, because the totals are under a lock.
        self.is_metered.store(true, Ordering::Relaxed);
    }

    /// Returns the limit on the delivery delay that is in effect.
    pub(super) fn max_delay(&self) -> Option<Duration> {
        self.delivery_limits.policies().delayed.map_or(self.options.max_delay, |delayed| {
            delayed
                .max_delay
                .filter(|_| delayed.is_enabled && self.options.contents == PayloadFormat::Entries)
        })
    }

    /// Admits or rejects a producer, or queues the request until it can be decided.
    pub(crate) fn add_producer(this: &Arc<Self>, request: ProducerRequest) {
        if let Some(name) = &request.options.name {
            let bytes = name.len();
            if bytes > MAX_PRODUCER_NAME_BYTES {
                return request.done.complete(Err(ProducerError::Name { bytes }));
            }
        }
        Self::remove_dead_conflicts(this, &request.options);
        this.registry.lock().waiting.push_back(request);
        Self::admit_waiting(this);
    }

    /// Removes the dead producers and waiting requests that could block a new producer with `options`.
    fn remove_dead_conflicts(this: &Arc<Self>, options: &ProducerOptions) {
        let is_shared = |access| access == AccessMode::Shared;
        let live: Vec<_> = {
            let registry = this.registry.lock();
            if is_shared(options.access) && !registry.has_exclusive() {
                options.name.iter().filter_map(|name| registry.live.get(name)).map(Arc::clone).collect()
            } else {
                registry.live.values().map(Arc::clone).collect()
            }
        };
        // Waiting requests go first. Otherwise, removing a dead producer could admit a dead request.
        this.remove_dead_requests(|other| !is_shared(other.access));
        for dead in live.iter().filter(|producer| is_dead(&producer.listener)) {
            Self::remove(this, dead, CloseReason::Replaced, None);
        }
    }

    /// Rejects the waiting requests whose options match `filter` and whose clients are gone.
    pub(super) fn remove_dead_requests(&self, filter: impl Fn(&ProducerOptions) -> bool) {
        let listeners: Vec<_> = {
            let registry = self.registry.lock();
            let waiting = registry.waiting.iter().filter(|request| filter(&request.options));
            waiting.map(|request| Arc::clone(&request.listener)).collect()
        };
        for dead in listeners.iter().filter(|listener| is_dead(listener)) {
            let mut registry = self.registry.lock();
            let index = registry.waiting.iter().position(|other| Arc::ptr_eq(&other.listener, dead));
            let removed = index.and_then(|index| registry.waiting.remove(index));
            drop(registry);
            if let Some(removed) = removed {
                removed.done.complete(Err(ProducerError::Closed(CloseReason::Replaced)));
            }
        }
    }

    /// Reconsiders all waiting requests in order, and admits or rejects those that need not wait any longer.
    pub(super) fn admit_waiting(this: &Arc<Self>) {
        let (mut deferred, mut next_epoch) = (DeferredCallbacks::default(), None);
        let mut registry = this.registry.lock();
        // Measured under the lock, so that no request is refused for a backlog that was consumed before it came.
        let quota_policy = this.blocking_policy();
        for request in std::mem::take(&mut registry.waiting) {
            let is_exempt =
                || request.options.name.as_ref().is_some_and(|name| this.has_unfinished_message(name));
            let limits = (this.options.max_producers, quota_policy.filter(|_| !is_exempt()));
            match registry.decide(&request.options, limits, &mut deferred) {
                Decision::Wait => registry.waiting.push_back(request),
                Decision::Reject(error) => deferred.replies.push((request, Err(error))),
                Decision::Admit => {
                    let admitted = Self::admit_one(this, &mut registry, &request);
                    deferred.replies.push((request, admitted));
                }
                Decision::IncrementEpoch => {
                    registry.awaiting_epoch = Some(Box::new(request));
                    next_epoch = Some(registry.epoch + 1);
                }
            }
        }
        let has_blocked_producers =
            quota_policy == Some(BacklogQuotaPolicy::HoldProducers) && !registry.waiting.is_empty();
        drop(registry);
        deferred.run(this.ledger.name());
        if has_blocked_producers {
            Self::schedule_quota_recheck(this);
        }
        if let Some(epoch) = next_epoch {
            let publisher = Arc::clone(this);
            let done = Done::new(move |written| Self::on_epoch_written(&publisher, epoch, written));
            this.ledger.set_property_then(EPOCH_PROPERTY, &epoch.to_string(), done);
        }
    }

    /// Continues a request for exclusive access after the write of its topic epoch has succeeded or failed.
    fn on_epoch_written(this: &Arc<Self>, epoch: u64, written: Result<(), LedgerError>) {
        let mut deferred = DeferredCallbacks::default();
        let mut registry = this.registry.lock();
        if written.is_ok() {
            registry.epoch = epoch;
        }
        if let Some(request) = registry.awaiting_epoch.take().map(|request| *request) {
            match (written, registry.state) {
                (Ok(()), State::Open) => {
                    let admitted = Self::admit_one(this, &mut registry, &request);
                    deferred.replies.push((request, admitted));
                }
                (Ok(()), _) => registry.waiting.push_front(request),
                (Err(error), _) => {
                    deferred.replies.push((request, Err(ProducerError::Storage(error.to_string()))));
                }
            }
        }
        drop(registry);
        deferred.run(this.ledger.name());
        Self::admit_waiting(this);
    }

    /// Returns a name that the topic has never generated, and that no known producer has chosen.
    fn generate_name(&self, registry: &mut ProducerRegistry) -> String {
        loop {
            registry.generated_names = registry.generated_names.wrapping_add(1);
            // The ledger ID that was reserved when the topic was opened tells it apart from other opens.
            let name = generated_name(self.ledger.epoch() - 1, registry.generated_names);
            let is_connected = registry.live.contains_key(&name) || registry.is_draining(&name);
            if !is_connected && !self.dedup().is_some_and(|dedup| dedup.contains(&name)) {
                return name;
            }
        }
    }

    fn admit_one(
        this: &Arc<Self>,
        registry: &mut ProducerRegistry,
        request: &ProducerRequest,
    ) -> Result<Producer, ProducerError> {
        let name = request.options.name.clone().unwrap_or_else(|| this.generate_name(registry));
        let sequences = OnceLock::new();
        if let Some(dedup) = this.dedup()
            && let Some(tracked) = dedup.sequences(&name)?
        {
            sequences.get_or_init(|| tracked);
        }
        let is_chunking = this.has_unfinished_message(&name);
        let producer = this.producers.insert(|index| ProducerState {
            name: name.clone(),
            epoch: request.options.epoch,
            access: request.options.access,
            listener: Arc::clone(&request.listener),
            gate: Gate::default(),
            index,
            close_reason: AtomicU8::new(CloseReason::ByOwner as u8),
            is_chunking: AtomicBool::new(is_chunking),
            sequences,
            publisher: Arc::clone(this),
        });
        registry.live.insert(name, Arc::clone(&producer));
        Ok(Producer(producer))
    }

    /// Closes a producer at the application's request. Calls `done` once it has no messages in flight.
    pub(crate) fn close_producer(producer: &Arc<ProducerState>, done: Option<DrainCallback>) {
        Self::remove(&producer.publisher, producer, CloseReason::ByOwner, done);
    }

    pub(super) fn remove(
        this: &Arc<Self>,
        producer: &Arc<ProducerState>,
        reason: CloseReason,
        mut done: Option<DrainCallback>,
    ) {
        let mut deferred = DeferredCallbacks::default();
        let mut registry = this.registry.lock();
        if let Some(has_in_flight) = producer.close(reason) {
            registry.live.remove(&producer.name);
            if registry.live.is_empty() {
                // An emptied map retains its root node, so replace it to free the memory.
                registry.live = BTreeMap::new();
            }
            if has_in_flight {
                registry.draining.push((Arc::clone(producer), done.take()));
            } else {
                deferred.removed.push(Arc::clone(producer));
            }
            deferred.closed.push((Arc::clone(producer), reason));
        } else {
            let mut draining = registry.draining.iter_mut();
            if let Some((_, callback)) = draining.find(|(draining, _)| Arc::ptr_eq(draining, producer))
                && callback.is_none()
            {
                *callback = done.take();
            }
        }
        drop(registry);
        deferred.drained.extend(done);
        deferred.run(this.ledger.name());
        Self::admit_waiting(this);
    }

    /// Removes a closed producer after its last in-flight message has completed.
    ///
    /// During recovery, the last producer to drain resumes the ledger's appends.
    pub(crate) fn on_drained(this: &Arc<Self>, producer: &Arc<ProducerState>) {
        let mut registry = this.registry.lock();
        let index = registry.draining.iter().position(|(draining, _)| Arc::ptr_eq(draining, producer));
        let removed = index.map(|index| registry.draining.swap_remove(index));
        if registry.draining.is_empty() {
            registry.draining = Vec::new();
        }
        let can_resume = registry.draining.is_empty() && registry.state == State::Recovering;
        if let (true, Some(dedup)) = (can_resume, this.dedup()) {
            dedup.reset_to_stored();
        }
        drop(registry);
        this.producers.remove(producer);
        if let Some((_, Some(drained))) = removed {
            contained(drained);
        }
        if can_resume {
            // No publish is in flight. On a full disk the snapshot cursors must not hold back trimming.
            this.snapshot(this.ledger.last_confirmed().next());
            let publisher = Arc::clone(this);
            this.ledger.resume_appends_then(Done::new(move |state| Self::on_recovered(&publisher, &state)));
        } else {
            Self::admit_waiting(this);
        }
    }

    /// Snapshots the sequence IDs and source positions. All entries before `end` must have been recorded.
    pub(crate) fn snapshot(&self, end: Position) {
        if let Some(dedup) = self.dedup() {
            dedup.snapshot(end);
        }
        if let Some(sources) = self.sources.get() {
            sources.snapshot(end);
        }
    }

    /// Ends recovery: admits producers again if the ledger accepts appends, and otherwise closes the
    /// publisher.
    fn on_recovered(this: &Arc<Self>, result: &Result<LedgerState, LedgerError>) {
        let close_reason = match result {
            Ok(LedgerState::Terminated) => Some(CloseReason::Terminated),
            Ok(state) => CloseReason::for_closed_ledger(*state),
            Err(_) => Some(CloseReason::Unloaded),
        };
        if let Some(reason) = close_reason {
            this.close(reason);
            return;
        }
        let this = Arc::clone(this);
        detach(async move {
            // The last chunk of a message may be among those that failed.
            Self::recover_unfinished(Arc::clone(&this)).await;
            let mut registry = this.registry.lock();
            if registry.state == State::Recovering {
                registry.state = State::Open;
            }
            drop(registry);
            Self::admit_waiting(&this);
        });
    }

    /// Closes all producers after a failed append, and returns the error to report for the message.
    ///
    /// No new producer is admitted until all messages in flight have completed.
    pub(crate) fn on_append_failed(&self, error: AppendError) -> PublishError {
        self.counters.not_stored.add(1);
        let close_reason = match error {
            AppendError::Closed => Some(CloseReason::Unloaded),
            AppendError::Terminated => Some(CloseReason::Terminated),
            AppendError::Fenced => Some(CloseReason::Fenced),
            _ => None,
        };
        if let Some(reason) = close_reason {
            return PublishError::Closed(self.close(reason));
        }
        let mut deferred = DeferredCallbacks::default();
        let mut registry = self.registry.lock();
        let is_first = registry.state == State::Open;
        if is_first {
            registry.state = State::Recovering;
            self.counters.fences.add(1);
            registry.close_all(CloseReason::NotStored, &mut deferred);
        }
        drop(registry);
        if is_first {
            self.note_failed_append(&error);
            tracing::warn!(topic = self.ledger.name(), %error, "append failed; closing all producers");
        }
        deferred.run(self.ledger.name());
        PublishError::NotStored(error)
    }

    /// Stops publishing permanently: closes all producers and rejects waiting requests.
    ///
    /// Returns `reason`, or the earlier reason if the publisher was already closed.
    pub(crate) fn close(&self, reason: CloseReason) -> CloseReason {
        let mut deferred = DeferredCallbacks::default();
        let mut registry = self.registry.lock();
        let is_newly_fenced = reason == CloseReason::Fenced && registry.close_reason().is_none();
        let reason = registry.close_reason().unwrap_or(reason);
        registry.state = State::Closed(reason);
        registry.close_all(reason, &mut deferred);
        for request in std::mem::take(&mut registry.waiting) {
            deferred.replies.push((request, Err(ProducerError::Closed(reason))));
        }
        drop(registry);
        if is_newly_fenced {
            tracing::warn!(topic = self.ledger.name(), "topic fenced by another owner");
        }
        deferred.run(self.ledger.name());
        reason
    }

    /// Returns `true` if a producer is connected, or is waiting to be admitted.
    pub(crate) fn has_producers(&self) -> bool {
        self.remove_dead_requests(|_| true);
        let registry = self.registry.lock();
        registry.live() > 0 || !registry.waiting.is_empty()
    }

    pub(crate) fn topic_epoch(&self) -> u64 {
        self.registry.lock().epoch
    }
}

fn is_dead(listener: &Arc<dyn ProducerListener>) -> bool {
    let mut is_alive = true;
    contained(|| is_alive = listener.is_alive());
    !is_alive
}
