//! Reads the statistics of one topic or partition on its owner.

use std::sync::Arc;

use folio_broker::Topic;
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compaction::add_subscription;
use super::json::{JsonOptions, internal_stats, topic_stats};
use super::snapshot::TopicSnapshot;
use super::stalls::{Keys, read_keys};
use super::{MAX_READ_TIME, Stats, broker_id, cursors};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::topics::Topics;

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
    topic.publish_time_at(last).await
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
    let mut fields = match (topics.stored(name).await?, report) {
        (Some(topic), _) => report_open(stats, name.clone(), topic, report).await?,
        (None, _) if !topics.is_partition(name) => {
            return Err(Refusal::new(ErrorCode::TopicNotFound, format!("{name} does not exist")));
        }
        (None, Report::Stats(options)) => topic_stats(&TopicSnapshot::empty(name.clone()), options),
        (None, Report::InternalStats) => {
            json!({ "entriesAddedCounter": 0, "numberOfEntries": 0, "totalSize": 0, "ledgers": [], "cursors": {} })
        }
    };

    if let (Report::Stats(_), Some(id)) = (report, broker_id(topics)) {
        fields["ownerBroker"] = id.into();
    }
    Ok(fields)
}

async fn report_open(
    stats: Arc<Stats>,
    name: TopicName,
    topic: Topic,
    report: Report,
) -> Result<Value, Refusal> {
    stats.refresh(&topic).await;
    let mut keys = Keys::new();
    if let Report::Stats(options) = report {
        recover_publish_time(&stats, &topic).await;
        if options.shows_keys {
            let _read = tokio::time::timeout(MAX_READ_TIME, read_keys(&stats, &topic, &mut keys)).await;
        }
    } else {
        // The size of the snapshot is known once it is open.
        let _opened = tokio::time::timeout(MAX_READ_TIME, topic.open_compacted()).await;
    }

    let read = {
        let stats = Arc::clone(&stats);
        let topic = topic.clone();
        let with_properties = matches!(report, Report::Stats(_));
        move || add_subscription(TopicSnapshot::read(&stats, name, &topic, with_properties, &keys), &topic)
    };
    let mut snapshot = run_blocking(read).await?;
    if let Report::Stats(options) = report {
        cursors::add_publish_times(&stats, &topic, &mut snapshot, options.get_earliest_time_in_backlog).await;
    }
    let with_gaps = cursors::with_gaps(&stats, &topic, &snapshot).await;

    let render = move || {
        cursors::add_ranges(&topic, &mut snapshot, &with_gaps);
        match report {
            Report::Stats(options) => topic_stats(&snapshot, options),
            Report::InternalStats => internal_stats(&topic, &snapshot),
        }
    };
    run_blocking(render).await
}

/// Runs `work` off the network threads, because a topic may have many clients.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))
}
