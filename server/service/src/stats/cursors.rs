//! The statistics of a single topic's subscriptions that are too costly for the reports on all topics.

use std::collections::{BTreeMap, BTreeSet};

use folio_broker::{Subscription, Topic};
use tokio::time::timeout;

use super::ages::age_seconds;
use super::snapshot::TopicSnapshot;
use super::{MAX_READ_TIME, Stats, now_ms};

/// The number of entries, from a subscription's first unacknowledged one on, in which ranges are counted.
const MAX_RANGE_ENTRIES: u64 = 100_000;

/// Adds the publish time of the oldest backlog to `snapshot`, or with `of_each` that of every backlog.
pub(super) async fn add_publish_times(
    stats: &Stats,
    topic: &Topic,
    snapshot: &mut TopicSnapshot,
    of_each: bool,
) {
    let oldest = snapshot.oldest_backlog().map(|(_, position)| position);
    let mut wanted = BTreeSet::from_iter(oldest);
    if of_each {
        wanted
            .extend(snapshot.subscriptions.values().filter_map(|subscription| subscription.backlog_start()));
    }
    if wanted.is_empty() {
        return;
    }

    // Tools poll the statistics, so an entry is read only once while it is the first of a backlog.
    let shared = stats.get_or_insert(topic.name());
    let mut times = shared.lock().publish_times.clone();
    times.retain(|position, _| wanted.remove(position));
    let read = async {
        for position in wanted {
            if let Some(time) = topic.publish_time_at(position).await {
                times.insert(position, time);
            }
        }
    };
    let _complete_or_late = timeout(MAX_READ_TIME, read).await;

    snapshot.backlog_age =
        oldest.and_then(|oldest| times.get(&oldest)).map(|time| age_seconds(*time, now_ms()));
    for subscription in snapshot.subscriptions.values_mut() {
        subscription.earliest_publish_ms =
            subscription.backlog_start().and_then(|start| times.get(&start).copied());
    }
    shared.lock().publish_times = times;
}

/// Returns the subscriptions that have acknowledged entries out of order, and opens them if necessary.
pub(super) async fn with_gaps(
    stats: &Stats,
    topic: &Topic,
    snapshot: &TopicSnapshot,
) -> BTreeMap<String, Subscription> {
    let of_consumer = |name: &str| {
        let shared = stats.get(topic.name())?;
        let entry = shared.lock();
        Some(entry.subscriptions.get(name)?.consumers.values().next_back()?.handle.subscription().clone())
    };

    let mut found = BTreeMap::new();
    let open = async {
        for (name, _) in snapshot.subscriptions.iter().filter(|(_, subscription)| subscription.has_gaps) {
            let subscription = match of_consumer(name) {
                Some(subscription) => Ok(subscription),
                None => topic.existing_subscription(name).await,
            };
            if let Ok(subscription) = subscription {
                found.insert(name.clone(), subscription);
            }
        }
    };
    let _complete_or_late = timeout(MAX_READ_TIME, open).await;
    found
}

/// Adds the number of acknowledged ranges to `snapshot`, given the result of [`with_gaps`]. This can take milliseconds.
pub(super) fn add_ranges(
    topic: &Topic,
    snapshot: &mut TopicSnapshot,
    with_gaps: &BTreeMap<String, Subscription>,
) {
    let count = |subscription| topic.acknowledged_ranges(subscription, MAX_RANGE_ENTRIES);
    for (name, subscription) in &mut snapshot.subscriptions {
        subscription.acked_ranges =
            if subscription.has_gaps { with_gaps.get(name).map(count) } else { Some(0) };
    }
}
