//! Reads the statistics of one topic or partition on its owner.

use std::sync::Arc;
use std::time::Duration;

use folio_broker::Topic;
use folio_broker::ledger::ask;
use folio_wire::Entry;
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Stats;
use super::compaction::add_subscription;
use super::json::{JsonOptions, internal_stats, topic_stats};
use super::snapshot::TopicSnapshot;
use super::stalls::{Keys, read_keys};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::topics::Topics;

/// How long the statistics wait for entries, so that they are available while the log store is not.
const MAX_READ_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    Stats(JsonOptions),
    InternalStats,
}

/// Returns the time at which its producer published the last entry of `topic`, if that is retained and readable.
async fn last_publish_time(topic: &Topic) -> Option<u64> {
    let last = topic.ledger().last_confirmed();
    if !topic.ledger().contains(last) {
        return None;
    }
    let cursor = topic.ledger().cursor(last, || ());
    let entries = ask(|done| cursor.read(1, Vec::new(), |read| done.complete(read))).await.ok()?;
    Some(Entry::parse_trusted(&entries.first()?.payload).ok()?.metadata.publish_time_ms)
}

/// Reads the last publish time of a topic that has had no append since it was opened, unless it is known.
async fn recover_publish_time(stats: &Stats, topic: &Topic) {
    if topic.ledger().append_statistics().is_some() {
        return;
    }
    let shared = stats.get_or_insert(topic.name());
    shared.lock().follow(topic);
    let is_known = shared.lock().earlier_publish_ms.is_some();
    if !is_known && let Ok(Some(time)) = tokio::time::timeout(MAX_READ_TIME, last_publish_time(topic)).await {
        shared.lock().earlier_publish_ms = Some(time);
    }
}

/// Returns the statistics of `name` as the admin API does. A partition that has not been used yet is empty.
pub(crate) async fn report(
    stats: Arc<Stats>,
    topics: &Topics,
    name: &TopicName,
    report: Report,
) -> Result<Value, Refusal> {
    let topic = topics.stored(name).await?;
    match &topic {
        Some(topic) => stats.refresh(topic).await,
        None if topics.is_partition(name) => {}
        None => return Err(Refusal::new(ErrorCode::TopicNotFound, format!("{name} does not exist"))),
    }
    let mut keys = Keys::new();
    if let (Some(topic), Report::Stats(options)) = (&topic, report) {
        recover_publish_time(&stats, topic).await;
        if options.shows_keys {
            let _read = tokio::time::timeout(MAX_READ_TIME, read_keys(&stats, topic, &mut keys)).await;
        }
    } else if let Some(topic) = &topic {
        // The size of the snapshot is known once it is open.
        let _opened = tokio::time::timeout(MAX_READ_TIME, topic.open_compacted()).await;
    }
    let name = name.clone();
    let render = move || match (topic, report) {
        (Some(topic), Report::Stats(options)) => {
            let snapshot = TopicSnapshot::read(&stats, name, &topic, true, &keys);
            topic_stats(&add_subscription(snapshot, &topic), options)
        }
        (Some(topic), Report::InternalStats) => {
            internal_stats(&topic, &add_subscription(TopicSnapshot::open(&stats, name, &topic), &topic))
        }
        (None, Report::Stats(options)) => topic_stats(&TopicSnapshot::empty(name), options),
        (None, Report::InternalStats) => {
            json!({ "entriesAddedCounter": 0, "numberOfEntries": 0, "totalSize": 0, "ledgers": [], "cursors": {} })
        }
    };
    // Off the network threads, because a topic may have many clients.
    tokio::task::spawn_blocking(render).await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))
}
