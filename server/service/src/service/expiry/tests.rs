//! Runs single sweeps on a paused clock.

use folio_broker::ledger::storage::MemoryStorage;
use folio_broker::{Broker, BrokerBuilder, Error, Position, Topic, TopicPolicies};
use serde_json::{Value, json};

use super::*;
use crate::catalog::test_store::TestStore;
use crate::config::Config;
use crate::security::Security;
use crate::service::steps::{Destination, Selection, Step};

const NAMESPACE: &str = "public/default";

struct Fixture(Sweeper);

fn name(text: &str) -> TopicName {
    TopicName::parse(text).unwrap()
}

fn inactive(mode: &str, minutes: u32) -> Value {
    json!({
        "inactiveTopicDeleteMode": format!("delete_when_{mode}"),
        "maxInactiveDurationSeconds": minutes * 60,
        "deleteWhileInactive": true,
    })
}

impl Fixture {
    fn new(settings: &[(&str, &str)]) -> Self {
        Self::start(settings, BrokerBuilder::in_memory)
    }

    fn start(settings: &[(&str, &str)], open: impl FnOnce(BrokerBuilder) -> Result<Broker, Error>) -> Self {
        let mut config = Config::default();
        for (key, value) in settings {
            config.set(key, value).unwrap();
        }
        let security = Security::new(&config.settings.security, false).unwrap();
        let service = Service::start(config.settings, security, None, open).unwrap();
        service.peers.enable(&service);
        Self(Sweeper::new(service))
    }

    /// Returns a server that deletes topics after 10 minutes.
    async fn deleting(mode: &str) -> Self {
        let fixture = Self::new(&[]);
        fixture.set(Key::namespace(NAMESPACE), "inactiveTopicPolicies", inactive(mode, 10)).await;
        fixture
    }

    fn service(&self) -> &Service {
        &self.0.service
    }

    async fn set(&self, key: Key, field: &str, value: Value) {
        self.service().change(&key, field, value).await.unwrap();
    }

    /// Creates a topic with `subscriptions`, and then publishes a message if `has_message` is set.
    async fn create(&self, topic: &str, subscriptions: &[&str], has_message: bool) -> Topic {
        let opened = self.service().open(&name(topic), true).await.unwrap();
        for subscription in subscriptions {
            let (service, properties) = (self.service(), BTreeMap::new());
            service.create_subscription(&opened, subscription, Position::LATEST, &properties).await.unwrap();
        }
        if has_message {
            let producer = self.service().topics.broker.producer(topic).await.unwrap();
            producer.message("message").send().await.unwrap();
            producer.close().await.unwrap();
        }
        opened
    }

    async fn unload_all(&self) {
        for topic in self.service().topics.broker.open_topics() {
            self.service().topics.broker.unload_topic(&topic).await.unwrap();
        }
    }

