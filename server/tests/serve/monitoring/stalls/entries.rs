//! Subscriptions whose entries wait for a time, a rate or a transaction.

use folio_wire::protocol::command::SubscriptionType::{Exclusive, Shared};
use folio_wire::{Entry, Metadata};
use serde_json::json;

use super::{SUBSCRIPTION, TOPIC, assert_advancing, assert_reasons, concurrently, consumer, position};
use crate::client::{Client, change, send_entry, server};
use crate::monitoring::{publish, receive};

#[test]
fn reasons_appear_and_end_with_their_cause() {
    concurrently!(delayed, open_transaction, pending_acks);
}

fn delayed() {
    let server = server();
    let (mut worker, mut producer) = (consumer(&server, Shared, "worker"), Client::producer(&server, "t"));
    for (sequence_id, due_ms) in [(0, i64::MAX), (1, 4_102_444_800_000)] {
        let mut metadata = Metadata::new("producer", sequence_id, 1);
        metadata.deliver_at_ms = Some(due_ms);
        producer.write(&send_entry(sequence_id, &Entry::new(metadata, b"later").encode().unwrap()));
        producer.receipt(sequence_id);
    }
    worker.flow(10);
    let text = "2 entries are delayed, and the next is due at 2100-01-01T00:00:00Z.";
    assert_reasons(&server, SUBSCRIPTION, &[("delayed", text)]);
    change(&server, "POST", &format!("{TOPIC}/delayedDelivery"), r#"{"active": false, "tickTime": 1000}"#);
    (0..2).for_each(|_| drop(worker.message()));
    assert_advancing(&server);
}

fn open_transaction() {
    let server = server();
    let (mut worker, mut producer) = (consumer(&server, Exclusive, "worker"), Client::producer(&server, "t"));
    let id = producer.begin();
    let first = producer.publish_in(id, "withheld");
    worker.flow(10);
    let text =
        format!("Transaction (0,{id}) is open, and holds back all messages from {} on", position(&first));
    assert_reasons(&server, SUBSCRIPTION, &[("openTransaction", &text)]);

    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    let mut worker = consumer(&server, Shared, "worker");
    worker.flow(10);
    assert_reasons(&server, SUBSCRIPTION, &[("openTransaction", &text)]);
    Client::connect(server.address()).end(id, true).unwrap();
    worker.message();
    assert_advancing(&server);
}

fn pending_acks() {
    let server = server();
    let (mut worker, (mut producer, ids)) = (consumer(&server, Shared, "worker"), publish(&server, "t", 1));
    receive(&mut worker, 1);
    let id = producer.begin();
    worker.hold(id, &ids[0]).unwrap();
    assert_reasons(&server, SUBSCRIPTION, &[("pendingAcks", &format!("Transaction (0,{id}) is open"))]);
    producer.end(id, true).unwrap();
    assert_reasons(&server, SUBSCRIPTION, &[]);
}

#[test]
fn a_dispatch_rate_is_reported_although_delivery_advances() {
    for (policy, kind) in [("dispatchRate", Exclusive), ("subscriptionDispatchRate", Shared)] {
        let (server, path) = (server(), format!("namespaces/public/default/{policy}"));
        let rate = json!({
            "dispatchThrottlingRateInMsg": 5, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1,
        });
        change(&server, "POST", &path, &rate.to_string());
        let (mut worker, _published) = (consumer(&server, kind, "worker"), publish(&server, "t", 300));
        worker.flow(299);
        (0..6).for_each(|_| drop(worker.message()));
        let text = format!("limited to 5 messages per second by the policy {policy}");
        assert_reasons(&server, SUBSCRIPTION, &[("dispatchRate", &text)]);
        change(&server, "DELETE", &path, "");
        (6..299).for_each(|_| drop(worker.message()));
        assert_advancing(&server);
    }
}
