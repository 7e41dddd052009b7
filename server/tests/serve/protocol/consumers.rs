//! The fields of the commands that create and drive a consumer.

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, MessageId, SubscriptionType};
use folio_wire::{Entry, Metadata, message};
use serde_json::json;

use super::{
    TOPIC, attach, attempt, error, get, post, property, publish, receive, resubscribe, subscribe_with,
};
use crate::client::{Client, ID, assert_not_allowed, send_entry, server};
use crate::compaction::put;

fn shared() -> Command {
    subscribe_with(|request| request.set_subscription_type(SubscriptionType::Shared))
}

fn key_shared(policy: command::KeySharedPolicy) -> Command {
    subscribe_with(|request| {
        request.set_subscription_type(SubscriptionType::KeyShared);
        request.key_shared = Some(policy);
    })
}

/// Creates a consumer, and waits until the dispatcher has its permits.
fn ready_consumer(server: &Server, request: &Command) -> Client {
    let mut consumer = attach(server, request);
    consumer.flow(100);

    let request = Command::ConsumerStats(message!(command::ConsumerStats { consumer_id: ID }));
    wait_until("the consumer has permits", || match consumer.request(&request) {
        Command::ConsumerStatsResponse(stats) if stats.error.is_none() => stats.permits() > 0,
        other => panic!("{other:?}"),
    });
    consumer
}

fn acknowledge(consumer: &mut Client, id: &MessageId, is_cumulative: bool) {
    let message_ids = vec![id.clone()];
    let ack = message!(command::Ack { consumer_id: ID, is_cumulative, message_ids, request_id: Some(1) });
    assert!(matches!(consumer.request(&Command::Ack(ack)), Command::AckResponse(_)));
}

#[test]
fn a_consumer_appears_as_it_describes_itself() {
    let server = server();
    let request = subscribe_with(|request| {
        request.set_subscription_type(SubscriptionType::Shared);
        request.consumer_name = Some("billing".to_owned());
        request.metadata = property("team", "shop");
        request.subscription_properties = property("owner", "finance");
    });
    let _consumer = attach(&server, &request);

    let subscription = &get(&server, "stats")["subscriptions"]["s"];
    assert_eq!(subscription["type"], "Shared");
    assert_eq!(subscription["consumers"][0]["consumerName"], "billing");
    assert_eq!(subscription["consumers"][0]["metadata"], json!({ "team": "shop" }));
    assert_eq!(get(&server, "subscription/s/properties"), json!({ "owner": "finance" }));
}

#[test]
fn a_subscription_starts_and_seeks_where_it_asks_to() {
    let server = server();
    let ids = publish(&server, 4);
    assert_eq!(receive(&mut attach(&server, &subscribe_with(|_| ())), 2), [0, 1]);

    let request = subscribe_with(|request| {
        request.subscription = "reader".to_owned();
        request.durable = Some(false);
        request.start_message_id = Some(ids[2].clone());
    });
    let mut reader = attach(&server, &request);
    assert_eq!(receive(&mut reader, 1), [2]);
    assert_eq!(reader.last_message_id(), ids[3]);

    let seek = Command::Seek(message!(command::Seek { consumer_id: ID, message_id: Some(ids[1].clone()) }));
    assert!(matches!(reader.request(&seek), Command::CloseConsumer(_)));
    assert!(matches!(reader.response(), Command::Success(_)));
    reader.succeed(&request);
    assert_eq!(receive(&mut reader, 1), [1]);
}

#[test]
fn the_consumer_with_the_lowest_priority_level_is_served_first() {
    let server = server();
    let [_backup, mut preferred] = [2, 1].map(|level| {
        let request = subscribe_with(|request| {
            request.set_subscription_type(SubscriptionType::Shared);
            request.priority_level = Some(level);
        });
        ready_consumer(&server, &request)
    });

    publish(&server, 3);
    assert_eq!(receive(&mut preferred, 3), [0, 1, 2]);
}

#[test]
fn a_sticky_consumer_receives_the_keys_in_its_ranges() {
    let server = server();
    let hash_ranges = vec![message!(command::HashRange { start: 32_768, end: 65_535 })];
    let policy = message!(command::KeySharedPolicy { is_sticky: true, hash_ranges });
    let mut consumer = attach(&server, &key_shared(policy));

    put(&mut Client::producer(&server, TOPIC), "5=low 0=high");
    assert_eq!(consumer.texts(1), "high");
}

