//! The server's rates and backlog during the last ten minutes.

use std::collections::VecDeque;
use std::time::Duration;

use folio_sync::Mutex;

use super::RATE_PERIOD;
use super::closed::ClosedTopics;
use crate::names::TopicName;
use crate::topics::Topics;

/// The time that the samples cover.
pub const SPAN: Duration = Duration::from_secs(600);
/// The number of samples that cover [`SPAN`], including both of its ends.
#[expect(clippy::cast_possible_truncation, reason = "the number is small")]
pub const SAMPLES: usize = (SPAN.as_secs() / RATE_PERIOD.as_secs()) as usize + 1;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub rate_in: f64,
    pub rate_out: f64,
    /// The entries in the backlogs of all durable subscriptions.
    pub backlog: u64,
}

#[derive(Default)]
pub struct History {
    /// Oldest first, one for each rate period.
    samples: Mutex<VecDeque<Sample>>,
}

impl History {
    pub fn samples(&self) -> Vec<Sample> {
        self.samples.lock().iter().copied().collect()
    }

    /// Adds a sample with these rates and the current backlog.
    pub(super) fn sample(&self, topics: &Topics, closed: &ClosedTopics, (rate_in, rate_out): (f64, f64)) {
        // In a cluster, a closed topic belongs to no broker.
        let mut backlog = if topics.member.is_single() { closed.totals(&topics.broker).backlog } else { 0 };
        topics.broker.visit_open_topics(|topic| {
            let entries = topic.backlog();
            if entries > 0 && TopicName::from_stored(topic.name()).is_some() {
                backlog += entries;
            }
        });

        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(Sample { rate_in, rate_out, backlog });
    }
}
