//! Readers that receive only the keys in their hash ranges.

use folio::Server;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::{BatchMessage, Entry, Metadata, message};

use crate::client::{Client, ID, assert_not_allowed, change, send_entry, server};
use crate::compaction::{compact, compacted, put, values};

/// The lower and the upper half of the hashes, with the digits whose hashes they contain.
const LOW: (i32, i32) = (0, 32_767);
const HIGH: (i32, i32) = (32_768, 65_535);
const LOW_KEYS: [&str; 3] = ["5", "6", "8"];
const HIGH_KEYS: [&str; 7] = ["0", "1", "2", "3", "4", "7", "9"];
const DIGITS: &str = "0=0 1=1 2=2 3=3 4=4 5=5 6=6 7=7 8=8 9=9";

fn request(ranges: &[(i32, i32)], configure: impl FnOnce(&mut command::Subscribe)) -> Command {
    let hash_ranges =
        ranges.iter().map(|&(start, end)| message!(command::HashRange { start, end })).collect();
    compacted("prices", |request| {
        request.key_shared = Some(message!(command::KeySharedPolicy { is_sticky: true, hash_ranges }));
        request.read_compacted = None;
        configure(request);
    })
}

fn reader(server: &Server, ranges: &[(i32, i32)], is_compacted: bool) -> Client {
    let mut reader = Client::connect(server.address());
    reader.succeed(&request(ranges, |request| request.read_compacted = Some(is_compacted)));
    reader
}

#[test]
fn a_reader_receives_only_the_keys_in_its_ranges() {
    let server = server();
    put(&mut Client::producer(&server, "prices"), DIGITS);

    // `values` reads up to the last message ID, so it would hang if that had another reader's key.
    assert_eq!(values(&mut reader(&server, &[LOW], false)), LOW_KEYS);
    assert_eq!(values(&mut reader(&server, &[HIGH], false)), HIGH_KEYS);
    assert_eq!(values(&mut reader(&server, &[HIGH, LOW], false)).len(), 10);
    assert_eq!(values(&mut reader(&server, &[(7, 7)], false)).len(), 0);
}

#[test]
fn other_keys_use_no_permits_and_do_not_move_the_last_message_id() {
    let server = server();
    let mut producer = Client::producer(&server, "prices");
    let mut reader = reader(&server, &[LOW], false);
    let other = format!("{}=other", HIGH_KEYS[0]);
    put(&mut producer, &other);
    assert_eq!(reader.last_message_id().entry, -1);

    for value in ["first", "second"] {
        put(&mut producer, &format!("{other} {}={value} {other}", LOW_KEYS[0]));
        reader.flow(1);
        let (message, _, payload) = reader.message();
        assert_eq!(payload, value.as_bytes());
        assert_eq!(reader.last_message_id(), message.message_id);

        put(&mut producer, &other);
        assert_eq!(reader.last_message_id(), message.message_id);
    }
}

#[test]
fn a_compacted_reader_receives_its_keys_from_the_snapshot_and_the_log() {
    let server = server();
    let mut producer = Client::producer(&server, "prices");
    put(&mut producer, &format!("{DIGITS} {DIGITS} {}=", LOW_KEYS[2]));
    compact(&server);
    change(&server, "DELETE", "persistent/public/default/prices/truncate", "");
    put(&mut producer, &format!("{}=new", HIGH_KEYS[0]));

    assert_eq!(values(&mut reader(&server, &[LOW], true)), LOW_KEYS[..2]);
    assert_eq!(values(&mut reader(&server, &[HIGH], true)), [&HIGH_KEYS[..], &["new"]].concat());
}

