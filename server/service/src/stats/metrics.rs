//! Renders a snapshot in Prometheus's text format.
//!
//! A metric has Pulsar's name and labels if it has the same meaning, and otherwise starts with `folio_`.

mod clients;
mod labels;

use std::collections::BTreeMap;
use std::io::{Result, Write};

use folio_broker::ledger::{LedgerState, LedgerStatistics};
use folio_broker::{RemoteState, RemoteStatus};

use self::labels::{labelled, topic_labels};
use super::snapshot::{Membership, ServerSnapshot, SubscriptionSnapshot, TopicSnapshot};
use super::stalls::Stall;
use super::storage::StorageActivity;
use super::traffic::float;
use crate::memory::MemoryReport;

/// A metric's name, its help text, and its value for one subject. It is a counter if the name ends in `_total`.
type Definition<T> = (&'static str, &'static str, fn(&T) -> f64);

fn count(count: usize) -> f64 {
    float(count as u64)
}

fn sum(server: &ServerSnapshot, value: impl Fn(&TopicSnapshot) -> f64) -> f64 {
    // `Iterator::sum` returns -0 for no items.
    server.topics.iter().fold(0.0, |sum, topic| sum + value(topic))
}

const VERSION: &[Definition<()>] = &[
    ("folio_version_info", "The server's version, as a label.", |()| 1.0),
    ("pulsar_version_info", "Folio's version, as a label. Dashboards list the clusters from this.", |()| 1.0),
];

#[rustfmt::skip]
const SERVER: &[Definition<ServerSnapshot>] = &[
    ("pulsar_active_connections", "Open connections of the binary protocol.", |s| count(s.connections)),
    ("pulsar_broker_topics_count", "Open topics.", |s| sum(s, |t| t.ledger.is_some().into())),
    ("pulsar_broker_subscriptions_count", "Subscriptions.",
        |s| sum(s, |t| count(t.subscriptions.len())) + float(s.omitted.subscriptions)),
    ("pulsar_broker_producers_count", "Connected producers.", |s| sum(s, |t| count(t.producers.len()))),
    ("pulsar_broker_consumers_count", "Connected consumers.", |s| sum(s, |t| count(t.consumers()))),
    ("pulsar_broker_rate_in", "Messages received per second.", |s| sum(s, |t| t.inbound.message_rate)),
    ("pulsar_broker_rate_out", "Messages delivered per second.", |s| sum(s, |t| t.outbound.message_rate)),
    ("pulsar_broker_throughput_in", "Bytes received per second.", |s| sum(s, |t| t.inbound.byte_rate)),
    ("pulsar_broker_throughput_out", "Bytes delivered per second.", |s| sum(s, |t| t.outbound.byte_rate)),
    ("pulsar_broker_storage_size", "Stored bytes.", |s| sum(s, storage_bytes) + float(s.omitted.storage_bytes)),
    ("folio_broker_unconsumed_bytes", "Stored bytes of the topics that nothing consumes.",
        |s| sum(s, |t| float(t.unconsumed_bytes)) + float(s.omitted.unconsumed_bytes)),
    ("pulsar_broker_storage_write_rate", "Entries stored per second.",
        |s| sum(s, |t| t.storage.as_ref().map_or(0.0, |a| a.write_rate))),
    ("pulsar_broker_storage_read_rate", "Entries read from the store per second.",
        |s| sum(s, |t| t.storage.as_ref().map_or(0.0, |a| a.read_rate))),
    ("pulsar_broker_msg_backlog", "Backlog of all subscriptions and remotes.",
        |s| sum(s, backlog) + float(s.omitted.backlog + s.omitted.remote_backlog)),
    ("pulsar_ml_cache_used_size", "Bytes in the entry cache.", |s| float(s.resources.cache_bytes)),
    ("pulsar_ml_cache_evictions", "Entries evicted from a full cache in the last minute.",
        |s| float(s.resources.cache_evictions)),
    ("pulsar_ml_cache_hits_rate", "Entries read from the cache per second.",
        |s| sum(s, |t| t.storage.as_ref().map_or(0.0, |a| a.cache_hit_rate))),
    ("pulsar_ml_cache_misses_rate", "Entries read from the store per second.",
        |s| sum(s, |t| t.storage.as_ref().map_or(0.0, |a| a.read_rate))),
    ("folio_stored_topics_omitted", "Closed topics that count only in the sums.", |s| float(s.omitted.topics)),
    ("folio_stored_topics_read_errors", "Errors from reading closed topics.",
        |s| count(s.errors.len()) + float(s.omitted.unreadable)),
    ("folio_store_refusing_writes", "1 while the store refuses writes.", |s| s.write_refusal.is_some().into()),
];

