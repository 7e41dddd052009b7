//! The copies of a compacted batch that the server rewrites for a client, and the limits of that client.

use std::io::Write as _;
use std::ops::Range;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use folio::Server;
use folio_test_support::Random;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, FRAME_PADDING};
use folio_wire::{Batch, BatchMessage, Entry, Metadata, decompress, message};

use super::{T, compact, compacted, get, put};
use crate::client::{Client, ID, change, frame, send_entry, server, server_with, subscribe};

const CPP: &str = "Pulsar-CPP-v4.0.0";
const GO: &str = "Pulsar Go v0.18.0";
const OLD_JAVA: &str = "Pulsar-Java-v4.0.7";

const EARLIEST: &str = r#"{"ledgerId": -1, "entryId": -1}"#;

const PLAIN: i32 = 0;
const ZLIB: i32 = 2;

/// The number of messages in the batch. Compaction removes the first.
const SIZE: u32 = 300;

/// Returns a zlib batch that LZ4 cannot shrink. Its first message is so small that a copy without it is larger.
fn batch(value_bytes: usize) -> Vec<u8> {
    let mut random = Random::new(1);
    let mut plain = Vec::new();
    for index in 0..SIZE {
        let key = format!("k{index}");
        let bytes = if index == 0 { 1 } else { value_bytes };
        let value: Vec<_> = (0..bytes).map(|_| b'a' + random.below(16_u8)).collect();

        let mut message = BatchMessage::new(&value);
        message.partition_key = Some(key.as_bytes());
        message.encode_into(&mut plain).unwrap();
    }

    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(&plain).unwrap();
    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.messages_in_batch = Some(SIZE);
    metadata.compression = ZLIB;
    metadata.uncompressed_bytes = plain.len().try_into().unwrap();
    Entry::new(metadata, &encoder.finish().unwrap()).encode().unwrap()
}

fn payload_bytes(entry: &[u8]) -> usize {
    Entry::parse(entry).unwrap().payload.len()
}

/// Publishes `batch`, overwrites its first key, and compacts the topic.
fn publish_and_compact(server: &Server, batch: &[u8]) {
    let mut producer = Client::producer(server, "prices");
    producer.write(&send_entry(0, batch));
    producer.receipt(0);
    put(&mut producer, "k0=new");
    compact(server);
}

/// Starts a server whose `maxMessageSize` leaves `spare_bytes` beyond the payload of the compacted `batch`.
fn server_with_batch(batch: &[u8], spare_bytes: usize) -> Server {
    let server = server_with(|limits| limits.max_message_bytes = payload_bytes(batch) + spare_bytes);
    publish_and_compact(&server, batch);
    server
}

fn ack_set(unacknowledged: impl Iterator<Item = u32>) -> Vec<u64> {
    let mut words = vec![0; (SIZE + 1).div_ceil(64) as usize];
    for index in unacknowledged {
        words[index as usize / 64] |= 1 << (index % 64);
    }
    words
}

/// A client's copy of the batch.
struct Received {
    client: Client,
    command: command::Message,
    entry: Vec<u8>,
}

impl Received {
    fn by(server: &Server, version: &str, request: &Command) -> Self {
        let mut client = Client::with_version(server, version);
        client.succeed(request);
        Self::next(client)
    }

    fn next(mut client: Client) -> Self {
        client.flow(1);
        let Some((Command::Message(command), entry)) = client.read() else { panic!("expected a message") };
        Self { client, command, entry }
    }

    fn by_compacted_consumer(server: &Server, version: &str) -> Self {
        Self::by(server, version, &compacted("prices", |request| request.durable = Some(true)))
    }

