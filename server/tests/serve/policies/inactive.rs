//! The inactive topics that must stay although they are empty, and those that go although they have consumers.

use folio::{Server, ServerBuilder};
use folio_broker::wait;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, PROTOCOL_VERSION, command};
use serde_json::json;

use super::{AGE_QUOTA, NAMESPACE, age_quota, get, quota, retention, set};
use crate::client::{Client, ID, assert_not_allowed, change, http, producer};
use crate::cluster::Brokers;
use crate::compaction::{compact, compacted, put, values};
use crate::security::{http_as, secured};
use crate::watchers::{expect, pattern_consumer, subscribe, watch};
use crate::websocket::Session;

const TOPICS: &str = "persistent/public/default";
const POLICY: &str = "namespaces/public/default/inactiveTopicPolicies";
const AT_ONCE: &str = r#"{"deleteWhileInactive": true, "maxInactiveDurationSeconds": 0,
    "inactiveTopicDeleteMode": "delete_when_subscriptions_caught_up"}"#;

fn configure(builder: ServerBuilder) -> ServerBuilder {
    let settings = [
        ("brokerDeleteInactiveTopicsFrequencySeconds", "1"),
        ("brokerDeleteInactivePartitionedTopicMetadataEnabled", "true"),
        ("defaultRetentionTimeInMinutes", "0"),
        ("defaultRetentionSizeInMB", "0"),
    ];
    settings.iter().fold(builder, |builder, (key, value)| builder.set(key, value).unwrap())
}

fn stored(server: &Server) -> Vec<String> {
    wait(server.broker().topics()).unwrap()
}

/// Waits until a sweep has deleted all that is due now. A sweep proceeds by name, and this topic is the last.
fn await_sweep(server: &Server) {
    wait(server.broker().create_topic("zz")).unwrap();
    wait_until("the last topic is deleted", || !stored(server).contains(&"zz".to_owned()));
}

#[test]
fn an_empty_topic_stays_only_for_the_policies_that_preserve_more_than_its_namespace() {
    let server = configure(Server::builder()).in_memory().unwrap();
    let creation = |is_allowed| json!({ "allowAutoSubscriptionCreation": is_allowed });
    set(&server, NAMESPACE, "messageTTL", &json!(600));
    set(&server, NAMESPACE, "backlogQuota", &quota(5_000, "consumer_backlog_eviction"));
    set(&server, NAMESPACE, "subscriptionExpirationTime", &json!(10));
    set(&server, NAMESPACE, "autoSubscriptionCreation", &creation(false));

    let policies = [
        ("autoSubscriptionCreation", creation(true), creation(false)),
        ("backlogQuota", quota(10, "producer_exception"), quota(10, "consumer_backlog_eviction")),
        ("compactionThreshold", json!(1), json!(0)),
        ("deduplicationEnabled", json!(true), json!(false)),
        ("messageTTL", json!(0), json!(5)),
        ("retention", retention(1, 1), retention(0, 0)),
        ("subscriptionExpirationTime", json!(0), json!(5)),
    ];
    for (policy, preserving, other) in &policies {
        for (name, value) in [(policy.to_string(), preserving), (format!("other-{policy}"), other)] {
            change(&server, "PUT", &format!("{TOPICS}/{name}"), "");
            change(&server, "PUT", &format!("{TOPICS}/wide-{name}/partitions"), "2");
            set(&server, &format!("{TOPICS}/{name}"), policy, value);
            set(&server, &format!("{TOPICS}/wide-{name}"), policy, value);
        }
    }
    change(&server, "PUT", &format!("{TOPICS}/retention/unload"), "");

    change(&server, "POST", POLICY, AT_ONCE);
    await_sweep(&server);
    let names = policies.map(|(policy, ..)| policy);
    assert_eq!(stored(&server), names);
    let partitioned = names.map(|name| format!("persistent://public/default/wide-{name}"));
    assert_eq!(get(&server, &format!("{TOPICS}/partitioned")), json!(partitioned));

    put(&mut Client::producer(&server, "compactionThreshold"), "a=1 b=2 c=3 d=4 e=5");
    await_sweep(&server);
    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted("compactionThreshold", |_| ()));
    assert_eq!(values(&mut reader), ["1", "2", "3", "4", "5"]);
}

