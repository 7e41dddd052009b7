//! The age of each topic's oldest backlog, for the reports that cover all topics.
//!
//! An age follows from the publish time of the oldest unacknowledged entry. That entry is read once, without opening
//! its topic, so a report reads only for the backlogs that have advanced. The reads continue in the background, so that
//! a report is available while the stores are slow or down.

mod assigned;
mod background;
mod queue;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use folio_broker::{Broker, Position, Topic, wait};
use folio_sync::Mutex;
use futures_util::{StreamExt, stream};

use self::assigned::AssignedBacklogs;
use self::background::Background;
use super::snapshot::{ServerSnapshot, TopicSnapshot};
use super::{Stats, now_ms};
use crate::topics::Topics;

/// The number of reads in flight. It leaves most of the store's capacity to consumers.
const CONCURRENT_READS: usize = 4;

/// Returns the whole seconds from `published_ms` to `now_ms`, or 0 if the producer's clock is ahead.
pub(super) fn age_seconds(published_ms: u64, now_ms: u64) -> u64 {
    now_ms.saturating_sub(published_ms) / 1_000
}

/// The publish time of the entry that was a topic's oldest.
struct Reading {
    position: Position,
    published_ms: u64,
    /// When that entry was last known to be the oldest.
    confirmed_ms: u64,
}

/// By the topic's stored name.
type Readings = Mutex<HashMap<String, Reading>>;

#[derive(Default)]
pub(super) struct BacklogAges {
    /// Has only the topics that had a backlog in the last report.
    readings: Arc<Readings>,
    reader: Background,
    assigned: AssignedBacklogs,
}

impl BacklogAges {
    /// Sets the age of each of `topics` that has a backlog.
    fn add_to(&self, topics: &mut [TopicSnapshot], broker: &Broker) {
        let oldest = |topic: &TopicSnapshot| {
            topic.oldest_backlog().map(|(_, position)| (topic.name.stored(), position))
        };

        let mut unread: HashMap<_, _> = topics.iter().filter_map(oldest).collect();
        let mut readings = self.readings.lock();
        readings.retain(|name, _| unread.contains_key(name));
        readings.shrink_to(2 * unread.len());
        unread.retain(|name, position| readings.get(name).is_none_or(|known| known.position != *position));
        drop(readings);

        if !unread.is_empty() {
            let broker = broker.clone();
            let readings = Arc::clone(&self.readings);
            self.reader.run(move || read_all(&broker, unread, &readings));
        }

        let now_ms = now_ms();
        let mut readings = self.readings.lock();
        for topic in topics {
            let Some((name, position)) = oldest(topic) else { continue };
            let Some(reading) = readings.get_mut(&name) else { continue };

            // Until the new entry has been read, the previous age remains, because a gap would reset alerts.
            if reading.position == position {
                reading.confirmed_ms = now_ms;
            }
            topic.backlog_age = Some(age_seconds(reading.published_ms, reading.confirmed_ms));
        }
    }
}

/// Reads the entry at the position of each topic in `unread`. The next report retries the reads that fail.
fn read_all(broker: &Broker, mut unread: HashMap<String, Position>, readings: &Readings) {
    // An open topic is likely to have the entry in its cache.
    let mut open = Vec::new();
    broker.visit_open_topics(|topic| {
        if let Some((name, position)) = unread.remove_entry(topic.name()) {
            open.push((name, position, Some(topic.clone())));
        }
    });
    let closed = unread.into_iter().map(|(name, position)| (name, position, None));

    let read = |(name, position, topic): (String, Position, Option<Topic>)| async move {
        let published_ms = match topic {
            Some(topic) => topic.publish_time_at(position).await,
            None => broker.stored_publish_time(position).await,
        };
        if let Some(published_ms) = published_ms {
            readings.lock().insert(name, Reading { position, published_ms, confirmed_ms: now_ms() });
        }
    };
    wait(stream::iter(open.into_iter().chain(closed)).for_each_concurrent(CONCURRENT_READS, read));
}

impl ServerSnapshot {
    /// Adds the ages of the backlogs and, in a cluster, this broker's closed topics that have a backlog.
    ///
    /// Blocks for a bounded time. What has not been read by then is in a later snapshot.
    pub fn add_backlog_ages(&mut self, stats: &Stats, source: &Topics) {
        if !source.member.is_single() {
            let open: HashSet<_> = self.topics.iter().map(|topic| topic.name.stored()).collect();
            stats.ages.assigned.add_to(self, source, &open);
        }
        stats.ages.add_to(&mut self.topics, &source.broker);
    }
}
