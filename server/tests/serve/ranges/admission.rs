//! The limits on clients, topics, transactions and what is published.

use folio_wire::protocol::command::{self, SubscriptionType};
use folio_wire::protocol::{Command, FRAME_PADDING};
use folio_wire::{Metadata, message};
use serde_json::Value;

use super::delivery::request;
use super::{
    Case, End, MINUTE, ROUTE, SECOND, TOPIC, assert_after, has_input, now_ms, publish, publish_with, run,
};
use crate::client::{Client, ID, assert_not_allowed, http, producer, send, subscribe};

pub(super) const CASES: &[Case] = &[
    ("maxMessageSize", message_size),
    ("maxMessagePublishBufferSizeInMB", publish_buffer),
    ("memoryBudgetMB", memory_budget),
    ("keepAliveIntervalSeconds", keep_alive),
    ("brokerMaxConnections", connections),
    ("brokerMaxConnectionsPerIp", connections),
    ("brokerMaxProducers", |end| second_client(end, |id| producer(&format!("t{id}"), id))),
    ("brokerMaxConsumers", |end| second_client(end, |id| subscribe(&format!("t{id}"), "s", id))),
    ("maxTopicsPerNamespace", |end| second_client(end, |id| producer(&format!("t{id}"), id))),
    ("maxProducersPerTopic", |end| second_client(end, |id| producer(TOPIC, id))),
    ("maxConsumersPerTopic", |end| second_client(end, |id| subscribe(TOPIC, &format!("s{id}"), id))),
    ("maxSubscriptionsPerTopic", |end| second_client(end, |id| subscribe(TOPIC, &format!("s{id}"), id))),
    ("maxConsumersPerSubscription", |end| second_client(end, |id| request(SubscriptionType::Shared, id))),
    ("subscribeThrottlingRatePerConsumer", subscribe_rate),
    ("subscribeRatePeriodPerConsumerInSecond", subscribe_period),
    ("defaultNumPartitions", partitions),
    ("maxNumPartitionsPerPartitionedTopic", max_partitions),
    ("delayedDeliveryMaxDelayInMillis", max_delay),
    ("backlogQuotaDefaultLimitBytes", backlog_quota),
    ("backlogQuotaDefaultLimitSecond", backlog_age_quota),
    ("brokerDeduplicationMaxNumberOfProducers", tracked_producers),
    ("brokerDeduplicationProducerInactivityTimeoutMinutes", tracking_time),
    ("maxActiveTransactionsPerCoordinator", open_transactions),
    ("transactionMaxTimeoutSeconds", transaction_timeout),
];

#[test]
fn both_ends_have_their_effect() {
    run(CASES);
}

fn is_refused(client: &mut Client, request: &Command) -> bool {
    match client.request(request) {
        Command::Success(_) | Command::ProducerSuccess(_) => false,
        Command::Error(_) => true,
        other => panic!("{other:?}"),
    }
}

fn message_size(end: &End) {
    let server = end.server(&[]);
    let payload = vec![7; usize::try_from(end.value).unwrap()];
    let mut producer = Client::producer(&server, TOPIC);
    producer.publish(0, &payload);

    let mut consumer = Client::consumer(&server, TOPIC, "s");
    consumer.flow(1);
    assert!(consumer.message().2 == payload);

    producer.write(&u32::try_from(payload.len() + FRAME_PADDING).unwrap().to_be_bytes());
    producer.assert_closed();
}

/// Publishes four times the lowest buffer at once, in messages that fill it.
fn publish_buffer(end: &End) {
    const BYTES: usize = (1 << 20) - FRAME_PADDING;
    let server = end.server(&[("maxMessageSize", &BYTES.to_string())]);
    let mut producer = Client::producer(&server, TOPIC);

    producer.write(&send(0, &vec![7; BYTES]).repeat(4));
    assert_eq!([(); 4].map(|()| producer.receipt(0).entry), [0, 1, 2, 3]);

    let (status, body) = http(&server, "GET", &format!("{ROUTE}/examinemessage"), "");
    assert_eq!((status, body.len()), (200, BYTES));
}

/// Even the smallest budget has room for a message of the maximum size.
fn memory_budget(end: &End) {
    const BYTES: usize = 5 << 20;
    let server = end.server(&[]);
    assert_eq!(server.broker().memory_usage().unwrap().budget, end.value.unsigned_abs() << 20);

    let mut consumer = Client::consumer(&server, TOPIC, "s");
    Client::producer(&server, TOPIC).publish(0, &vec![7; BYTES]);
    consumer.flow(1);
    assert_eq!(consumer.message().2.len(), BYTES);
}

fn keep_alive(end: &End) {
    let server = end.server(&[]);
    let mut client = Client::connect(server.address());
    assert_after(end.time(SECOND), || has_input(&client) && matches!(client.response(), Command::Ping(_)));
}

fn connections(end: &End) {
    let server = end.server(&[]);
    let _first = Client::connect(server.address());
    if end.is_low {
        assert_not_allowed(&Client::open(server.address()).response(), "limit of 1 connections");
    } else {
        Client::connect(server.address()).assert_open();
    }
}