#[test]
fn an_empty_topic_stays_if_it_was_compacted_or_has_its_own_clusters() {
    let server = configure(Server::builder()).in_memory().unwrap();
    put(&mut Client::producer(&server, "prices"), "a=1 a=");
    compact(&server);
    change(&server, "PUT", &format!("{TOPICS}/local"), "");
    assert!(http(&server, "POST", &format!("{TOPICS}/local/replication"), r#"["standalone"]"#).0 < 300);

    change(&server, "POST", POLICY, AT_ONCE);
    await_sweep(&server);
    assert_eq!(stored(&server), ["local", "prices"]);
}

#[test]
fn an_empty_topic_stays_if_it_grants_a_consumer_its_permission() {
    let server = configure(secured(&[])).in_memory().unwrap();
    let change =
        |method, path: &str, body: &str| assert_eq!(http_as(&server, "root", method, path, body).0, 204);
    for action in ["consume", "produce"] {
        change("PUT", &format!("{TOPICS}/{action}"), "");
        change("POST", &format!("{TOPICS}/{action}/permissions/app"), &json!([action]).to_string());
    }

    change("POST", POLICY, AT_ONCE);
    await_sweep(&server);
    assert_eq!(stored(&server), ["consume"]);
}

#[test]
fn only_caught_up_pattern_consumers_with_a_watcher_lose_their_topic() {
    let server = configure(Server::builder()).in_memory().unwrap();
    let staying = ["t-backlog", "t-named", "t-polled", "t-produced", "t-reader", "unwatched"];
    let mut kept = Vec::new();
    for topic in staying {
        change(&server, "PUT", &format!("{TOPICS}/{topic}"), "");
        kept.push(pattern_consumer(&server, topic, "s"));
    }

    change(&server, "PUT", &format!("{TOPICS}/t-backlog/subscription/away"), "");
    Client::producer(&server, "t-backlog").publish(0, b"message");
    kept[0].message();
    kept.push(Client::consumer(&server, "t-named", "named"));
    kept.push(Client::producer(&server, "t-produced"));

    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted("t-reader", |request| request.read_compacted = None));
    let mut polling = Client::open(server.address());
    polling.request(&Command::Connect(message!(command::Connect {
        client_version: "Pulsar Go v0.16.0".to_owned(),
        protocol_version: Some(PROTOCOL_VERSION),
    })));
    polling.succeed(&subscribe("t-polled", "polling"));

    change(&server, "PUT", &format!("{TOPICS}/t-idle"), "");
    change(&server, "PUT", &format!("{TOPICS}/t-wide/partitions"), "2");
    let closed = ["t-idle", "t-wide-partition-0", "t-wide-partition-1"]
        .map(|topic| pattern_consumer(&server, topic, "s"));
    let (mut watcher, _) = watch(&server, "t-.*", None);

    change(&server, "POST", POLICY, AT_ONCE);
    await_sweep(&server);
    expect(&mut watcher, &["-t-idle", "-t-wide-partition-0", "-t-wide-partition-1"]);
    assert_eq!(stored(&server), staying);
    kept.iter_mut().for_each(Client::assert_open);
    for mut consumer in closed {
        assert!(matches!(consumer.response(), Command::CloseConsumer(closed) if closed.consumer_id == ID));
    }
}

#[test]
fn a_pattern_consumer_in_a_cluster_gets_the_first_message_after_a_deletion() {
    let brokers = Brokers::start_with(2, configure);
    let topic = brokers.topic_on(1, "orders");
    brokers.producer(&topic);
    let _consumer = brokers.attach(&topic, &subscribe(&topic, "s"));
    let (mut watcher, _) = watch(brokers.server(0), "orders.*", None);

    change(brokers.server(0), "POST", POLICY, AT_ONCE);
    expect(&mut watcher, &[&format!("-{topic}")]);

    // Without the watcher, only the deletion can have announced the topic.
    drop(watcher);
    let mut producer = brokers.producer(&topic);
    producer.publish(0, b"first");
    let mut consumer = brokers.attach(&topic, &subscribe(&topic, "s"));
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"first");
}

#[test]
fn a_websocket_pattern_consumer_gets_the_first_message_after_a_deletion() {
    let server = configure(Server::builder()).in_memory().unwrap();
    let mut consumer = Session::open(server.http_address(), "v3/consumer/s?topicsPattern=ord.*");
    Client::producer(&server, "orders").publish(0, b"before");
    assert_eq!(consumer.take(), "before");

    change(&server, "POST", POLICY, AT_ONCE);
    wait_until("the topic is deleted", || stored(&server).is_empty());

    // This change waits until the deletion has finished.
    change(&server, "DELETE", POLICY, "");
    Client::producer(&server, "orders").publish(0, b"after");
    assert_eq!(consumer.take(), "after");
}

