//! Adds up the statistics of partitions. They are JSON, because they may come from other brokers.

use std::collections::HashMap;

use serde_json::Value;

use super::stalls::MergedReasons;

const INBOUND: [&str; 2] = ["msgRateIn", "msgThroughputIn"];
const OUTBOUND: [&str; 5] =
    ["msgRateOut", "msgThroughputOut", "msgOutCounter", "bytesOutCounter", "msgRateRedeliver"];
const CONSUMER_TIMES: [&str; 3] =
    ["lastConsumedFlowTimestamp", "lastConsumedTimestamp", "lastAckedTimestamp"];
const BACKLOG_AGE: &str = "oldestBacklogMessageAgeSeconds";
const ACKED_RANGES: &str = "nonContiguousDeletedMessagesRanges";

/// The fields of a topic whose entries have reasons for stalls.
const STALLING: [&str; 2] = ["subscriptions", "replication"];

/// The statistics of a partitioned topic. Adding a partition costs only as much as that partition's statistics.
#[derive(Default)]
pub struct PartitionSum {
    sum: Value,
    partitions: usize,
    producers: Clients,
    /// By subscription.
    consumers: HashMap<String, Clients>,
    publish_stalls: MergedReasons,
    /// By field of [`STALLING`], and by subscription or remote.
    stalls: [HashMap<String, MergedReasons>; 2],
}

impl PartitionSum {
    /// Adds the statistics of the next partition, in the order of their indexes.
    pub fn add(&mut self, partition: &Value) {
        self.publish_stalls.add(self.partitions, &partition["publishStallReasons"]);
        for (field, stalls) in STALLING.into_iter().zip(&mut self.stalls) {
            for (name, entry) in partition[field].as_object().into_iter().flatten() {
                stalls.entry(name.clone()).or_default().add(self.partitions, &entry["stallReasons"]);
            }
        }

        if self.partitions == 0 {
            self.sum = partition.clone();
        } else {
            self.add_to_sum(partition);
        }
        self.partitions += 1;
    }

    fn add_to_sum(&mut self, other: &Value) {
        let sum = &mut self.sum;
        add_topic(sum, other);
        self.producers.add(sum, other, ("publishers", "producerName"), add_inbound);
        add_entries(sum, other, "replication", |_, sum, other| add_remote(sum, other));
        add_entries(sum, other, "subscriptions", |name, sum, other| {
            add_subscription(sum, other);
            let consumers = self.consumers.entry(name.to_owned()).or_default();
            consumers.add(sum, other, ("consumers", "consumerName"), add_consumer);
        });
    }

    pub fn into_json(self) -> Value {
        let mut sum = self.sum;
        if let Some(fields) = sum.as_object_mut() {
            // Each partition has its own owner.
            fields.remove("ownerBroker");
        }
        if let Some(reasons) = sum.get_mut("publishStallReasons") {
            *reasons = self.publish_stalls.into_json();
        }
        for (field, mut stalls) in STALLING.into_iter().zip(self.stalls) {
            for (name, entry) in sum.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
                if let Some(reasons) = entry.get_mut("stallReasons") {
                    *reasons = stalls.remove(name).unwrap_or_default().into_json();
                }
            }
        }
        sum
    }
}

/// Finds the producers or consumers in an array of the sum by their names.
#[derive(Default)]
struct Clients {
    indexes: HashMap<String, Vec<usize>>,
    /// The number of items that `indexes` covers.
    indexed: usize,
}

