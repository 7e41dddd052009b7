//! Batches whose transaction label may be wrong, and Go's acknowledgements of whole batches.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folio::Server;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::{BatchMessage, Entry, Metadata, message};
use tempfile::TempDir;

use super::reports::publish_batch;
use super::send_in;
use crate::client::{Client, ID, change, entry, send, send_entry, server, subscribe};
use crate::cluster::Brokers;
use crate::security::{http_as, secured, token};

const TOPIC: &str = "orders";
const GO: &str = "Pulsar-Go-v0.20.0";
const JAVA_4: &str = "Pulsar-Java-v4.2.4";
const JAVA_5: &str = "Pulsar-Java-v5.0.1";
const WAYS_OUT: [&str; 3] = ["Turn batching off", "labels exactly", "`transactionTrustBatchLabels=true`"];

/// Returns the `SEND` frame of a batch of `size` messages.
fn batch(name: &str, label: Option<u64>, sequence_id: u64, size: u32) -> Vec<u8> {
    batch_at(SystemTime::now(), name, label, sequence_id, size)
}

fn batch_at(time: SystemTime, name: &str, label: Option<u64>, sequence_id: u64, size: u32) -> Vec<u8> {
    let time_ms = time.duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap();
    let mut metadata = Metadata::new(name, sequence_id, time_ms);
    metadata.messages_in_batch = Some(size);
    let mut payload = Vec::new();
    for _ in 0..size {
        BatchMessage::new(b"a").encode_into(&mut payload).unwrap();
    }

    let entry = Entry::new(metadata, &payload).encode().unwrap();
    match label {
        Some(id) => send_in(id, sequence_id, &entry),
        None => send_entry(sequence_id, &entry),
    }
}

/// Asserts that `text` has the `cause` and the ways out.
#[track_caller]
fn assert_explains(text: &str, cause: &str) {
    assert!(text.contains(cause) && WAYS_OUT.iter().all(|way| text.contains(way)), "{text}");
}

/// A connection with one producer.
struct Publisher {
    client: Client,
    request: command::Producer,
}

impl Publisher {
    fn new(server: &Server, version: &str, name: &str) -> Self {
        Self::on(server, version, TOPIC, name, 0)
    }

    fn on(server: &Server, version: &str, topic: &str, name: &str, epoch: u64) -> Self {
        let request = message!(command::Producer {
            topic: topic.to_owned(),
            producer_id: ID,
            producer_name: Some(name.to_owned()),
            epoch: Some(epoch),
            txn_enabled: Some(!version.starts_with("Pulsar-Go")),
        });
        let mut client = Client::with_version(server, version);
        let response = client.request(&Command::Producer(request.clone()));
        assert!(matches!(response, Command::ProducerSuccess(_)), "{response:?}");
        Self { client, request }
    }

    /// Begins a transaction, and announces the producer's topic.
    fn begin(&mut self) -> u64 {
        self.client.begin_on(&self.request.topic)
    }

    fn send(&mut self, label: Option<u64>, sequence_id: u64, size: u32) {
        self.client.write(&batch(self.request.producer_name(), label, sequence_id, size));
    }

    #[track_caller]
    fn publish(&mut self, label: Option<u64>, sequence_id: u64, size: u32) {
        self.send(label, sequence_id, size);
        self.client.receipt(sequence_id);
    }

    /// Reconnects the producer after the server has closed it, and returns the text with which it is fenced.
    #[track_caller]
    fn fenced(&mut self) -> String {
        self.refused_return(ErrorCode::ProducerFenced)
    }

    #[track_caller]
    fn refused_return(&mut self, code: ErrorCode) -> String {
        let closed = self.client.response();
        assert!(matches!(closed, Command::CloseProducer(_)), "{closed:?}");

        self.request.epoch = Some(self.request.epoch() + 1);
        match self.client.request(&Command::Producer(self.request.clone())) {
            Command::Error(error) if error.error() == code => error.message,
            other => panic!("{other:?}"),
        }
    }
}

