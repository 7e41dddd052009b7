//! Delivery to consumers.

mod key_ranges;
mod readers;
mod reopening;
mod times;

use folio::Server;
use folio_wire::protocol::command::SubscriptionType;
use folio_wire::protocol::{Command, command};
use folio_wire::{BatchMessage, Entry, Metadata, message};

use crate::client::{Client, ID, change, connect, frame, http, send_entry, server, subscribe};
use crate::cluster::Brokers;

const TOPIC_PATH: &str = "persistent/public/default/topic";

/// Returns the request for the subscription `s` of `topic`, as `configure` changes it.
fn subscribe_with(configure: impl FnOnce(&mut command::Subscribe)) -> Command {
    let Command::Subscribe(mut request) = subscribe("topic", "s", ID) else { unreachable!() };
    configure(&mut request);
    Command::Subscribe(request)
}

fn consumer_with(server: &Server, configure: impl FnOnce(&mut command::Subscribe)) -> Client {
    let mut client = Client::connect(server.address());
    client.succeed(&subscribe_with(configure));
    client
}

/// Publishes messages to `topic` whose sequence ID and publish time are each of `numbers`.
fn publish(server: &Server, numbers: std::ops::Range<u64>) -> Vec<command::MessageId> {
    publish_after(server, 0, numbers)
}

/// Like [`publish`], but adds `start_ms` to the publish times.
fn publish_after(server: &Server, start_ms: u64, numbers: std::ops::Range<u64>) -> Vec<command::MessageId> {
    let mut producer = Client::producer(server, "topic");
    let send = |number| {
        let entry = Entry::new(Metadata::new("producer", number, start_ms + number), b"x").encode().unwrap();
        producer.write(&send_entry(number, &entry));
        producer.receipt(number)
    };
    numbers.map(send).collect()
}

/// Returns the next command that is not a change of the active consumer.
fn next(client: &mut Client) -> Command {
    std::iter::repeat_with(|| client.response())
        .find(|next| !matches!(next, Command::ActiveConsumerChange(_)))
        .unwrap()
}

/// Acknowledges `message_ids`, and returns the error message if that fails.
fn acknowledge(client: &mut Client, message_ids: &[command::MessageId]) -> Option<String> {
    let ack =
        message!(command::Ack { consumer_id: ID, message_ids: message_ids.to_vec(), request_id: Some(1) });
    match client.request(&Command::Ack(ack)) {
        Command::AckResponse(response) => response.message,
        other => panic!("expected the response to an ack, not {other:?}"),
    }
}

#[test]
fn a_stalled_consumer_of_a_non_persistent_topic_loses_the_oldest_messages() {
    const TOPIC: &str = "non-persistent://public/default/topic";
    const MESSAGES: u64 = 200;
    let (server, payload) = (server(), vec![7; 256 << 10]);
    let (mut consumer, mut producer) =
        (Client::consumer(&server, TOPIC, "s"), Client::producer(&server, TOPIC));
    for sequence_id in 0..MESSAGES {
        producer.publish(sequence_id, &payload);
    }
    consumer.flow(1_000);
    let mut received = Vec::new();
    while received.last() != Some(&(MESSAGES - 1)) {
        received.push(consumer.message().1);
    }
    assert!(received.len() < 100 && received.is_sorted_by(|a, b| a < b), "{received:?}");
}

#[test]
fn a_seek_with_an_ack_set_resumes_inside_the_batch() {
    let server = server();
    let (mut consumer, mut producer) =
        (Client::consumer(&server, "topic", "s"), Client::producer(&server, "topic"));
    let (mut metadata, mut batch) = (Metadata::new("producer", 1, 1), Vec::new());
    metadata.messages_in_batch = Some(4);
    for _ in 0..4 {
        BatchMessage::new(b"message").encode_into(&mut batch).unwrap();
    }
    producer.publish(0, b"before");
    producer.write(&send_entry(1, &Entry::new(metadata, &batch).encode().unwrap()));
    let mut id = producer.receipt(1);
    producer.publish(5, b"after");

    id.ack_set = vec![0b1100];
    let seek = Command::Seek(message!(command::Seek { consumer_id: ID, message_id: Some(id) }));
    // Clients expect the consumer to be closed before the seek succeeds.
    assert!(matches!(consumer.request(&seek), Command::CloseConsumer(_)));
    assert!(matches!(consumer.response(), Command::Success(_)));
    consumer.succeed(&subscribe("topic", "s", ID));
    consumer.flow(10);
    for expected in [(1, vec![0b1100]), (5, vec![])] {
        let (message, sequence_id, _) = consumer.message();
        assert_eq!((sequence_id, message.ack_set), expected);
    }
}