#[test]
fn a_chunked_message_goes_whole_to_one_reader() {
    let server = server();
    let mut producer = Client::producer(&server, "prices");
    let mut publish = |metadata: Metadata<'_>, payload: &[u8]| {
        producer.write(&send_entry(0, &Entry::new(metadata, payload).encode().unwrap()));
        producer.receipt(0);
    };

    // Without a key, the producer's name and the sequence ID select the reader.
    for (sequence_id, uuid) in (0..).zip(["a", "b", "c", "d", "e", "f"]) {
        for chunk_id in 0..2 {
            let mut metadata = Metadata::new("producer", sequence_id, 1);
            metadata.chunk_uuid = Some(uuid);
            metadata.chunks = Some(2);
            metadata.chunk_id = Some(chunk_id);
            publish(metadata, uuid.as_bytes());
        }
    }
    let low = values(&mut reader(&server, &[LOW], false));
    let high = values(&mut reader(&server, &[HIGH], false));
    assert_eq!(low.len() + high.len(), 12);
    assert!(!low.is_empty() && !high.is_empty() && low.iter().all(|uuid| !high.contains(uuid)));
}

#[test]
fn each_reader_receives_its_own_messages_of_a_batch() {
    for is_compacted in [false, true] {
        let server = server();
        let mut batch = Vec::new();
        for key in [LOW_KEYS[0], HIGH_KEYS[0], LOW_KEYS[1], HIGH_KEYS[1]] {
            let mut message = BatchMessage::new(b"x");
            message.partition_key = Some(key.as_bytes());
            message.encode_into(&mut batch).unwrap();
        }

        let mut metadata = Metadata::new("producer", 0, 1);
        metadata.partition_key = Some(LOW_KEYS[0].as_bytes());
        metadata.messages_in_batch = Some(4);
        let mut producer = Client::producer(&server, "prices");
        producer.write(&send_entry(0, &Entry::new(metadata, &batch).encode().unwrap()));
        producer.receipt(0);
        if is_compacted {
            compact(&server);
        }

        for (range, ack_set, last_index) in [(LOW, 0b0101, 2), (HIGH, 0b1010, 3)] {
            let mut reader = reader(&server, &[range], is_compacted);
            assert_eq!(reader.last_message_id().batch_index, Some(last_index));
            reader.flow(2);
            assert_eq!(reader.message().0.ack_set, [ack_set]);
            reader.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
        }
        assert!(values(&mut reader(&server, &[(7, 7)], is_compacted)).is_empty());
    }
}

#[test]
fn an_ordering_key_or_a_decoded_binary_key_selects_the_reader() {
    let server = server();
    let mut producer = Client::producer(&server, "prices");

    let mut ordered = Metadata::new("producer", 0, 1);
    ordered.partition_key = Some(HIGH_KEYS[0].as_bytes());
    ordered.ordering_key = Some(LOW_KEYS[0].as_bytes());

    // The base64 form of a high key. As text, it has a low hash.
    let mut text = Metadata::new("producer", 0, 1);
    text.partition_key = Some(b"MQ==");
    let mut binary = text;
    binary.partition_key_is_base64 = true;

    for (metadata, value) in [(ordered, "ordered"), (text, "text"), (binary, "binary")] {
        producer.write(&send_entry(0, &Entry::new(metadata, value.as_bytes()).encode().unwrap()));
        producer.receipt(0);
    }
    assert_eq!(values(&mut reader(&server, &[LOW], false)), ["ordered", "text"]);
}

#[test]
fn invalid_ranges_and_ranges_of_a_durable_subscription_are_refused() {
    let server = server();
    let mut client = Client::connect(server.address());

    for ranges in [&[(5, 4)][..], &[(-1, 4)], &[(0, 65_536)], &[(0, 5), (5, 9)]] {
        let response = client.request(&request(ranges, |_| ()));
        assert!(matches!(response, Command::Error(error) if error.error() == ErrorCode::ConsumerAssign));
    }
    let durable = request(&[LOW], |request| request.durable = Some(true));
    assert_not_allowed(&client.request(&durable), "hash ranges");
}

#[test]
fn the_last_message_of_a_reader_that_has_older_values_can_be_a_tombstone() {
    let server = server();
    let mut producer = Client::producer(&server, "prices");
    let mut reader = reader(&server, &[LOW], true);
    put(&mut producer, &format!("{}=old", LOW_KEYS[0]));
    assert_eq!(reader.texts(1), "old");

    put(&mut producer, &format!("{}= {}=other", LOW_KEYS[0], HIGH_KEYS[0]));
    compact(&server);
    assert_eq!(values(&mut reader), [""]);
}