impl Client {
    /// Sends `ADD_PARTITION_TO_TXN` with the topic's name, for which `command::AddToTransaction` has no field.
    fn announce(&mut self, id: u64, topic: &str) -> Result<u64, ErrorCode> {
        let mut request = vec![0x08, 0x01];
        prost::encoding::uint64::encode(2, &id, &mut request);
        prost::encoding::string::encode(4, &topic.to_owned(), &mut request);
        let mut command = vec![0x08, 52];
        prost::encoding::bytes::encode(52, &request, &mut command);

        let size = u32::try_from(command.len()).unwrap();
        self.write(&[&(size + 4).to_be_bytes()[..], &size.to_be_bytes(), &command].concat());
        self.transaction_response()
    }

    fn begin_on(&mut self, topic: &str) -> u64 {
        let id = self.begin();
        self.announce(id, topic).unwrap()
    }

    /// Returns the sequence IDs of the next `count` entries.
    fn sequence_ids(&mut self, count: usize) -> Vec<u64> {
        self.flow(100);
        (0..count).map(|_| self.message().1).collect()
    }
}

#[test]
fn a_plain_batch_of_go_with_the_previous_label_is_refused() {
    for has_ended in [false, true] {
        let server = server();
        let mut consumer = Client::consumer(&server, TOPIC, "billing");
        let mut go = Publisher::new(&server, GO, "go");
        let id = go.begin();
        go.publish(Some(id), 0, 1);
        if has_ended {
            go.client.end(id, false).unwrap();
        }

        go.send(Some(id), 1, 1);
        assert_explains(&go.fenced(), "previous batch");

        // Only the server can have aborted the open transaction.
        Client::producer(&server, TOPIC).publish(9, b"end");
        assert_eq!(consumer.sequence_ids(1), [9]);
    }
}

#[test]
fn an_unlabelled_batch_is_refused_while_its_client_has_a_transaction_on_the_topic() {
    let server = server();
    let mut consumer = Client::consumer(&server, TOPIC, "billing");

    let mut go = Publisher::new(&server, GO, "go");
    let id = go.begin();
    go.send(None, 0, 2);
    assert_explains(&go.fenced(), "no transaction label");
    assert_eq!(go.client.end(id, true), Err(ErrorCode::InvalidTransactionStatus));

    let mut java = Publisher::new(&server, JAVA_4, "java");
    let id = java.begin();
    java.send(None, 2, 2);
    assert_explains(&java.client.refused_send(2), "no transaction label");
    java.publish(None, 4, 1);
    java.client.end(id, false).unwrap();
    java.publish(None, 5, 2);

    assert_eq!(consumer.sequence_ids(2), [4, 5]);
}

#[test]
fn a_labelled_batch_of_several_messages_is_refused_unless_its_client_labels_exactly() {
    let server = server();
    let inexact = ["2.11.4", "3.6.0.0", "Pulsar.Client v3.6.0.0", "pulsar-client-dotnet-3.23.0.0", "unknown"]
        .map(str::to_owned);
    let java = |version| format!("Pulsar-Java-v{version}");
    let inexact_java = ["3.0.0", "3.3.9", "4.0.13", "4.1.3", "4.2.4-orders", "5.0.0-M1", "unknown"].map(java);
    let exact = ["4.0.14", "4.2.5", "5.0.0-M2", "5.0.0", "5.0.1-orders"].map(java);

    for version in inexact.iter().chain(&inexact_java).chain(&exact) {
        let mut publisher = Publisher::new(&server, version, version);
        let id = publisher.begin();
        publisher.send(Some(id), 0, 2);
        if exact.contains(version) {
            publisher.client.receipt(0);
            publisher.publish(None, 2, 2);
        } else {
            assert_explains(&publisher.client.refused_send(0), "labelled with a transaction");
        }

        // Some clients give one label to the batches of all keys.
        publisher.send(Some(id), 4, 1);
        if inexact.contains(version) {
            publisher.client.refused_send(4);
        } else {
            publisher.client.receipt(4);
        }
    }
}

