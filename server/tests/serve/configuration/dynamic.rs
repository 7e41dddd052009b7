//! The effect of changing a setting on a running server, with its topics and connections open.

use std::time::Duration;

use folio::Server;
use folio_broker::{Topic, wait};
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;
use serde_json::json;

use super::{builder, configure, get};
use crate::client::{Client, ID, change, http, producer, send, server, subscribe};
use crate::cluster::Brokers;
use crate::ranges::assert_after;
use crate::replication::{self, remotes, replicate};
use crate::security::{connect_as, http_as, secured, token};

const TOPICS: &str = "persistent/public/default";
const DELETES_TOPICS: &str = "brokerDeleteInactiveTopicsEnabled";
const BUFFER: &str = "maxMessagePublishBufferSizeInMB";
/// At one byte per second, this message uses up a rate for longer than any test runs.
const LARGE: &[u8] = &[0; 10_000];

#[track_caller]
fn set(server: &Server, name: &str, value: &str) {
    assert_eq!(configure(server, "POST", &format!("{name}/{value}")), (200, String::new()));
}

#[track_caller]
fn delete(server: &Server, name: &str) {
    assert_eq!(configure(server, "DELETE", name), (200, String::new()));
}

fn topic(server: &Server, name: &str) -> Topic {
    wait(server.broker().existing_topic(name)).unwrap()
}

fn delivered(server: &Server, name: &str) -> u64 {
    topic(server, name).subscriptions()[0].statistics.as_ref().unwrap().delivered
}

#[test]
fn a_stored_plugin_is_ignored_while_it_lacks_its_parameters() {
    const PLUGIN: &str = "brokerClientAuthenticationPlugin";
    const PARAMETERS: &str = "brokerClientAuthenticationParameters";
    const BASIC: &str = "org.apache.pulsar.client.impl.auth.AuthenticationBasic";

    let server = server();
    let is_basic = || configure(&server, "GET", "runtime").1.contains(BASIC);
    set(&server, PARAMETERS, "userId:a,password:b");
    set(&server, PLUGIN, BASIC);
    assert!(is_basic());

    delete(&server, PARAMETERS);
    assert!(!is_basic());
    set(&server, "allowAutoTopicCreation", "false");
    assert_eq!(configure(&server, "POST", &format!("{PARAMETERS}/token:abc")).0, 412);

    set(&server, PARAMETERS, "userId:a,password:c");
    assert!(is_basic());
}

#[test]
fn admission_follows_the_settings_on_an_open_connection() {
    for (name, value, request) in [
        ("allowAutoTopicCreation", "false", producer("new", 2)),
        ("maxTopicsPerNamespace", "1", producer("new", 2)),
        ("allowAutoSubscriptionCreation", "false", subscribe("t", "s", ID)),
        ("subscriptionTypesEnabled", "Shared,Failover", subscribe("t", "s", ID)),
    ] {
        let server = server();
        let mut client = Client::producer(&server, "t");
        set(&server, name, value);
        assert!(matches!(client.request(&request), Command::Error(_)), "{name}");
        delete(&server, name);
        assert!(!matches!(client.request(&request), Command::Error(_)), "{name}");
    }
}

#[test]
fn applied_policies_follow_the_settings() {
    let server = server();
    change(&server, "PUT", &format!("{TOPICS}/t"), "");
    let of_topic = |policy| format!("{TOPICS}/t/{policy}?applied=true");
    for (name, value, route) in [
        ("dispatchThrottlingRatePerTopicInMsg", "77", of_topic("dispatchRate")),
        ("dispatchThrottlingRateRelativeToPublishRate", "true", of_topic("dispatchRate")),
        ("dispatchThrottlingRatePerSubscriptionInMsg", "77", of_topic("subscriptionDispatchRate")),
        ("dispatchThrottlingRatePerReplicatorInByte", "77", of_topic("replicatorDispatchRate")),
        ("subscribeThrottlingRatePerConsumer", "77", of_topic("subscribeRate")),
        ("subscribeRatePeriodPerConsumerInSecond", "77", of_topic("subscribeRate")),
        ("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", "77", of_topic("inactiveTopicPolicies")),
        (
            "brokerDeleteInactiveTopicsMode",
            "delete_when_subscriptions_caught_up",
            of_topic("inactiveTopicPolicies"),
        ),
        (
            "isAllowAutoUpdateSchemaEnabled",
            "false",
            "namespaces/public/default/isAllowAutoUpdateSchema".to_owned(),
        ),
    ] {
        let has_value = || http(&server, "GET", &route, "").1.contains(value);
        set(&server, name, value);
        assert!(has_value(), "{name}");
        delete(&server, name);
        assert!(!has_value(), "{name}");
    }
}