#[test]
fn an_empty_topic_stays_if_it_evicts_by_age_later_than_its_namespace() {
    let server = configure(Server::builder()).in_memory().unwrap();
    set(&server, NAMESPACE, AGE_QUOTA, &age_quota(600, "consumer_backlog_eviction"));
    for (name, seconds) in [("earlier", 60), ("later", 6_000)] {
        change(&server, "PUT", &format!("{TOPICS}/{name}"), "");
        set(
            &server,
            &format!("{TOPICS}/{name}"),
            AGE_QUOTA,
            &age_quota(seconds, "consumer_backlog_eviction"),
        );
    }

    change(&server, "POST", POLICY, AT_ONCE);
    await_sweep(&server);
    assert_eq!(stored(&server), ["later"]);
}

/// Makes clients create the topics of the default namespace with two partitions, if that `is_allowed`.
fn create_with_partitions(server: &Server, is_allowed: bool) {
    let policy = json!({ "allowAutoTopicCreation": is_allowed, "topicType": "partitioned", "defaultNumPartitions": 2 });
    set(server, NAMESPACE, "autoTopicCreation", &policy);
}

/// Creates the partitioned topic `name` as a client's lookup would, and waits until it is deleted as inactive.
fn create_and_expire(server: &Server, name: &str) {
    change(server, "PUT", &format!("{TOPICS}/{name}/partitions"), "2");
    change(server, "POST", POLICY, AT_ONCE);
    wait_until("the topic is deleted", || get(server, &format!("{TOPICS}/partitioned")) == json!([]));

    // This change waits until the deletion has finished.
    change(server, "DELETE", POLICY, "");
}

#[test]
fn a_client_that_knows_the_partitions_of_an_expired_topic_creates_it_again() {
    let server = configure(Server::builder()).in_memory().unwrap();
    create_with_partitions(&server, true);
    create_and_expire(&server, "orders");

    let mut consumer = Client::consumer(&server, "orders-partition-1", "s");
    assert_eq!(get(&server, &format!("{TOPICS}/orders/partitions"))["partitions"], 2);
    Client::producer(&server, "orders-partition-1").publish(0, b"message");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"message");

    change(&server, "DELETE", &format!("{TOPICS}/orders/partitions?force=true"), "");
    Client::producer(&server, "orders-partition-0").publish(0, b"message");
    assert_eq!(get(&server, &format!("{TOPICS}/orders/partitions"))["partitions"], 2);
}

#[test]
fn a_client_of_a_cluster_creates_an_expired_partitioned_topic_again() {
    let brokers = Brokers::start_with(2, configure);
    create_with_partitions(brokers.server(0), true);
    create_and_expire(brokers.server(0), "orders");

    for partition in ["orders-partition-0", "orders-partition-1"] {
        brokers.producer(partition).publish(0, b"message");
    }
    assert_eq!(get(brokers.server(1), &format!("{TOPICS}/orders/partitions"))["partitions"], 2);
}

#[test]
fn a_partition_brings_its_topic_back_only_if_that_can_expire_and_a_lookup_would_create_the_partition() {
    let assert_refused = |server: &Server, partition: &str| {
        let response = Client::connect(server.address()).request(&producer(partition, ID));
        assert_not_allowed(&response, "its partitioned topic does not exist");
    };
    let assert_none_created =
        |server: &Server| assert_eq!(get(server, &format!("{TOPICS}/partitioned")), json!([]));

    let never_expiring = Server::builder().in_memory().unwrap();
    create_with_partitions(&never_expiring, true);
    assert_refused(&never_expiring, "orders-partition-0");
    assert_none_created(&never_expiring);

    let server = configure(Server::builder()).in_memory().unwrap();
    assert_refused(&server, "orders-partition-0");

    create_with_partitions(&server, true);
    assert_refused(&server, "orders-partition-2");
    change(&server, "PUT", &format!("{TOPICS}/plain"), "");
    assert_refused(&server, "plain-partition-0");

    create_with_partitions(&server, false);
    let response = Client::connect(server.address()).request(&producer("orders-partition-0", ID));
    assert!(matches!(&response, Command::Error(error) if error.error() == command::ErrorCode::TopicNotFound));
    assert_none_created(&server);
}