#[test]
fn a_refused_batch_keeps_the_order_of_responses_and_uses_up_no_sequence_id() {
    let builder = Server::builder().set("brokerDeduplicationEnabled", "true").unwrap();
    let server = builder.in_memory().unwrap();
    let mut consumer = Client::consumer(&server, TOPIC, "billing");

    let mut java = Publisher::new(&server, JAVA_4, "java");
    let id = java.begin();
    java.client.write(&[send(0, b"before"), batch("java", Some(id), 1, 2)].concat());
    java.client.receipt(0);
    java.client.refused_send(1);
    java.client.end(id, false).unwrap();
    java.client.publish(1, b"again");

    // The later messages of Go fail with the refused batch, so none of them may be stored.
    let mut go = Publisher::new(&server, GO, "go");
    let [first, second] = [(); 2].map(|()| go.begin());
    let frames = [send(10, b"before"), batch("go", Some(first), 11, 2), batch("go", Some(second), 13, 1)];
    go.client.write(&[&frames.concat()[..], &send(14, b"after")].concat());
    go.client.receipt(10);
    go.fenced();
    Publisher::new(&server, GO, "go").publish(None, 11, 2);

    assert_eq!(consumer.sequence_ids(4), [0, 1, 10, 11]);
}

#[test]
fn batches_that_cannot_be_mislabelled_are_accepted() {
    let server = server();
    let mut plain = Publisher::new(&server, GO, "plain");
    let mut go = Publisher::new(&server, GO, "go");
    go.publish(None, 0, 2);

    let [first, second] = [(); 2].map(|()| go.begin());
    plain.publish(None, 0, 2);
    go.publish(Some(first), 2, 1);
    go.publish(Some(second), 3, 1);
    for sequence_id in [4, 5] {
        go.client.write(&send_in(second, sequence_id, &entry(sequence_id, b"unbatched")));
        go.client.receipt(sequence_id);
    }
    plain.publish(None, 2, 2);

    assert_eq!([go.client.end(first, true), go.client.end(second, false)], [Ok(()); 2]);
    go.publish(None, 6, 2);
}

#[test]
fn clients_without_transactions_batch_beside_a_transaction_of_another() {
    let server = server();
    let mut transacting = Publisher::new(&server, "unknown", "transacting");
    transacting.begin();

    for version in ["Pulsar-CPP-v4.0.0", "pulsar-rs-v6.7.0", "unknown"] {
        let mut plain = Client::with_version(&server, version);
        assert!(matches!(plain.request(&crate::client::producer(TOPIC, ID)), Command::ProducerSuccess(_)));
        plain.write(&batch(version, None, 0, 2));
        plain.receipt(0);
    }
}

#[test]
fn an_operator_can_vouch_for_the_labels() {
    let builder = Server::builder().set("transactionTrustBatchLabels", "true").unwrap();
    let server = builder.in_memory().unwrap();
    let mut consumer = Client::consumer(&server, TOPIC, "billing");

    let mut go = Publisher::new(&server, GO, "go");
    let id = go.begin();
    go.publish(None, 0, 2);
    go.publish(Some(id), 2, 2);
    go.publish(Some(id), 4, 1);
    go.client.end(id, true).unwrap();
    assert_eq!(consumer.sequence_ids(3), [0, 2, 4]);
}

#[test]
fn a_batch_is_refused_after_its_transaction_is_aborted_without_the_client() {
    let server = server();
    let mut orders = Publisher::new(&server, GO, "go");
    let mut invoices = Publisher::on(&server, GO, "invoices", "go", 0);
    let id = orders.begin();
    invoices.client.announce(id, "invoices").unwrap();

    for publisher in [&mut orders, &mut invoices] {
        publisher.send(None, 0, 2);
        publisher.fenced();
    }
}

