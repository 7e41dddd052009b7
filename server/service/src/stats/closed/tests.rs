//! Compares the totals with a scan of all topics, and counts the reads that they take.

use std::sync::Arc;

use folio_broker::ledger::storage::MemoryStorage;
use folio_test_support::Random;

use super::*;
use crate::catalog::test_store::TestStore;

/// Adds `messages` to the backlog of a topic, and leaves the topic open.
fn publish(broker: &Broker, topic: &str, messages: usize) {
    let consumer = wait(broker.consumer(topic, "billing")).unwrap();
    wait(consumer.close()).unwrap();

    let producer = wait(broker.producer(topic)).unwrap();
    for _ in 0..messages {
        wait(producer.message("message").send()).unwrap();
    }
    wait(producer.close()).unwrap();
}

fn store_topics(broker: &Broker, count: usize) {
    for index in 0..count {
        let topic = format!("topic-{index}");
        publish(broker, &topic, 1);
        wait(broker.unload_topic(&topic)).unwrap();
    }
}

fn scan(broker: &Broker) -> Totals {
    let open = broker.open_topics();
    let mut totals = Totals::default();
    for (_, topic) in wait(broker.stored_topics(|name| !open.iter().any(|open| open == name))).unwrap() {
        totals += Totals::of(&topic);
    }
    totals
}

#[test]
fn totals_follow_topics_that_are_created_closed_and_deleted() {
    let broker = Broker::in_memory().unwrap();
    let closed = ClosedTopics::default();
    let mut random = Random::new(1);

    for _ in 0..30 {
        for _ in 0..20 {
            let topic = format!("topic-{}", random.below(400));
            publish(&broker, &topic, 1);
            match random.below(5) {
                0 => {}
                1 => wait(broker.force_delete_topic(&topic)).unwrap(),
                _ => wait(broker.unload_topic(&topic)).unwrap(),
            }
        }
        assert_eq!(closed.totals(&broker), scan(&broker));
    }
    assert!((8..20).contains(&closed.0.lock().totals.len()));

    for topic in wait(broker.topics()).unwrap() {
        wait(broker.force_delete_topic(&topic)).unwrap();
    }
    assert_eq!(closed.totals(&broker), Totals::default());
    assert_eq!(closed.0.lock().totals.len(), 1);
}

#[test]
fn only_the_range_of_a_changed_topic_is_read_again() {
    let store = Arc::new(TestStore::default());
    let broker = Broker::builder().with_stores(MemoryStorage::new(), Arc::clone(&store)).unwrap();
    store_topics(&broker, 320);

    let closed = ClosedTopics::default();
    let reads_for = |backlog| {
        store.take_reads();
        assert_eq!(closed.totals(&broker).backlog, backlog);
        store.take_reads().len()
    };
    let scan = reads_for(320);
    assert_eq!(reads_for(320), 0);

    publish(&broker, "topic-200", 5);
    assert!(reads_for(319) < scan / 8);
    wait(broker.unload_topic("topic-200")).unwrap();
    assert!(reads_for(325) < scan / 8);
}

#[test]
fn a_limited_report_lists_the_largest_backlog_and_counts_the_rest() {
    let broker = Broker::in_memory().unwrap();
    publish(&broker, "topic-150", 100);
    store_topics(&broker, 200);

    let closed = ClosedTopics::default();
    for (all_up_to, expected) in [(200, 200), (199, MAX_RANGE_NAMES / 2)] {
        let mut names = BTreeSet::new();
        let mut totals = Totals::default();
        let limit = ReportLimit { all_up_to, otherwise: 10 };
        let omitted = closed.report(&broker, &HashSet::new(), limit, |name, topic| {
            names.insert(name.stored());
            totals += Totals::of(&topic);
        });
        totals += omitted.unwrap();

        assert_eq!(names.len(), expected);
        assert!(names.contains("topic-150"));
        assert_eq!([totals.topics, totals.subscriptions, totals.backlog], [200, 200, 300]);
        assert_eq!(totals, scan(&broker));
    }
}
