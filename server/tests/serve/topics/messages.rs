//! The admin routes that read messages.

use std::io::Read;

use folio::Server;
use folio_wire::protocol::{Command, command};
use folio_wire::{Batch, Entry, Metadata, message};

use super::subscriptions::publish;
use super::{get, orders};
use crate::client::{Client, ID, frame, http, send_entry, server};
use crate::http::Request;

/// Sends a GET request, and returns the head as Latin-1 text, and the body.
pub(super) fn request(server: &Server, path: &str) -> (String, Vec<u8>) {
    let response = Request::get(path).send(server.http_address());
    (response.head, response.bytes)
}

/// Publishes one entry, and returns the response to a request for it.
fn round_trip(metadata: &Metadata<'_>, payload: &[u8]) -> (String, Vec<u8>) {
    let server = server();
    let mut producer = Client::producer(&server, "orders");
    producer.write(&send_entry(0, &Entry::new(*metadata, payload).encode().unwrap()));
    let ledger = producer.receipt(0).ledger;
    request(&server, &format!("/admin/v2/{}", orders(&format!("ledger/{ledger}/entry/0"))))
}

#[track_caller]
fn assert_headers(head: &str, expected: &[&str]) {
    for line in expected {
        assert!(head.contains(&format!("\r\n{line}\r\n")), "{line} is not in {head}");
    }
}

#[test]
fn metadata_stays_inside_its_headers() {
    let mut metadata = Metadata::new("pé\r\nSet-Cookie: a", 0, u64::MAX);
    metadata.properties = (&[("a\r\nSet-Cookie: b", "é😀\x7f")]).into();
    (metadata.partition_key, metadata.event_time_ms) = (Some(&b"k\r\n"[..]), Some(1_500));
    let (head, body) = round_trip(&metadata, b"<script>");
    let expected = [
        "content-type: application/octet-stream",
        r#"X-Pulsar-PROPERTY: {"a\r\nSet-Cookie: b":"\u00e9\ud83d\ude00\u007f"}"#,
        "x-pulsar-producer-name: pé??Set-Cookie: a",
        "x-pulsar-partition-key: aw0K",
        "x-pulsar-partition-key-b64-encoded: true",
        "x-pulsar-event-time: 1970-01-01T00:00:01.500Z",
        "x-pulsar-publish-time: 9999-12-31T23:59:59.999Z",
    ];
    assert_headers(&head, &expected);
    assert!(!head.contains("\nSet-Cookie"), "{head}");
    assert_eq!(body, b"<script>");
}

#[test]
fn metadata_that_is_too_large_for_headers_moves_to_the_body() {
    let long = "x".repeat(10_000);
    let (mut metadata, properties) = (Metadata::new("p", 0, 1), [("name", long.as_str())]);
    (metadata.properties, metadata.partition_key) = ((&properties).into(), Some(long.as_bytes()));
    let (head, body) = round_trip(&metadata, b"payload");
    assert_headers(&head, &["x-pulsar-num-batch-message: 1", "x-pulsar-txn-consumable: true"]);
    assert!(head.len() < 1_000, "{head}");
    let id = head.lines().find_map(|line| line.strip_prefix("x-pulsar-message-id: ")).unwrap();
    assert!(id.ends_with(":0:-1"), "{id}");

    let message = Batch::new(1, &body).next().unwrap().unwrap();
    assert_eq!([message.properties.get("name"), message.partition_key], [Some(long.as_bytes()); 2]);
    assert_eq!(message.payload, b"payload");
}

#[test]
fn a_payload_is_decompressed_unless_it_is_a_chunk() {
    let mut metadata = Metadata::new("p", 0, 1);
    (metadata.compression, metadata.uncompressed_bytes, metadata.partition_key) = (1, 100, Some(&b"key"[..]));
    let compressed = lz4_flex::block::compress(&[7; 100]);
    let (head, body) = round_trip(&metadata, &compressed);
    assert_headers(&head, &["x-pulsar-compression: LZ4", "x-pulsar-partition-key: key"]);
    assert_eq!(body, [7; 100]);

    for (stated, reason) in [(101, "is corrupt"), (1 << 30, "above the limit")] {
        metadata.uncompressed_bytes = stated;
        let (head, body) = round_trip(&metadata, &compressed);
        assert!(
            head.starts_with("HTTP/1.1 422") && String::from_utf8(body).unwrap().contains(reason),
            "{head}"
        );
    }

    (metadata.chunks, metadata.chunk_id) = (Some(2), Some(0));
    assert_eq!(round_trip(&metadata, &compressed[..3]).1, compressed[..3]);
}