impl Clients {
    /// Adds each item of the array `field` of `other` to the one of `sum` that has its `name`, or appends it.
    ///
    /// Items of `other` that share a name stay separate.
    fn add(
        &mut self,
        sum: &mut Value,
        other: &Value,
        (field, name): (&str, &str),
        add: fn(&mut Value, &Value),
    ) {
        let Some(Value::Array(sum)) = sum.get_mut(field) else { return };
        let Value::Array(others) = &other[field] else { return };

        for (index, item) in sum.iter().enumerate().skip(self.indexed) {
            self.indexes.entry(item[name].to_string()).or_default().push(index);
        }
        self.indexed = sum.len();

        // For each name, the items of the sum that this partition has not yet added to.
        let mut unmatched = HashMap::new();
        for other in others {
            let indexes = unmatched
                .entry(other[name].to_string())
                .or_insert_with_key(|name| self.indexes.get(name).map_or(&[][..], Vec::as_slice).iter());
            match indexes.next() {
                Some(index) => add(&mut sum[*index], other),
                None => sum.push(other.clone()),
            }
        }
    }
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

/// Takes the age of the backlog from `other`, with the name of its subscription, if that backlog is older.
fn select_oldest(sum: &mut Value, other: &Value) {
    if other[BACKLOG_AGE].as_i64() <= sum[BACKLOG_AGE].as_i64() {
        return;
    }
    for field in [BACKLOG_AGE, "oldestBacklogMessageSubscriptionName"] {
        if let (Some(sum), Some(value)) = (sum.as_object_mut(), other.get(field)) {
            sum.insert(field.to_owned(), value.clone());
        }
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
fn add_entries(sum: &mut Value, other: &Value, field: &str, mut add: impl FnMut(&str, &mut Value, &Value)) {
    let (Some(Value::Object(sum)), Value::Object(others)) = (sum.get_mut(field), &other[field]) else {
        return;
    };
    for (key, other) in others {
        sum.entry(key).and_modify(|sum| add(key, sum, other)).or_insert_with(|| other.clone());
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
    add_numbers(sum, other, &["msgInCounter", "bytesInCounter", ACKED_RANGES]);
    add_numbers(sum, other, &["storageSize", "unconsumedSize", "backlogSize"]);
    add_numbers(sum, other, &["ongoingTxnCount", "committedTxnCount", "abortedTxnCount"]);
    select_time(sum, other, "topicCreationTimeStamp", u64::min);
    select_time(sum, other, "lastPublishTimeStamp", u64::max);
    select_time(sum, other, "earliestMsgPublishTimeInBacklogs", u64::min);
    select_oldest(sum, other);
    fill(sum, other, "backlogQuotaLimitSize", -1);
    fill(sum, other, "backlogQuotaLimitTime", -1);
    fill(sum, other, "deduplicationStatus", "Disabled");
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
        ACKED_RANGES,
    ];
    add_numbers(sum, other, &counts);
    for field in CONSUMER_TIMES.into_iter().chain(["lastExpireTimestamp", "lastMarkDeleteAdvancedTimestamp"])
    {
        select_time(sum, other, field, u64::max);
    }
    select_time(sum, other, "earliestMsgPublishTimeInBacklog", u64::min);
    select_oldest(sum, other);
    add_entries(sum, other, "subscriptionProperties", |_, sum, other| sum.clone_from(other));
    fill(sum, other, "type", "None");
    fill(sum, other, "isDurable", false);
    fill(sum, other, "durable", false);
    fill(sum, other, "isReplicated", false);
    fill(sum, other, "replicated", false);
    fill(sum, other, "blockedSubscriptionOnUnackedMsgs", false);
    fill(sum, other, "activeConsumerName", Value::Null);
}

fn add_consumer(sum: &mut Value, other: &Value) {
    add_numbers(sum, other, &OUTBOUND);
    add_numbers(sum, other, &["availablePermits", "unackedMessages"]);
    for field in CONSUMER_TIMES {
        select_time(sum, other, field, u64::max);
    }
    fill(sum, other, "blockedConsumerOnUnackedMsgs", false);
    // Pulsar's clients read this field as a 32-bit integer.
    if let Some(permits) = sum.get_mut("availablePermits") {
        *permits = permits.as_i64().unwrap_or_default().min(i32::MAX.into()).into();
    }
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

    fn sum_partitions(partitions: &[Value]) -> Value {
        let mut sum = PartitionSum::default();
        for partition in partitions {
            sum.add(partition);
        }
        sum.into_json()
    }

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

    #[test]
    fn clients_that_first_appear_in_a_later_partition_are_matched_too() {
        let partition = |producers: &[(&str, u32)]| {
            let producer = |(name, rate): &(&str, u32)| json!({ "producerName": name, "msgRateIn": rate });
            json!({ "publishers": producers.iter().map(producer).collect::<Vec<_>>() })
        };
        let partitions = [
            partition(&[("a", 1)]),
            partition(&[("b", 2), ("b", 4)]),
            partition(&[("b", 8), ("a", 16), ("b", 32), ("b", 64)]),
        ];
        assert_eq!(sum_partitions(&partitions), partition(&[("a", 17), ("b", 10), ("b", 36), ("b", 64)]));
    }
}
