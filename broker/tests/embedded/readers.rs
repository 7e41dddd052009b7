//! Readers, start positions and seeks.

use bytes::Bytes;
use folio_broker::client::ConsumerBuilder;
use folio_broker::{Position, Publish, TopicPolicies};
use folio_sync::time::Clock;
use folio_wire::{BatchMessage, Entry, Metadata};

use crate::helpers::{MINUTE, SECOND, broker, payloads};
use crate::support::house::{House, producer};

type Start<'a> = &'a dyn Fn(ConsumerBuilder) -> ConsumerBuilder;

fn retaining() -> House {
    let house = broker();
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    house
}

#[test]
fn readers_and_new_subscriptions_start_at_a_position_or_a_time() {
    let house = retaining();
    let producer = house.producer();
    house.send(&producer, "a");
    house.jump(MINUTE);
    let (time, position) = (house.clock.wall(), house.send(&producer, "b"));
    house.jump(MINUTE);
    house.send(&producer, "c");
    let beyond = Position { ledger: position.ledger + 1_000, entry: 0 };
    let starts: [(Start<'_>, &[&str]); 8] = [
        (&|builder| builder, &["a", "b", "c"]),
        (&|builder| builder.start_at(position), &["b", "c"]),
        (&|builder| builder.start_after(position), &["c"]),
        (&|builder| builder.start_at(beyond), &[]),
        (&ConsumerBuilder::start_at_latest, &[]),
        (&|builder| builder.start_at_time(time), &["b", "c"]),
        (&|builder| builder.start_at_time(time + SECOND), &["c"]),
        (&|builder| builder.start_at_time(time + 5 * MINUTE), &[]),
    ];
    for (index, (start, expected)) in starts.into_iter().enumerate() {
        for builder in [house.broker.reader("orders"), house.broker.consumer("orders", &index.to_string())] {
            assert_eq!(payloads(&house.available(&house.ok(start(builder)))), expected, "start {index}");
        }
    }
    let existing = house.ok(house.broker.consumer("orders", "0").start_at_latest());
    assert_eq!(house.ok(existing.backlog()), 3, "an existing subscription keeps its position");
    assert_eq!(house.topic().subscriptions().len(), 8, "readers are not stored");
}

#[test]
fn a_reader_continues_after_an_unload_even_inside_a_batch() {
    let house = retaining();
    let reader = house.ok(house.broker.reader("orders").start_at_latest());
    let mut payload = Vec::new();
    for body in ["a", "b", "c"] {
        BatchMessage::new(body.as_bytes()).encode_into(&mut payload).unwrap();
    }
    let mut metadata = Metadata::new("batches", 0, 0);
    metadata.messages_in_batch = Some(3);
    let entry = Bytes::from(Entry::new(metadata, &payload).encode().unwrap());
    let _backpressure =
        producer(&house.topic(), "batches").1.publish(Publish { messages: 3, ..Publish::new(0, entry) });
    house.send_numbers(&house.producer(), 0..2);
    for (expected, backlog) in [("a", 3), ("b", 3), ("c", 2), ("0", 1), ("1", 0)] {
        house.unload();
        assert_eq!(house.ok(reader.receive()).payload, expected);
        assert_eq!(house.ok(reader.backlog()), backlog);
    }
    house.unload();
    assert_eq!(house.available(&reader), []);
}

#[test]
fn readers_and_consumers_seek_by_position_and_by_time() {
    let house = retaining();
    let producer = house.producer();
    let first = house.send(&producer, "a");
    house.jump(MINUTE);
    let time = house.clock.wall();
    house.send(&producer, "b");
    for consumer in [house.ok(house.broker.reader("orders").start_at_latest()), house.consumer()] {
        house.drain(&consumer);
        house.ok(consumer.seek(first));
        house.wait(SECOND);
        assert_eq!(house.drain(&consumer), ["a", "b"]);
        house.ok(consumer.seek_to_time(time));
        house.wait(SECOND);
        assert_eq!(house.drain(&consumer), ["b"]);
    }
}
