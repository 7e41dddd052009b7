//! Numbers that mean the same read back as they were set.

use folio::Server;
use folio_broker::ledger::ask;
use folio_broker::{TopicPolicies, wait};
use serde_json::{Value, json};

use super::{AGE_QUOTA, NAMESPACE, TOPIC, daily, get, publish_rate, remove, set};
use crate::client::{change, server};

const PARTITIONED: &str = "persistent/public/default/wide";

fn quota(bytes: i64) -> Value {
    json!({ "limit": bytes, "limitSize": bytes, "limitTime": 0, "policy": "producer_exception" })
}

#[test]
fn every_owner_returns_its_numbers_after_a_restart() {
    let mut rate = daily(0);
    rate["ratePeriodInSecond"] = json!(0);
    let policies = [
        ("publishRate", publish_rate(0, -2)),
        ("dispatchRate", rate.clone()),
        ("subscriptionDispatchRate", rate.clone()),
        ("replicatorDispatchRate", rate),
        ("delayedDelivery", json!({ "active": true, "tickTime": 5, "maxDeliveryDelayInMillis": -1 })),
    ];

    let data = tempfile::tempdir().unwrap();
    let server = Server::builder().open(data.path()).unwrap();
    change(&server, "PUT", TOPIC, "");
    change(&server, "PUT", &format!("{PARTITIONED}/partitions"), "2");
    for owner in [NAMESPACE, TOPIC, PARTITIONED] {
        for (policy, value) in &policies {
            set(&server, owner, policy, value);
        }
        set(&server, owner, "backlogQuota", &quota(-2));
        set(&server, owner, AGE_QUOTA, &quota(0));
    }
    change(&server, "PUT", "namespaces/public/copy", &get(&server, NAMESPACE).to_string());
    server.shutdown().unwrap();

    let server = Server::builder().open(data.path()).unwrap();
    for owner in [NAMESPACE, TOPIC, PARTITIONED, "namespaces/public/copy"] {
        for (policy, value) in &policies {
            assert_eq!(get(&server, &format!("{owner}/{policy}")), *value, "{owner}/{policy}");
        }
        let quotas = json!({ "destination_storage": quota(-2), "message_age": quota(0) });
        assert_eq!(get(&server, &format!("{owner}/backlogQuotaMap")), quotas, "{owner}");
    }
}

#[test]
fn the_numbers_follow_the_value_that_applies() {
    let server = server();
    change(&server, "PUT", TOPIC, "");
    let applied = || get(&server, &format!("{TOPIC}/publishRate?applied=true"));

    for (owner, messages) in [(NAMESPACE, 0), (TOPIC, -2), (TOPIC, -1), (TOPIC, -3)] {
        set(&server, owner, "publishRate", &publish_rate(messages, 5));
        assert_eq!(applied(), publish_rate(messages, 5));
    }

    wait(server.broker().set_policies("orders", TopicPolicies::new().publish_rate(7, 5))).unwrap();
    assert_eq!(applied(), publish_rate(7, 5));

    remove(&server, TOPIC, "publishRate");
    assert_eq!(applied(), publish_rate(0, 5));
}

#[test]
fn the_stored_form_is_stable() {
    let server = server();
    set(&server, NAMESPACE, "publishRate", &publish_rate(0, 5));

    let store = &server.broker().ledger_factory().parts().metadata;
    let stored =
        wait(ask(|done| store.get("catalog/record/namespace/public/default", done))).unwrap().unwrap();
    let record: Value = serde_json::from_slice(&stored.value).unwrap();

    let usual = json!({ "publishThrottlingRateInMsg": -1, "publishThrottlingRateInByte": 5 });
    assert_eq!(record["publishRate"], usual);
    assert_eq!(
        record["publishRate.spelling"],
        json!({ "of": usual, "numbers": { "publishThrottlingRateInMsg": 0 } })
    );
}