#[test]
fn messages_are_found_by_distance_and_time_without_a_subscription() {
    let server = server();
    let future = u64::MAX / 4;
    let ledger = publish(&server, "orders", &[future + 10, future + 20, future + 30]);
    for (query, expected) in [
        ("", "2"),
        ("initialPosition=latest&messagePosition=3", "0"),
        ("initialPosition=latest&messagePosition=9", "0"),
        ("initialPosition=earliest&messagePosition=2", "1"),
        ("initialPosition=earliest&messagePosition=9", "2"),
    ] {
        assert_eq!(
            http(&server, "GET", &orders(&format!("examinemessage?{query}")), "").1,
            expected,
            "{query}"
        );
    }
    for (time_ms, entry) in [(0, 0), (future + 20, 1), (future + 21, 2), (future + 31, 3)] {
        let id = get(&server, &orders(&format!("messageid/{time_ms}")));
        assert_eq!([&id["ledgerId"], &id["entryId"]], [ledger, entry]);
    }
    for (ledger, entry) in [(ledger, 3), (ledger, -1), (ledger + 1, 0), (-1, -1)] {
        assert_eq!(http(&server, "GET", &orders(&format!("ledger/{ledger}/entry/{entry}")), "").0, 404);
    }
}

#[test]
fn a_peek_passes_over_acknowledged_messages() {
    let server = server();
    let mut consumer = Client::consumer(&server, "orders", "s");
    let ledger = publish(&server, "orders", &[1; 3]);
    let message_ids = vec![message!(command::MessageId { ledger, entry: 1 })];
    let ack = message!(command::Ack { consumer_id: ID, message_ids, request_id: Some(1) });
    consumer.write(&frame(&Command::Ack(ack), &[]));
    assert!(matches!(consumer.response(), Command::AckResponse(_)));
    assert_eq!(http(&server, "GET", &orders("subscription/s/position/2"), ""), (200, "2".to_owned()));
    assert_eq!(http(&server, "GET", &orders("subscription/s/position/3"), "").0, 404);
}

#[test]
#[ignore = "slow"]
fn responses_that_are_not_read_hold_back_further_large_ones() {
    // More than the sockets of a connection hold.
    const BYTES: u32 = 40 << 20;
    let server = server();
    let _consumer = Client::consumer(&server, "orders", "s");
    let (mut producer, mut metadata) = (Client::producer(&server, "orders"), Metadata::new("p", 0, 1));
    (metadata.compression, metadata.uncompressed_bytes) = (1, BYTES);
    let compressed = lz4_flex::block::compress(&vec![0; BYTES as usize]);
    producer.write(&send_entry(0, &Entry::new(metadata, &compressed).encode().unwrap()));
    let ledger = producer.receipt(0).ledger;
    producer.publish(1, b"small");
    let start = |route: &str| {
        let mut client = Client::open(server.http_address());
        client
            .write(format!("GET /admin/v2/{} HTTP/1.1\r\nHost: localhost\r\n\r\n", orders(route)).as_bytes());
        client
    };
    let status = |client: &mut Client| {
        let mut line = [0; 12];
        client.0.read_exact(&mut line).unwrap();
        String::from_utf8_lossy(&line[9..]).into_owned()
    };
    let mut stalled = start("subscription/s/position/1");
    assert_eq!(status(&mut stalled), "200");
    assert_eq!(http(&server, "GET", &orders("subscription/s/position/2"), ""), (200, "small".to_owned()));
    let by_id = format!("ledger/{ledger}/entry/0");
    for mut waiting in
        ["subscription/s/position/1", &by_id, "examinemessage?initialPosition=earliest"].map(start)
    {
        assert_eq!(status(&mut waiting), "503");
    }
    let mut waiting = start(&by_id);
    drop(stalled);
    assert_eq!(status(&mut waiting), "200");
}
