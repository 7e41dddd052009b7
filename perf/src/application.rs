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
    /// Number of distinct valid messages received.
    pub(crate) unique: AtomicU64,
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
            latency: Mutex::default(),
            lanes: (0..threads).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Verifies a received message and records any violation. `fields` is `None` if decoding failed.
    ///
    /// Returns `true` if the message is valid and new. The caller then adds it to [`Lane::unique`].
    #[inline]
    #[must_use]
    pub(crate) fn arrived(&self, arrival: Arrival, fields: Option<Fields>) -> bool {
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
        matches!(result, Ok(()) | Err(Violation::Order))
    }

    #[cold]
    fn note(&self, violation: Violation, arrival: Arrival, fields: Option<Fields>) {
        let Arrival { topic, position, consumer } = arrival;
        let thread = std::thread::current().name().unwrap_or("<unnamed>").to_owned();
        self.violations.lock().note(Sample { violation, topic, position, fields, consumer, thread });
    }

    /// Returns the number of distinct valid messages received, which never decreases.
    pub(crate) fn unique(&self) -> u64 {
        // Relaxed: the counters publish no other data.
        self.lanes.iter().map(|lane| lane.unique.load(Ordering::Relaxed)).sum()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Changes, Scenario};

    #[test]
    fn a_duplicate_or_invalid_message_neither_counts_nor_lowers_the_count() {
        let scenario = Scenario::find("moderate-load", &Changes::default()).unwrap();
        let application = Application::new(&scenario.settings, 1, 1);
        let arrival = Arrival { topic: 0, position: Position { ledger: 0, entry: 0 }, consumer: 0 };
        let fields = Fields { key: 0, producer: 0, sequence: 0, key_sequence: 0, sent_nanos: 0 };
        assert!(application.arrived(arrival, Some(fields)));
        application.lanes[0].unique.fetch_add(1, Ordering::Relaxed);

        for fields in [Some(fields), None] {
            assert!(!application.arrived(arrival, fields));
            assert_eq!(application.unique(), 1);
        }
    }
}
