//! Adds up the statistics of partitions. They are JSON, because they may come from other brokers.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;

use super::stalls::merge_partitions;

const INBOUND: [&str; 2] = ["msgRateIn", "msgThroughputIn"];
const OUTBOUND: [&str; 5] =
    ["msgRateOut", "msgThroughputOut", "msgOutCounter", "bytesOutCounter", "msgRateRedeliver"];
const LAST_FLOW: &str = "lastConsumedFlowTimestamp";

/// Returns the statistics of a partitioned topic from those of its partitions, in the order of their indexes.
pub fn sum_partitions(partitions: &[Value]) -> Value {
    let Some((first, others)) = partitions.split_first() else { return Value::Null };
    let mut sum = first.clone();
    for other in others {
        add_topic(&mut sum, other);
    }
    if let Some(reasons) = sum.get_mut("publishStallReasons") {
        *reasons = merge_partitions(partitions, |each| &each["publishStallReasons"]);
    }
    for field in ["subscriptions", "replication"] {
        for (name, entry) in sum.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
            if let Some(reasons) = entry.get_mut("stallReasons") {
                *reasons = merge_partitions(partitions, |each| &each[field][name]["stallReasons"]);
            }
        }
    }
    sum
}

fn add_numbers(sum: &mut Value, other: &Value, fields: &[&str]) {
    for field in fields {
        let Some(total) = sum.get_mut(field) else { continue };
        if let (Some(left), Some(right)) = (total.as_i64(), other[field].as_i64()) {
            *total = left.saturating_add(right).into();
        } else if let (Some(left), Some(right)) = (total.as_f64(), other[field].as_f64()) {
            *total = (left + right).into();
        }
    }
}

/// Sets the time in `field` to the one of the two that `select` returns. A time of 0 is unknown.
fn select_time(sum: &mut Value, other: &Value, field: &str, select: fn(u64, u64) -> u64) {
    let known = [&*sum, other].map(|each| each[field].as_u64().filter(|time| *time > 0));
    if let (Some(sum), Some(time)) = (sum.as_object_mut(), known.into_iter().flatten().reduce(select)) {
        sum.insert(field.to_owned(), time.into());
    }
}

/// Copies `field` from `other` if it is missing from `sum`, or has the value `unset` there.
fn fill(sum: &mut Value, other: &Value, field: &str, unset: impl Into<Value>) {
    if let (Some(sum), Some(value)) = (sum.as_object_mut(), other.get(field))
        && sum.get(field).is_none_or(|own| *own == unset.into())
    {
        sum.insert(field.to_owned(), value.clone());
    }
}

/// Adds each entry of the object `field` of `other` to the one of `sum` that has its key, or inserts it.
fn add_entries(sum: &mut Value, other: &Value, field: &str, add: fn(&mut Value, &Value)) {
    let (Some(Value::Object(sum)), Value::Object(others)) = (sum.get_mut(field), &other[field]) else {
        return;
    };
    for (key, other) in others {
        sum.entry(key).and_modify(|sum| add(sum, other)).or_insert_with(|| other.clone());
    }
}

/// Adds each item of the array `field` of `other` to the one of `sum` that has its `name`, or appends it.
///
/// Items of `other` that share a name stay separate.
fn add_items(sum: &mut Value, other: &Value, (field, name): (&str, &str), add: fn(&mut Value, &Value)) {
    let (Some(Value::Array(sum)), Value::Array(others)) = (sum.get_mut(field), &other[field]) else { return };
    let mut indexes: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
    for (index, item) in sum.iter().enumerate() {
        indexes.entry(item[name].to_string()).or_default().push_back(index);
    }
    for other in others {
        match indexes.get_mut(&other[name].to_string()).and_then(VecDeque::pop_front) {
            Some(index) => add(&mut sum[index], other),
            None => sum.push(other.clone()),
        }
    }
}

fn add_inbound(sum: &mut Value, other: &Value) {
    add_numbers(sum, other, &INBOUND);
    let [messages, bytes] = INBOUND.map(|field| sum[field].as_f64().unwrap_or_default());
    if let Some(average) = sum.get_mut("averageMsgSize") {
        *average = if messages > 0.0 { bytes / messages } else { 0.0 }.into();
    }
}

