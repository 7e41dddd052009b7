//! Subscriptions that wait for their consumers.

use std::time::{Duration, Instant};

use folio::Server;
use folio_wire::protocol::command::SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
use serde_json::json;

use super::{SUBSCRIPTION, TOPIC, assert_advancing, assert_reasons, concurrently, consumer, position};
use crate::client::{Client, change, send, server};
use crate::monitoring::{acknowledge, assert_has, join, leave, publish, receive, stats, subscription};

#[test]
fn reasons_appear_and_end_with_their_cause() {
    concurrently!(
        no_permits,
        no_permits_after_a_seek_and_an_unload,
        no_permits_of_a_reader_with_a_long_name,
        consumer_unacked_limit,
        subscription_unacked_limit,
        broker_unacked_limit,
        unacknowledged,
        one_of_two_consumers_stuck,
        receiving_without_acknowledging,
        connection_not_read,
        failover_delay,
        slow_consumers_that_acknowledge_have_none,
    );
}

fn no_permits() {
    let server = server();
    let (mut worker, _other) = (consumer(&server, Shared, "worker"), consumer(&server, Shared, "other"));
    let mut producer = Client::producer(&server, "t");
    producer.write(&(0..1_565).flat_map(|sequence_id| send(sequence_id, b"message")).collect::<Vec<_>>());
    (0..1_565).for_each(|sequence_id| drop(producer.receipt(sequence_id)));
    receive(&mut worker, 50);
    let text = "Consumer \"worker\" has no permits and 50 unacknowledged messages, and the backlog is 1,565 entries.";
    assert_reasons(&server, SUBSCRIPTION, &[("noPermits", text)]);
    assert_reasons(&server, SUBSCRIPTION, &[("noPermits", "The same applies to 1 other consumer.")]);
    receive(&mut worker, 1);
    assert_advancing(&server);
}

fn no_permits_after_a_seek_and_an_unload() {
    let server = server();
    let mut worker = consumer(&server, Exclusive, "first");
    let (_producer, ids) = publish(&server, "t", 9);
    receive(&mut worker, 4);
    acknowledge(&mut worker, &[ids[0].clone(), ids[7].clone(), ids[8].clone()]);
    let text = "\"first\" has no permits and 3 unacknowledged entries, and the backlog is 6 entries.";
    assert_reasons(&server, SUBSCRIPTION, &[("noPermits", text)]);

    change(&server, "POST", &format!("{TOPIC}/subscription/s/resetcursor/0"), "");
    assert_reasons(&server, SUBSCRIPTION, &[("noConsumer", "9 entries")]);
    let mut worker = consumer(&server, Exclusive, "second");
    receive(&mut worker, 1);
    assert_advancing(&server);

    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    assert_reasons(&server, SUBSCRIPTION, &[("noConsumer", "9 entries")]);
    let _worker = consumer(&server, Shared, "third");
    assert_reasons(&server, SUBSCRIPTION, &[("noPermits", "\"third\" has no permits and 0 unacknowledged")]);
    change(&server, "POST", &format!("{TOPIC}/subscription/s/skip_all"), "");
    assert_advancing(&server);
}

fn no_permits_of_a_reader_with_a_long_name() {
    let server = server();
    let mut request = subscription("t", "s", Exclusive, &format!("<b>\n{}", "é".repeat(200)));
    request.durable = Some(false);
    let (mut reader, _published) = (join(&server, request), publish(&server, "t", 2));
    let text = format!("Consumer \"<b>\u{fffd}{}…\" has no permits", "é".repeat(60));
    assert_reasons(&server, SUBSCRIPTION, &[("noPermits", &text)]);
    receive(&mut reader, 2);
    assert_advancing(&server);
}

/// Delivers 4 of 6 messages under a limit of 4, and acknowledges them once the limit is reported.
fn check_limit(server: &Server, reason: (&str, &str), (by_subscription, by_consumer): (bool, bool)) {
    let assert_blocked = |by_subscription: bool, by_consumer: bool| {
        let consumers = json!([{ "blockedConsumerOnUnackedMsgs": by_consumer }]);
        let expected = json!({ "blockedSubscriptionOnUnackedMsgs": by_subscription, "consumers": consumers });
        assert_has(&stats(server, "t")["subscriptions"]["s"], &expected);
    };
    let mut worker = consumer(server, Shared, "worker");
    let (_producer, ids) = publish(server, "t", 6);
    worker.flow(100);
    (0..4).for_each(|_| drop(worker.message()));
    assert_reasons(server, SUBSCRIPTION, &[reason]);
    assert_blocked(by_subscription, by_consumer);
    acknowledge(&mut worker, &ids[..4]);
    (0..2).for_each(|_| drop(worker.message()));
    assert_advancing(server);
    assert_blocked(false, false);
}

/// Starts a server that checks its limits after each entry.
fn limited(setting: &str) -> Server {
    Server::builder()
        .set("dispatcherMaxReadBatchSize", "1")
        .unwrap()
        .set(setting, "4")
        .unwrap()
        .in_memory()
        .unwrap()
}

fn consumer_unacked_limit() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/maxUnackedMessagesPerConsumer", "4");
    let text = "\"worker\" has 4 unacknowledged messages, and reached the limit of 4 in the policy \
                maxUnackedMessagesPerConsumer. Delivery to it resumes at 2 or fewer.";
    check_limit(&server, ("consumerUnackedLimit", text), (false, true));
}

