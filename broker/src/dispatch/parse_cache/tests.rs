use bytes::Bytes;
use folio_wire::{Entry, Metadata};
use proptest::prelude::*;

use super::*;
use crate::options::{KeyShared, PayloadFormat};

/// Returns a topic's handle and those of two subscriptions.
fn open_topic(cache: &Arc<ParseCache>) -> [ParsedEntries; 3] {
    let topic = ParsedEntries::new(cache);
    [topic.clone(), topic.clone(), topic]
}

/// Returns an entry whose key and delivery time identify it.
fn message(topic: usize, ledger: i64, entry: i64) -> Message {
    let key = format!("{topic}/{ledger}/{entry}");
    let mut metadata = Metadata::new("shop", 0, 0);
    metadata.partition_key = Some(key.as_bytes());
    metadata.deliver_at_ms =
        Some((entry * 10 + ledger) * 10 + i64::try_from(topic).expect("there are few topics"));

    let payload = Entry::new(metadata, b"").encode().expect("the entry should encode");
    Message::new(Position { ledger, entry }, payload.into())
}

fn shared_parser() -> RoutingParser {
    RoutingParser::new(PayloadFormat::Entries, None, false)
}

fn read(handle: &ParsedEntries, parser: &mut RoutingParser, messages: &[Message]) -> Vec<RoutingMetadata> {
    let mut all = Vec::new();
    handle.for_each(parser, messages, |_, metadata| all.push(metadata));
    all
}

#[test]
fn second_subscription_does_not_read_the_payloads() {
    let [first, second, _topic] = open_topic(&Arc::default());
    let mut messages: Vec<_> = (30..200).map(|entry| message(0, 1, entry)).collect();
    let expected = read(&first, &mut shared_parser(), &messages);
    assert_eq!(expected[0].deliver_at_ms, Some(3_010));

    for message in &mut messages {
        message.payload = Bytes::new();
    }
    assert_eq!(read(&second, &mut shared_parser(), &messages), expected);
}

#[test]
fn lone_subscription_allocates_no_table() {
    let cache = Arc::default();
    let [subscription, closed, _topic] = open_topic(&cache);
    drop(closed);

    assert_eq!(read(&subscription, &mut shared_parser(), &[message(0, 1, 0)])[0].deliver_at_ms, Some(10));
    assert!(cache.pages.get().is_none());
}

#[test]
fn page_in_use_is_not_waited_for() {
    let [first, second, _topic] = open_topic(&Arc::default());
    let messages = [message(0, 1, 0)];

    let mut nested = Vec::new();
    first.for_each(&mut shared_parser(), &messages, |_, _| {
        nested = read(&second, &mut shared_parser(), &messages);
    });
    assert_eq!(nested[0].deliver_at_ms, Some(10));
}

/// Reads eight entries at two places of a ledger, and compares the results with the parser's.
fn check_reads(
    handle: &ParsedEntries,
    parser: &mut RoutingParser,
    topic: usize,
    start: Position,
    step: usize,
) {
    let Position { ledger, entry: offset } = start;
    let hashing = parser.hashing().expect("the payloads are entries");
    let key = |entry| PageKey { topic_id: handle.0.topic_id, hashing, first: Position { ledger, entry } };
    let first_slot = (0..i64::MAX)
        .step_by(PAGE_ENTRIES)
        .find(|entry| key(*entry).slot() == 0)
        .expect("pages use every slot");

    // At the first place, all topics have the same positions. At the second, all pages evict each other.
    for first in [offset, first_slot + offset] {
        let messages: Vec<_> =
            (first..).step_by(step).take(8).map(|entry| message(topic, ledger, entry)).collect();
        let expected: Vec<_> = messages.iter().map(|message| parser.parse(&message.payload)).collect();
        assert_eq!(read(handle, parser, &messages), expected);
    }
}

proptest! {
    #[test]
    fn cached_metadata_equals_parsed_metadata(
        reads in prop::collection::vec((0..2_usize, 0..2_i64, 0..3_u8, 0..64_i64, 1..20_usize), 1..20),
    ) {
        let cache = Arc::default();
        let topics = [open_topic(&cache), open_topic(&cache)];

        for (topic, ledger, kind, entry, step) in reads {
            let policy = (kind > 0).then(KeyShared::default);
            let mut parser = RoutingParser::new(PayloadFormat::Entries, policy, kind == 2);
            check_reads(&topics[topic][0], &mut parser, topic, Position { ledger, entry }, step);
        }
    }
}
