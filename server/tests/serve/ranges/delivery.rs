//! The rates, and the settings of delivery and replication.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Instant;

use folio::Server;
use folio_test_support::quick_or_long;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, SubscriptionType};
use folio_wire::{Metadata, message};

use super::{
    Case, End, MILLISECOND, SECOND, TOPIC, assert_after, has_input, now_ms, publish, publish_with, run, topic,
};
use crate::client::{Client, ID, frame, producer, send, subscribe};
use crate::process::Process;
use crate::replication::{replicate, start};

pub(super) const CASES: &[Case] = &[
    ("brokerPublisherThrottlingMaxMessageRate", publish_rate),
    ("brokerPublisherThrottlingMaxByteRate", publish_rate),
    ("maxPublishRatePerTopicInMessages", publish_rate),
    ("maxPublishRatePerTopicInBytes", publish_rate),
    ("dispatchThrottlingRatePerTopicInMsg", dispatch_rate),
    ("dispatchThrottlingRatePerTopicInByte", dispatch_rate),
    ("dispatchThrottlingRatePerSubscriptionInMsg", dispatch_rate),
    ("dispatchThrottlingRatePerSubscriptionInByte", dispatch_rate),
    ("dispatchThrottlingRatePerReplicatorInMsg", replicator_rate),
    ("dispatchThrottlingRatePerReplicatorInByte", replicator_rate),
    ("replicationMaxReadProcessingStepsPerTurn", replicator_steps),
    ("maxUnackedMessagesPerConsumer", unacked),
    ("maxUnackedMessagesPerSubscription", unacked),
    ("maxUnackedMessagesPerBroker", unacked),
    ("dispatcherMaxReadBatchSize", |end| assert_streams(end.server(&[]).address(), 200)),
    ("pulsar.managedLedger.maxReadCompletionDepth", completion_depth),
    ("activeConsumerFailoverDelayTimeMillis", failover_delay),
    ("delayedDeliveryTickTimeMillis", delay_tick),
    ("ttlDurationDefaultInSeconds", message_ttl),
];

#[test]
fn both_ends_have_their_effect() {
    run(CASES);
}

/// Returns the request for a consumer of the subscription `s`.
pub(super) fn request(kind: SubscriptionType, consumer_id: u64) -> Command {
    let Command::Subscribe(mut request) = subscribe(TOPIC, "s", consumer_id) else { unreachable!() };
    request.set_subscription_type(kind);
    Command::Subscribe(request)
}

fn consumer(server: &Server, kind: SubscriptionType) -> Client {
    let mut consumer = Client::connect(server.address());
    consumer.succeed(&request(kind, ID));
    consumer.flow(1_000);
    consumer
}

/// Publishes `count` messages in one write, and then receives them in order.
pub(super) fn assert_streams(address: SocketAddr, count: u32) {
    let sequence_ids = 0..u64::from(count);
    let mut client = Client::connect(address);
    client.succeed(&subscribe(TOPIC, "s", ID));
    client.request(&producer(TOPIC, ID));

    client.write(&sequence_ids.clone().flat_map(|id| send(id, b"message")).collect::<Vec<_>>());
    for sequence_id in sequence_ids.clone() {
        client.receipt(sequence_id);
    }

    client.flow(count);
    for sequence_id in sequence_ids {
        assert_eq!(client.message().1, sequence_id);
    }
}

/// Asserts that `passed` reaches 10 messages, or at the low end that it starts but stays within the rate.
fn assert_rate(end: &End, started: Instant, mut passed: impl FnMut() -> u64) {
    assert_after(SECOND, || passed() >= if end.is_low { 1 } else { 10 });
    if end.is_low {
        // The allowance starts full, and one message may exceed it.
        assert_after(std::time::Duration::MAX, || passed() > started.elapsed().as_secs() + 3);
    }
}

fn publish_rate(end: &End) {
    let started = Instant::now();
    let server = end.server(&[]);
    let mut producer = Client::producer(&server, TOPIC);
    let mut stored = 0;

    producer.write(&send(0, b"message"));
    assert_rate(end, started, || {
        if has_input(&producer) {
            producer.receipt(stored);
            stored += 1;
            producer.write(&send(stored, b"message"));
        }
        stored
    });
}

