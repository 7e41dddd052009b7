//! The metrics of single consumers, and of the replicators of other clusters.

use std::collections::BTreeMap;
use std::io::{Result, Write};

use super::labels::topic_labels;
use super::{Definition, write_all};
use crate::stats::snapshot::ConsumerSnapshot;
use crate::stats::{ServerSnapshot, Traffic, float};

#[rustfmt::skip]
const CONSUMER: &[Definition<ConsumerSnapshot>] = &[
    ("pulsar_consumer_msg_rate_out", "Messages delivered per second.", |c| c.traffic.message_rate),
    ("pulsar_consumer_msg_throughput_out", "Bytes delivered per second.", |c| c.traffic.byte_rate),
    ("pulsar_consumer_msg_rate_redeliver", "Messages per second whose redelivery is requested.",
        |c| c.traffic.redelivery_rate),
    ("pulsar_consumer_unacked_messages", "Messages in flight to a Shared or Key_Shared consumer.",
        |c| float(c.unacked)),
    ("pulsar_consumer_blocked_on_unacked_messages", "1 while the limit on those messages pauses delivery.",
        |c| c.is_blocked.into()),
    ("pulsar_consumer_available_permits", "Messages that the consumer is ready to receive.",
        |c| float(c.permits.try_into().unwrap_or(0))),
];

#[rustfmt::skip]
const SOURCE: &[Definition<Traffic>] = &[
    ("pulsar_replication_rate_in", "Messages received from the remote per second.", |t| t.message_rate),
    ("pulsar_replication_throughput_in", "Bytes received from the remote per second.", |t| t.byte_rate),
];

pub(super) fn write_consumers(server: &ServerSnapshot, out: &mut impl Write) -> Result<()> {
    let mut samples = Vec::new();
    for topic in &server.topics {
        for (name, subscription) in &topic.subscriptions {
            for consumer in &subscription.consumers {
                let id = consumer.id.to_string();
                let own = [
                    ("subscription", name.as_str()),
                    ("consumer_name", &consumer.name),
                    ("consumer_id", &id),
                ];
                samples.push((consumer, topic_labels(server, topic, &own)));
            }
        }
    }
    write_all(out, CONSUMER, samples)
}

pub(super) fn write_sources(server: &ServerSnapshot, out: &mut impl Write) -> Result<()> {
    // A cluster has two streams to a topic while one replaces the other, but labels must be unique.
    let mut by_labels = BTreeMap::<_, Traffic>::new();
    for topic in &server.topics {
        for producer in &topic.producers {
            if let Some(cluster) = &producer.source_cluster {
                let labels = topic_labels(server, topic, &[("remote_cluster", cluster)]);
                *by_labels.entry(labels).or_default() += producer.traffic;
            }
        }
    }
    write_all(out, SOURCE, by_labels.iter().map(|(labels, traffic)| (traffic, labels.clone())))
}
