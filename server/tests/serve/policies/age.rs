//! The backlog quota of the type `message_age`. The broker's tests cover the passing of time.

use folio::Server;
use folio_broker::wait;
use folio_test_support::{TempDir, wait_until};
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{Empty, ErrorCode};
use serde_json::{Value, json};

use super::enforcement::{assert_receives, for_each_owner};
use super::{AGE_QUOTA, NAMESPACE, TOPIC, age_quota, assert_refused, get, quota, remove, retention, set};
use crate::client::{Client, ID, change, frame, producer, server};
use crate::monitoring::ages::{HOUR, publish_aged};

const EVICT: &str = "consumer_backlog_eviction";
const REFUSE: &str = "producer_exception";
const HOLD: &str = "producer_request_hold";

fn stats(server: &Server, topic: &str) -> Value {
    get(server, &format!("persistent/public/default/{topic}/stats"))
}

fn skip_one(server: &Server, topic: &str) {
    change(server, "POST", &format!("persistent/public/default/{topic}/subscription/s/skip/1"), "");
}

fn is_refused(server: &Server, topic: &str) -> bool {
    match Client::connect(server.address()).request(&producer(topic, ID)) {
        Command::ProducerSuccess(_) => false,
        Command::Error(error) if error.error() == ErrorCode::ProducerRejectedByQuota => true,
        other => panic!("{other:?}"),
    }
}

#[test]
fn eviction_stops_at_the_first_message_that_is_younger_than_the_limit() {
    for_each_owner(|server, owner, topic| {
        let mut consumer = Client::consumer(server, topic, "s");
        let (mut client, _) = publish_aged(server, topic, &[9, 3, 1, 9, 9, 9, 9]);

        set(server, owner, AGE_QUOTA, &age_quota(2 * HOUR, EVICT));
        wait_until("two are evicted", || stats(server, topic)["subscriptions"]["s"]["msgBacklog"] == 5);
        consumer.flow(10);
        assert_receives(&mut consumer, 2..7);
        client.assert_open();
    });
}

#[test]
fn producers_are_refused_until_the_last_old_message_is_acknowledged() {
    for_each_owner(|server, owner, topic| {
        let _consumer = Client::consumer(server, topic, "s");
        let (mut client, _) = publish_aged(server, topic, &[4, 3, 1]);
        set(server, owner, AGE_QUOTA, &age_quota(5 * HOUR, REFUSE));
        client.assert_open();

        set(server, owner, AGE_QUOTA, &age_quota(2 * HOUR, REFUSE));
        assert!(matches!(client.response(), Command::CloseProducer(_)));
        wait(server.broker().unload_topic(topic)).unwrap();
        for _ in 0..2 {
            assert!(is_refused(server, topic));
            skip_one(server, topic);
        }
        assert!(!is_refused(server, topic));

        set(server, owner, AGE_QUOTA, &age_quota(60, REFUSE));
        wait_until("the quota has been checked", || is_refused(server, topic));
        remove(server, owner, AGE_QUOTA);
        assert!(!is_refused(server, topic));
    });
}

#[test]
fn a_producer_is_admitted_only_when_both_quotas_are_met() {
    let server = server();
    let _consumer = Client::consumer(&server, "orders", "s");
    let (mut closed, _) = publish_aged(&server, "orders", &[3, 1]);
    set(&server, NAMESPACE, AGE_QUOTA, &age_quota(2 * HOUR, HOLD));
    assert!(matches!(closed.response(), Command::CloseProducer(_)));
    set(&server, TOPIC, "backlogQuota", &quota(1, REFUSE));
    assert!(is_refused(&server, "orders"));

    set(&server, TOPIC, "backlogQuota", &quota(1 << 20, EVICT));
    let mut client = Client::connect(server.address());
    client.write(&frame(&producer("orders", ID), &[]));
    let message = "Subscription \"s\" has messages older than the 2h of the policy backlogQuota, type \
                   message_age. Producers are held until those are consumed or skipped.";
    let reasons = json!([{ "code": "backlogAgeQuota", "message": message }]);
    assert_eq!(stats(&server, "orders")["publishStallReasons"], reasons);
    // The server checks that the client of a held request is alive.
    assert!(matches!(client.response(), Command::Ping(_)));
    client.write(&frame(&Command::Pong(Empty::default()), &[]));

    skip_one(&server, "orders");
    let response = client.response_after_pings();
    assert!(matches!(response, Command::ProducerSuccess(_)), "{response:?}");
}

#[test]
fn a_time_in_a_size_quota_limits_nothing_and_neither_does_a_time_of_0() {
    for_each_owner(|server, owner, topic| {
        let mut consumer = Client::consumer(server, topic, "s");
        publish_aged(server, topic, &[3]);

        let timed = json!({ "limitSize": 1 << 20, "limitTime": 60, "policy": EVICT });
        for (route, body) in [("backlogQuota", timed), (AGE_QUOTA, age_quota(0, EVICT))] {
            set(server, owner, route, &body);
            assert_eq!(stats(server, topic)["backlogQuotaLimitTime"], -1);
        }
        consumer.flow(1);
        assert_receives(&mut consumer, 0..1);
    });
}

#[test]
fn each_type_is_stored_and_inherited_on_its_own() {
    let directory = TempDir::new("serve-age-quota");
    let start = || {
        Server::builder().set("backlogQuotaDefaultLimitSecond", "30").unwrap().open(directory.path()).unwrap()
    };
    let both = |bytes, seconds| {
        json!({
            "destination_storage": quota(bytes, HOLD),
            "message_age": age_quota(seconds, HOLD),
        })
    };
    let namespace = "namespaces/public/shop";
    let topic = "persistent/public/shop/orders";

    let server = start();
    change(&server, "PUT", namespace, &json!({ "backlog_quota_map": both(200, 20) }).to_string());
    change(&server, "PUT", topic, "");
    set(&server, topic, AGE_QUOTA, &age_quota(10, HOLD));
    set(&server, topic, "backlogQuota", &quota(100, HOLD));
    server.shutdown().unwrap();

    let server = start();
    assert_eq!(get(&server, namespace)["backlog_quota_map"], both(200, 20));
    assert_eq!(get(&server, &format!("{namespace}/backlogQuotaMap")), both(200, 20));
    assert_eq!(get(&server, &format!("{topic}/backlogQuotaMap")), both(100, 10));
    for (owner, route, bytes, seconds) in
        [(topic, "backlogQuota", 200, 10), (topic, AGE_QUOTA, 200, 20), (namespace, AGE_QUOTA, 200, 30)]
    {
        remove(&server, owner, route);
        assert_eq!(get(&server, &format!("{topic}/backlogQuotaMap?applied=true")), both(bytes, seconds));
        assert_eq!(get(&server, &format!("{topic}/stats"))["backlogQuotaLimitTime"], seconds);
    }
}

#[test]
fn the_age_must_be_a_time_below_the_retention_time() {
    for_each_owner(|server, owner, topic| {
        Client::producer(server, topic);
        set(server, owner, "retention", &retention(2, -1));
        set(server, owner, AGE_QUOTA, &age_quota(119, HOLD));

        for (route, body, status, text) in [
            (AGE_QUOTA, age_quota(120, HOLD), 412, "retention time"),
            ("retention", retention(1, -1), 412, "retention time"),
            (AGE_QUOTA, age_quota(1 << 31, HOLD), 400, "32-bit"),
            (AGE_QUOTA, json!({ "policy": HOLD }), 400, "`limitTime`"),
        ] {
            assert_refused(server, ("POST", &format!("{owner}/{route}"), &body.to_string()), status, text);
        }
    });
}