#[rustfmt::skip]
const CLUSTER: &[Definition<Membership>] = &[
    ("folio_cluster_member", "1 while this broker holds its lease in etcd.", |m| m.is_member.into()),
    ("folio_cluster_brokers", "Live brokers, when this one last reached etcd.", |m| count(m.live_brokers)),
];

#[rustfmt::skip]
const MEMORY: &[Definition<MemoryReport>] = &[
    ("folio_memory_budget_bytes", "The memory budget.", |m| float(m.budget)),
    ("folio_memory_admission_limit_bytes", "The standing memory at which clients are refused.",
        |m| float(m.admission_limit)),
];

const MEMORY_PART: &[Definition<u64>] =
    &[("folio_memory_used_bytes", "The memory that is used for a purpose.", |bytes| float(*bytes))];

const RESIDENT: &[Definition<u64>] =
    &[("process_resident_memory_bytes", "The resident memory of the process.", |bytes| float(*bytes))];

const CPU_USAGE: &[Definition<f64>] =
    &[("pulsar_lb_cpu_usage", "Percent of the available processors in use.", |percent| *percent)];

const MEMORY_USAGE: &[Definition<f64>] =
    &[("pulsar_lb_memory_usage", "Percent of the available memory in use.", |percent| *percent)];

const NAMESPACE: &[Definition<usize>] = &[("pulsar_topics_count", "Open topics.", |open| count(*open))];

#[rustfmt::skip]
const TOPIC: &[Definition<TopicSnapshot>] = &[
    ("folio_topic_open", "1 if the topic is open, and 0 if it is only stored.",
        |t| t.ledger.is_some().into()),
    ("pulsar_subscriptions_count", "Subscriptions.", |t| count(t.subscriptions.len())),
    ("pulsar_producers_count", "Connected producers.", |t| count(t.producers.len())),
    ("pulsar_consumers_count", "Connected consumers.", |t| count(t.consumers())),
    ("pulsar_storage_size", "Stored bytes.", storage_bytes),
    ("folio_unconsumed_bytes", "Stored bytes, if nothing consumes the topic.", |t| float(t.unconsumed_bytes)),
    ("pulsar_storage_backlog_size", "Bytes of the largest backlog.", |t| float(t.backlog_bytes)),
    ("pulsar_storage_backlog_age_seconds", "Age of the oldest unacknowledged entry, or -1.",
        |t| t.backlog_age.map_or(-1.0, float)),
    ("pulsar_msg_backlog", "Backlog of the subscriptions and remotes, in entries.", backlog),
];

#[rustfmt::skip]
const OPEN_TOPIC: &[Definition<TopicSnapshot>] = &[
    ("pulsar_rate_in", "Messages received per second.", |t| t.inbound.message_rate),
    ("pulsar_rate_out", "Messages delivered per second.", |t| t.outbound.message_rate),
    ("pulsar_throughput_in", "Bytes received per second.", |t| t.inbound.byte_rate),
    ("pulsar_throughput_out", "Bytes delivered per second.", |t| t.outbound.byte_rate),
    ("pulsar_in_messages_total", "Messages stored.", |t| float(t.inbound.messages)),
    ("pulsar_in_bytes_total", "Bytes stored.", |t| float(t.inbound.bytes)),
    ("pulsar_storage_backlog_quota_limit", "Backlog quota in bytes, or -1.", |t| t.quota.map_or(-1.0, float)),
    ("pulsar_storage_backlog_quota_limit_time", "Backlog quota in seconds, or -1.",
        |t| t.age_quota.map_or(-1.0, float)),
    ("pulsar_storage_offloaded_size", "Always 0, because Folio has no second tier of storage.", |_| 0.0),
    ("folio_duplicates_total", "Entries that deduplication has discarded.", |t| float(t.duplicates)),
];

