//! Delivery tracking for an application, which has one subscription on every topic.

use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use folio_ledger::Position;
use folio_sync::Mutex;

use crate::payload::Fields;
use crate::settings::Settings;
use crate::timeline::{Part, Timeline};
use crate::verify::{Lost, Orders, Rule, Sample, Violation, Violations};

/// An application's statistics on one consumer thread.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    /// Number of messages received and checked.
    pub(crate) received: AtomicU64,
    /// Locked by the consumer thread for each batch, and by the run loop before and after the measurement.
    pub(crate) latency: Mutex<Part>,
}

/// Verification state and statistics shared by all consumers of an application.
#[derive(Debug)]
pub(crate) struct Application {
    keys: Orders,
    /// Per-producer ordering, checked only for Exclusive and Failover subscriptions.
    producers: Option<Orders>,
    violations: Mutex<Violations>,
    /// Number of duplicate or invalid messages received.
    beside: AtomicU64,
    /// End-to-end latencies merged from all lanes.
    pub(crate) latency: Mutex<Timeline>,
    /// One lane per consumer thread.
    pub(crate) lanes: Box<[CachePadded<Lane>]>,
}

/// The location of a received message and the consumer that received it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) topic: usize,
    pub(crate) position: Position,
    pub(crate) consumer: u32,
}

impl Application {
    pub(crate) fn new(settings: &Settings, senders: u32, threads: usize) -> Self {
        let sharing = settings.consumers.sharing;
        let rule = match (sharing.keeps_keys_in_order(), settings.restarts) {
            (false, _) => Rule::Any,
            (true, None) => Rule::AtOne,
            (true, Some(_)) => Rule::InOrder,
        };
        Self {
            keys: Orders::new(settings.all_keys(), rule),
            producers: sharing.gives_all_to_one().then(|| Orders::new(senders, rule)),
            violations: Mutex::default(),
            beside: AtomicU64::new(0),
            latency: Mutex::default(),
            lanes: (0..threads).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Verifies a received message and records any violation. `fields` is `None` if decoding failed.
    #[inline]
    pub(crate) fn arrived(&self, arrival: Arrival, fields: Option<Fields>) {
        let result = fields.ok_or(Violation::Invalid).and_then(|fields| {
            let by_key = self.keys.arrived(fields.key, fields.key_sequence.into(), arrival.consumer);
            match &self.producers {
                Some(producers) => {
                    by_key.and(producers.arrived(fields.producer, fields.sequence, arrival.consumer))
                }
                None => by_key,
            }
        });
        if let Err(violation) = result {
            self.note(violation, arrival, fields);
        }
    }

    #[cold]
    fn note(&self, violation: Violation, arrival: Arrival, fields: Option<Fields>) {
        let Arrival { topic, position, consumer } = arrival;
        let thread = std::thread::current().name().unwrap_or("<unnamed>").to_owned();
        let mut violations = self.violations.lock();
        violations.note(Sample { violation, topic, position, fields, consumer, thread });
        // Relaxed: the counter publishes no other data.
        self.beside.store(violations.beside(), Ordering::Relaxed);
    }

    /// Returns the number of distinct valid messages received.
    pub(crate) fn unique(&self) -> u64 {
        // Relaxed: the counters publish no other data. Load `beside` first, so that a duplicate that arrives
        // between the loads does not lower the result.
        let beside = self.beside.load(Ordering::Relaxed);
        let received: u64 = self.lanes.iter().map(|lane| lane.received.load(Ordering::Relaxed)).sum();
        received.saturating_sub(beside)
    }

    /// Returns the violations recorded so far.
    pub(crate) fn violations(&self) -> Violations {
        self.violations.lock().clone()
    }

    /// Returns the lost messages, given the number sent for each key.
    pub(crate) fn lost(&self, sent: &[u32]) -> Lost {
        self.keys.lost(sent)
    }

    /// Starts recording latencies for messages sent at or after `now`.
    pub(crate) fn begin(&self, now: u64) {
        self.latency.lock().begin(now);
        for lane in &self.lanes {
            lane.latency.lock().begin(now);
        }
    }

    /// Flushes all lanes, then removes and returns the recorded latencies.
    pub(crate) fn latency(&self) -> Timeline {
        for lane in &self.lanes {
            lane.latency.lock().hand_over(&self.latency);
        }
        std::mem::take(&mut *self.latency.lock())
    }
}