    fn metadata(&self) -> Metadata<'_> {
        Entry::parse(&self.entry).unwrap().metadata
    }

    /// Returns the keys of the messages that the application receives.
    fn keys(&self) -> Vec<String> {
        let Entry { metadata, payload, .. } = Entry::parse(&self.entry).unwrap();
        let plain = decompress(&metadata, payload, u32::MAX).unwrap();
        let ack_set = &self.command.ack_set;

        let mut keys = Vec::new();
        for (index, message) in Batch::new(metadata.messages(), &plain).enumerate() {
            if ack_set.is_empty() || ack_set.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
            {
                keys.push(String::from_utf8(message.unwrap().partition_key.unwrap().to_vec()).unwrap());
            }
        }
        keys
    }

    /// Sends `ack_set` for the batch, and returns the error of the receipt.
    fn acknowledge(&mut self, ack_set: &[u64]) -> Option<String> {
        let mut id = self.command.message_id.clone();
        id.ack_set = ack_set.to_vec();

        let ack = message!(command::Ack { consumer_id: ID, request_id: Some(1), message_ids: vec![id] });
        match self.client.request(&Command::Ack(ack)) {
            Command::AckResponse(response) => response.message,
            other => panic!("expected a receipt, not {other:?}"),
        }
    }

    /// Acknowledges `indexes` of a copy with `size` messages in a transaction, as Java does, and commits it.
    fn commit(&mut self, indexes: Range<u32>, size: u32) -> Result<(), ErrorCode> {
        let mut id = self.command.message_id.clone();
        id.batch_size = Some(size.cast_signed());
        id.ack_set = ack_set((0..size).filter(|index| !indexes.contains(index)));

        let transaction = self.client.begin();
        self.client.hold(transaction, &id)?;
        self.client.end(transaction, true)
    }

    fn close(mut self) {
        self.client.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
    }
}

fn live_keys() -> Vec<String> {
    (1..SIZE).map(|index| format!("k{index}")).collect()
}

#[test]
fn a_dense_copy_uses_an_encoding_that_its_client_accepts() {
    let batch = batch(300);
    let max_bytes = payload_bytes(&batch) + 2_000;

    // The C++ client limits only compressed payloads.
    for (version, codec, max_bytes) in
        [(CPP, PLAIN, usize::MAX), (GO, ZLIB, max_bytes + FRAME_PADDING), (OLD_JAVA, ZLIB, max_bytes)]
    {
        let server = server_with_batch(&batch, 2_000);
        let copy = Received::by_compacted_consumer(&server, version);

        assert!(payload_bytes(&copy.entry) <= max_bytes, "{version}");
        assert_eq!((copy.metadata().compression, copy.metadata().messages()), (codec, SIZE - 1), "{version}");
        assert_eq!(copy.keys(), live_keys());
    }
}

#[test]
fn a_copy_leaves_room_in_its_frame_for_its_ack_set() {
    let batch = batch(300);
    let tagged_copy = |server: &Server| {
        let mut dense = Received::by_compacted_consumer(server, GO);
        assert_eq!(dense.acknowledge(&[u64::MAX - 1; 5]), None);
        dense.close();

        let tagged = Received::by_compacted_consumer(server, GO);
        assert_eq!(tagged.metadata().messages(), SIZE + 1);
        tagged
    };
    let frame_bytes = |copy: &Received| frame(&Command::Message(copy.command.clone()), &copy.entry).len();

    let plain = tagged_copy(&server_with_batch(&batch, 1 << 20));
    assert_eq!(plain.metadata().compression, PLAIN);

    // This limit is just too low for the plain copy's frame.
    let max_frame_bytes = frame_bytes(&plain) - 1;
    let spare_bytes = max_frame_bytes - FRAME_PADDING - payload_bytes(&batch);
    assert!(frame_bytes(&tagged_copy(&server_with_batch(&batch, spare_bytes))) <= max_frame_bytes);
}

#[test]
fn the_stored_batch_is_delivered_if_no_copy_fits() {
    let batch = batch(300);
    let server = server_with_batch(&batch, 0);

    let mut copy = Received::by_compacted_consumer(&server, OLD_JAVA);
    assert!(copy.entry == batch);
    assert_eq!(copy.keys(), live_keys());

    // Its ack sets have the original indexes.
    assert_eq!(copy.acknowledge(&[0b101]), None);
    copy.close();
    assert_eq!(Received::by_compacted_consumer(&server, CPP).keys(), ["k2"]);
}

#[test]
fn an_ack_set_of_a_dense_copy_is_not_applied_to_a_later_copy_that_could_not_be_rewritten() {
    let log_consumer = subscribe("prices", "table", ID);
    let compacted_consumer = compacted("prices", |request| request.durable = Some(true));

    for request in [compacted_consumer, log_consumer] {
        let server = server_with_batch(&batch(300), 0);
        let dense = Received::by_compacted_consumer(&server, CPP);
        assert_eq!(dense.metadata().messages(), SIZE - 1);
        dense.close();

        // After the first refusal, the server tries to tag the copy.
        for _ in 0..2 {
            let mut stored = Received::by(&server, OLD_JAVA, &request);
            assert_eq!(stored.metadata().messages(), SIZE);
            assert!(stored.keys().ends_with(&live_keys()));
            assert!(stored.acknowledge(&[0b10]).is_some());
            stored.close();
        }
    }
}