#[rustfmt::skip]
const STORAGE: &[Definition<LedgerStatistics>] = &[
    ("folio_storage_writes_blocked", "1 while failed writes block the topic.",
        |l| (l.state == LedgerState::WriteFailed).into()),
    ("folio_storage_write_failures_total", "Failed writes of entries, and failures to create a ledger.",
        |l| float(l.failed_batches + l.failed_creations)),
    ("folio_storage_read_failures_total", "Failed reads of entries.", |l| float(l.failed_reads)),
    ("folio_storage_cursor_failures_total", "Failures to persist acknowledgements.",
        |l| float(l.failed_cursor_writes)),
    ("folio_storage_trim_failures_total", "Failures to trim or delete a ledger.",
        |l| float(l.failed_trims + l.failed_deletions)),
];

const SIZE_BUCKET: &str = "Entries stored in the last minute, above the previous size and up to this one.";
const LATENCY_BUCKET: &str =
    "Entries stored in the last minute, above the previous latency and up to this one in milliseconds.";

#[rustfmt::skip]
const ACTIVITY: &[Definition<StorageActivity>] = &[
    ("pulsar_storage_write_rate", "Entries stored per second.", |a| a.write_rate),
    ("pulsar_storage_read_rate", "Entries read from the store per second.", |a| a.read_rate),
    ("pulsar_entry_size_le_128", SIZE_BUCKET, |a| float(a.counts.appends.sizes[0])),
    ("pulsar_entry_size_le_512", SIZE_BUCKET, |a| float(a.counts.appends.sizes[1])),
    ("pulsar_entry_size_le_1_kb", SIZE_BUCKET, |a| float(a.counts.appends.sizes[2])),
    ("pulsar_entry_size_le_2_kb", SIZE_BUCKET, |a| float(a.counts.appends.sizes[3])),
    ("pulsar_entry_size_le_4_kb", SIZE_BUCKET, |a| float(a.counts.appends.sizes[4])),
    ("pulsar_entry_size_le_16_kb", SIZE_BUCKET, |a| float(a.counts.appends.sizes[5])),
    ("pulsar_entry_size_le_100_kb", SIZE_BUCKET, |a| float(a.counts.appends.sizes[6])),
    ("pulsar_entry_size_le_1_mb", SIZE_BUCKET, |a| float(a.counts.appends.sizes[7])),
    ("pulsar_entry_size_le_overflow", SIZE_BUCKET, |a| float(a.counts.appends.sizes[8])),
    ("pulsar_entry_size_count", "Entries stored in the last minute.", |a| float(a.counts.written())),
    ("pulsar_entry_size_sum", "Bytes stored in the last minute.", |a| float(a.counts.written_bytes)),
    ("pulsar_storage_write_latency_le_0_5", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[0])),
    ("pulsar_storage_write_latency_le_1", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[1])),
    ("pulsar_storage_write_latency_le_5", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[2])),
    ("pulsar_storage_write_latency_le_10", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[3])),
    ("pulsar_storage_write_latency_le_20", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[4])),
    ("pulsar_storage_write_latency_le_50", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[5])),
    ("pulsar_storage_write_latency_le_100", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[6])),
    ("pulsar_storage_write_latency_le_200", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[7])),
    ("pulsar_storage_write_latency_le_1000", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[8])),
    ("pulsar_storage_write_latency_overflow", LATENCY_BUCKET, |a| float(a.counts.appends.latencies[9])),
    ("pulsar_storage_write_latency_count", "Entries stored in the last minute.",
        |a| float(a.counts.written())),
    ("pulsar_storage_write_latency_sum", "Total latency of those entries, in microseconds.",
        |a| float(a.counts.appends.latency_micros)),
];

