//! The metadata of entries, and of the messages in a batch.

use folio_wire::{Entry, Metadata};

use super::encoding::{bytes, number, sized};
use super::{TOPIC, receive};
use crate::client::{Client, change, send_entry, server};

#[test]
fn consumers_receive_the_metadata_unchanged() {
    let encode = |numbers: &[u64], texts: &[u64]| -> Vec<u8> {
        let numbers = numbers.iter().flat_map(|field| number(*field, 1));
        numbers.chain(texts.iter().flat_map(|field| bytes(*field, b"text"))).collect()
    };
    let pair = encode(&[], &[1, 2]);
    let metadata = [
        encode(
            &[2, 3, 8, 9, 11, 12, 17, 19, 24, 25, 27, 28, 30, 31, 33, 34],
            &[1, 5, 6, 7, 14, 15, 16, 18, 26, 32],
        ),
        number(29, 0),
        bytes(4, &pair),
        bytes(13, &[pair.clone(), bytes(3, &pair)].concat()),
    ];
    let batched = [encode(&[3, 4, 5, 6, 8, 9, 10], &[2, 7]), bytes(1, &pair)];
    let entry = [sized(&metadata.concat()), sized(&batched.concat()), b"x".to_vec()].concat();

    let server = server();
    let mut producer = Client::producer(&server, TOPIC);
    producer.write(&send_entry(1, &entry));
    producer.receipt(1);

    let mut consumer = Client::consumer(&server, TOPIC, "s");
    consumer.flow(1);
    // The server puts a checksum in front.
    assert!(consumer.read().unwrap().1.ends_with(&entry));
}

#[test]
fn a_marker_is_not_delivered() {
    let server = server();
    let mut producer = Client::producer(&server, TOPIC);
    let mut marker = Metadata::new("producer", 0, 1);
    marker.marker_type = Some(10);
    producer.write(&send_entry(0, &Entry::new(marker, b"").encode().unwrap()));
    producer.receipt(0);
    producer.publish(1, b"x");

    assert_eq!(receive(&mut Client::consumer(&server, TOPIC, "s"), 1), [1]);
}

#[test]
fn deduplication_covers_all_sequence_ids_of_a_batch() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let mut producer = Client::producer(&server, TOPIC);
    let mut batch = Metadata::new("producer", 1, 1);
    batch.highest_sequence_id = Some(5);
    producer.write(&send_entry(1, &Entry::new(batch, b"").encode().unwrap()));
    producer.receipt(1);

    assert_eq!([5, 6].map(|sequence_id| producer.publish(sequence_id, b"x").entry), [-1, 1]);
}