#[test]
fn a_reconnected_go_producer_may_have_kept_the_label_of_an_earlier_transaction_only() {
    let server = server();
    let mut coordinator = Client::with_version(&server, GO);
    Client::producer(&server, TOPIC);

    let id = coordinator.begin_on(TOPIC);
    let mut go = Publisher::on(&server, GO, TOPIC, "earlier", 1);
    go.send(Some(id), 0, 1);
    assert_explains(&go.fenced(), "previous batch");

    let mut go = Publisher::on(&server, GO, TOPIC, "later", 1);
    go.publish(Some(coordinator.begin_on(TOPIC)), 0, 1);
}

#[test]
fn an_announcement_reaches_the_topics_owner_from_another_broker() {
    let cluster = Brokers::start(2);
    let topic = cluster.topic_on(1, TOPIC);
    let mut coordinator = Client::with_version(cluster.server(0), GO);
    let [mut go, mut plain] =
        ["go", "plain"].map(|name| Publisher::on(cluster.server(1), GO, &topic, name, 0));

    // The other program's batch passes once the transaction's producer is known.
    let id = coordinator.begin_on(&topic);
    plain.client.write(&[batch("plain", None, 0, 2), send(2, b"after")].concat());
    go.client.write(&send_in(id, 0, &entry(0, b"unbatched")));
    go.client.receipt(0);
    plain.client.receipt(0);
    plain.client.receipt(2);
    coordinator.end(id, false).unwrap();
    go.publish(None, 1, 2);

    let id = coordinator.begin_on(&topic);
    go.send(None, 3, 2);
    assert_explains(&go.refused_return(ErrorCode::ProducerRejectedByQuota), "no transaction label");
    assert_eq!(coordinator.end(id, true), Err(ErrorCode::InvalidTransactionStatus));
}

#[test]
fn an_announcement_survives_a_failover() {
    let mut cluster = Brokers::start(2);
    let [unsent, sent] = ["unsent", "sent"].map(|prefix| cluster.topic_on(0, prefix));
    Publisher::on(cluster.server(0), GO, &unsent, "go", 0).begin();
    let mut java = Publisher::on(cluster.server(0), JAVA_5, &sent, "java", 0);
    let id = java.begin();
    java.publish(Some(id), 0, 2);
    drop(java);

    cluster.stop(0).unwrap();
    assert_eq!([cluster.owner(&unsent), cluster.owner(&sent)], [1; 2]);
    let mut go = Publisher::on(cluster.server(1), GO, &unsent, "go", 1);
    go.send(None, 0, 2);
    assert_explains(&go.refused_return(ErrorCode::ProducerRejectedByQuota), "no transaction label");
    Publisher::on(cluster.server(1), GO, &sent, "plain", 1).publish(None, 0, 2);
}

