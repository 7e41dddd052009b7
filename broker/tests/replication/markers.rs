//! Marker entries never reach consumers.

use folio_broker::{KeyShared, SubscriptionType};

use crate::support::at;
use crate::support::node::{ConsumerEvent, TestNode, join, retain_all, send, watch};

const TYPES: [SubscriptionType; 4] = [
    SubscriptionType::Exclusive,
    SubscriptionType::Failover,
    SubscriptionType::Shared,
    SubscriptionType::KeyShared(KeyShared::by(|payload| payload)),
];

#[test]
fn markers_are_acknowledged_without_delivery_or_permits() {
    for kind in TYPES {
        let node = TestNode::new(retain_all());
        let (topic, mut producer) = node.topic_with(0);
        for sequence in 0..8 {
            let is_marker = ![2, 5, 6].contains(&sequence);
            send(&mut producer, sequence, |metadata| metadata.marker_type = is_marker.then_some(10));
        }
        let subscription = node.subscribe(&topic, kind);
        let (consumer, handle) = join(&subscription, "one", 2);
        node.run();
        assert_eq!(consumer.entries(), [2, 5], "{kind:?}");
        handle.flow(5);
        node.run();
        assert_eq!(consumer.take(), [ConsumerEvent::Entries(vec![6], 1, 0)], "{kind:?}");
        handle.redeliver(1);
        handle.flow(5);
        node.run();
        assert_eq!(consumer.entries(), [2, 5, 6], "{kind:?}");
        handle.acknowledge([at(2), at(5), at(6)]).unwrap();
        let _terminated = watch(topic.terminate());
        node.run();
        assert_eq!(
            (subscription.statistics().backlog, consumer.take()),
            (0, vec![ConsumerEvent::Ended]),
            "{kind:?}"
        );
    }
}
