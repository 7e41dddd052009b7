//! `memoryBudgetMB` bounds what clients can make the server hold, and the server says where its memory is.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use folio::Server;
use folio_test_support::{TempDir, wait_until};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

use crate::client::{Client, ID, change, connect, entry, frame, http, producer, send, subscribe};
use crate::http::Request;

fn budgeted(mebibytes: u32) -> Server {
    Server::builder().set("memoryBudgetMB", &mebibytes.to_string()).unwrap().in_memory().unwrap()
}

/// Returns the value of the first metric whose line contains `text`.
fn metric(server: &Server, text: &str) -> u64 {
    let metrics = Request::get("/metrics").send(server.http_address()).text();
    let line = metrics.lines().find(|line| !line.starts_with('#') && line.contains(text));
    line.expect(text).rsplit_once(' ').unwrap().1.parse().unwrap()
}

fn used(server: &Server, purpose: &str) -> u64 {
    metric(server, &format!("purpose=\"{purpose}\""))
}

fn runtime_setting(server: &Server, name: &str) -> u64 {
    let (_, body) = http(server, "GET", "brokers/configuration/runtime", "");
    serde_json::from_str::<serde_json::Value>(&body).unwrap()[name].as_str().unwrap().parse().unwrap()
}

#[track_caller]
fn assert_over_budget(response: &Command, noun: &str) {
    let Command::Error(error) = response else { panic!("expected an error, not {response:?}") };
    let expected = format!("memory budget of 16 MiB has no room for another {noun}");
    assert_eq!(error.error(), ErrorCode::ServiceNotReady, "{error:?}");
    assert!(error.message.contains(&expected) && error.message.contains("`memoryBudgetMB`"), "{error:?}");
}

#[test]
fn a_server_always_has_a_budget_which_its_buffers_follow() {
    let server = Server::builder().in_memory().unwrap();
    assert_eq!(
        metric(&server, "folio_memory_budget_bytes"),
        runtime_setting(&server, "memoryBudgetMB") << 20
    );

    let server = budgeted(256);
    assert_eq!(metric(&server, "folio_memory_budget_bytes"), 256 << 20);
    assert_eq!(runtime_setting(&server, "maxMessagePublishBufferSizeInMB"), 8);

    let builder = Server::builder().set("maxMessagePublishBufferSizeInMB", "64").unwrap();
    let server = builder.set("memoryBudgetMB", "256").unwrap().in_memory().unwrap();
    assert_eq!(runtime_setting(&server, "maxMessagePublishBufferSizeInMB"), 64);

    assert_eq!(runtime_setting(&server, "topicCompactionKeyMemoryMB"), 16);
    let builder = Server::builder().set("topicCompactionKeyMemoryMB", "32").unwrap();
    let server = builder.set("memoryBudgetMB", "256").unwrap().in_memory().unwrap();
    assert_eq!(runtime_setting(&server, "topicCompactionKeyMemoryMB"), 32);

    for invalid in ["0", "15", "-1", "1.5", "256M"] {
        let error = Server::builder().set("memoryBudgetMB", invalid).unwrap_err().to_string();
        assert!(error.contains("`memoryBudgetMB` must be") && error.contains("16"), "{error}");
    }
}

#[test]
fn at_the_budget_clients_are_refused_and_the_rest_still_works() {
    let server = budgeted(16);
    let mut consumer = Client::consumer(&server, "orders", "billing");
    let mut first = Client::producer(&server, "orders");
    change(&server, "PUT", "persistent/public/default/old", "");
    let holder = Client::producer(&server, "old");

    let mut crowd = Client::connect(server.address());
    let mut responses = (0..10_000).map(|id| crowd.request(&producer("orders", id)));
    let refusal = responses.find(|response| matches!(response, Command::Error(_))).unwrap();
    assert_over_budget(&refusal, "producer");
    assert_over_budget(&crowd.request(&subscribe("orders", "audit", ID)), "consumer");
    assert_over_budget(&Client::open(server.address()).response(), "connection");
    let standing = ["process", "clients", "topics", "catalog"].map(|purpose| used(&server, purpose));
    let standing: u64 = standing.iter().sum();
    assert!(standing.abs_diff(metric(&server, "folio_memory_admission_limit_bytes")) < 16 << 10);

    first.publish(0, b"stored");
    consumer.flow(1);
    let (message, _, payload) = consumer.message();
    assert_eq!(payload, b"stored");
    let ack = message!(command::Ack { consumer_id: ID, message_ids: vec![message.message_id] });
    consumer.write(&frame(&Command::Ack(ack), &[]));
    wait_until("the acknowledgement counts", || metric(&server, "pulsar_broker_msg_backlog") == 0);
    assert_eq!(http(&server, "GET", "brokers/health", "").0, 200);
    change(&server, "DELETE", "persistent/public/default/old?force=true", "");

    drop((crowd, holder));
    wait_until("the clients' memory is released", || used(&server, "clients") < 100 << 10);
    assert!(matches!(Client::open(server.address()).request(&connect()), Command::Connected(_)));
}

