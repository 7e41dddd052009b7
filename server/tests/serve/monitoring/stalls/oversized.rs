//! Subscriptions whose entries exceed `maxMessageSize`.

use folio::Server;
use folio_wire::protocol::command::SubscriptionType::{self, Exclusive, Failover, KeyShared, Shared};
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};
use serde_json::json;

use super::{SUBSCRIPTION, TOPIC, assert_advancing, assert_reasons, consumer, position};
use crate::client::{Client, ENCRYPTION_KEY, ID, change, entry, frame, send_entry, with_metadata_fields};
use crate::compaction::compacted;
use crate::monitoring::{acknowledge, get, leave, subscription};

const JAVA: &str = "Pulsar-Java-v5.0.1";
const CPP: &str = "Pulsar-CPP-v4.0.0";
const GO: &str = "Pulsar Go v0.18.0";

const MAX_BYTES: usize = 1_000;

/// Stores `large` between two small messages, and restarts the server with a lower limit.
fn lower_limit(store: &tempfile::TempDir, large: &[u8]) -> (Server, [command::MessageId; 3]) {
    let server = Server::builder().open(store.path()).unwrap();
    let mut producer = Client::producer(&server, "t");
    let ids = [&entry(0, b"before"), large, &entry(0, b"after")].map(|entry| {
        producer.write(&send_entry(0, entry));
        producer.receipt(0)
    });
    drop(producer);
    server.shutdown().unwrap();

    let builder = Server::builder().set("maxMessageSize", &MAX_BYTES.to_string()).unwrap();
    let builder = builder.set("topicCompactionRetainNullKey", "true").unwrap();
    (builder.set("keepAliveIntervalSeconds", "1").unwrap().open(store.path()).unwrap(), ids)
}

fn entry_with(payload_bytes: usize, change: impl FnOnce(&mut Metadata<'static>)) -> Vec<u8> {
    let mut metadata = Metadata::new("producer", 0, 1);
    change(&mut metadata);
    Entry::new(metadata, &vec![7; payload_bytes]).encode().unwrap()
}

fn join(client: &mut Client, kind: SubscriptionType) {
    client.succeed(&Command::Subscribe(subscription("t", "s", kind, "worker")));
    client.flow(10);
}

/// Returns the reasons of the subscription `name`, as text.
fn reasons(server: &Server, name: &str) -> String {
    get(server, &format!("{TOPIC}/stats"))["subscriptions"][name]["stallReasons"].to_string()
}

#[test]
fn an_entry_is_withheld_only_from_the_clients_that_would_discard_or_refuse_it() {
    let chunk = |metadata: &mut Metadata<'static>| {
        metadata.chunk_uuid = Some("uuid");
        metadata.chunks = Some(2);
        metadata.chunk_id = Some(0);
    };
    let encrypted = with_metadata_fields(&entry_with(MAX_BYTES + 16, |_| ()), ENCRYPTION_KEY);

    for (large, refusing) in [
        (entry_with(MAX_BYTES, |metadata| metadata.compression = 1), &[][..]),
        (encrypted, &[]),
        (entry_with(MAX_BYTES + 1, chunk), &[]),
        (entry_with(MAX_BYTES + 1, |_| ()), &[JAVA]),
        (entry_with(MAX_BYTES + 1, |metadata| metadata.compression = 1), &[JAVA, CPP]),
        (entry_with(20_000, chunk), &[JAVA, GO]),
    ] {
        let store = tempfile::tempdir().unwrap();
        let (server, ids) = lower_limit(&store, &large);

        for version in [JAVA, CPP, GO] {
            let mut client = Client::with_version(&server, version);
            let name = version.replace(' ', "-");
            client.succeed(&Command::Subscribe(subscription("t", &name, Exclusive, "worker")));
            client.flow(10);
            assert_eq!(client.message().2, b"before");

            if refusing.contains(&version) {
                let text = format!("Message {} has", position(&ids[1]));
                assert_reasons(
                    &server,
                    &format!("/subscriptions/{name}/stallReasons"),
                    &[("messageTooLarge", &text)],
                );
                client.assert_open();
            } else {
                assert_eq!(client.message().0.message_id.entry, ids[1].entry);
                assert_eq!(client.message().2, b"after");
                assert!(!reasons(&server, &name).contains("messageTooLarge"));
            }
        }
    }
}

#[test]
fn a_consumer_resumes_after_its_withheld_entry_is_skipped() {
    for kind in [Exclusive, KeyShared] {
        let store = tempfile::tempdir().unwrap();
        let (server, ids) = lower_limit(&store, &entry_with(MAX_BYTES + 1, |_| ()));
        let mut client = Client::with_version(&server, JAVA);
        client.succeed(&Command::Subscribe(subscription("t", "s", kind, "worker")));
        client.flow(3);
        assert_eq!(client.message().2, b"before");
        assert_reasons(&server, SUBSCRIPTION, &[("messageTooLarge", "")]);

        // The earlier messages can still be redelivered, although the withheld ones have taken the permits.
        for count in 1..3 {
            client.write(&frame(&Command::Redeliver(message!(command::Redeliver { consumer_id: ID })), &[]));
            let (command, _, payload) = client.message();
            assert_eq!(payload, b"before");
            assert!(kind == Exclusive || command.redelivery_count == Some(count));
            client.flow(1);
        }
        acknowledge(&mut client, &ids[..1]);

        change(&server, "POST", &format!("{TOPIC}/subscription/s/skip/1"), "");
        assert!(matches!(client.response_after_pings(), Command::CloseConsumer(_)));
        join(&mut client, kind);
        assert_eq!(client.message().2, b"after");
        assert!(!reasons(&server, "s").contains("messageTooLarge"));
    }
}