#[test]
fn an_announcement_needs_the_permission_to_produce() {
    let server = secured(&[]).in_memory().unwrap();
    let granted =
        http_as(&server, "root", "POST", "namespaces/public/default/permissions/ann", r#"["produce"]"#);
    assert_eq!(granted.0, 204);

    for (role, expected) in [("ann", Ok(())), ("bob", Err(ErrorCode::Authorization))] {
        let mut client = Client::open(server.address());
        client.request(&Command::Connect(message!(command::Connect {
            client_version: GO.to_owned(),
            auth_method: Some("token".to_owned()),
            auth_data: Some(token(role).into_bytes()),
        })));
        let id = client.begin();
        assert_eq!(client.announce(id, TOPIC).map(drop), expected);
    }
}

#[test]
fn a_transaction_of_go_cannot_commit_without_a_refused_message() {
    let server = server();
    let mut consumer = Client::consumer(&server, TOPIC, "billing");
    change(&server, "POST", "persistent/public/default/orders/maxMessageSize", "1000");

    let mut go = Publisher::new(&server, GO, "go");
    let id = go.begin();
    go.client.publish_in(id, "small");
    go.client.write(&send_in(id, 1, &entry(1, &[0; 2_000])));
    go.client.refused_send(1);

    Client::producer(&server, TOPIC).publish(9, b"end");
    assert_eq!(consumer.sequence_ids(1), [9]);
}

fn subscribe_shared() -> Command {
    let Command::Subscribe(mut request) = subscribe(TOPIC, "billing", ID) else { unreachable!() };
    request.set_subscription_type(command::SubscriptionType::Shared);
    Command::Subscribe(request)
}

/// Publishes a batch, and returns a Go consumer that has received it, with the ID of the whole entry.
fn receive_batch(server: &Server) -> (Client, command::MessageId) {
    let mut go = Client::with_version(server, GO);
    go.succeed(&subscribe_shared());

    publish_batch(&mut Client::producer(server, TOPIC));
    go.flow(1);
    let message_id = go.message().0.message_id;
    (go, message_id)
}

#[test]
fn go_cannot_finish_a_batch_without_an_ack_set() {
    for has_reconnected in [false, true] {
        let server = server();
        let (mut go, batch) = receive_batch(&server);

        // The acknowledgement of the first message sends nothing.
        let first = go.begin();
        go.end(first, false).unwrap();
        if has_reconnected {
            go = Client::with_version(&server, GO);
            go.succeed(&subscribe_shared());
            go.flow(1);
            assert_eq!(go.message().0.message_id, batch);
        }

        let second = go.begin();
        let Command::AckResponse(response) = go.request(&super::ack_in(second, &batch, false)) else {
            panic!()
        };
        assert!(response.message().contains("`EnableBatchIndexAcknowledgment`"), "{response:?}");
        assert_eq!(go.sequence_ids(1), [0]);
        assert_eq!(go.end(second, true), Err(ErrorCode::InvalidTransactionStatus));
    }
}

#[test]
fn go_gets_no_more_permits_once_it_has_failed_one_batch_twice() {
    let server = server();
    let (mut go, batch) = receive_batch(&server);
    let refuse = |go: &mut Client| {
        let id = go.begin();
        let Command::AckResponse(response) = go.request(&super::ack_in(id, &batch, false)) else { panic!() };
        response.message().to_owned()
    };

    assert!(refuse(&mut go).contains("is redelivered"));
    go.flow(5);
    assert_eq!(go.message().0.message_id, batch);
    assert!(refuse(&mut go).contains("gets no more permits"));

    go.flow(1_000);
    let request = message!(command::ConsumerStats { consumer_id: ID });
    let Command::ConsumerStatsResponse(stats) = go.request(&Command::ConsumerStats(request)) else {
        panic!()
    };
    assert!(stats.permits.unwrap() < 10, "{stats:?}");
}

/// Returns a restarted server, and its directory. Before, `prepare` has had the producer "go" and its transaction.
fn restarted_after(prepare: impl FnOnce(&Server, &mut Publisher, u64)) -> (Server, TempDir) {
    let store = tempfile::tempdir().unwrap();
    let server = Server::builder().open(store.path()).unwrap();
    let mut go = Publisher::new(&server, GO, "go");
    let id = go.begin();
    prepare(&server, &mut go, id);
    drop(go);
    server.shutdown().unwrap();

    (Server::builder().open(store.path()).unwrap(), store)
}

fn abort_without_client(server: &Server, id: u64) {
    Client::with_version(server, JAVA_5).end(id, false).unwrap();
}

#[test]
fn an_announcement_survives_a_restart_after_an_abort_without_the_client() {
    for has_sent in [false, true] {
        let (server, _store) = restarted_after(|server, go, id| {
            if has_sent {
                go.publish(Some(id), 0, 1);
            }
            abort_without_client(server, id);
        });

        assert_abandoned(&server);
    }
}

/// Asserts that the producer "go" cannot resend an unlabelled batch, and that a later producer can send one.
#[track_caller]
fn assert_abandoned(server: &Server) {
    let mut go = Publisher::on(server, GO, TOPIC, "go", 1);
    go.send(None, 1, 2);
    assert_explains(&go.refused_return(ErrorCode::ProducerRejectedByQuota), "no transaction label");
    Publisher::new(server, GO, "later").publish(None, 0, 2);
}

#[test]
fn an_abandoned_transaction_survives_a_repair_that_loses_an_earlier_entry() {
    let store = tempfile::tempdir().unwrap();
    let server = Server::builder().open(store.path()).unwrap();
    Client::consumer(&server, TOPIC, "billing");
    Client::producer(&server, TOPIC).publish(0, b"damaged");
    let mut go = Publisher::new(&server, GO, "go");
    let id = go.begin();
    go.publish(Some(id), 0, 1);
    abort_without_client(&server, id);
    drop(go);
    server.shutdown().unwrap();

    let segment = store.path().join("segment-00000000");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(7).position(|window| window == b"damaged").unwrap();
    bytes[at] ^= 1;
    std::fs::write(segment, bytes).unwrap();

    let copy = tempfile::tempdir().unwrap();
    assert_eq!(folio::repair(store.path(), copy.path(), drop).unwrap().lost_entries.len(), 1);
    let server = Server::builder().open(copy.path()).unwrap();

    // Only the entry after the stored position shows that the transaction is not this producer's.
    Publisher::on(&server, JAVA_4, TOPIC, "plain", 1).publish(None, 0, 1);
    Publisher::on(&server, GO, TOPIC, "other", 1).publish(None, 0, 2);
    assert_abandoned(&server);
}

#[test]
fn an_abandoned_transaction_survives_the_repair_of_a_cluster() {
    for is_aborted_in_etcd in [true, false] {
        let mut brokers = Brokers::start_repairable(1);
        brokers.consumer(TOPIC, "billing");
        let mut go = Publisher::new(brokers.server(0), GO, "go");
        let id = go.begin();
        go.publish(Some(id), 0, 1);
        if is_aborted_in_etcd {
            abort_without_client(brokers.server(0), id);
            change(brokers.server(0), "PUT", "persistent/public/default/orders/unload", "");
        }
        drop(go);

        let saved = brokers.engines.save();
        brokers.producer(TOPIC).publish(0, b"later");
        brokers.restore_etcd(&saved);
        assert!(brokers.repair().held.contains(&TOPIC.to_owned()));

        brokers.add();
        brokers.consumer(TOPIC, "billing");
        assert_abandoned(brokers.server(0));
    }
}

#[test]
fn the_repair_of_a_cluster_abandons_a_transaction_that_etcd_does_not_know() {
    let mut brokers = Brokers::start_repairable(1);
    brokers.consumer(TOPIC, "billing");
    let saved = brokers.engines.save();

    brokers.producer(TOPIC).publish(0, b"earlier");
    let mut go = Publisher::new(brokers.server(0), GO, "go");
    let id = go.begin();
    go.publish(Some(id), 0, 1);
    drop(go);
    brokers.restore_etcd(&saved);
    assert!(brokers.repair().held.contains(&TOPIC.to_owned()));

    brokers.add();
    brokers.consumer(TOPIC, "billing");
    Publisher::on(brokers.server(0), GO, TOPIC, "other", 1).publish(None, 0, 2);
    assert_abandoned(brokers.server(0));
}

#[test]
fn a_topic_forgets_its_oldest_ended_announcements_beyond_two_thousand() {
    let server = server();
    let mut other = Client::with_version(&server, JAVA_5);
    let mut abandon = |publisher: &mut Publisher| {
        let id = publisher.begin();
        publisher.publish(Some(id), 0, 1);
        other.end(id, false).unwrap();
    };

    let [mut open, mut oldest, mut second, mut filler] =
        ["open", "oldest", "second", "filler"].map(|name| Publisher::new(&server, JAVA_4, name));
    let id = open.begin();
    open.publish(Some(id), 0, 1);
    abandon(&mut oldest);
    abandon(&mut second);
    for _ in 3..2_000 {
        abandon(&mut filler);
    }

    // A new producer makes the topic check its announcements.
    let _checking = Publisher::new(&server, JAVA_4, "at the limit");
    oldest.send(None, 1, 2);
    assert_explains(&oldest.client.refused_send(1), "no transaction label");

    abandon(&mut filler);
    let _checking = Publisher::new(&server, JAVA_4, "beyond the limit");
    oldest.publish(None, 3, 2);
    for publisher in [&mut second, &mut open] {
        publisher.send(None, 1, 2);
        assert_explains(&publisher.client.refused_send(1), "no transaction label");
    }
}

#[test]
fn a_late_batch_is_refused_only_after_an_abort_without_the_client() {
    let published = SystemTime::now() - Duration::from_secs(61);

    let (server, _store) = restarted_after(|server, _, id| abort_without_client(server, id));
    let mut java = Publisher::new(&server, JAVA_4, "java");
    java.client.write(&batch_at(published, "java", None, 0, 2));
    assert_explains(&java.client.refused_send(0), "no transaction label");

    for is_committed in [false, true] {
        let (server, _store) = restarted_after(|_, go, id| {
            go.client.end(id, is_committed).unwrap();

            // This waits for a write of the topic's transactions.
            let next = go.begin();
            go.client.end(next, true).unwrap();
        });

        let mut java = Publisher::on(&server, JAVA_4, TOPIC, "java", 1);
        java.client.write(&batch_at(published, "java", None, 0, 2));
        java.client.receipt(0);
    }
}

#[test]
fn a_go_producer_that_may_have_no_transactions_continues_if_its_version_can() {
    for (version, code) in
        [(GO, ErrorCode::ProducerRejectedByQuota), ("Pulsar-Go-v0.18.0", ErrorCode::ProducerFenced)]
    {
        let server = server();
        let mut plain = Publisher::new(&server, version, "plain");
        Client::with_version(&server, version).begin_on(TOPIC);

        plain.send(None, 0, 2);
        assert_explains(&plain.refused_return(code), "no transaction label");

        if code == ErrorCode::ProducerRejectedByQuota {
            Publisher::on(&server, version, TOPIC, "plain", 2).publish(None, 2, 2);
        }
    }
}

#[test]
fn a_batch_is_refused_after_a_restart_if_another_producer_of_its_client_has_sent_in_a_transaction() {
    for has_returned in [true, false] {
        let store = tempfile::tempdir().unwrap();
        let server = Server::builder().open(store.path()).unwrap();
        let mut first = Publisher::new(&server, GO, "first");
        let id = first.begin();
        first.publish(Some(id), 0, 1);
        drop(first.client);
        server.shutdown().unwrap();

        let server = Server::builder().open(store.path()).unwrap();
        let mut second = Publisher::on(&server, GO, TOPIC, "second", 1);
        if has_returned {
            let request = message!(command::Producer {
                topic: TOPIC.to_owned(),
                producer_id: ID + 1,
                producer_name: Some("first".to_owned()),
                epoch: Some(1),
            });
            second.client.request(&Command::Producer(request));
        } else {
            second.client.request(&Command::ConnectCoordinator(command::ConnectCoordinator::default()));
        }

        second.send(None, 0, 2);
        let code = if has_returned { ErrorCode::ProducerRejectedByQuota } else { ErrorCode::ProducerFenced };
        assert_explains(&second.refused_return(code), "no transaction label");
    }
}
