//! The server's rates and backlog during the last ten minutes.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use folio_broker::Broker;
use folio_sync::Mutex;

use super::{RATE_PERIOD, ServerSnapshot};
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
    /// The last known backlog of each topic that has one, by stored name, or `None` before the first sample.
    ///
    /// It lets a sample include the topics that are not open, without reading their metadata.
    backlogs: Mutex<Option<HashMap<String, u64>>>,
}

/// Reads the backlogs of the topics that are not open, and omits those that cannot be read.
fn stored_backlogs(broker: &Broker) -> HashMap<String, u64> {
    let open: HashSet<_> = broker.open_topics().into_iter().collect();
    let is_wanted = |name: &str| !open.contains(name) && TopicName::from_stored(name).is_some();
    let stored = folio_broker::wait(broker.stored_topics(is_wanted)).unwrap_or_default();
    let backlogs = stored.into_iter().filter_map(|(name, topic)| {
        Some((name, topic.ok()?.subscriptions.iter().map(|(cursor, _)| cursor.backlog).sum()))
    });
    backlogs.filter(|(_, backlog)| *backlog > 0).collect()
}

impl History {
    pub fn samples(&self) -> Vec<Sample> {
        self.samples.lock().iter().copied().collect()
    }

    /// Replaces the known backlogs with those of `server`.
    pub fn correct(&self, server: &ServerSnapshot) {
        let backlogs = server.topics.iter().filter_map(|topic| {
            let durable = topic.subscriptions.values().filter(|subscription| subscription.is_durable);
            let backlog: u64 = durable.map(|subscription| subscription.backlog).sum();
            (backlog > 0).then(|| (topic.name.stored(), backlog))
        });
        let backlogs = backlogs.collect();
        *self.backlogs.lock() = Some(backlogs);
    }

    /// Forgets the backlog of a topic that has been deleted.
    pub(crate) fn forget(&self, stored_name: &str) {
        self.backlogs.lock().as_mut().map(|backlogs| backlogs.remove(stored_name));
    }

    /// Adds a sample with these rates and the current backlog.
    pub(super) fn sample(&self, topics: &Topics, (rate_in, rate_out): (f64, f64)) {
        if !topics.member.is_single() {
            // A topic that is not open belongs to no broker.
            *self.backlogs.lock() = Some(HashMap::new());
        } else if self.backlogs.lock().is_none() {
            let stored = stored_backlogs(&topics.broker);
            self.backlogs.lock().get_or_insert(stored);
        }
        topics.broker.visit_open_topics(|topic| {
            let backlog = topic.backlog();
            let mut known = self.backlogs.lock();
            let known = known.get_or_insert_default();
            match known.get_mut(topic.name()) {
                Some(_) if backlog == 0 => drop(known.remove(topic.name())),
                Some(value) => *value = backlog,
                None if backlog > 0 && TopicName::from_stored(topic.name()).is_some() => {
                    known.insert(topic.name().to_owned(), backlog);
                }
                None => {}
            }
        });
        let backlog = self.backlogs.lock().iter().flat_map(HashMap::values).sum();
        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(Sample { rate_in, rate_out, backlog });
    }
}