#[test]
fn ack_sets_apply_to_a_redelivered_batch_that_has_never_had_a_dense_copy() {
    let large = batch(300);
    let server = server_with(|limits| limits.max_message_bytes = payload_bytes(&large));
    let mut small = Vec::new();
    for key in ["k0", "other"] {
        let mut message = BatchMessage::new(b"old");
        message.partition_key = Some(key.as_bytes());
        message.encode_into(&mut small).unwrap();
    }
    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.messages_in_batch = Some(2);
    let mut producer = Client::producer(&server, "prices");
    producer.write(&send_entry(0, &Entry::new(metadata, &small).encode().unwrap()));
    producer.receipt(0);
    drop(producer);
    publish_and_compact(&server, &large);

    let receive_large = || {
        let dense = Received::by_compacted_consumer(&server, OLD_JAVA);
        assert_eq!(dense.metadata().messages(), 1);

        let stored = Received::next(dense.client);
        assert!(stored.entry == large);
        stored
    };
    receive_large().close();
    assert_eq!(receive_large().acknowledge(&[0b111]), None);
}

#[test]
fn a_seek_to_the_id_of_a_dense_copy_acknowledges_no_later_message() {
    for is_trimmed in [false, true] {
        let server = server();
        publish_and_compact(&server, &batch(3));
        let mut dense = Received::by_compacted_consumer(&server, OLD_JAVA);
        if is_trimmed {
            dense.close();
            change(&server, "PUT", &format!("{T}/unload"), "");
            change(&server, "DELETE", &format!("{T}/truncate"), "");
            change(&server, "POST", &format!("{T}/subscription/table/resetcursor"), EARLIEST);
            dense = Received::by_compacted_consumer(&server, OLD_JAVA);
        }

        // Java selects the messages from the ID's index to the end of its copy, which lacks the batch's last index.
        let mut id = dense.command.message_id.clone();
        id.ack_set = ack_set(290..SIZE - 1);
        let seek = message!(command::Seek { consumer_id: ID, request_id: 1, message_id: Some(id) });
        dense.client.write(&frame(&Command::Seek(seek), &[]));
        let responses = [dense.client.response(), dense.client.response()];
        assert!(responses.iter().any(|response| matches!(response, Command::Success(_))), "{responses:?}");

        let request = compacted("prices", |request| request.durable = Some(true));
        dense.client.succeed(&request);
        assert_eq!(Received::next(dense.client).keys(), live_keys()[289..], "trimmed: {is_trimmed}");
    }
}

#[test]
fn a_transaction_of_a_log_consumer_tells_dense_copies_from_tagged_ones() {
    let server = server();
    publish_and_compact(&server, &batch(3));
    Received::by_compacted_consumer(&server, OLD_JAVA).close();

    // The dense copy's first message is the stored batch's second.
    let log_consumer = subscribe("prices", "table", ID);
    let mut stored = Received::by(&server, OLD_JAVA, &log_consumer);
    assert!(stored.commit(0..1, SIZE - 1).is_err());
    assert_eq!(stored.commit(0..2, SIZE), Ok(()));
    stored.close();

    let mut tagged = Received::by(&server, OLD_JAVA, &log_consumer);
    assert_eq!(tagged.metadata().messages(), SIZE + 1);
    assert_eq!(tagged.keys(), live_keys()[1..]);
    assert_eq!(tagged.commit(2..SIZE, SIZE + 1), Ok(()));
    folio_test_support::wait_until("the batch is acknowledged", || {
        get(&server, &format!("{T}/stats"))["subscriptions"]["table"]["msgBacklog"] == 1
    });
}

#[test]
fn java_clients_that_await_omitted_messages_receive_dense_copies() {
    for (version, size) in [
        ("2.8.4", SIZE - 1),
        ("Pulsar-Java-v3.3.6", SIZE - 1),
        ("Pulsar-Java-v4.0.12-orders", SIZE - 1),
        ("Pulsar-Java-v4.0.13-orders", SIZE),
        ("Pulsar-Java-v4.1.0", SIZE),
        ("Pulsar-Java-v5.0.1", SIZE),
    ] {
        let server = server();
        publish_and_compact(&server, &batch(3));

        let mut copy = Received::by_compacted_consumer(&server, version);
        assert_eq!(copy.metadata().messages(), size, "{version}");
        assert_eq!(copy.keys(), live_keys());

        assert_eq!(copy.acknowledge(&[]), None);
        assert_eq!(get(&server, &format!("{T}/stats"))["subscriptions"]["table"]["msgBacklog"], 1);
    }
}