#[rustfmt::skip]
const SUBSCRIPTION: &[Definition<SubscriptionSnapshot>] = &[
    ("pulsar_subscription_back_log", "Unacknowledged entries.", |s| float(s.backlog)),
    ("pulsar_subscription_back_log_no_delayed",
        "Unacknowledged entries, except those known to be delayed.",
        |s| float(s.backlog.saturating_sub(s.delayed))),
    ("pulsar_subscription_consumers_count", "Connected consumers.", |s| count(s.consumers.len())),
];

#[rustfmt::skip]
const OPEN_SUBSCRIPTION: &[Definition<SubscriptionSnapshot>] = &[
    ("pulsar_subscription_delayed", "Delayed entries that are not due yet.", |s| float(s.delayed)),
    ("pulsar_subscription_unacked_messages", "Messages in flight to Shared or Key_Shared consumers.",
        |s| float(s.unacked)),
    ("pulsar_subscription_blocked_on_unacked_messages",
        "1 while the subscription's or the broker's limit on unacknowledged messages pauses delivery.",
        |s| s.is_blocked.into()),
    ("pulsar_subscription_msg_rate_out", "Messages delivered per second.", |s| s.traffic.message_rate),
    ("pulsar_subscription_msg_throughput_out", "Bytes delivered per second.", |s| s.traffic.byte_rate),
    ("pulsar_subscription_msg_rate_redeliver", "Messages per second whose redelivery is requested.",
        |s| s.traffic.redelivery_rate),
    ("pulsar_out_messages_total", "Messages delivered.", |s| float(s.traffic.messages)),
    ("pulsar_out_bytes_total", "Bytes delivered.", |s| float(s.traffic.bytes)),
    ("pulsar_subscription_total_msg_expired", "Entries discarded by the message TTL.", |s| float(s.expired)),
    ("folio_subscription_dropped_total", "Entries discarded by the backlog quota.", |s| float(s.dropped)),
];

#[rustfmt::skip]
const REMOTE: &[Definition<RemoteStatus>] = &[
    ("pulsar_replication_backlog", "Entries that the remote has not acknowledged.", |r| float(r.backlog)),
    ("folio_replication_backlog_bytes", "Bytes that the remote has not acknowledged.",
        |r| float(r.backlog_bytes)),
    ("pulsar_replication_connected_count", "1 if the replicator is connected.",
        |r| (r.state == RemoteState::Connected).into()),
    ("pulsar_replication_disconnected_count", "1 if the replicator is not connected.",
        |r| (r.state != RemoteState::Connected).into()),
    ("pulsar_replication_rate_out", "Entries replicated per second.", |r| float(r.entries_per_second)),
    ("pulsar_replication_throughput_out", "Bytes replicated per second.", |r| float(r.bytes_per_second)),
    ("folio_replication_out_entries_total", "Entries replicated.", |r| float(r.replicated)),
];

fn storage_bytes(topic: &TopicSnapshot) -> f64 {
    if topic.name.is_persistent { float(topic.storage_bytes) } else { 0.0 }
}

fn backlog(topic: &TopicSnapshot) -> f64 {
    float(topic.backlog() + topic.remotes.iter().map(|remote| remote.backlog).sum::<u64>())
}

