use folio_broker::{
    Batch, Consumer, ConsumerOptions, SubscriptionOptions, SubscriptionType as Kind, WriteStatus, wait,
};
use folio_test_support::wait_until;

use super::*;
use crate::names::TopicName;
use crate::stats::snapshot::TopicSnapshot;
use crate::stats::traffic::Traffic;

struct Idle;

impl Consumer for Idle {
    fn deliver(&self, _: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }
}

fn client() -> Arc<Client> {
    let address = ([127, 0, 0, 1], 1).into();
    Arc::new(Client::new(address, address, false))
}

fn consumer(stats: &Stats, topic: &Topic, name: &str) -> ConsumerStats {
    let subscription = wait(topic.subscribe(name, SubscriptionOptions::new(Kind::Shared)));
    let handle = Arc::new(subscription.unwrap().consumer(ConsumerOptions::default(), Idle).unwrap());
    stats.add_consumer(
        topic,
        name,
        &handle,
        ConsumerDetails::new(&client(), &command::Subscribe::default(), true),
    )
}

fn producer(stats: &Stats, topic: &Topic) -> ProducerStats {
    stats.add_producer(topic.name(), "producer", &client(), &command::Producer::default())
}

#[test]
fn rates_cover_one_period_and_include_clients_that_have_left() {
    let (broker, stats) = (Broker::in_memory().unwrap(), Stats::default());
    let topic = wait(broker.create_topic("orders")).unwrap();
    let snapshot = || TopicSnapshot::open(&stats, TopicName::parse("orders").unwrap(), &topic);
    let rates = |traffic: Traffic| (traffic.message_rate, traffic.byte_rate);
    let (sending, receiving) = (producer(&stats, &topic), consumer(&stats, &topic, "a"));
    sending.record(10, 1_000);
    producer(&stats, &topic).record(30, 200);
    receiving.record(8, 80);
    consumer(&stats, &topic, "a").record(4, 40);
    consumer(&stats, &topic, "b").record(2, 20);
    assert_eq!(rates(snapshot().inbound), (0.0, 0.0));

    stats.update_rates(Duration::from_secs(4));
    let first = snapshot();
    assert_eq!([first.inbound, first.producers[0].traffic].map(rates), [(10.0, 300.0), (2.5, 250.0)]);
    let outbound = [first.outbound, first.subscriptions["a"].traffic, receiving.snapshot().traffic];
    assert_eq!(outbound.map(rates), [(3.5, 35.0), (3.0, 30.0), (2.0, 20.0)]);

    sending.record(1, 10);
    stats.update_rates(Duration::from_secs(2));
    assert_eq!([snapshot().inbound, snapshot().outbound].map(rates), [(0.5, 5.0), (0.0, 0.0)]);
    assert_eq!(snapshot().outbound.messages, 14);
}

#[test]
fn the_redelivery_rate_counts_the_pending_messages_that_a_consumer_returns() {
    let (broker, stats) = (Broker::in_memory().unwrap(), Stats::default());
    let topic = wait(broker.create_topic("orders")).unwrap();
    let (receiving, sending) = (consumer(&stats, &topic, "a"), wait(broker.producer("orders")).unwrap());
    for _ in 0..8 {
        wait(sending.message("message").send()).unwrap();
    }
    receiving.handle.flow(6);
    wait_until("6 messages are pending", || receiving.handle.statistics().unacked == 6);
    receiving.handle.redeliver(0);
    wait_until("they are returned", || receiving.handle.statistics().redelivered > 0);
    let rate = || {
        stats.update_rates(Duration::from_secs(2));
        let snapshot = TopicSnapshot::open(&stats, TopicName::parse("orders").unwrap(), &topic);
        let subscription = &snapshot.subscriptions["a"];
        (subscription.traffic.redelivery_rate, subscription.consumers[0].traffic.redelivery_rate)
    };
    assert_eq!([rate(), rate()], [(3.0, 3.0), (0.0, 0.0)]);
}