#[test]
fn producer_names_are_counted_and_stay_within_their_share() {
    const TOPICS: u64 = 4;
    const NAMES: u64 = 12_000;
    const GROUP: u64 = 200;

    let server = budgeted(16);
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let _consumers = ["quiet", "t-0", "t-1", "t-2", "t-3"].map(|topic| Client::consumer(&server, topic, "s"));
    let before = used(&server, "topics");

    // Long names reach the share with fewer producers.
    let named = |topic: String, number: u64| {
        Command::Producer(message!(command::Producer {
            topic,
            producer_id: number,
            producer_name: Some(format!("{number:0200}")),
        }))
    };
    let request = |number: u64| named(format!("t-{}", number % TOPICS), number);
    let close = |producer_id| Command::CloseProducer(message!(command::CloseProducer { producer_id }));
    let send = |producer_id| {
        frame(&Command::Send(message!(command::Send { producer_id, sequence_id: 0 })), &entry(0, b"message"))
    };
    let last_sequence_id = |client: &mut Client, request: Command| match client.request(&request) {
        Command::ProducerSuccess(success) => success.last_sequence_id(),
        response => panic!("{response:?}"),
    };

    let mut client = Client::connect(server.address());
    assert_eq!(last_sequence_id(&mut client, named("quiet".to_owned(), 0)), -1);
    client.write(&send(0));
    assert!(matches!(client.response(), Command::SendReceipt(_)));
    client.succeed(&close(0));

    for first in (0..NAMES).step_by(GROUP.try_into().unwrap()) {
        let steps: [&dyn Fn(u64) -> Vec<u8>; 3] =
            [&|number| frame(&request(number), &[]), &send, &|number| frame(&close(number), &[])];
        for step in steps {
            client.write(&(first..first + GROUP).flat_map(step).collect::<Vec<_>>());
            for _ in 0..GROUP {
                match client.response() {
                    Command::SendReceipt(receipt) => assert!(receipt.message_id.unwrap().entry >= 0),
                    Command::ProducerSuccess(_) | Command::Success(_) => {}
                    response => panic!("{response:?}"),
                }
            }
        }
        // The share is 4 MiB, and a topic forgets names some time after they have exceeded it.
        if first % 1_000 == 0 {
            wait_until("the names are near their share", || used(&server, "topics") - before < 5 << 20);
        }
    }
    assert!(used(&server, "topics") - before > 3 << 20);

    assert_eq!(last_sequence_id(&mut client, request(NAMES - 1)), 0, "a recent name is still known");
    assert_eq!(last_sequence_id(&mut client, request(1)), -1, "an old name starts again");
    assert_eq!(
        last_sequence_id(&mut client, named("quiet".to_owned(), 0)),
        0,
        "a quiet topic keeps its name"
    );
    client.write(&send(1));
    let Command::SendReceipt(receipt) = client.response() else { panic!("expected a receipt") };
    assert!(receipt.message_id.unwrap().entry >= 0);
}

