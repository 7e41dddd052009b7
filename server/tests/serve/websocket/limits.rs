//! What sessions count against, and what slow and fast clients can make the server hold.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use folio::Server;
use folio_test_support::{Random, wait_until};
use folio_wire::{Entry, Metadata};
use serde_json::json;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{CONSUMER, PRODUCER, READER, Session, TOPIC, open, post, stats};
use crate::client::{Client, change, http, send_entry, server, server_with};

#[test]
fn sessions_count_as_connections_and_hold_no_http_slot() {
    let server = server_with(|limits| limits.max_connections = 140);
    let mut sessions: Vec<_> = (0..140).map(|_| open(&server, PRODUCER)).collect();
    assert_eq!(http(&server, "GET", "brokers/health", "").0, 200);
    assert_eq!(Session::try_open(server.http_address(), PRODUCER, &[]).err(), Some(503));
    assert_eq!(post(server.http_address(), TOPIC, "", &json!({ "messages": [] })).0, 503);
    crate::client::assert_not_allowed(&Client::open(server.address()).response(), "140 connections");
    sessions.pop();
    wait_until("a session is admitted", || Session::try_open(server.http_address(), PRODUCER, &[]).is_ok());
}

#[test]
fn sessions_count_as_producers_and_consumers() {
    let server = server_with(|limits| (limits.max_producers, limits.max_consumers) = (1, 1));
    let _clients = (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "other"));
    for path in [PRODUCER, CONSUMER, READER] {
        assert_eq!(Session::try_open(server.http_address(), path, &[]).err(), Some(412));
    }
}

#[test]
fn a_message_over_the_maximum_size_is_refused() {
    let server = server_with(|limits| limits.max_message_bytes = 200_000);
    let (mut consumer, mut producer) = (open(&server, CONSUMER), open(&server, PRODUCER));
    producer.send_payload(&"x".repeat(200_001));
    assert!(producer.receive()["errorMsg"].as_str().unwrap().contains("`maxMessageSize` is 200000"));
    producer.publish(&"x".repeat(199_000));
    assert_eq!(consumer.take().len(), 199_000);
    // Only the header of a text frame of 1 MiB.
    producer.0.get_mut().write_all(&[0x81, 0xff, 0, 0, 0, 0, 0, 0x10, 0, 0, 1, 2, 3, 4]).unwrap();
    producer.assert_closed(1009, "1048576");
}

#[test]
fn large_messages_of_many_sessions_take_turns_and_keep_their_order() {
    // The buffer has room for one such message.
    let server = server_with(|limits| {
        limits.max_message_bytes = 200_000;
        limits.max_buffered_bytes = 300_000;
    });
    let mut consumer = open(&server, CONSUMER);
    let sizes = [150_000, 10, 150_000, 150_000, 49_000, 10];
    let payload = |session: usize, index: usize| format!("{session}{index}{}", "x".repeat(sizes[index]));

    std::thread::scope(|scope| {
        for session in 0..4 {
            let mut producer = open(&server, PRODUCER);
            scope.spawn(move || {
                for index in 0..sizes.len() {
                    producer.send_payload(&payload(session, index));
                    producer.0.send(Message::Ping("between".into())).unwrap();
                }
                for _ in sizes {
                    assert_eq!(producer.receive()["result"], "ok");
                }
            });
        }

        // A consumer that reads nothing while the buffer is full would be closed as stalled.
        let mut next = [0; 4];
        for _ in 0..next.len() * sizes.len() {
            let received = consumer.take();
            let session: usize = received[..1].parse().unwrap();
            assert!(received == payload(session, next[session]), "{} is out of order", &received[..2]);
            next[session] += 1;
        }
    });
}

