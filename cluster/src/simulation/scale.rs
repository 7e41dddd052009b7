//! Counts what many brokers, topics and active subscriptions cost etcd.
//!
//! `FOLIO_BROKERS` sets the number of brokers. `FOLIO_TOPICS` and `FOLIO_SUBSCRIPTIONS` set those of the topics and
//! of the active subscriptions for each broker. etcd's quota is in proportion to the subscriptions: 8 GiB for 100,000.
//! The test prints the figures.

use std::time::Duration;

use folio_broker::TopicPolicies;
use folio_broker::client::{Consumer, Producer};
use folio_test_support::count;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::paused::{Node, Time};
use crate::kv::{Kv, Op, Txn};
use crate::log::LogOptions;
use crate::test_util::{MemoryEngines, Requests};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const SUBSCRIPTIONS_PER_TOPIC: usize = 10;
const QUOTA_BYTES_PER_SUBSCRIPTION: usize = (8 << 30) / 100_000;

struct Scale {
    engines: MemoryEngines,
    time: Time,
    options: LogOptions,
    nodes: Vec<Node>,
}

fn topic_name(number: usize) -> String {
    format!("tenant-{:03}/namespace/topic-{number:07}", number % 100)
}

impl Scale {
    async fn start(brokers: usize, options: LogOptions) -> Self {
        let engines = MemoryEngines::new();
        // Only a cluster with a name copies etcd to the bucket.
        let name = Op::Put(crate::identity::NAME.to_owned(), crate::identity::encode(&"0".repeat(32)), None);
        engines.kv.txn(Txn::always(vec![name])).await.unwrap();

        let mut scale = Self { engines, time: Time::new(), options, nodes: Vec::new() };
        for _ in 0..brokers {
            scale.add_broker().await;
        }
        sleep(10 * SECOND).await;
        scale
    }

    async fn add_broker(&mut self) {
        let address = format!("broker-{}.example.com:6650", self.nodes.len());
        self.nodes.push(Node::start(&self.engines, &self.time, &address, self.options.clone()).await);
    }

    fn owner(&self, topic: &str) -> &Node {
        self.nodes.iter().find(|node| node.ownership.is_assigned(topic)).unwrap()
    }

    /// Gives a topic a subscription and a message, and unloads it.
    async fn store_topic(&self, name: &str, policies: Option<TopicPolicies>) {
        let broker = &self.owner(name).broker;
        let consumer = broker.consumer(name, "subscription").await.unwrap();
        if let Some(policies) = policies {
            broker.set_policies(name, policies).await.unwrap();
        }

        let producer = broker.producer(name).await.unwrap();
        producer.message("message").send().await.unwrap();
        producer.close().await.unwrap();
        consumer.close().await.unwrap();
        broker.unload_topic(name).await.unwrap();
    }

    async fn store_topics(&self, count: usize) {
        let names: Vec<_> = (0..count).map(topic_name).collect();
        for names in names.chunks(100 * self.nodes.len()) {
            join_all(names.iter().map(|name| self.store_topic(name, None))).await;
        }
    }

    /// Returns the requests of all brokers since the last call.
    fn requests(&self) -> Requests {
        let mut sum = Requests::default();
        for requests in self.nodes.iter().map(|node| node.link.requests()) {
            sum.etcd += requests.etcd;
            sum.keys += requests.keys;
            sum.records += requests.records;
            sum.commits += requests.commits;
            sum.written_keys += requests.written_keys;
            sum.written_bytes += requests.written_bytes;
        }
        sum
    }

    /// Prints and returns the requests of the last `seconds`.
    fn report(&self, phase: &str, seconds: usize) -> Requests {
        let sum = self.requests();
        let [requests, keys, commits, written_keys, written_bytes] =
            [sum.etcd, sum.keys, sum.commits, sum.written_keys, sum.written_bytes]
                .map(|count| count / seconds);
        println!(
            "{phase}, each second: {requests} requests read {keys} keys; \
             {commits} commits write {written_keys} keys of {written_bytes} bytes"
        );
        sum
    }