#[test]
fn consumers_that_read_nothing_cannot_keep_the_limit_on_reads() {
    const MESSAGES: u64 = 40;

    let builder = Server::builder().set("managedLedgerCacheSizeMB", "0").unwrap();
    // The limit on unread output would otherwise close the stalled clients.
    let builder = builder.set("maxMessagePublishBufferSizeInMB", "1024").unwrap();
    let directory = TempDir::new("limit-on-reads");
    let server = builder.set("memoryBudgetMB", "64").unwrap().open(directory.path()).unwrap();
    let mut reading = Client::consumer(&server, "orders", "reading");
    let mut stalled: Vec<_> =
        (0..10).map(|index| Client::consumer(&server, "orders", &index.to_string())).collect();
    let mut publisher = Client::producer(&server, "orders");
    for sequence in 0..MESSAGES {
        publisher.publish(sequence, &vec![7; 1 << 20]);
    }

    for client in &mut stalled {
        socket2::SockRef::from(&client.0).set_recv_buffer_size(64 << 10).unwrap();
        client.flow(1_000);
    }
    wait_until("the stalled consumers have output", || used(&server, "output") > 0);

    reading.flow(1_000);
    for sequence in 0..MESSAGES {
        assert_eq!(reading.message().1, sequence);
        let reads = used(&server, "reads");
        assert!(reads <= 17 << 20, "{reads} bytes are being read");
    }
}

/// Reads `bytes`, at about 3 MiB a second until `is_late`. Returns `false` if the connection ends first.
fn read_slowly(client: &mut Client, mut bytes: usize, is_late: &AtomicBool) -> bool {
    socket2::SockRef::from(&client.0).set_recv_buffer_size(256 << 10).unwrap();
    let mut buffer = vec![0; 64 << 10];
    while bytes > 0 {
        let Ok(count @ 1..) = client.0.read(&mut buffer) else { return false };
        bytes = bytes.saturating_sub(count);
        if !is_late.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(20));
        }
    }
    true
}

/// Lets each client read `bytes`, slowly until `meanwhile` returns. Returns which of them got all.
fn read_together(clients: &mut [Client], bytes: usize, meanwhile: impl FnOnce()) -> Vec<bool> {
    let is_late = &AtomicBool::new(false);
    thread::scope(|scope| {
        let readers: Vec<_> = clients
            .iter_mut()
            .map(|client| scope.spawn(move || read_slowly(client, bytes, is_late)))
            .collect();
        meanwhile();
        is_late.store(true, Ordering::Relaxed);
        readers.into_iter().map(|reader| reader.join().unwrap()).collect()
    })
}

#[test]
fn slow_consumers_of_one_message_share_its_memory() {
    const MESSAGE_BYTES: usize = 16 << 20;

    // Slow clients may retain 32 MiB.
    let builder = Server::builder().set("maxMessageSize", &(MESSAGE_BYTES + 1_024).to_string()).unwrap();
    let server = builder.set("memoryBudgetMB", "128").unwrap().in_memory().unwrap();
    let mut consumers: Vec<_> =
        (0..6).map(|index| Client::consumer(&server, "orders", &index.to_string())).collect();
    for consumer in &mut consumers {
        consumer.flow(1);
        consumer.assert_open();
    }

    let has_received = read_together(&mut consumers, MESSAGE_BYTES, || {
        Client::producer(&server, "orders").publish(0, &vec![7; MESSAGE_BYTES]);
        // Long enough for each connection to be checked twice.
        thread::sleep(Duration::from_millis(2_500));
    });
    assert_eq!(has_received, [true; 6]);
}

#[test]
fn a_slow_client_beyond_the_limit_is_disconnected_and_loses_nothing() {
    const CONSUMERS: u64 = 200;
    const MESSAGES: usize = 250;
    /// Small enough to be copied, so that each connection retains about 128 KiB of its own for each consumer.
    const MESSAGE_BYTES: usize = 900;

    // Slow clients may retain 8 MiB, which one connection exceeds.
    let builder = Server::builder().set("maxMessageSize", "100000").unwrap();
    let server = builder.set("memoryBudgetMB", "32").unwrap().in_memory().unwrap();
    let mut clients = [0, 1].map(|index| {
        let mut client = Client::connect(server.address());
        (0..CONSUMERS).for_each(|id| client.succeed(&subscribe("orders", &format!("{index}-{id}"), id)));
        client
    });
    let mut producer = Client::producer(&server, "orders");
    for sequence in 0..MESSAGES as u64 {
        producer.publish(sequence, &[7; MESSAGE_BYTES]);
    }

    for client in &mut clients {
        for consumer_id in 0..CONSUMERS {
            client
                .write(&frame(&Command::Flow(message!(command::Flow { consumer_id, permits: 1_000 })), &[]));
        }
    }
    let bytes = usize::try_from(CONSUMERS).unwrap() * MESSAGES * MESSAGE_BYTES;
    let has_received = read_together(&mut clients, bytes, || {
        wait_until("a client is disconnected", || {
            metric(&server, "pulsar_broker_consumers_count") <= CONSUMERS
        });
    });
    assert!(has_received.contains(&true));

    let disconnected = has_received.iter().position(|has_received| !has_received).unwrap();
    let mut consumer = Client::consumer(&server, "orders", &format!("{disconnected}-0"));
    consumer.flow(1_000);
    assert!((0..MESSAGES as u64).all(|sequence| consumer.message().1 == sequence));
}