#[test]
fn a_large_message_may_arrive_in_fragments_with_pings_between_them() {
    let server = server();
    let mut consumer = open(&server, CONSUMER);
    let mut producer = open(&server, PRODUCER);
    let text = json!({ "payload": "eHh4".repeat(100_000) }).to_string();

    for _ in 0..2 {
        let fragments: Vec<_> = text.as_bytes().chunks(50_000).collect();
        for (index, fragment) in fragments.iter().enumerate() {
            let kind = if index == 0 { Data::Text } else { Data::Continue };
            let frame = Frame::message(fragment.to_vec(), OpCode::Data(kind), index == fragments.len() - 1);
            producer.0.send(Message::Frame(frame)).unwrap();
            producer.0.send(Message::Ping("between".into())).unwrap();
        }
        assert_eq!(producer.receive()["result"], "ok");
        assert!(consumer.take() == "x".repeat(300_000));
    }
}

/// Returns the number of messages that the broker has dispatched, once that has stopped growing.
fn await_stall(server: &Server) -> u64 {
    let mut last = 0;
    wait_until("the deliveries stop", || {
        std::thread::sleep(Duration::from_millis(150));
        let count = stats(server)["msgOutCounter"].as_u64().unwrap();
        std::mem::replace(&mut last, count) == count && count > 0
    });
    last
}

#[test]
#[ignore = "slow"]
fn a_consumer_that_does_not_read_is_sent_little_and_loses_nothing() {
    let server = server_with(|limits| limits.keep_alive = Duration::from_millis(200));
    let mut consumer = open(&server, &format!("{CONSUMER}?pullMode=true"));
    socket2::SockRef::from(consumer.0.get_ref()).set_recv_buffer_size(128 << 10).unwrap();
    consumer.send(&json!({ "type": "permit", "permitMessages": 1_000_000 }));
    let mut producer = Client::producer(&server, "orders");
    for number in 0..200 {
        producer.publish(number, format!("{number:064000}").as_bytes());
    }
    let dispatched = await_stall(&server);
    assert!(dispatched < 100, "{dispatched}");
    // Longer than two keep-alive intervals.
    std::thread::sleep(Duration::from_millis(600));
    for number in 0..200 {
        assert_eq!(consumer.take().trim_start_matches('0').parse().unwrap_or(0), number);
    }
}

#[test]
fn stalled_sessions_are_closed_when_they_hold_too_much_together() {
    let server =
        server_with(|limits| (limits.max_message_bytes, limits.max_buffered_bytes) = (1 << 20, 2 << 20));
    let mut healthy = open(&server, PRODUCER);
    let _stalled: Vec<_> = (0..6)
        .map(|_| {
            let mut producer = open(&server, PRODUCER);
            // The start of a text frame of 1 MiB.
            let header = [0x81, 0xff, 0, 0, 0, 0, 0, 0x10, 0, 0, 0, 0, 0, 0];
            producer.0.get_mut().write_all(&[&header[..], &vec![b' '; 900_000]].concat()).unwrap();
            producer
        })
        .collect();
    wait_until("only two stalled sessions remain", || {
        stats(&server)["publishers"].as_array().unwrap().len() == 3
    });
    healthy.publish("a");
}

#[test]
fn consumers_that_hold_large_messages_without_acknowledging_count_as_stalled() {
    let server =
        server_with(|limits| (limits.max_message_bytes, limits.max_buffered_bytes) = (3 << 20, 6 << 20));
    let path = |name| format!("{CONSUMER}{name}?receiverQueueSize=1");
    let mut consumers = [0, 1, 2, 3].map(|name| open(&server, &path(name)));
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"small");
    producer.publish(1, &vec![0; 5 << 19]);
    for consumer in &mut consumers {
        consumer.receive();
    }
    wait_until("only two stalled sessions remain", || {
        let stats = stats(&server);
        stats["subscriptions"]
            .as_object()
            .unwrap()
            .values()
            .filter(|each| each["consumers"] != json!([]))
            .count()
            == 2
    });
}

fn server_with_small_budget() -> Server {
    Server::builder().set("memoryBudgetMB", "64").unwrap().in_memory().unwrap()
}

#[test]
fn sessions_take_turns_to_encode_a_large_message_and_all_get_it() {
    let server = server_with_small_budget();
    let consumers: Vec<_> = (0..12).map(|name| open(&server, &format!("{CONSUMER}{name}"))).collect();
    let mut producer = Client::producer(&server, "orders");
    let payloads = ["a".repeat(700_000), "small".to_owned(), "b".repeat(100_000)];

    std::thread::scope(|scope| {
        for mut consumer in consumers {
            let payloads = &payloads;
            scope.spawn(move || assert!(payloads.iter().all(|payload| consumer.take() == *payload)));
        }
        for (sequence, payload) in (0..).zip(&payloads) {
            producer.publish(sequence, payload.as_bytes());
        }
    });
}