#[test]
fn the_read_rate_counts_only_entries_that_were_not_cached() {
    let (broker, stats) = (Broker::in_memory().unwrap(), Stats::default());
    let sending = wait(broker.producer("orders")).unwrap();
    let topic = wait(broker.existing_topic("orders")).unwrap();
    let read_rate = |receiving: &ConsumerStats| {
        receiving.handle.flow(8);
        wait_until("all is delivered", || receiving.handle.statistics().delivered == 8);
        stats.update_storage(&broker, Duration::from_secs(2));
        let snapshot = TopicSnapshot::open(&stats, TopicName::parse("orders").unwrap(), &topic);
        snapshot.storage.map(|activity| (activity.write_rate, activity.read_rate, activity.cache_hit_rate))
    };
    let first = consumer(&stats, &topic, "first");
    for _ in 0..8 {
        wait(sending.message("message").send()).unwrap();
    }
    assert_eq!(read_rate(&first), Some((4.0, 0.0, 4.0)));
    let _removed = topic.ledger().cache().clear();
    assert_eq!(read_rate(&consumer(&stats, &topic, "second")), Some((0.0, 4.0, 0.0)));
}

#[test]
fn pruning_removes_closed_topics_and_deleted_subscriptions() {
    let (broker, stats) = (Broker::in_memory().unwrap(), Stats::default());
    let [open, unloaded, closing] =
        ["open", "unloaded", "closing"].map(|name| wait(broker.create_topic(name)).unwrap());
    for (topic, subscription) in [(&open, "idle"), (&open, "deleted"), (&unloaded, "idle")] {
        drop(consumer(&stats, topic, subscription));
    }
    let connected = producer(&stats, &closing);
    wait(broker.unsubscribe("open", "deleted")).unwrap();
    wait(broker.unload_topic("unloaded")).unwrap();
    wait(broker.unload_topic("closing")).unwrap();

    stats.prune([broker.clone()]);
    assert!(stats.topics.lock().keys().eq(["closing", "open"]));
    assert!(stats.get("open").unwrap().lock().subscriptions.keys().eq(["idle"]));
    drop(connected);
    stats.prune([broker]);
    assert!(stats.topics.lock().keys().eq(["open"]));
}

#[test]
fn pruning_spares_a_topic_that_is_opened_after_the_visit() {
    let stats = Stats::default();
    drop(stats.get_or_insert("reopened"));
    drop(stats.get_or_insert("unloaded"));

    let open_after_the_last_broker = std::iter::from_fn(|| {
        drop(stats.get_or_insert("new"));
        drop(stats.get_or_insert("reopened"));
        None
    });
    stats.prune(open_after_the_last_broker);
    assert!(stats.topics.lock().keys().eq(["new", "reopened"]));

    stats.prune([]);
    assert_eq!(stats.topics.lock().len(), 0);
}

#[test]
fn many_new_topics_call_for_one_early_pruning() {
    let stats = Stats::default();
    let mut used: Vec<_> = (0..MIN_GROWTH).map(|index| stats.get_or_insert(&index.to_string())).collect();
    assert!(!stats.has_grown());

    used.push(stats.get_or_insert("used"));
    stats.get_or_insert("unloaded");
    assert!(stats.has_grown());

    stats.prune([]);
    assert_eq!(stats.topics.lock().len(), used.len());
    assert!(!stats.has_grown());
}

#[tokio::test(start_paused = true)]
async fn many_new_topics_are_pruned_within_the_rate_period() {
    let stats = Arc::new(Stats::default());
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);

    let add_topics = async {
        for round in 0..3 {
            for index in 0..=MIN_GROWTH {
                stats.get_or_insert(&format!("{round}-{index}"));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(stats.topics.lock().len(), 0, "round {round}");
        }
    };
    tokio::join!(stats.prune_until(deadline, Vec::new), add_topics);
    assert_eq!(tokio::time::Instant::now(), deadline);
}

#[test]
fn the_total_rates_include_the_topics_that_were_pruned_in_their_period() {
    let broker = Broker::in_memory().unwrap();
    let stats = Stats::default();
    let period = Duration::from_secs(2);
    let [first, second] = ["first", "second"].map(|name| wait(broker.create_topic(name)).unwrap());
    producer(&stats, &first).record(100, 1_000);
    assert_eq!(stats.update_rates(period), (50.0, 0.0));

    for topic in [&first, &second] {
        producer(&stats, topic).record(10, 100);
        consumer(&stats, topic, "a").record(4, 40);
        stats.prune([]);
        assert_eq!(stats.topics.lock().len(), 0);
    }
    assert_eq!(stats.update_rates(period), (10.0, 4.0));
    assert_eq!(stats.update_rates(period), (0.0, 0.0));
}