#[test]
fn non_persistent_topics_count_and_lose_old_messages_beyond_their_share() {
    let server = budgeted(64);
    let mut topics = (0..5).map(|index| format!("non-persistent://public/default/{index}"));
    let fill = |topic: String| {
        let consumer = Client::consumer(&server, &topic, "stalled");
        let mut producer = Client::producer(&server, &topic);
        for sequence in 0..6 {
            producer.publish(sequence, &vec![7; 1 << 20]);
        }
        [consumer, producer]
    };
    let mut clients: Vec<_> = topics.by_ref().take(3).map(fill).collect();
    wait_until("the messages count", || used(&server, "non_persistent") > 15 << 20);

    clients.extend(topics.map(fill));
    wait_until("the messages are dropped", || used(&server, "non_persistent") < 15 << 20);

    let [consumer, producer] = &mut clients[0];
    consumer.flow(1);
    producer.publish(6, b"new");
    assert_eq!(consumer.message().2, b"new");
}

#[test]
fn a_non_persistent_message_without_a_subscription_takes_no_memory() {
    let server = budgeted(64);
    let payload = vec![7; 512 << 10];
    let topic = |index| format!("non-persistent://public/default/{index}");
    let mut producers: Vec<_> = (0..100).map(|index| Client::producer(&server, &topic(index))).collect();

    // If they were stored, these would exceed the store's 40 MiB.
    for producer in &mut producers {
        let id = producer.publish(0, &payload);
        assert_eq!((id.ledger, id.entry), (0, 0));
    }
    assert!(used(&server, "non_persistent") < 4 << 20);

    // The first message after a subscription's response reaches it.
    let mut consumer = Client::consumer(&server, &topic(0), "s");
    producers[0].publish(1, b"received");
    consumer.flow(10);
    assert_eq!(consumer.message().2, b"received");

    let (_, body) = http(&server, "GET", "non-persistent/public/default/0/internalStats", "");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&body).unwrap()["entriesAddedCounter"], 2);
}

#[test]
fn receipts_stay_in_order_while_a_non_persistent_topic_gains_and_loses_its_subscription() {
    const TOPIC: &str = "non-persistent://public/default/ticks";
    let server = budgeted(64);
    let mut producer = Client::producer(&server, TOPIC);

    for first in (0..4_000).step_by(200) {
        let mut send_hundred = |first| (first..first + 100).for_each(|id| producer.write(&send(id, b"tick")));
        send_hundred(first);
        let consumer = Client::consumer(&server, TOPIC, &first.to_string());
        send_hundred(first + 100);
        drop(consumer);
    }
    for sequence_id in 0..4_000 {
        producer.receipt(sequence_id);
    }
}

