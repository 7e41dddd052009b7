//! Holds that are damaged, and the redelivery of a batch after an abort.

use folio_broker::ledger::ask;
use folio_broker::ledger::storage::{Change, Expected};
use folio_broker::{Acknowledgement, Position, Publish, SubscriptionType};
use folio_wire::{BatchMessage, Entry, Metadata};

use crate::helpers::{HOUR, SECOND};
use crate::support::node::{TestNode, join, producer, retain_all};

fn publish_batch(node: &TestNode, size: u32) {
    let mut metadata = Metadata::new("one", 0, 0);
    metadata.messages_in_batch = Some(size);
    let mut payload = Vec::new();
    (0..size).for_each(|_| BatchMessage::new(b"order").encode_into(&mut payload).unwrap());

    let entry = Entry::new(metadata, &payload).encode().unwrap();
    let _backpressure = producer(&node.topic(), "one").1.publish(Publish::new(0, entry.into()));
    node.run();
}

#[test]
fn an_abort_redelivers_a_batch_once_its_consumer_has_finished_or_paused() {
    for finishes in [true, false] {
        let node = TestNode::new(retain_all());
        let consumer = node.shared_consumer();
        publish_batch(&node, 5);
        let messages = node.available(&consumer);
        let redelivered = || -> Vec<_> {
            node.available(&consumer).iter().map(|message| (message.number, message.redeliveries)).collect()
        };

        for (index, message) in messages[..4].chunks(1).enumerate() {
            let transaction = node.hold(&consumer, message);
            if index < 2 {
                node.ok(transaction.abort());
            } else {
                node.ok(transaction.commit());
            }
            node.advance(SECOND * 4 / 10);
            assert_eq!(redelivered(), []);
        }

        if finishes {
            consumer.acknowledge(&messages[4]).unwrap();
            assert_eq!(redelivered(), [(0, 1), (1, 1)]);
        } else {
            node.pass(SECOND, SECOND / 10);
            assert_eq!(redelivered(), [(0, 1), (1, 1), (4, 1)]);
        }
    }
}

impl TestNode {
    /// Replaces `from` with `to`, which has the same length, in the one stored cursor that contains it.
    fn edit_cursor(&self, from: &str, to: &str) {
        let metadata = &self.broker.ledger_factory().parts().metadata;
        let mut changes = Vec::new();
        for (key, _) in self.ok(ask(|done| metadata.list("cursors/", done))) {
            let mut value = self.ok(ask(|done| metadata.get(&key, done))).unwrap().value.to_vec();
            if let Some(at) = value.windows(from.len()).position(|bytes| bytes == from.as_bytes()) {
                value[at..at + to.len()].copy_from_slice(to.as_bytes());
                changes.push(Change { key, expected: Expected::Any, value: Some(value.into()) });
            }
        }
        assert_eq!(changes.len(), 1);
        self.ok(ask(|done| metadata.commit(changes, done)));
    }
}

#[test]
fn a_damaged_hold_refuses_consumers_until_an_abort_or_a_seek() {
    for (damages_name, commits) in [(false, false), (false, true), (true, true)] {
        let node = TestNode::new(retain_all());
        let (recorder, handle) = join(&node.subscribe(&node.topic(), SubscriptionType::Shared), "one", 100);
        publish_batch(&node, 3);
        let coordinator = node.broker.coordinator();
        let id = node.ok(coordinator.begin(HOUR, ""));
        let ack = Acknowledgement::new(recorder.positions()[0]).batch_indexes(&[0b110], 3);
        node.ok(node.topic().acknowledge_in(id, &handle, vec![ack]));

        node.unload();
        if damages_name {
            node.edit_cursor(&format!("hold.{id}."), &format!("hold.{id}x"));
        } else {
            node.edit_cursor("0/3.1", "0/3.x");
        }
        let subscription = node.subscribe(&node.topic(), SubscriptionType::Shared);
        let attach =
            || subscription.consumer(folio_broker::ConsumerOptions::default(), recorder.clone()).map(drop);
        assert!(attach().unwrap_err().to_string().contains("reset the subscription's cursor"));

        if commits {
            node.ok(coordinator.commit(id));
            node.pass(5 * SECOND, SECOND);
            assert!(attach().is_err());
            node.ok(subscription.seek(Position::EARLIEST));
        } else {
            node.ok(coordinator.abort(id));
        }
        assert_eq!(attach(), Ok(()));

        node.unload();
        let (recorder, _handle) = join(&node.subscribe(&node.topic(), SubscriptionType::Shared), "one", 100);
        node.run();
        assert_eq!(recorder.positions().len(), 1);
    }
}