    async fn open_active(&self, name: String) -> (Producer, Vec<Consumer>) {
        let broker = &self.owner(&name).broker;
        let mut consumers = Vec::new();
        for number in 0..SUBSCRIPTIONS_PER_TOPIC {
            let subscription = format!("subscription-{number}");
            consumers.push(broker.consumer(&name, &subscription).start_at_latest().await.unwrap());
        }
        (broker.producer(&name).await.unwrap(), consumers)
    }
}

/// Lets each subscription acknowledge one message a second. `offset` spreads the topics over the second.
async fn stay_active(topic: &(Producer, Vec<Consumer>), offset: Duration, seconds: u32) {
    let (producer, consumers) = topic;
    let started_at = Instant::now() + offset;

    for second in 0..seconds {
        sleep_until(started_at + second * SECOND).await;
        producer.message("message").send().await.unwrap();
        for consumer in consumers {
            consumer.acknowledge(&consumer.receive().await.unwrap()).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn etcd_has_room_for_many_topics_and_active_subscriptions() {
    let brokers = count("FOLIO_BROKERS", 2, 4);
    let topics = brokers * count("FOLIO_TOPICS", 100, 2_000);
    let subscriptions = brokers * count("FOLIO_SUBSCRIPTIONS", 20, 200);
    let quota_bytes = subscriptions * QUOTA_BYTES_PER_SUBSCRIPTION;
    let options = LogOptions { etcd_quota_bytes: quota_bytes as u64, ..LogOptions::default() };
    println!("{brokers} brokers, {topics} topics, {subscriptions} active subscriptions");

    let scale = Scale::start(brokers, options).await;
    scale.store_topics(topics).await;
    // The first scans end, and the writes are paid for.
    sleep(12 * MINUTE).await;

    let contents = scale.engines.kv.contents();
    let stored_bytes: usize = contents.iter().map(|found| found.key.len() + found.value.len()).sum();
    println!("stored: {} keys of {stored_bytes} bytes", contents.len());

    scale.requests();
    sleep(10 * MINUTE).await;
    let idle = scale.report("idle", 600);
    assert_eq!((idle.records, idle.written_keys), (0, 0), "{idle:?}");

    let opened =
        (0..subscriptions / SUBSCRIPTIONS_PER_TOPIC).map(|number| scale.open_active(topic_name(number)));
    let active = join_all(opened).await;
    for seconds in [180, 120] {
        scale.requests();
        let offsets = (0..1_000).map(|number| Duration::from_millis(number * 377 % 1_000)).cycle();
        join_all(active.iter().zip(offsets).map(|(topic, offset)| stay_active(topic, offset, seconds))).await;
    }
    let busy = scale.report("active", 120);
    assert!(busy.written_keys < 120 * (subscriptions / 2 + 20 * brokers), "{busy:?}");
    assert!(5 * busy.written_bytes < quota_bytes / 2, "ten minutes of {busy:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_broker_reads_only_its_own_topics_and_expires_those_that_it_takes_over() {
    const TOPICS: usize = 300;
    let options = LogOptions { backup_interval: Duration::ZERO, ..LogOptions::default() };
    let mut scale = Scale::start(2, options).await;
    scale.store_topics(TOPICS).await;

    let mut names = (0..).map(|number| format!("expiring-{number}"));
    let expiring = names.find(|name| scale.nodes[0].ownership.is_assigned(name)).unwrap();
    scale.store_topic(&expiring, Some(TopicPolicies::new().message_ttl(60 * MINUTE))).await;

    scale.add_broker().await;
    sleep(20 * MINUTE).await;
    let added = &scale.nodes[2];
    let own = (0..TOPICS).filter(|number| added.ownership.is_assigned(&topic_name(*number))).count();
    let read = added.link.requests().records;
    assert!(own < TOPICS / 2 && (own..=2 * own + 2).contains(&read), "{read} reads of {own} topics");

    let backlog = async |node: &Node| {
        node.broker.stored_topic(&expiring).await.unwrap().unwrap().subscriptions[0].0.backlog
    };
    scale.nodes[0].kill();
    scale.nodes[2].kill();
    sleep(30 * MINUTE).await;
    assert_eq!(backlog(&scale.nodes[1]).await, 1);
    sleep(20 * MINUTE).await;
    assert_eq!(backlog(&scale.nodes[1]).await, 0);
}