/// Checks that only a limit of 1 refuses the second of two requests.
fn second_client(end: &End, request: fn(u64) -> Command) {
    let server = end.server(&[]);
    let mut client = Client::connect(server.address());
    assert_eq!([1, 2].map(|id| is_refused(&mut client, &request(id))), [false, end.is_low]);
}

/// Subscribes and leaves. Returns whether the subscription was accepted.
fn visit(client: &mut Client) -> bool {
    let is_accepted = !is_refused(client, &subscribe(TOPIC, "s", ID));
    client.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
    is_accepted
}

fn subscribe_rate(end: &End) {
    let server = end.server(&[("subscribeRatePeriodPerConsumerInSecond", "3600")]);
    let mut client = Client::connect(server.address());
    assert_eq!([visit(&mut client), visit(&mut client)], [true, !end.is_low]);
}

fn subscribe_period(end: &End) {
    let server = end.server(&[("subscribeThrottlingRatePerConsumer", "1")]);
    let mut client = Client::connect(server.address());
    assert!(visit(&mut client));

    // Without a period, there is no rate to wait for.
    if end.value == 0 {
        return assert!(visit(&mut client));
    }
    assert_after(end.time(SECOND), || visit(&mut client));
}

fn partitions(end: &End) {
    let server = end.server(&[("allowAutoTopicCreationType", "partitioned")]);
    let count = end.value.max(1);

    let (_, body) = http(&server, "GET", &format!("{ROUTE}/partitions?checkAllowAutoCreation=true"), "");
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["partitions"], count);
    Client::producer(&server, &format!("{TOPIC}-partition-{}", count - 1)).publish(0, b"message");
}

fn max_partitions(end: &End) {
    let (status, _) = http(&end.server(&[]), "PUT", &format!("{ROUTE}/partitions"), "2");
    assert_eq!(status, if end.is_low { 406 } else { 204 });
}

fn max_delay(end: &End) {
    const HOUR_MS: i64 = 3_600_000;
    let server = end.server(&[]);
    let is_stored = |delay_ms: i64| {
        let mut metadata = Metadata::new("producer", 0, now_ms());
        metadata.deliver_at_ms = Some(now_ms().cast_signed() + delay_ms);
        matches!(publish_with(&server, &metadata), Command::SendReceipt(_))
    };

    assert!(is_stored(end.value));
    assert_eq!(is_stored(end.value + HOUR_MS), end.value == 0);
}

fn backlog_quota(end: &End) {
    let server = end.server(&[("backlogQuotaDefaultRetentionPolicy", "producer_exception")]);
    let _consumer = Client::consumer(&server, TOPIC, "s");
    publish(&server, 1, 1_000);
    assert_after(end.only_if_low(), || {
        is_refused(&mut Client::connect(server.address()), &producer(TOPIC, ID))
    });
}

fn backlog_age_quota(end: &End) {
    let server = end.server(&[("backlogQuotaDefaultRetentionPolicy", "producer_exception")]);
    let _consumer = Client::consumer(&server, TOPIC, "s");
    crate::monitoring::ages::publish_aged(&server, TOPIC, &[0]);
    assert_after(end.time(SECOND), || {
        is_refused(&mut Client::connect(server.address()), &producer(TOPIC, ID))
    });
}

fn tracked_producers(end: &End) {
    let server = end.server(&[("brokerDeduplicationEnabled", "true")]);
    let mut client = Client::producer(&server, TOPIC);
    assert_eq!([(); 2].map(|()| client.publish(0, b"message").entry), [0, -1]);
    assert_eq!(is_refused(&mut client, &producer(TOPIC, 2)), end.is_low);
}

fn tracking_time(end: &End) {
    let server = end.server(&[("brokerDeduplicationEnabled", "true")]);
    let is_stored = || {
        let mut client = Client::connect(server.address());
        client.request(&Command::Producer(message!(command::Producer {
            topic: TOPIC.to_owned(),
            producer_id: ID,
            producer_name: Some("producer".to_owned()),
        })));
        let id = client.publish(0, b"message");
        client.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
        id.entry >= 0
    };
    assert_eq!([is_stored(), is_stored()], [true, false]);

    // Polling would restart the time. One maintenance run finds the name idle, and the next one forgets it.
    if folio_test_support::quick_or_long(false, true) {
        std::thread::sleep(5 * MINUTE / 2);
        assert_eq!(is_stored(), end.is_low);
    }
}

fn open_transactions(end: &End) {
    let server = end.server(&[]);
    let mut client = Client::connect(server.address());
    let first = client.begin();
    assert_eq!(client.try_begin(60_000).is_err(), end.is_low);

    client.end(first, true).unwrap();
    client.begin();
}

fn transaction_timeout(end: &End) {
    let server = end.server(&[]);
    let mut client = Client::producer(&server, TOPIC);
    let longest_ms = end.value.cast_unsigned() * 1_000;
    assert!(client.try_begin(longest_ms + 1).is_err());

    let id = client.try_begin(longest_ms).unwrap();
    if !end.is_low {
        client.publish_in(id, "message");
    }
    std::thread::sleep(super::QUIET_TIME);
    assert_eq!(client.end(id, true).is_err(), end.is_low);
}