fn random_letters(count: usize) -> String {
    let mut random = Random::split_mix(1);
    (0..count).map(|_| char::from(b'a' + random.below(26_u8))).collect()
}

fn compressed_entry(text: &str) -> Vec<u8> {
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.compression = 1;
    metadata.uncompressed_bytes = text.len().try_into().unwrap();
    Entry::new(metadata, &lz4_flex::block::compress(text.as_bytes())).encode().unwrap()
}

/// Asserts that each of `sessions` prompt consumers receives `text` once `publish` is called.
fn assert_all_receive(server: &Server, sessions: usize, text: &str, publish: impl FnOnce()) {
    let consumers: Vec<_> = (0..sessions).map(|name| open(server, &format!("{CONSUMER}{name}"))).collect();
    std::thread::scope(|scope| {
        for mut consumer in consumers {
            scope.spawn(move || assert!(consumer.take() == text));
        }
        publish();
    });
}

#[test]
#[ignore = "slow"]
fn sessions_that_wait_to_decompress_a_large_entry_are_not_closed() {
    // Together, the copies of the entry are three times what stalled sessions may retain.
    let server = Server::builder().set("memoryBudgetMB", "32").unwrap().in_memory().unwrap();
    let text = random_letters(400_000);
    let entry = compressed_entry(&text);

    let mut producer = Client::producer(&server, "orders");
    assert_all_receive(&server, 60, &text, || producer.write(&send_entry(0, &entry)));
}

#[test]
#[ignore = "slow"]
fn sessions_that_wait_behind_stalled_ones_do_not_count_as_stalled() {
    let builder = Server::builder().set("memoryBudgetMB", "256").unwrap();
    let server = builder.set("maxMessagePublishBufferSizeInMB", "6").unwrap().in_memory().unwrap();

    // These never read, so each in turn holds most of the pool for decompression for a second.
    let path = CONSUMER.replace("orders", "other");
    let _stalled: Vec<_> = (0..3).map(|name| open(&server, &format!("{path}{name}"))).collect();
    let blocking = compressed_entry(&"a".repeat(6_000_000));
    let mut other = Client::producer(&server, "other");

    // Three copies of this entry exceed what stalled sessions may retain.
    let text = random_letters(2_400_000);
    let entry = compressed_entry(&text);
    let mut producer = Client::producer(&server, "orders");
    assert_all_receive(&server, 4, &text, || {
        other.write(&send_entry(0, &blocking));
        producer.write(&send_entry(0, &entry));
    });
}

#[test]
#[ignore = "slow"]
fn sessions_that_retain_large_entries_stay_within_their_limit() {
    const SESSIONS: usize = 12;

    // Each retains too little to count as stalled. Together they exceed a quarter of the budget.
    let server = server_with_small_budget();
    let path = |name| format!("{CONSUMER}{name}?receiverQueueSize=1");
    let mut holders: Vec<_> = (0..SESSIONS).map(|name| open(&server, &path(name))).collect();
    let mut prompt = open(&server, &path(SESSIONS));
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"small");
    producer.publish(1, &vec![b'x'; 1_900_000]);
    for holder in &mut holders {
        holder.receive();
    }

    assert_eq!(prompt.take(), "small");
    assert_eq!(prompt.take().len(), 1_900_000);
    wait_until("at most nine holders remain, beside the prompt consumer", || {
        let stats = stats(&server);
        let subscriptions = stats["subscriptions"].as_object().unwrap().values();
        subscriptions.filter(|each| each["consumers"] != json!([])).count() <= 10
    });
}

