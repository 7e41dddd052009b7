//! Tracks the connected, draining and waiting producers of a topic, and decides which to admit.

use std::collections::{BTreeMap, VecDeque};

use folio_ledger::{LedgerState, ManagedLedger};
use folio_sync::Arc;
use folio_sync::time::Clock;
use folio_sync::unwind::contained;

use super::stalls::StallNotes;
use super::{AccessMode, PendingPublish, Producer, ProducerOptions, ProducerRequest, ProducerState};
use crate::error::{CloseReason, ProducerError};
use crate::options::BacklogQuotaPolicy;
use crate::util::time::unix_millis;

/// The ledger property that stores the topic epoch.
pub(super) const EPOCH_PROPERTY: &str = "folio.topic-epoch";

const GENERATED_PREFIX: &str = "folio-";

/// Returns the name of the `count`th unnamed producer since the topic was opened with `open_id`.
pub(super) fn generated_name(open_id: u64, count: u32) -> String {
    format!("{GENERATED_PREFIX}{open_id}-{count}")
}

/// Returns `true` if `name` has the form of a [generated name](generated_name).
pub(super) fn is_generated_name(name: &str) -> bool {
    let numbers = name.strip_prefix(GENERATED_PREFIX).and_then(|numbers| numbers.split_once('-'));
    numbers.is_some_and(|(open_id, count)| open_id.parse::<u64>().is_ok() && count.parse::<u64>().is_ok())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Open,
    Recovering,
    Closed(CloseReason),
}

/// Called when a closed producer has no more messages in flight.
pub(crate) type DrainCallback = Box<dyn FnOnce() + Send>;

/// The producers of a topic.
pub(crate) struct ProducerRegistry {
    pub(super) state: State,
    pub(super) live: BTreeMap<String, Arc<ProducerState>>,
    /// Closed producers that still have messages in flight.
    pub(super) draining: Vec<(Arc<ProducerState>, Option<DrainCallback>)>,
    pub(super) waiting: VecDeque<ProducerRequest>,
    /// The request for exclusive access whose topic epoch is being persisted.
    pub(super) awaiting_epoch: Option<Box<ProducerRequest>>,
    pub(super) epoch: u64,
    /// Number of producer names generated since the topic was opened.
    pub(super) generated_names: u32,
    /// Allocated on first use, because most topics never stall.
    pub(super) stall_notes: Option<Box<StallNotes>>,
}

/// The admission decision for a producer request.
pub(super) enum Decision {
    Admit,
    /// Grants exclusive access once the next topic epoch is persisted.
    IncrementEpoch,
    Wait,
    Reject(ProducerError),
}

/// Callbacks and cleanup that must run after the registry lock is released.
#[derive(Default)]
pub(super) struct DeferredCallbacks {
    /// Closed producers with no messages in flight, to be removed from the producer table.
    pub(super) removed: Vec<Arc<ProducerState>>,
    pub(super) closed: Vec<(Arc<ProducerState>, CloseReason)>,
    pub(super) replies: Vec<(ProducerRequest, Result<Producer, ProducerError>)>,
    pub(super) drained: Vec<DrainCallback>,
}

impl DeferredCallbacks {
    pub(super) fn run(self, topic: &str) {
        for producer in self.removed {
            producer.publisher.producers.remove(&producer);
        }
        for (producer, reason) in self.closed {
            tracing::debug!(topic, producer = producer.name, reason = ?reason, "producer closed");
            if reason != CloseReason::ByOwner {
                producer.notify_closed(reason);
            }
        }
        for (request, result) in self.replies {
            match &result {
                Ok(producer) => tracing::debug!(topic, producer = producer.name(), "producer connected"),
                Err(error) => {
                    tracing::debug!(topic, producer = request.options.name, %error, "producer rejected");
                }
            }
            request.done.complete(result);
        }
        for drained in self.drained {
            contained(drained);
        }
    }
}

/// Returns the stored topic epoch, or one that fences every earlier exclusive producer if it is damaged.
fn stored_epoch(ledger: &ManagedLedger<PendingPublish>, clock: &dyn Clock) -> u64 {
    let properties = ledger.properties();
    let Some(text) = properties.get(EPOCH_PROPERTY) else { return 0 };

    text.parse().unwrap_or_else(|_| {
        tracing::warn!(
            topic = ledger.name(),
            "cannot decode the topic epoch; fencing earlier exclusive producers"
        );
        // Epochs count from 0, with a write for each, so none has reached this number.
        unix_millis(clock)
    })
}

impl ProducerRegistry {
    pub(crate) fn new(ledger: &ManagedLedger<PendingPublish>, clock: &dyn Clock) -> Self {
        let is_terminated = ledger.state() == LedgerState::Terminated;
        Self {
            state: if is_terminated { State::Closed(CloseReason::Terminated) } else { State::Open },
            live: BTreeMap::new(),
            draining: Vec::new(),
            waiting: VecDeque::new(),
            awaiting_epoch: None,
            epoch: stored_epoch(ledger, clock),
            generated_names: 0,
            stall_notes: None,
        }
    }

    pub(crate) fn close_reason(&self) -> Option<CloseReason> {
        if let State::Closed(reason) = self.state { Some(reason) } else { None }
    }