#[test]
fn automatic_partitions_follow_the_settings_within_the_limit() {
    let server = server();
    let first_use =
        |name| http(&server, "GET", &format!("{TOPICS}/{name}/partitions?checkAllowAutoCreation=true"), "").1;
    set(&server, "allowAutoTopicCreationType", "partitioned");
    set(&server, "defaultNumPartitions", "3");
    assert!(first_use("early").contains(r#""partitions":3"#));

    set(&server, "maxNumPartitionsPerPartitionedTopic", "2");
    assert!(first_use("late").contains("less than or equal to 2"));
    Client::producer(&server, "early-partition-2").publish(0, b"message");

    let policy = r#"{"allowAutoTopicCreation":true,"topicType":"partitioned","defaultNumPartitions":3}"#;
    assert_eq!(http(&server, "POST", "namespaces/public/default/autoTopicCreation", policy).0, 406);
}

#[test]
fn publish_rates_pause_and_resume_a_producer_of_another_broker() {
    let brokers = Brokers::start(2);
    for name in ["brokerPublisherThrottlingMaxByteRate", "maxPublishRatePerTopicInBytes"] {
        let owned = brokers.topic_on(1, name);
        let mut producer = brokers.producer(&owned);
        set(brokers.server(0), name, "1");

        producer.publish(0, LARGE);
        producer.write(&send(1, LARGE));
        assert_after(Duration::MAX, || topic(brokers.server(1), &owned).ledger().statistics().entries > 1);

        delete(brokers.server(0), name);
        producer.receipt(1);
    }
}

#[test]
fn dispatch_rates_pause_and_resume_a_consumer() {
    for name in ["dispatchThrottlingRatePerTopicInByte", "dispatchThrottlingRatePerSubscriptionInByte"] {
        let server = server();
        let mut producer = Client::producer(&server, "t");
        let mut consumer = Client::consumer(&server, "t", "s");
        set(&server, name, "1");

        consumer.flow(10);
        producer.publish(0, LARGE);
        consumer.message();
        producer.publish(1, LARGE);
        assert_after(Duration::MAX, || delivered(&server, "t") > 1);

        delete(&server, name);
        assert_eq!(consumer.message().1, 1);
    }
}

#[test]
fn the_read_batch_changes_for_an_open_subscription() {
    // This limit is checked only between reads, so exactly one read is delivered.
    let server = builder(&[("maxUnackedMessagesPerSubscription", "1")]).in_memory().unwrap();
    let Command::Subscribe(mut request) = subscribe("t", "s", ID) else { unreachable!() };
    request.set_subscription_type(SubscriptionType::Shared);
    let mut consumer = Client::connect(server.address());
    consumer.succeed(&Command::Subscribe(request));
    replication::publish(&server, "t", "abcdefgh");

    set(&server, "dispatcherMaxReadBatchSize", "3");
    consumer.flow(100);
    wait_until("a read is delivered", || delivered(&server, "t") >= 3);
    assert_eq!(delivered(&server, "t"), 3);
}

#[test]
fn the_cache_and_the_publish_buffer_are_resized() {
    let server =
        builder(&[("memoryBudgetMB", "4096"), ("managedLedgerCacheSizeMB", "0")]).in_memory().unwrap();
    let usage = || server.broker().memory_usage().unwrap();
    let mut producer = Client::producer(&server, "t");
    let _consumer = Client::consumer(&server, "t", "s");

    set(&server, "managedLedgerCacheSizeMB", "8");
    wait_until("a message is cached", || {
        producer.publish(0, LARGE);
        usage().cache >= LARGE.len() as u64
    });
    delete(&server, "managedLedgerCacheSizeMB");
    assert_eq!(server.broker().ledger_factory().parts().cache.options().budget, 0);

    // A thread reserves 1/1024 of the limit in advance.
    assert!(usage().publishing < 1 << 20);
    set(&server, BUFFER, "1024");
    producer.publish(0, b"message");
    assert!(usage().publishing >= 1 << 20);
}

#[test]
fn the_deletion_of_inactive_topics_starts_and_stops() {
    const FREQUENCY: &str = "brokerDeleteInactiveTopicsFrequencySeconds";
    let settings = [
        (FREQUENCY, "0"),
        ("subscriptionExpiryCheckIntervalInMinutes", "0"),
        ("defaultRetentionTimeInMinutes", "0"),
    ];
    let server = builder(&settings).in_memory().unwrap();
    let is_empty = || http(&server, "GET", TOPICS, "").1 == "[]";
    change(&server, "PUT", &format!("{TOPICS}/plain"), "");
    change(&server, "PUT", &format!("{TOPICS}/wide/partitions"), "2");

    set(&server, DELETES_TOPICS, "true");
    set(&server, "brokerDeleteInactivePartitionedTopicMetadataEnabled", "true");
    set(&server, "brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", "0");
    set(&server, FREQUENCY, "1");
    wait_until("the topics are deleted", is_empty);

    delete(&server, DELETES_TOPICS);
    change(&server, "PUT", &format!("{TOPICS}/plain"), "");
    assert_after(Duration::MAX, is_empty);
}

#[test]
fn a_repair_that_loses_the_stored_values_disables_the_deletion_of_topics() {
    let [damaged, repaired] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let builder = builder(&[(DELETES_TOPICS, "true")]);
    let server = builder.clone().open(damaged.path()).unwrap();
    set(&server, "brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", "-1");
    server.shutdown().unwrap();

    std::fs::remove_file(damaged.path().join("metadata.redb")).unwrap();
    let report = folio::repair(damaged.path(), repaired.path(), drop).unwrap();
    assert!(report.to_string().contains(DELETES_TOPICS), "{report}");

    let server = builder.open(repaired.path()).unwrap();
    assert_eq!(get(&server, "/configuration/runtime")[DELETES_TOPICS], "false");
}

#[test]
fn a_stored_value_that_conflicts_with_a_later_configuration_is_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::builder().open(folder.path()).unwrap();
    set(&server, BUFFER, "6");
    set(&server, "allowAutoTopicCreation", "false");
    server.shutdown().unwrap();

    let server = builder(&[("maxMessageSize", "8388608"), (BUFFER, "16")]).open(folder.path()).unwrap();
    assert_eq!(get(&server, "/configuration/runtime")[BUFFER], "16");
    assert!(matches!(Client::connect(server.address()).request(&producer("t", ID)), Command::Error(_)));

    delete(&server, BUFFER);
    assert_eq!(get(&server, "/configuration/values"), json!({ "allowAutoTopicCreation": "false" }));
}

#[test]
fn a_cluster_refuses_what_needs_a_restart() {
    let brokers = Brokers::start(1);
    for path in [&format!("{BUFFER}/4096"), "brokerClientTlsEnabled/true"] {
        let (status, body) = configure(brokers.server(0), "POST", path);
        assert!(status == 412 && body.contains("in a cluster"), "{status} {body}");
    }
}

#[test]
fn a_role_that_is_no_longer_a_superuser_is_disconnected() {
    const ROLES: &str = "brokers/configuration/superUserRoles";
    let server = secured(&[("anonymousUserRole", "guest")]).in_memory().unwrap();
    let set_roles = |caller, roles| http_as(&server, caller, "POST", &format!("{ROLES}/{roles}"), "").0;
    assert_eq!(set_roles("ops", "root,ops"), 403);
    assert_eq!(
        ["ops", ",", "root,guest", "root,ops"].map(|roles| set_roles("root", roles)),
        [412, 412, 412, 200]
    );

    let [mut root, mut ops] = ["root", "ops"].map(|role| {
        let mut client = connect_as(&server, role);
        client.succeed(&subscribe("t", role, ID));
        client
    });
    assert_eq!(set_roles("ops", "ops"), 200);
    root.read_until_closed();
    ops.assert_open();
    assert_eq!(set_roles("root", "root"), 403);

    assert_eq!(http_as(&server, "ops", "DELETE", ROLES, "").0, 200);
    ops.read_until_closed();
    connect_as(&server, "root").succeed(&subscribe("t", "again", ID));
}

#[test]
fn replication_follows_the_credentials_and_the_rate() {
    const PARAMETERS: &str = "brokerClientAuthenticationParameters";
    let us = replication::start("us");
    let eu = secured(&[("clusterName", "eu")]).in_memory().unwrap();
    replicate(&us, "us", &[("eu", eu.address())]);
    replication::publish(&us, "t", "abc");
    let remote = || remotes(&us, "t").remove(0);
    let has_error = |text| remote().last_error.is_some_and(|error| error.to_string().contains(text));
    wait_until("the stream is refused", || has_error("authentication failed"));

    set(&us, PARAMETERS, &format!("token:{}", token("root")));
    wait_until("the backlog is sent", || remote().backlog == 0);
    assert_eq!(get(&us, "/configuration/values"), json!({ PARAMETERS: "********" }));

    set(&us, "dispatchThrottlingRatePerReplicatorInMsg", "77");
    wait_until("the remote has the rate", || remote().options.rate.messages == 77);

    set(&us, "brokerClientTlsEnabled", "true");
    wait_until("the plain connection is given up", || has_error("brokerServiceUrlTls"));
}