    /// Sweeps after `minutes`. Returns the stored topics, each followed by its subscriptions, without opening any.
    async fn after(&mut self, minutes: u64) -> Vec<String> {
        tokio::time::advance(Duration::from_secs(minutes * 60)).await;
        self.0.sweep(Checks { topics: true, subscriptions: true }).await.unwrap();
        let describe = |(topic, stored): (String, Result<StoredTopic, _>)| {
            stored.unwrap().subscriptions.iter().fold(topic, |text, (cursor, _)| text + " " + &cursor.name)
        };
        self.service()
            .topics
            .broker
            .stored_topics(|_| true)
            .await
            .unwrap()
            .into_iter()
            .map(describe)
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn each_mode_deletes_its_topics_and_opens_no_other() {
    for (mode, remaining) in
        [("no_subscriptions", &["backlog s", "caught-up s"][..]), ("subscriptions_caught_up", &["backlog s"])]
    {
        let mut fixture = Fixture::deleting(mode).await;
        fixture.create("backlog", &["s"], true).await;
        fixture.create("caught-up", &["s"], false).await;
        fixture.create("empty", &[], false).await;
        fixture.unload_all().await;
        assert_eq!(fixture.after(60).await.len(), 3);
        assert_eq!(fixture.after(9).await.len(), 3);
        assert_eq!(fixture.after(1).await, remaining);
        assert_eq!(fixture.after(100_000).await, remaining);
        assert_eq!(fixture.service().topics.broker.open_topics(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_with_messages_stays_for_its_retention_time() {
    let mut fixture = Fixture::new(&[("brokerDeleteInactiveTopicsEnabled", "true")]);
    for topic in ["damaged/policy/t", "default", "forever", "held"] {
        fixture.create(topic, &[], true).await;
    }
    fixture.set(Key::namespace("damaged/policy"), "retention", json!("?")).await;
    let broker = fixture.service().topics.broker.clone();
    broker.set_policies("forever", TopicPolicies::new().retain_all()).await.unwrap();
    let held = broker.existing_topic("held").await.unwrap();
    held.ledger().set_property("folio.held", "true").await.unwrap();
    drop(held);
    fixture.unload_all().await;
    fixture.after(0).await;
    assert_eq!(fixture.after(239).await.len(), 4);
    assert_eq!(broker.open_topics(), [""; 0]);
    assert_eq!(fixture.after(1).await, ["damaged/policy/t", "forever", "held"]);

    fixture.unload_all().await;
    assert_eq!(fixture.after(1).await.len(), 3);
    assert_eq!(broker.open_topics(), [""; 0]);
    assert_eq!(fixture.after(100_000).await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_topic_stays_while_a_transaction_publishes_to_it() {
    let mut fixture = Fixture::deleting("no_subscriptions").await;
    let (topic, coordinator) =
        (fixture.create("orders", &[], false).await, fixture.service().coordinator().unwrap());
    let id = coordinator.begin(Duration::from_secs(3_600), "").await.unwrap();
    topic.join_transaction(id).await.unwrap();
    drop(topic);
    fixture.after(0).await;
    assert_eq!(fixture.after(20).await, ["orders"]);
    coordinator.commit(id).await.unwrap();
    fixture.after(0).await;
    assert_eq!(fixture.after(20).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn use_between_two_sweeps_restarts_the_time() {
    let mut fixture = Fixture::deleting("subscriptions_caught_up").await;
    let nothing = json!({ "retentionTimeInMinutes": 0, "retentionSizeInMB": 0 });
    fixture.set(Key::namespace(NAMESPACE), "retention", nothing).await;
    let topics = ["connected", "published", "recreated", "subscribed", "unused"];
    for topic in topics {
        fixture.create(topic, &[], false).await;
    }
    fixture.after(0).await;
    fixture.service().stats.activity.record("connected", None);
    fixture.create("published", &[], true).await;
    fixture.service().delete_topic(&name("recreated"), false).await.unwrap();
    fixture.create("recreated", &[], false).await;
    fixture.create("subscribed", &["s"], false).await;
    assert_eq!(fixture.after(10).await, ["connected", "published", "recreated", "subscribed s"]);
    assert_eq!(fixture.after(10).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_connecting_prevents_the_deletion() {
    let mut fixture = Fixture::deleting("no_subscriptions").await;
    let (topic, key) = (fixture.create("orders", &[], false).await, Key::topic(&name("orders")));
    fixture.set(key.clone(), "subscriptionExpirationTime", json!(1)).await;
    fixture.after(0).await;
    assert_eq!(fixture.after(60).await, ["orders"]);
    assert!(topic.closed().is_none() && fixture.service().catalog.record(&key).is_some());

    fixture.create("orders", &["s"], false).await;
    let subscription = fixture.service().subscription(&topic, "s").await.unwrap();
    fixture.after(0).await;
    assert_eq!(fixture.after(60).await, ["orders s"]);
    drop((topic, subscription));
    assert_eq!(fixture.after(1).await, ["orders"]);
    fixture.after(1).await;
    assert_eq!(fixture.after(10).await, [""; 0]);
    assert_eq!(fixture.service().catalog.record(&key), None);
}

#[tokio::test]
async fn a_request_during_an_unconfirmed_deletion_gets_the_same_topic() {
    let fixture = Fixture::new(&[]);
    let (topic, broker) = (fixture.create("orders", &[], false).await, &fixture.service().topics.broker);
    let (epoch, mut request) = (topic.ledger().epoch(), Box::pin(broker.existing_topic("orders")));
    let confirm = |_| std::future::ready(futures_util::FutureExt::now_or_never(&mut request).is_some());
    assert!(!broker.delete_topic_if_unused(topic, confirm).await.unwrap());
    assert_eq!(request.await.unwrap().ledger().epoch(), epoch);
}

#[tokio::test(start_paused = true)]
async fn only_subscriptions_without_consumers_expire() {
    let mut fixture = Fixture::new(&[("subscriptionExpirationTimeMinutes", "10")]);
    for topic in ["closed", "exempt", "held"] {
        fixture.create(topic, &["s"], true).await;
    }
    fixture.set(Key::topic(&name("exempt")), "subscriptionExpirationTime", json!(0)).await;
    let held = fixture.create("held", &[], false).await;
    held.ledger().set_property("folio.held", "true").await.unwrap();
    fixture.unload_all().await;
    fixture.create("open", &["left", "recreated", "visited"], true).await;
    let _consumer = fixture.service().topics.broker.consumer("open", "connected").await.unwrap();
    fixture.after(0).await;
    assert_eq!(fixture.after(9).await[0], "closed s");
    assert_eq!(fixture.service().topics.broker.open_topics(), ["open"]);

    fixture.service().stats.activity.record("open", Some("visited"));
    let unsubscribe = Step::Unsubscribe { subscription: "recreated".to_owned(), force: false };
    fixture.service().perform(&name("open"), &unsubscribe).await.unwrap();
    fixture.create("open", &["recreated"], false).await;
    assert_eq!(fixture.after(1).await, ["closed", "exempt s", "held s", "open connected recreated visited"]);
    assert_eq!(fixture.after(10).await, ["closed", "exempt s", "held s", "open connected"]);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_is_inactive_from_its_policy_or_its_last_reset() {
    let mut fixture = Fixture::deleting("no_subscriptions").await;
    fixture.create("orders", &["idle", "reset"], true).await;
    fixture.after(0).await;
    fixture.after(60).await;
    fixture.set(Key::namespace(NAMESPACE), "subscriptionExpirationTime", json!(10)).await;
    assert_eq!(fixture.after(9).await, ["orders idle reset"]);
    let selection = Selection { name: Some("reset".to_owned()), is_only_durable: false };
    fixture.service().perform(&name("orders"), &Step::Move(selection, Destination::Time(0))).await.unwrap();
    assert_eq!(fixture.after(1).await, ["orders reset"]);
}

#[tokio::test(start_paused = true)]
async fn a_replicated_topic_keeps_its_remote_and_its_backlog() {
    let mut fixture = Fixture::new(&[
        ("brokerDeleteInactiveTopicsEnabled", "true"),
        ("subscriptionExpirationTimeMinutes", "1"),
    ]);
    fixture.create("orders", &["s"], true).await;
    fixture.unload_all().await;
    // The topic gets its remote only when a sweep opens it.
    let (catalog, remote) =
        (&fixture.service().catalog, json!({ "brokerServiceUrl": "pulsar://127.0.0.1:1" }));
    catalog.set(&Key::new(Kind::Cluster, "eu"), crate::replication::CLUSTER_DATA, remote).await.unwrap();
    catalog
        .set(&Key::namespace(NAMESPACE), crate::replication::CLUSTERS, ["standalone", "eu"])
        .await
        .unwrap();
    for _ in 0..4 {
        fixture.after(1_000).await;
        fixture.unload_all().await;
    }
    assert_eq!(fixture.after(1_000).await, ["orders"]);
    assert_eq!(fixture.create("orders", &[], false).await.remotes()[0].backlog, 1);
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_topic_is_deleted_with_its_last_partition_only_on_request() {
    for is_enabled in [false, true] {
        let mut fixture = Fixture::new(&[
            ("brokerDeleteInactiveTopicsEnabled", "true"),
            ("brokerDeleteInactivePartitionedTopicMetadataEnabled", &is_enabled.to_string()),
        ]);
        let topics = [name("wide"), name("unused")];
        for topic in &topics {
            fixture.service().ensure_partitions(topic, 3).await.unwrap();
        }
        let exist =
            |fixture: &Fixture| topics.each_ref().map(|name| fixture.service().topics.partitions(name) > 0);
        fixture.create("wide-partition-0", &[], false).await;
        fixture.create("wide-partition-1", &[], true).await;
        fixture.after(0).await;
        assert_eq!(exist(&fixture), [true, true]);
        assert_eq!(fixture.after(1).await, ["wide-partition-1"]);
        assert_eq!(exist(&fixture), [true, !is_enabled]);
        assert_eq!(fixture.after(240).await, [""; 0]);
        assert_eq!(exist(&fixture), [!is_enabled; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_non_persistent_topic_is_deleted_with_its_policies() {
    let (mut fixture, topic) = (Fixture::new(&[]), name("non-persistent://a/b/ticks"));
    fixture.create(&topic.to_string(), &[], false).await;
    assert!(!fixture.service().has_expiry_policy());
    fixture.set(Key::topic(&topic), "inactiveTopicPolicies", inactive("no_subscriptions", 0)).await;
    assert!(fixture.service().has_expiry_policy());
    for is_stored in [true, false] {
        fixture.after(1).await;
        assert_eq!(fixture.service().is_stored(&topic).await.unwrap(), is_stored);
    }
    assert!(!fixture.service().has_expiry_policy());
}

#[tokio::test(start_paused = true)]
async fn closed_topics_are_not_read_until_they_change_or_are_due() {
    let store = Arc::new(TestStore::default());
    let mut fixture = Fixture::start(&[("subscriptionExpirationTimeMinutes", "600")], |builder| {
        builder.with_stores(MemoryStorage::new(), Arc::clone(&store))
    });
    for topic in ["a", "b", "c", "d", "e"] {
        fixture.create(topic, &["s"], true).await;
    }
    fixture.unload_all().await;
    fixture.after(0).await;

    store.take_reads();
    tokio::time::advance(Duration::from_hours(5)).await;
    fixture.0.sweep(Checks { topics: true, subscriptions: true }).await.unwrap();
    assert_eq!(store.take_reads(), [""; 0]);
    assert!(fixture.0.watches.is_empty());

    fixture.create("b", &["new"], false).await;
    fixture.create("f", &["s"], false).await;
    fixture.unload_all().await;
    fixture.service().stats.activity.record("c", Some("s"));
    fixture.set(Key::topic(&name("d")), "subscriptionExpirationTime", json!(100)).await;
    assert_eq!(fixture.after(1).await, ["a s", "b new s", "c s", "d", "e s", "f s"]);
    assert_eq!(fixture.after(299).await, ["a", "b new", "c s", "d", "e", "f s"]);
    assert_eq!(fixture.after(301).await, ["a", "b", "c", "d", "e", "f"]);
}

#[tokio::test(start_paused = true)]
async fn a_closed_topic_does_not_count_the_time_without_a_policy() {
    for key in [Key::namespace(NAMESPACE), Key::topic(&name("orders"))] {
        let mut fixture = Fixture::new(&[]);
        // This policy keeps the watch while there is none for subscriptions.
        let keeps_watch = inactive("subscriptions_caught_up", 1_000);
        fixture.set(Key::namespace(NAMESPACE), "inactiveTopicPolicies", keeps_watch).await;
        fixture.create("orders", &["s"], false).await;
        fixture.unload_all().await;
        fixture.after(0).await;

        for minutes in [0, 10, 0, 10] {
            fixture.set(key.clone(), "subscriptionExpirationTime", json!(minutes)).await;
            fixture.after(0).await;
            assert_eq!(fixture.after(9).await, ["orders s"]);
        }
        assert_eq!(fixture.after(1).await, ["orders"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_shorter_retention_reaches_a_closed_topic() {
    let mut fixture = Fixture::deleting("no_subscriptions").await;
    let forever = json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": -1 });
    fixture.set(Key::namespace(NAMESPACE), "retention", forever).await;
    fixture.create("orders", &[], true).await;
    fixture.unload_all().await;
    fixture.after(0).await;
    assert_eq!(fixture.after(30).await, ["orders"]);

    let retention = json!({ "retentionTimeInMinutes": 20, "retentionSizeInMB": -1 });
    fixture.set(Key::namespace(NAMESPACE), "retention", retention).await;
    assert_eq!(fixture.after(1).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn closing_overrides_every_deletion_of_topics_but_not_of_subscriptions() {
    const CLOSES_TOPICS: &str = "brokerCloseInactiveTopicsEnabled";

    let mut fixture = Fixture::new(&[
        ("brokerDeleteInactiveTopicsEnabled", "true"),
        ("brokerDeleteInactivePartitionedTopicMetadataEnabled", "true"),
        ("subscriptionExpirationTimeMinutes", "1"),
    ]);
    fixture.create("own", &["s"], false).await;
    fixture.create("plain", &[], false).await;
    fixture.service().ensure_partitions(&name("wide"), 2).await.unwrap();
    let policy = inactive("subscriptions_caught_up", 1);
    fixture.set(Key::topic(&name("own")), "inactiveTopicPolicies", policy).await;
    fixture.after(0).await;

    let settings = crate::config::dynamic::record();
    fixture.service().catalog.set(&settings, CLOSES_TOPICS, "true").await.unwrap();
    for _ in 0..3 {
        assert_eq!(fixture.after(1_000).await, ["own", "plain"]);
    }
    assert_eq!(fixture.service().topics.partitions(&name("wide")), 2);

    // The time during which deletion was off does not count.
    fixture.service().catalog.set(&settings, CLOSES_TOPICS, "false").await.unwrap();
    assert_eq!(fixture.after(1_000).await, ["own", "plain"]);
    assert_eq!(fixture.after(1).await, [""; 0]);
}

/// The number of watches that [`Fixture::with_few_watches`] has room for.
const FEW_WATCHES: usize = 8;

impl Fixture {
    /// Returns a server that deletes topics after 10 minutes. Unless it `is_single`, it sweeps as a cluster does.
    async fn with_few_watches(is_single: bool) -> Self {
        let mut fixture = Self::deleting("no_subscriptions").await;
        fixture.0.is_single = is_single;
        fixture.0.max_watch_bytes = FEW_WATCHES * memory::estimated_bytes(&name("new-00"), &Watch::default());
        fixture.after(0).await;
        fixture
    }

    fn count_watches(&self) -> usize {
        self.0.watches.len() + self.0.dormant.as_ref().map_or(0, |dormant| dormant.names().count())
    }
}

#[tokio::test(start_paused = true)]
async fn topics_beyond_the_memory_for_watches_are_deleted_in_turn() {
    for is_single in [true, false] {
        let mut fixture = Fixture::with_few_watches(is_single).await;
        let forever = json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": -1 });
        fixture.set(Key::namespace(NAMESPACE), "retention", forever).await;

        // These come first and are never due, so they must not keep the memory.
        for index in 0..10 {
            fixture.create(&format!("kept-{index}"), &[], true).await;
        }
        fixture.unload_all().await;
        fixture.after(1).await;
        for index in 0..30 {
            fixture.create(&format!("new-{index:02}"), &[], false).await;
        }
        fixture.unload_all().await;

        let mut remaining = Vec::new();
        for minute in 0..90 {
            remaining = fixture.after(1).await;
            assert!(fixture.count_watches() <= FEW_WATCHES, "{is_single}, minute {minute}");
            assert!(minute >= 10 || remaining.len() == 40, "{is_single}, minute {minute}");
        }
        assert_eq!(remaining, Vec::from_iter((0..10).map(|index| format!("kept-{index}"))), "{is_single}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_new_topics_does_not_delay_the_oldest() {
    for is_single in [true, false] {
        let mut fixture = Fixture::with_few_watches(is_single).await;
        let policy = inactive("no_subscriptions", 120);
        fixture.set(Key::namespace(NAMESPACE), "inactiveTopicPolicies", policy).await;
        fixture.create("oldest", &[], false).await;
        fixture.after(0).await;

        for step in 1..=12 {
            fixture.unload_all().await;
            for index in 0..4 {
                fixture.create(&format!("n-{step:02}-{index}"), &[], false).await;
            }
            let has_oldest = fixture.after(10).await.contains(&"oldest".to_owned());
            assert_eq!(has_oldest, step < 12, "{is_single}, step {step}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_use_beyond_the_memory_for_names_still_restarts_the_time() {
    let mut fixture = Fixture::new(&[("subscriptionExpirationTimeMinutes", "10")]);
    fixture.0.max_activity_bytes = 64 << 10;
    fixture.create("closed", &["idle", "used"], false).await;
    fixture.unload_all().await;
    fixture.create("open", &["idle", "used"], false).await;
    fixture.after(0).await;

    let activity = &fixture.service().stats.activity;
    for index in 0..200 {
        activity.record(&format!("other-{index}"), None);
    }
    activity.record("closed", Some("used"));
    activity.record("open", Some("used"));

    assert_eq!(fixture.after(10).await, ["closed used", "open used"]);
    assert_eq!(fixture.after(10).await, ["closed", "open"]);
}