#[test]
fn the_end_of_a_terminated_topic_is_announced_once_its_backlog_is_acknowledged() {
    use SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
    for (kind, is_durable) in
        [(Exclusive, false), (Exclusive, true), (Failover, true), (Shared, true), (KeyShared, true)]
    {
        for is_skipped in [false, true] {
            let server = server();
            let ids = publish(&server, 0..2);
            assert_eq!(http(&server, "POST", &format!("{TOPIC_PATH}/terminate"), "").0, 200);
            let join = || {
                consumer_with(&server, |request| {
                    (request.subscription_type, request.durable) = (kind.into(), Some(is_durable));
                })
            };
            let mut consumer = join();
            consumer.flow(10);
            assert!(ids.iter().all(|_| matches!(next(&mut consumer), Command::Message(_))));
            // An early announcement would arrive instead of one of these responses.
            assert_eq!(acknowledge(&mut consumer, &ids[..1]), None);
            assert_eq!(consumer.last_message_id().entry, 1);
            let other = (kind != Exclusive).then(join);
            if is_skipped {
                change(&server, "POST", &format!("{TOPIC_PATH}/subscription/s/skip_all"), "");
            } else {
                // A receipt waits for the store, so it could arrive before or after the announcement.
                let ack = message!(command::Ack { consumer_id: ID, message_ids: ids[1..].to_vec() });
                consumer.write(&frame(&Command::Ack(ack), &[]));
            }
            for mut client in other.into_iter().chain([consumer]) {
                assert!(matches!(next(&mut client), Command::ReachedEndOfTopic(_)), "{kind:?}");
            }
        }
    }
}

#[test]
fn the_end_of_a_topic_is_not_announced_to_clients_that_would_disconnect() {
    for version in ["Pulsar-CPP-v3.7.0", "Pulsar-Go-v0.20.0"] {
        let server = server();
        let Command::Connect(mut hello) = connect() else { unreachable!() };
        hello.client_version = version.to_owned();
        let shared =
            |request: &mut command::Subscribe| request.subscription_type = SubscriptionType::Shared.into();
        let mut client = Client::open(server.address());
        assert!(matches!(client.request(&Command::Connect(hello)), Command::Connected(_)));
        client.succeed(&subscribe_with(shared));
        // The dispatcher notifies its consumers in the order in which they joined.
        let mut witness = consumer_with(&server, shared);
        assert_eq!(http(&server, "POST", &format!("{TOPIC_PATH}/terminate"), "").0, 200);
        assert!(matches!(witness.response(), Command::ReachedEndOfTopic(_)));
        assert_eq!(client.last_message_id().entry, -1);
    }
}

#[test]
fn a_cpp_consumer_is_closed_after_a_temporary_refusal_so_that_it_retries() {
    let brokers = Brokers::start(2);
    let topic = brokers.topic_on(0, "topic");
    let _owned = brokers.producer(&topic);

    for (version, is_closed) in [("Pulsar-CPP-v4.2.0", true), ("Pulsar-Go-v0.20.0", false)] {
        let Command::Connect(mut hello) = connect() else { unreachable!() };
        hello.client_version = version.to_owned();
        let mut misled = Client::open(brokers.server(1).address());
        assert!(matches!(misled.request(&Command::Connect(hello)), Command::Connected(_)));

        assert!(matches!(misled.request(&subscribe(&topic, "s", ID)), Command::Error(_)));
        if is_closed {
            assert!(matches!(misled.response(), Command::CloseConsumer(closed) if closed.consumer_id == ID));
        }
        misled.assert_open();
    }
}

#[test]
fn a_consumer_at_its_unacked_limit_receives_again_after_its_backlog_is_cleared() {
    let subscription = format!("{TOPIC_PATH}/subscription/s");
    for route in [
        format!("{subscription}/skip_all"),
        format!("{subscription}/skip/10"),
        format!("{subscription}/expireMessages/1"),
        "namespaces/public/default/clearBacklog".to_owned(),
    ] {
        let server =
            Server::builder().set("maxUnackedMessagesPerConsumer", "10").unwrap().in_memory().unwrap();
        let mut consumer =
            consumer_with(&server, |request| request.subscription_type = SubscriptionType::Shared.into());
        consumer.flow(1_000);
        for numbers in [0..10, 10..20] {
            publish(&server, numbers.clone());
            numbers.for_each(|number| assert_eq!(consumer.message().1, number));
            change(&server, "POST", &route, "");
        }
    }
}