#[test]
fn an_entry_stays_withheld_after_an_unload_until_a_seek_or_an_expiry_passes_it() {
    for route in ["resetcursor", "expireMessages"] {
        let store = tempfile::tempdir().unwrap();
        let (server, ids) = lower_limit(&store, &entry_with(MAX_BYTES + 1, |_| ()));
        let mut client = Client::with_version(&server, JAVA);
        join(&mut client, Exclusive);
        assert_eq!(client.message().2, b"before");

        change(&server, "PUT", &format!("{TOPIC}/unload"), "");
        assert!(matches!(client.response_after_pings(), Command::CloseConsumer(_)));
        join(&mut client, Exclusive);
        assert_eq!(client.message().2, b"before");
        assert_reasons(&server, SUBSCRIPTION, &[("messageTooLarge", "")]);

        // A seek starts at its ID, and an expiry ends with it.
        let id = if route == "resetcursor" { &ids[2] } else { &ids[1] };
        let body = json!({ "ledgerId": id.ledger, "entryId": id.entry }).to_string();
        change(&server, "POST", &format!("{TOPIC}/subscription/s/{route}"), &body);
        assert!(matches!(client.response_after_pings(), Command::CloseConsumer(_)));
        join(&mut client, Exclusive);
        assert_eq!(client.message().2, b"after", "{route}");
        assert!(!reasons(&server, "s").contains("messageTooLarge"));
    }
}

#[test]
fn a_standby_receives_what_was_withheld_from_the_active_consumer() {
    let store = tempfile::tempdir().unwrap();
    let (server, ids) = lower_limit(&store, &entry_with(MAX_BYTES + 1, |_| ()));
    let next_entry = |client: &mut Client| loop {
        if let (Command::Message(message), _) = client.read().unwrap() {
            return message.message_id.entry;
        }
    };

    let mut active = Client::with_version(&server, JAVA);
    join(&mut active, Failover);
    assert_eq!(next_entry(&mut active), ids[0].entry);
    assert_reasons(&server, SUBSCRIPTION, &[("messageTooLarge", "")]);

    let mut standby = Client::with_version(&server, CPP);
    join(&mut standby, Failover);
    drop(active);
    for id in &ids {
        assert_eq!(next_entry(&mut standby), id.entry);
    }
}

#[test]
fn a_shared_consumer_receives_the_messages_after_its_withheld_entry() {
    let store = tempfile::tempdir().unwrap();
    let (server, ids) = lower_limit(&store, &entry_with(MAX_BYTES + 1, |_| ()));
    let mut client = Client::with_version(&server, JAVA);
    client.succeed(&Command::Subscribe(subscription("t", "s", Shared, "worker")));

    assert_eq!(client.texts(2), "before after");
    let text = format!("Message {} has", position(&ids[1]));
    assert!(reasons(&server, "s").contains(&text));

    acknowledge(&mut client, &[ids[0].clone(), ids[2].clone()]);
    leave(client);
    assert_eq!(consumer(&server, Shared, "other").texts(1).len(), MAX_BYTES + 1);
}

#[test]
fn a_withheld_value_is_reported_although_only_the_snapshot_has_it() {
    let store = tempfile::tempdir().unwrap();
    let (server, _) = lower_limit(&store, &entry_with(MAX_BYTES + 1, |_| ()));
    change(&server, "PUT", &format!("{TOPIC}/compaction"), "");
    folio_test_support::wait_until("the topic is compacted", || {
        get(&server, &format!("{TOPIC}/compaction"))["status"] == "SUCCESS"
    });
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    change(&server, "DELETE", &format!("{TOPIC}/truncate"), "");

    let mut reader = Client::with_version(&server, JAVA);
    reader.succeed(&compacted("t", |_| ()));
    reader.flow(10);
    assert_eq!(reader.message().2, b"before");
    assert_reasons(&server, "/subscriptions/table/stallReasons", &[("messageTooLarge", "")]);
}

#[test]
fn a_message_above_a_lowered_limit_is_reported_from_a_disconnect_until_it_is_acknowledged() {
    let store = tempfile::tempdir().unwrap();
    let payload = vec![7; 20_000];
    let server = Server::builder().open(store.path()).unwrap();
    leave(consumer(&server, Shared, "worker"));
    let mut producer = Client::producer(&server, "t");
    let small = producer.publish(0, b"small");
    let large = [1, 2].map(|sequence_id| producer.publish(sequence_id, &payload));
    drop(producer);
    server.shutdown().unwrap();

    let server = Server::builder().set("maxMessageSize", "1000").unwrap().open(store.path()).unwrap();
    let connect_and_receive = |count| {
        let mut worker = consumer(&server, Shared, "worker");
        worker.flow(10);
        (0..count).for_each(|_| drop(worker.message()));
        worker
    };
    let overhead = entry(1, &payload).len() - payload.len();
    let texts = large.each_ref().map(|id| format!("Message {} has 20,{overhead:03} bytes", position(id)));

    // A client that accepts the message stays connected.
    let worker = connect_and_receive(3);
    assert_advancing(&server);
    drop(worker);
    assert_reasons(&server, SUBSCRIPTION, &[("messageTooLarge", &texts[0]), ("noConsumer", "")]);

    // The reason ends although an earlier message is still unacknowledged.
    let mut worker = connect_and_receive(3);
    acknowledge(&mut worker, &large[..1]);
    assert_advancing(&server);
    acknowledge(&mut worker, &[small]);
    leave(worker);

    drop(connect_and_receive(1));
    assert_reasons(&server, SUBSCRIPTION, &[("messageTooLarge", &texts[1]), ("noConsumer", "")]);
    change(&server, "POST", &format!("{TOPIC}/subscription/s/skip/1"), "");
    assert_advancing(&server);
}