    /// Replaces the close reason after the topic's termination could not be persisted.
    pub(crate) fn replace_close_reason(&mut self, reason: CloseReason) {
        self.state = State::Closed(reason);
    }

    /// Returns the connected and draining producers.
    pub(crate) fn producers(&self) -> impl Iterator<Item = &Arc<ProducerState>> {
        self.live.values().chain(self.draining.iter().map(|(producer, _)| producer))
    }

    pub(crate) fn live(&self) -> usize {
        self.live.len()
    }

    /// Returns `true` if a producer is connected, draining or waiting.
    pub(crate) fn is_in_use(&self) -> bool {
        self.producers().next().is_some() || !self.waiting.is_empty() || self.awaiting_epoch.is_some()
    }

    /// Returns `true` if a producer has exclusive access. It is then the only one that is connected.
    pub(super) fn has_exclusive(&self) -> bool {
        self.live.values().next().is_some_and(|producer| producer.access != AccessMode::Shared)
    }

    pub(super) fn is_draining(&self, name: &str) -> bool {
        self.draining.iter().any(|(producer, _)| producer.name == name)
    }

    /// Closes all connected producers.
    pub(super) fn close_all(&mut self, reason: CloseReason, deferred: &mut DeferredCallbacks) {
        self.close_if(|_| true, reason, deferred);
    }

    /// Closes the connected producers whose names `must_close` accepts.
    pub(super) fn close_if(
        &mut self,
        must_close: impl Fn(&str) -> bool,
        reason: CloseReason,
        deferred: &mut DeferredCallbacks,
    ) {
        for (name, producer) in std::mem::take(&mut self.live) {
            if must_close(&name) {
                self.close(producer, reason, deferred);
            } else {
                self.live.insert(name, producer);
            }
        }
    }

    /// Closes a producer that has already been removed from `live`.
    fn close(&mut self, producer: Arc<ProducerState>, reason: CloseReason, deferred: &mut DeferredCallbacks) {
        match producer.close(reason) {
            Some(true) => self.draining.push((Arc::clone(&producer), None)),
            Some(false) => deferred.removed.push(Arc::clone(&producer)),
            None => {}
        }
        deferred.closed.push((producer, reason));
    }

    /// Rejects the requests that wait for exclusive access, which would otherwise write after the fencing producer.
    ///
    /// While a request is being decided, `waiting` has only the requests that arrived before it.
    fn fence_waiting(&mut self, deferred: &mut DeferredCallbacks) {
        for request in std::mem::take(&mut self.waiting) {
            if request.options.access == AccessMode::WaitForExclusive {
                deferred.replies.push((request, Err(ProducerError::Fenced)));
            } else {
                self.waiting.push_back(request);
            }
        }
    }

    pub(super) fn decide(
        &mut self,
        options: &ProducerOptions,
        (max_producers, quota): (usize, Option<BacklogQuotaPolicy>),
        deferred: &mut DeferredCallbacks,
    ) -> Decision {
        if let State::Closed(reason) = self.state {
            return Decision::Reject(ProducerError::Closed(reason));
        }
        match quota {
            Some(BacklogQuotaPolicy::HoldProducers) => return Decision::Wait,
            Some(BacklogQuotaPolicy::RefuseProducers) => {
                return Decision::Reject(ProducerError::Closed(CloseReason::Quota));
            }
            Some(BacklogQuotaPolicy::DropOldest) | None => {}
        }
        if options.topic_epoch.is_some_and(|epoch| epoch < self.epoch) {
            return Decision::Reject(ProducerError::Fenced);
        }
        if self.state == State::Recovering || self.awaiting_epoch.is_some() {
            return Decision::Wait;
        }
        let name = options.name.as_deref();
        let has_others = self.live.keys().any(|other| Some(other.as_str()) != name);
        let has_conflict = match options.access {
            AccessMode::Shared => {
                let is_exclusive = |request: &ProducerRequest| request.options.access != AccessMode::Shared;
                has_others && self.has_exclusive() || self.waiting.iter().any(is_exclusive)
            }
            AccessMode::Exclusive => has_others,
            AccessMode::ExclusiveWithFencing | AccessMode::WaitForExclusive => false,
        };
        let existing = name.and_then(|name| self.live.get(name));
        if has_conflict || existing.is_some_and(|existing| existing.epoch >= options.epoch) {
            return Decision::Reject(ProducerError::Busy);
        }
        let takes_over = options.access == AccessMode::ExclusiveWithFencing
            || existing.is_some()
            || name.is_some_and(|name| self.is_draining(name));
        if !takes_over && self.live.len() + self.draining.len() >= max_producers {
            return Decision::Reject(ProducerError::TooMany);
        }
        if let Some(existing) = name.and_then(|name| self.live.remove(name)) {
            self.close(existing, CloseReason::Replaced, deferred);
        }
        if options.access == AccessMode::ExclusiveWithFencing {
            self.close_all(CloseReason::Replaced, deferred);
            self.fence_waiting(deferred);
        }
        match options.access {
            AccessMode::Shared if name.is_some_and(|name| self.is_draining(name)) => Decision::Wait,
            AccessMode::Shared => Decision::Admit,
            _ if self.live.is_empty() && self.draining.is_empty() => Decision::IncrementEpoch,
            _ => Decision::Wait,
        }
    }
}