fn add_topic(sum: &mut Value, other: &Value) {
    add_inbound(sum, other);
    add_numbers(sum, other, &OUTBOUND);
    add_numbers(sum, other, &["msgInCounter", "bytesInCounter", "storageSize", "backlogSize"]);
    add_numbers(sum, other, &["ongoingTxnCount", "committedTxnCount", "abortedTxnCount"]);
    select_time(sum, other, "topicCreationTimeStamp", u64::min);
    select_time(sum, other, "lastPublishTimeStamp", u64::max);
    fill(sum, other, "backlogQuotaLimitSize", -1);
    fill(sum, other, "deduplicationStatus", "Disabled");
    add_items(sum, other, ("publishers", "producerName"), add_inbound);
    add_entries(sum, other, "subscriptions", add_subscription);
    add_entries(sum, other, "replication", add_remote);
    if let Some(sum) = sum.get_mut("compaction") {
        add_numbers(sum, &other["compaction"], &["lastCompactionRemovedEventCount"]);
        for field in ["SucceedTimestamp", "FailedTimestamp", "DurationTimeInMills"] {
            select_time(sum, &other["compaction"], &format!("lastCompaction{field}"), u64::max);
        }
    }
}

fn add_subscription(sum: &mut Value, other: &Value) {
    add_numbers(sum, other, &OUTBOUND);
    let counts = [
        "msgBacklog",
        "msgBacklogNoDelayed",
        "backlogSize",
        "msgDelayed",
        "unackedMessages",
        "totalMsgExpired",
        "drainingHashesCount",
    ];
    add_numbers(sum, other, &counts);
    select_time(sum, other, LAST_FLOW, u64::max);
    add_entries(sum, other, "subscriptionProperties", Value::clone_from);
    fill(sum, other, "type", "None");
    fill(sum, other, "isDurable", false);
    fill(sum, other, "durable", false);
    fill(sum, other, "blockedSubscriptionOnUnackedMsgs", false);
    fill(sum, other, "activeConsumerName", Value::Null);
    add_items(sum, other, ("consumers", "consumerName"), |sum, other| {
        add_numbers(sum, other, &OUTBOUND);
        add_numbers(sum, other, &["availablePermits", "unackedMessages"]);
        select_time(sum, other, LAST_FLOW, u64::max);
        fill(sum, other, "blockedConsumerOnUnackedMsgs", false);
        // Pulsar's clients read this field as a 32-bit integer.
        if let Some(permits) = sum.get_mut("availablePermits") {
            *permits = permits.as_i64().unwrap_or_default().min(i32::MAX.into()).into();
        }
    });
}

fn add_remote(sum: &mut Value, other: &Value) {
    let numbers = ["replicationBacklog", "msgRateOut", "msgThroughputOut", "msgOutCount", "bytesOutCount"];
    add_numbers(sum, other, &numbers);
    if let Some(sum) = sum.as_object_mut().filter(|_| other["connected"] == false) {
        sum.insert("connected".to_owned(), false.into());
        sum.extend(other.get("lastError").map(|error| ("lastError".to_owned(), error.clone())));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn counts_are_added_and_clients_are_matched_by_name() {
        let consumer =
            |name: &str, permits: i32| json!({ "consumerName": name, "availablePermits": permits });
        let first = json!({
            "msgRateIn": 1.0, "msgThroughputIn": 10.0, "averageMsgSize": 10.0, "storageSize": 5,
            "backlogQuotaLimitSize": -1, "backlogQuotaLimitTime": -1, "deduplicationStatus": "Disabled",
            "subscriptions": { "s": { "type": "None", "msgBacklog": 1, "consumers": [consumer("a", i32::MAX)] } },
            "replication": { "eu": { "connected": true, "replicationBacklog": 1 } },
        });
        let second = json!({
            "msgRateIn": 3.0, "msgThroughputIn": 70.0, "averageMsgSize": 23.3, "storageSize": 6,
            "backlogQuotaLimitSize": 9, "backlogQuotaLimitTime": -1, "deduplicationStatus": "Enabled",
            "subscriptions": {
                "s": {
                    "type": "Failover", "msgBacklog": 2, "activeConsumerName": "a",
                    "consumers": [consumer("a", 1), consumer("a", 2)],
                },
                "t": { "msgBacklog": 4 },
            },
            "replication": { "eu": { "connected": false, "replicationBacklog": 2, "lastError": "refused" } },
        });
        let expected = json!({
            "msgRateIn": 4.0, "msgThroughputIn": 80.0, "averageMsgSize": 20.0, "storageSize": 11,
            "backlogQuotaLimitSize": 9, "backlogQuotaLimitTime": -1, "deduplicationStatus": "Enabled",
            "subscriptions": {
                "s": {
                    "type": "Failover", "msgBacklog": 3, "activeConsumerName": "a",
                    "consumers": [consumer("a", i32::MAX), consumer("a", 2)],
                },
                "t": { "msgBacklog": 4 },
            },
            "replication": { "eu": { "connected": false, "replicationBacklog": 3, "lastError": "refused" } },
        });
        assert_eq!(sum_partitions(&[first, second]), expected);
    }
}