#[test]
#[ignore = "slow"]
fn compressed_and_chunked_messages_that_exceed_the_pool_are_delivered() {
    const CHUNKS: u32 = 7;

    let server = Server::builder().set("memoryBudgetMB", "16").unwrap().in_memory().unwrap();
    let mut consumers = [0, 1].map(|name| open(&server, &format!("{CONSUMER}{name}")));
    let mut producer = Client::producer(&server, "orders");
    let mut send = |metadata: Metadata<'_>, payload: &[u8]| {
        producer.write(&send_entry(0, &Entry::new(metadata, payload).encode().unwrap()));
        producer.receipt(0);
    };
    let text = "x".repeat(1 << 20);

    let mut compressed = Metadata::new("p", 0, 1);
    compressed.compression = 1;
    compressed.uncompressed_bytes = 1 << 20;
    send(compressed, &lz4_flex::block::compress(text.as_bytes()));
    for consumer in &mut consumers {
        assert!(consumer.take() == text);
    }

    let [mut consumer, other] = consumers;
    other.close();
    for index in 0..CHUNKS {
        let mut chunk = Metadata::new("p", 0, 1);
        chunk.chunk_uuid = Some("large");
        chunk.chunk_id = Some(index);
        chunk.chunks = Some(CHUNKS);
        send(chunk, text.as_bytes());
    }
    assert_eq!(consumer.take().len(), text.len() * CHUNKS as usize);
}

#[test]
fn a_session_that_closes_during_a_large_entry_leaves_it_for_the_next() {
    let server = server_with_small_budget();
    let mut producer = Client::producer(&server, "orders");
    let mut consumer = open(&server, &format!("{CONSUMER}?receiverQueueSize=1"));
    producer.publish(0, b"small");
    for sequence in 1..4 {
        producer.publish(sequence, &vec![b'x'; 600_000]);
    }

    assert_eq!(consumer.take(), "small");
    consumer.close();
    let mut consumer = open(&server, CONSUMER);
    assert_eq!([(); 3].map(|()| consumer.take().len()), [600_000; 3]);
}

#[test]
fn an_oversized_ping_closes_its_session_before_it_has_arrived() {
    let server = server();
    let mut session = open(&server, PRODUCER);
    // The start of a ping of 1 MiB.
    session.0.get_mut().write_all(&[0x89, 0xff, 0, 0, 0, 0, 0, 0x10, 0, 0, 0, 0, 0, 0]).unwrap();
    session.assert_closed(1002, "Control frame too big");
}

/// Sends `text` until the server stops reading, and returns the number of bytes.
fn flood(session: &mut Session, text: &str) -> usize {
    socket2::SockRef::from(session.0.get_ref()).set_recv_buffer_size(64 << 10).unwrap();
    session.0.get_ref().set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let is_blocked = |error| matches!(error, Error::Io(error) if error.kind() == ErrorKind::WouldBlock);
    let limit = (64 << 20) / text.len();
    let count = (0..limit).position(|_| session.0.write(Message::text(text)).is_err_and(is_blocked));
    count.expect("the server has read everything") * text.len()
}

#[test]
fn a_producer_that_does_not_read_its_results_is_paused() {
    let server = server();
    let text = json!({ "payload": "", "context": "c".repeat(10_000) }).to_string();
    let sent = flood(&mut open(&server, PRODUCER), &text) / text.len();
    let stored = stats(&server)["msgInCounter"].as_u64().unwrap();
    assert!(stored < 600 && stored < sent as u64, "{stored} of {sent}");
}

#[test]
fn a_held_producer_is_paused_and_its_messages_time_out() {
    let server = server();
    let mut producer = open(&server, &format!("{PRODUCER}?sendTimeoutMillis=0"));
    let mut impatient = open(&server, &format!("{PRODUCER}?sendTimeoutMillis=100"));
    change(&server, "PUT", &format!("{TOPIC}/subscription/sub"), "");
    let quota = r#"{"limitSize": 100, "policy": "producer_request_hold"}"#;
    change(&server, "POST", &format!("{TOPIC}/backlogQuota"), quota);
    producer.publish(&"x".repeat(200));
    flood(&mut producer, &json!({ "payload": "A".repeat(100_000) }).to_string());
    impatient.send_payload("a");
    assert!(impatient.receive()["errorMsg"].as_str().unwrap().contains("within 100 ms"));
}