#[test]
fn a_full_store_of_non_persistent_messages_names_the_cause_and_recovers() {
    let server = budgeted(128);
    let payload = vec![7; 4 << 20];
    let topics: Vec<_> = (0..8).map(|index| format!("non-persistent://public/default/{index}")).collect();
    let _stalled: Vec<_> = topics.iter().map(|topic| Client::consumer(&server, topic, "stalled")).collect();

    // Returns the refusal of the producer, if there is one.
    let try_publish = |topic: &str| {
        let mut client = Client::connect(server.address());
        if let Command::Error(error) = client.request(&producer(topic, ID)) {
            return Some(error);
        }
        client.write(&send(0, &payload));
        assert!(matches!(client.response(), Command::SendReceipt(_)));
        None
    };

    // Two rounds exceed the store's 40 MiB, unless the older messages are dropped in time.
    let refusal = topics.iter().cycle().take(1_000).find_map(|topic| try_publish(topic)).unwrap();
    assert_eq!(refusal.error(), ErrorCode::ServiceNotReady);
    assert!(refusal.message.contains("non-persistent messages have filled their 40 MiB"), "{refusal:?}");
    Client::producer(&server, "persistent").publish(0, b"stored");

    let topic = "non-persistent://public/default/new";
    let mut consumer = Client::consumer(&server, topic, "prompt");
    consumer.flow(1);
    wait_until("the store has room again", || try_publish(topic).is_none());
    assert!(consumer.message().2 == payload);
}

/// Creates namespaces with many properties until the server refuses. Returns their number and the refusal.
fn fill_catalogue(server: &Server) -> (usize, String) {
    let properties: BTreeMap<_, _> = (0..1_400).map(|index| (format!("k{index}"), "")).collect();
    let properties = serde_json::json!(properties).to_string();
    for count in 1..1_000 {
        let path = format!("namespaces/public/n{count}");
        let created = http(server, "PUT", &path, "");
        if created.0 >= 300 {
            return (count - 1, created.1);
        }

        let response = http(server, "PUT", &format!("{path}/properties"), &properties);
        if response.0 >= 300 {
            change(server, "DELETE", &path, "");
            return (count - 1, response.1);
        }
    }
    panic!("the catalogue has no limit");
}

#[test]
fn the_catalogue_is_limited_to_its_share_and_leaves_room_for_clients() {
    let server = budgeted(16);
    // The first producer adds a record of the server.
    Client::producer(&server, "orders").publish(0, b"stored");
    let empty = used(&server, "catalog");

    let (count, refusal) = fill_catalogue(&server);
    assert!((30..40).contains(&count), "{count} records of about 120 KB fit");
    assert!(refusal.contains("have filled their 4 MiB") && refusal.contains("`memoryBudgetMB`"), "{refusal}");
    assert!(used(&server, "catalog") > 4_000_000);
    Client::producer(&server, "payments").publish(0, b"stored");

    // The namespace's own record would fit.
    change(&server, "DELETE", &format!("namespaces/public/n{count}"), "");
    let grant =
        |index| (format!("persistent://public/granted/{index}"), serde_json::json!({ "shop": ["produce"] }));
    let grants: BTreeMap<_, _> = (0..200).map(grant).collect();
    let policies = serde_json::json!({ "auth_policies": { "destination_auth": grants } }).to_string();
    assert!(http(&server, "PUT", "namespaces/public/granted", &policies).1.contains("have filled"));
    assert_eq!(http(&server, "GET", "namespaces/public/granted", "").0, 404);

    for index in 1..count {
        change(&server, "DELETE", &format!("namespaces/public/n{index}"), "");
    }
    assert_eq!(used(&server, "catalog"), empty);
}

#[test]
#[ignore = "slow"]
fn a_catalogue_beyond_its_share_still_serves_clients_and_can_shrink() {
    let directory = TempDir::new("catalogue-budget");
    let open = |mebibytes| {
        Server::builder().set("memoryBudgetMB", mebibytes).unwrap().open(directory.path()).unwrap()
    };
    let server = open("44");
    fill_catalogue(&server);
    drop(server);

    // The records alone exceed the 10 MiB at which this server refuses clients.
    let server = open("16");
    assert!(used(&server, "catalog") > 10 << 20);
    // The budget is charged once a second.
    thread::sleep(Duration::from_millis(1_200));
    Client::producer(&server, "orders").publish(0, b"stored");
    assert!(http(&server, "PUT", "namespaces/public/another", "").1.contains("have filled their 4 MiB"));
    change(&server, "DELETE", "namespaces/public/n1", "");
}

#[test]
fn the_console_shows_where_the_memory_is() {
    let server = budgeted(256);
    let page = Request::get("/").send(server.http_address()).text();
    let section = page.split_once("id=\"memory\"").unwrap().1;
    assert!(section.contains("Budget <b>256") && section.contains("Cached messages"), "{section}");
}