/// Writes each of `definitions` for all `subjects`. Their labels are rendered once, and reused for each metric.
fn write_all<'a, T: 'a>(
    out: &mut impl Write,
    definitions: &[Definition<T>],
    subjects: impl IntoIterator<Item = (&'a T, String)>,
) -> Result<()> {
    // One pass over the subjects, whose data is scattered over more memory than the CPU caches hold.
    let (mut labels, mut values) = (Vec::new(), Vec::new());
    for (subject, text) in subjects {
        labels.push(text);
        values.extend(definitions.iter().map(|(.., value)| value(subject)));
    }
    if labels.is_empty() {
        return Ok(());
    }
    for (index, (name, help, _)) in definitions.iter().enumerate() {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
        for (labels, value) in labels.iter().zip(values[index..].iter().step_by(definitions.len())) {
            out.write_all(name.as_bytes())?;
            out.write_all(labels.as_bytes())?;
            if *value == 0.0 { out.write_all(b"0\n")? } else { writeln!(out, "{value}")? }
        }
    }
    Ok(())
}

/// Writes all metrics to `out`.
pub fn write_metrics(server: &ServerSnapshot, out: &mut impl Write) -> Result<()> {
    let cluster = ("cluster", server.cluster.as_str());
    let version = labelled(&[cluster, ("version", env!("CARGO_PKG_VERSION"))]);
    write_all(out, VERSION, [(&(), version)])?;
    write_all(out, SERVER, [(server, labelled(&[cluster]))])?;
    write_all(out, CLUSTER, server.membership.iter().map(|membership| (membership, labelled(&[cluster]))))?;

    if let Some(memory) = &server.memory {
        write_all(out, MEMORY, [(memory, labelled(&[cluster]))])?;
        let parts =
            memory.parts.iter().map(|part| (&part.bytes, labelled(&[cluster, ("purpose", part.name)])));
        write_all(out, MEMORY_PART, parts)?;
        write_all(out, RESIDENT, memory.resident.iter().map(|bytes| (bytes, labelled(&[cluster]))))?;
    }

    let host = server.broker_id.as_deref().and_then(|id| id.rsplit_once(':')).map_or("", |(host, _)| host);
    let load = |percent| (percent, labelled(&[cluster, ("broker", host), ("metric", "loadBalancing")]));
    write_all(out, CPU_USAGE, server.resources.cpu_percent.as_ref().map(load))?;
    write_all(out, MEMORY_USAGE, server.resources.memory_percent.as_ref().map(load))?;

    let mut namespaces = BTreeMap::new();
    for topic in &server.topics {
        *namespaces.entry(topic.name.namespace.as_str()).or_default() += usize::from(topic.ledger.is_some());
    }
    write_all(
        out,
        NAMESPACE,
        namespaces.iter().map(|(name, open)| (open, labelled(&[cluster, ("namespace", name)]))),
    )?;

    let labels =
        |topic: &TopicSnapshot, extra: Option<(&str, &str)>| topic_labels(server, topic, extra.as_slice());
    let topics = |only_open: bool| {
        let is_listed =
            move |topic: &&TopicSnapshot| topic.ledger.is_some() || !only_open && lists_closed(server, topic);
        server.topics.iter().filter(is_listed)
    };
    for (only_open, of_topics, of_subscriptions) in
        [(false, TOPIC, SUBSCRIPTION), (true, OPEN_TOPIC, OPEN_SUBSCRIPTION)]
    {
        write_all(out, of_topics, topics(only_open).map(|topic| (topic, labels(topic, None))))?;
        let subscriptions = topics(only_open).flat_map(|topic| {
            let each = topic.subscriptions.iter();
            each.map(move |(name, subscription)| {
                (&**subscription, labels(topic, Some(("subscription", name))))
            })
        });
        write_all(out, of_subscriptions, subscriptions)?;
    }
    let persistent = topics(true).filter(|topic| topic.name.is_persistent);
    write_all(
        out,
        STORAGE,
        persistent.filter_map(|topic| Some((topic.ledger.as_ref()?, labels(topic, None)))),
    )?;
    // Idle topics are left out, because these metrics would nearly double their share of the response.
    let idle = StorageActivity::default();
    let active = topics(true).filter(|topic| topic.name.is_persistent).filter_map(|topic| {
        let activity = topic.storage.as_deref().or((!topic.producers.is_empty()).then_some(&idle))?;
        Some((activity, labels(topic, None)))
    });
    write_all(out, ACTIVITY, active)?;
    let remotes = topics(false).flat_map(|topic| {
        topic
            .remotes
            .iter()
            .map(move |remote| (remote, labels(topic, Some(("remote_cluster", &remote.name)))))
    });
    write_all(out, REMOTE, remotes)?;
    clients::write_sources(server, out)?;
    if server.settings.lists_consumers {
        clients::write_consumers(server, out)?;
    }
    write_stalls(server, out)
}

/// Returns `true` if the closed `topic` has its own series.
///
/// Closing inactive topics is meant to shed their series. A topic that can have a backlog keeps them for alerts.
fn lists_closed(server: &ServerSnapshot, topic: &TopicSnapshot) -> bool {
    !server.closes_inactive_topics || !topic.subscriptions.is_empty() || !topic.remotes.is_empty()
}

/// Writes a sample for each current reason of a stall, so that healthy topics add nothing to the response.
fn write_stalls(server: &ServerSnapshot, out: &mut impl Write) -> Result<()> {
    let sample = |topic: &TopicSnapshot, owner: Option<(&str, &str)>, stall: &Stall| {
        let extra: Vec<_> = owner.into_iter().chain([("reason", stall.code)]).collect();
        (&(), topic_labels(server, topic, &extra))
    };
    let (mut subscriptions, mut producers, mut remotes) = (Vec::new(), Vec::new(), Vec::new());
    for topic in &server.topics {
        for (name, subscription) in &topic.subscriptions {
            let stalls = subscription.stalls.iter();
            subscriptions.extend(stalls.map(|stall| sample(topic, Some(("subscription", name)), stall)));
        }
        producers.extend(topic.publish_stalls.iter().map(|stall| sample(topic, None, stall)));
        for (name, stalls) in &topic.replication_stalls {
            remotes.extend(stalls.iter().map(|stall| sample(topic, Some(("remote_cluster", name)), stall)));
        }
    }
    let all = [
        (
            "folio_subscription_stalled",
            "1 for each reason why the subscription is not advancing.",
            subscriptions,
        ),
        ("folio_publish_stalled", "1 for each reason why the topic holds or refuses producers.", producers),
        ("folio_replication_stalled", "1 for each reason why replication is not advancing.", remotes),
    ];
    all.into_iter().try_for_each(|(name, help, samples)| write_all(out, &[(name, help, |()| 1.0)], samples))
}

#[cfg(test)]
mod tests {
    use folio_broker::{Broker, wait};

    use super::*;
    use crate::names::TopicName;
    use crate::stats::{Stats, Totals};

    #[test]
    fn samples_are_grouped_by_metric_and_their_labels_are_escaped() {
        let definitions: &[Definition<f64>] = &[("a", "First.", |n| *n), ("b_total", "Second.", |n| n * 2.0)];
        let subjects = [(&0.0, labelled(&[("x", "é"), ("y", "")])), (&1.5, labelled(&[("x", "\\\"\n")]))];
        let mut text = Vec::new();
        write_all(&mut text, definitions, subjects).unwrap();
        let expected = r#"# HELP a First.
# TYPE a gauge
a{x="é",y=""} 0
a{x="\\\"\n"} 1.5
# HELP b_total Second.
# TYPE b_total counter
b_total{x="é",y=""} 0
b_total{x="\\\"\n"} 3
"#;
        assert_eq!(String::from_utf8(text).unwrap(), expected);
    }

    #[test]
    fn histograms_and_storage_rates_cover_one_period_and_omit_idle_topics() {
        let (broker, stats) = (Broker::in_memory().unwrap(), Stats::default());
        let topic = wait(broker.create_topic("t")).unwrap();
        let producer = wait(broker.producer("t")).unwrap();
        let period = |sizes: &[usize]| {
            for size in sizes {
                wait(producer.message(vec![0; *size]).send()).unwrap();
            }
            stats.update_storage(&broker, std::time::Duration::from_secs(4));
            let topics = vec![TopicSnapshot::open(&stats, TopicName::parse("t").unwrap(), &topic)];
            let server = ServerSnapshot { topics, ..ServerSnapshot::default() };
            let mut text = Vec::new();
            write_metrics(&server, &mut text).unwrap();
            let sample = |line: &str| {
                let name = line.strip_prefix("pulsar_")?.split_once('{')?.0.to_owned();
                Some((name, line.rsplit_once(' ')?.1.parse::<u64>().ok()?))
            };
            String::from_utf8(text).unwrap().lines().filter_map(sample).collect::<BTreeMap<_, _>>()
        };
        let buckets = ["128", "512", "1_kb", "2_kb", "4_kb", "16_kb", "100_kb", "1_mb", "overflow"];
        let sizes =
            |samples: &BTreeMap<String, u64>| buckets.map(|name| samples[&format!("entry_size_le_{name}")]);
        let first = period(&[1, 2, 200, 600, 1_500, 3_000, 10_000, 50_000, 500_000, 2_000_000, 3, 4]);
        assert_eq!(sizes(&first), [4, 1, 1, 1, 1, 1, 1, 1, 1]);
        assert_eq!([first["storage_write_rate"], first["broker_storage_write_rate"]], [3, 3]);
        assert_eq!(first["entry_size_sum"], first["in_bytes_total"]);

        let second = period(&[600; 4]);
        assert_eq!(sizes(&second), [0, 0, 4, 0, 0, 0, 0, 0, 0]);
        let is_bucket = |name: &str| name.contains("latency_le") || name.ends_with("latency_overflow");
        let timed: u64 = second.iter().filter(|(name, _)| is_bucket(name)).map(|(_, count)| count).sum();
        assert_eq!([timed, second["storage_write_latency_count"], second["entry_size_count"]], [4; 3]);
        assert_eq!(second["entry_size_sum"], second["in_bytes_total"] - first["in_bytes_total"]);
        assert!(!period(&[]).contains_key("entry_size_count"));
    }

    #[test]
    fn the_sums_include_the_omitted_topics() {
        let omitted = Totals {
            topics: 2,
            subscriptions: 4,
            backlog: 8,
            remote_backlog: 16,
            backlog_bytes: 32,
            storage_bytes: 64,
            unconsumed_bytes: 48,
            unreadable: 1,
        };
        let server = ServerSnapshot { omitted, ..ServerSnapshot::default() };

        let values = SERVER.iter().map(|(name, _, value)| format!("{name} {}", value(&server)));
        let expected = [
            "pulsar_broker_subscriptions_count 4",
            "pulsar_broker_storage_size 64",
            "folio_broker_unconsumed_bytes 48",
            "pulsar_broker_msg_backlog 24",
            "folio_stored_topics_omitted 2",
            "folio_stored_topics_read_errors 1",
        ];
        assert_eq!(values.filter(|line| !line.ends_with(" 0")).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn storage_failures_are_reported_by_operation() {
        let broker = Broker::in_memory().unwrap();
        let topic = wait(broker.create_topic("t")).unwrap();
        let mut topic = TopicSnapshot::open(&Stats::default(), TopicName::parse("t").unwrap(), &topic);
        let ledger = topic.ledger.as_mut().unwrap();
        (ledger.state, ledger.failed_batches, ledger.failed_creations) = (LedgerState::WriteFailed, 2, 4);
        (ledger.failed_reads, ledger.failed_cursor_writes) = (8, 16);
        (ledger.failed_trims, ledger.failed_deletions) = (32, 64);
        let server = ServerSnapshot { topics: vec![topic], ..ServerSnapshot::default() };
        let mut text = Vec::new();
        write_metrics(&server, &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let samples = text.lines().filter_map(|line| {
            let (name, rest) = line.strip_prefix("folio_storage_")?.split_once('{')?;
            Some(format!("{name} {}", rest.rsplit_once(' ')?.1))
        });
        let expected = [
            "writes_blocked 1",
            "write_failures_total 6",
            "read_failures_total 8",
            "cursor_failures_total 16",
            "trim_failures_total 96",
        ];
        assert_eq!(samples.collect::<Vec<_>>(), expected);
    }
}