#[test]
fn large_ack_sets_are_refused_at_their_limit_and_no_message_is_lost() {
    let server = server();
    let (mut consumer, ids) = (Client::consumer(&server, "topic", "s"), publish(&server, 0..20));
    let with_words = |index: usize, words| {
        let mut id = ids[index].clone();
        id.ack_set = vec![u64::MAX; words];
        id
    };
    for index in 0..16 {
        assert_eq!(acknowledge(&mut consumer, &[with_words(index, 8_192)]), None);
    }
    let error = acknowledge(&mut consumer, &[with_words(16, 8_192), ids[17].clone()]).unwrap();
    assert!(error.contains("limit of 1048576 bytes of ack sets"), "{error}");
    // A small ack set, and an update of a stored one, are still accepted.
    assert_eq!(acknowledge(&mut consumer, &[with_words(18, 16), with_words(1, 8_000)]), None);
    assert_eq!(acknowledge(&mut consumer, &ids[..1]), None);
    assert_eq!(acknowledge(&mut consumer, &[with_words(16, 8_192)]), None);
    consumer.flow(100);
    (1..17).chain(18..20).for_each(|number| assert_eq!(consumer.message().1, number));
}

#[test]
fn a_consumer_whose_unsubscribe_fails_is_made_to_reconnect() {
    let brokers = Brokers::start(1);
    let (mut consumer, mut producer) = (brokers.consumer("topic", "s"), brokers.producer("topic"));
    brokers.link(0).set_etcd_reachable(false);
    let response =
        consumer.request(&Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID })));
    assert!(matches!(response, Command::CloseConsumer(_)), "{response:?}");
    assert!(matches!(consumer.response(), Command::Error(_)));
    brokers.link(0).set_etcd_reachable(true);
    consumer.succeed(&subscribe("topic", "s", ID));
    consumer.flow(1);
    producer.publish(0, b"new");
    assert_eq!(consumer.message().2, b"new");
}

#[test]
fn a_redelivery_goes_to_an_idle_consumer_before_the_one_that_requested_it() {
    let server = server();
    let ids = publish(&server, 0..10);
    let shared = || consumer_with(&server, |request| request.set_subscription_type(SubscriptionType::Shared));
    let receive_all = |client: &mut Client| (0..10).for_each(|number| assert_eq!(client.message().1, number));

    let mut holder = shared();
    holder.flow(100);
    receive_all(&mut holder);
    let mut idle = shared();
    idle.flow(100);
    folio_test_support::wait_until("the dispatcher has the permits", || {
        let request = Command::ConsumerStats(message!(command::ConsumerStats { consumer_id: ID }));
        matches!(idle.request(&request), Command::ConsumerStatsResponse(stats) if stats.permits() == 100)
    });

    for message_ids in [Vec::new(), ids] {
        let request = message!(command::Redeliver { consumer_id: ID, message_ids });
        holder.write(&frame(&Command::Redeliver(request), &[]));
        receive_all(&mut idle);
        std::mem::swap(&mut holder, &mut idle);
    }
}

#[test]
fn a_negative_time_is_before_all_messages() {
    let server = server();
    let ids = publish(&server, 0..10);

    for (time_ms, is_durable) in [(-60, false), (-1, true), (i64::MIN, true)] {
        let request = subscribe_with(|request| {
            request.subscription = time_ms.to_string();
            request.durable = Some(is_durable);
            request.initial_position = None;
        });
        let mut client = Client::connect(server.address());
        client.succeed(&request);

        let seek =
            message!(command::Seek { consumer_id: ID, publish_time_ms: Some(time_ms.cast_unsigned()) });
        assert!(matches!(client.request(&Command::Seek(seek)), Command::CloseConsumer(_)));
        assert!(matches!(client.response(), Command::Success(_)));
        client.succeed(&request);
        client.flow(1);
        assert_eq!(client.message().0.message_id, ids[0]);

        let id_at = |time_ms: i64| http(&server, "GET", &format!("{TOPIC_PATH}/messageid/{time_ms}"), "");
        assert_eq!(id_at(time_ms), (200, id_at(0).1));
    }
}