/// Asserts the rate at which a consumer on `server` receives messages.
fn assert_delivery_rate(end: &End, started: Instant, server: &Server) {
    let mut consumer = consumer(server, SubscriptionType::Exclusive);
    let mut received = 0;
    assert_rate(end, started, || {
        while has_input(&consumer) {
            assert_eq!(consumer.message().1, received);
            received += 1;
        }
        received
    });
}

fn dispatch_rate(end: &End) {
    let server = end.server(&[]);
    publish(&server, 10, 10);
    assert_delivery_rate(end, Instant::now(), &server);
}

/// Returns a server with the setting and 10 messages, and the server that it replicates them to.
fn replicating(end: &End) -> [Server; 2] {
    let source = end.server(&[("clusterName", "us")]);
    let destination = start("eu");
    replicate(&source, "us", &[("eu", destination.address())]);
    publish(&source, 10, 1);
    [source, destination]
}

fn replicator_rate(end: &End) {
    let started = Instant::now();
    let [_source, destination] = replicating(end);
    assert_delivery_rate(end, started, &destination);
}

fn replicator_steps(end: &End) {
    let [_source, destination] = replicating(end);
    assert_eq!(crate::replication::receive(&destination, TOPIC, 10).len(), 10);
}

fn unacked(end: &End) {
    // Two of these limits are checked only between reads.
    let server = end.server(&[("dispatcherMaxReadBatchSize", "1")]);
    publish(&server, 2, 10);
    let mut consumer = consumer(&server, SubscriptionType::Shared);
    let message_ids = vec![consumer.message().0.message_id];

    if end.is_low {
        assert_after(std::time::Duration::MAX, || has_input(&consumer));
        consumer.write(&frame(&Command::Ack(message!(command::Ack { consumer_id: ID, message_ids })), &[]));
    }
    assert_eq!(consumer.message().1, 1);
}

/// Reads many cached entries one at a time, which must not overflow the stack. The setting is process-wide.
fn completion_depth(end: &End) {
    let directory = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_folio"));
    command
        .args("serve --listen 127.0.0.1:0 --http 127.0.0.1:0 --set dispatcherMaxReadBatchSize=1".split(' '))
        .args(["--set", &format!("{}={}", end.name, end.value), "--data"])
        .arg(directory.path());

    let server = Process::serve(&mut command, Stdio::null()).unwrap();
    assert_streams(server.address(), quick_or_long(3_000, 20_000));
}

fn failover_delay(end: &End) {
    let server = end.server(&[]);
    publish(&server, 1, 10);
    let delivered = || topic(&server).subscriptions()[0].statistics.as_ref().unwrap().delivered;

    let active = consumer(&server, SubscriptionType::Failover);
    assert_after(SECOND, || delivered() == 1);

    let _standby = consumer(&server, SubscriptionType::Failover);
    drop(active);
    assert_after(end.time(MILLISECOND), || delivered() == 2);
}

/// Checks that a message is delivered a day early only if the tick is longer than that.
fn delay_tick(end: &End) {
    let server = end.server(&[("isDelayedDeliveryDeliverAtTimeStrict", "false")]);
    for (sequence_id, delay_ms) in [(0, 86_400_000), (1, 100)] {
        let mut metadata = Metadata::new("producer", sequence_id, now_ms());
        metadata.deliver_at_ms = Some(now_ms().cast_signed() + delay_ms);
        publish_with(&server, &metadata);
    }
    assert_eq!(consumer(&server, SubscriptionType::Shared).message().1, u64::from(end.is_low));
}

fn message_ttl(end: &End) {
    let server = end.server(&[]);
    publish_with(&server, &Metadata::new("producer", 0, now_ms() - 2_000));
    publish_with(&server, &Metadata::new("producer", 1, now_ms() + 3_600_000));
    assert_eq!(consumer(&server, SubscriptionType::Exclusive).message().1, u64::from(end.is_low));
}