#[test]
fn out_of_order_delivery_does_not_wait_for_the_previous_owner_of_a_key() {
    let server = server();
    let request = key_shared(message!(command::KeySharedPolicy { allow_out_of_order: Some(true) }));
    let mut producer = Client::producer(&server, TOPIC);
    let mut put_all = |value| (0..40).for_each(|key| put(&mut producer, &format!("{key}={value}")));

    let mut first = attach(&server, &request);
    put_all("old");
    receive(&mut first, 40);

    let mut second = ready_consumer(&server, &request);
    put_all("new");
    assert_eq!(second.texts(1), "new");
}

#[test]
fn dispatch_by_entry_buckets_is_refused() {
    let request = key_shared(message!(command::KeySharedPolicy { entry_bucket_dispatch: Some(true) }));
    assert_not_allowed(&attempt(&server(), &request).1, "entry buckets");
}

#[test]
fn messages_carry_the_epoch_of_the_last_request() {
    let server = server();
    publish(&server, 1);
    let mut consumer = attach(&server, &subscribe_with(|request| request.consumer_epoch = Some(3)));
    consumer.flow(2);
    assert_eq!(consumer.message().0.consumer_epoch, Some(3));

    let request = message!(command::Redeliver { consumer_id: ID, consumer_epoch: Some(4) });
    post(&mut consumer, &Command::Redeliver(request));
    assert_eq!(consumer.message().0.consumer_epoch, Some(4));
}

#[test]
fn only_the_named_messages_are_redelivered() {
    let server = server();
    let ids = publish(&server, 3);
    let mut consumer = attach(&server, &shared());
    receive(&mut consumer, 3);

    let request = message!(command::Redeliver { consumer_id: ID, message_ids: ids[2..].to_vec() });
    post(&mut consumer, &Command::Redeliver(request));
    assert_eq!(receive(&mut consumer, 1), [2]);
}

#[test]
fn an_acknowledgement_covers_an_entry_a_prefix_or_part_of_a_batch() {
    let server = server();
    let ids = publish(&server, 4);
    let mut metadata = Metadata::new("producer", 4, 1);
    metadata.messages_in_batch = Some(2);
    let mut producer = Client::producer(&server, TOPIC);
    producer.write(&send_entry(4, &Entry::new(metadata, b"batch").encode().unwrap()));
    let mut batch = producer.receipt(4);

    let mut consumer = Client::consumer(&server, TOPIC, "s");
    receive(&mut consumer, 5);
    acknowledge(&mut consumer, &ids[1], true);
    acknowledge(&mut consumer, &ids[3], false);
    batch.ack_set = vec![0b10];
    acknowledge(&mut consumer, &batch, false);

    resubscribe(&mut consumer, &subscribe_with(|_| ()));
    assert_eq!(receive(&mut consumer, 1), [2]);
    consumer.flow(1);
    assert_eq!(consumer.message().0.ack_set, [0b10]);
}

#[test]
fn a_subscription_with_other_consumers_is_deleted_only_by_force() {
    let server = server();
    let mut consumer = attach(&server, &shared());
    let mut other = attach(&server, &shared());
    let unsubscribe = |force| Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID, force }));
    assert_eq!(error(&consumer.request(&unsubscribe(None))), Some(ErrorCode::Metadata));

    consumer.succeed(&unsubscribe(Some(true)));
    assert!(matches!(other.response(), Command::CloseConsumer(_)));
    assert_eq!(get(&server, "subscriptions"), json!([]));
}

#[test]
fn the_statistics_of_a_consumer_say_whether_it_is_blocked() {
    let server = Server::builder().set("maxUnackedMessagesPerConsumer", "2").unwrap().in_memory().unwrap();
    publish(&server, 2);
    let mut consumer = attach(&server, &shared());

    for expected in [false, true] {
        receive(&mut consumer, 1);
        let response =
            consumer.request(&Command::ConsumerStats(message!(command::ConsumerStats { consumer_id: ID })));
        assert!(
            matches!(response, Command::ConsumerStatsResponse(stats) if stats.is_blocked == Some(expected))
        );
    }
}