fn subscription_unacked_limit() {
    let text = "has 4 unacknowledged messages, and reached the limit of 4 in the policy \
                maxUnackedMessagesPerSubscription";
    check_limit(
        &limited("maxUnackedMessagesPerSubscription"),
        ("subscriptionUnackedLimit", text),
        (true, false),
    );
}

fn broker_unacked_limit() {
    let text =
        "limit of 4 in the setting maxUnackedMessagesPerBroker, and this subscription has 4 unacknowledged";
    check_limit(&limited("maxUnackedMessagesPerBroker"), ("brokerUnackedLimit", text), (true, false));
}

fn unacknowledged() {
    let servers = [(Exclusive, "entries"), (KeyShared, "messages")].map(|(kind, unit)| {
        let server = server();
        let (mut worker, (_, ids)) = (consumer(&server, kind, "worker"), publish(&server, "t", 3));
        receive(&mut worker, 3);
        acknowledge(&mut worker, &ids[..1]);
        assert_advancing(&server);
        (server, worker, ids, unit)
    });
    for (server, mut worker, ids, unit) in servers {
        for text in
            [format!("\"worker\" has 2 unacknowledged {unit}"), format!("at message {}.", position(&ids[1]))]
        {
            assert_reasons(&server, SUBSCRIPTION, &[("unacknowledged", &text)]);
        }
        acknowledge(&mut worker, &ids[1..]);
        assert_advancing(&server);
    }
}

fn one_of_two_consumers_stuck() {
    const TEXT: &str = "\"stuck\" has 2 unacknowledged messages";
    let server = server();
    let (mut stuck, (mut producer, ids)) = (consumer(&server, Shared, "stuck"), publish(&server, "t", 2));
    receive(&mut stuck, 2);
    let mut worker = consumer(&server, Shared, "worker");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| assert_reasons(&server, SUBSCRIPTION, &[("unacknowledged", TEXT)]));
        for sequence_id in (2..).take_while(|_| !waiting.is_finished()) {
            worker.flow(1);
            let id = producer.publish(sequence_id, b"message");
            worker.message();
            acknowledge(&mut worker, &[id]);
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    acknowledge(&mut stuck, &ids);
    assert_advancing(&server);
}

fn receiving_without_acknowledging() {
    let server = server();
    let (mut worker, mut producer) = (consumer(&server, Exclusive, "worker"), Client::producer(&server, "t"));
    worker.flow(1_000);
    let mut ids = vec![producer.publish(0, b"message")];
    std::thread::scope(|scope| {
        let waiting =
            scope.spawn(|| assert_reasons(&server, SUBSCRIPTION, &[("unacknowledged", "\"worker\" has")]));
        while !waiting.is_finished() {
            ids.push(producer.publish(ids.len() as u64, b"message"));
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    (0..ids.len()).for_each(|_| drop(worker.message()));
    acknowledge(&mut worker, &ids[..1]);
    assert_advancing(&server);
}

fn connection_not_read() {
    let server = server();
    let (mut worker, mut producer) = (consumer(&server, Exclusive, "worker"), Client::producer(&server, "t"));
    // More than the socket buffers and the server's output hold.
    let payload = vec![0; 1 << 20];
    let ids: Vec<_> = (0..40).map(|sequence_id| producer.publish(sequence_id, &payload)).collect();
    worker.flow(100);
    assert_reasons(&server, SUBSCRIPTION, &[("consumerNotReading", "The connection of consumer \"worker\"")]);
    (0..40).for_each(|_| drop(worker.read()));
    acknowledge(&mut worker, &ids[..1]);
    assert_advancing(&server);
}

fn failover_delay() {
    let server =
        Server::builder().set("activeConsumerFailoverDelayTimeMillis", "4000").unwrap().in_memory().unwrap();
    let mut first = consumer(&server, Failover, "first");
    first.response();
    leave(first);
    let _published = publish(&server, "t", 1);
    let mut second = consumer(&server, Failover, "second");
    second.flow(1);
    assert_reasons(&server, SUBSCRIPTION, &[("failoverDelay", "delivery waits for 4s")]);
    second.response();
    second.message();
    assert_advancing(&server);
}

/// Like a client with a full receive queue, they have no permits for longer than it takes to report a stall.
fn slow_consumers_that_acknowledge_have_none() {
    let server = server();
    let mut workers = [("a", Exclusive), ("b", Shared), ("c", KeyShared)]
        .map(|(name, kind)| join(&server, subscription("t", name, kind, "worker")));
    let (_producer, ids) = publish(&server, "t", 100);
    for worker in &mut workers {
        receive(worker, 50);
    }
    for id in ids[..25].chunks(1) {
        let started = Instant::now();
        for worker in &mut workers {
            acknowledge(worker, id);
        }
        stats(&server, "t");
        std::thread::sleep(Duration::from_millis(100));
        let none = json!({ "stallReasons": [] });
        let expected =
            json!({ "publishStallReasons": [], "subscriptions": { "a": none, "b": none, "c": none } });
        let actual = stats(&server, "t");
        // On a machine that has paused the test, the consumers have really stalled.
        if started.elapsed() < Duration::from_secs(2) {
            assert_has(&actual, &expected);
        }
    }
}
