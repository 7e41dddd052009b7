//! What Pulsar retains and accepts. The plan must report whatever would fail later.

use serde_json::json;

use super::mock::SETTINGS;
use super::{Fixture, NAMESPACE, TOPIC, get};

/// Checks that the plan and `--apply` both stop with `text`, and that Pulsar stays unchanged.
#[track_caller]
fn assert_plan_refused(fixture: &Fixture, code: i32, text: &str) {
    fixture.run(&[], code, &[text]);
    fixture.apply(code, &[text]);
    assert_eq!(fixture.pulsar.state().changes, [""; 0]);
}

#[test]
fn a_default_retention_needs_both_a_time_and_a_size() {
    for (minutes, megabytes, code) in [("60", "0", 0), ("0", "100", 0), ("60", "100", 1), ("-2", "-2", 1)] {
        let fixture = Fixture::new("bcdefgh");
        fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["subscriptions"] = json!({});
        fixture.pulsar.state().at(SETTINGS)["defaultRetentionTimeInMinutes"] = json!(minutes);
        fixture.pulsar.state().at(SETTINGS)["defaultRetentionSizeInMB"] = json!(megabytes);
        fixture.apply(code, &["readers on Folio would miss"]);
    }
}

#[test]
fn any_negative_default_retention_is_copied_as_unlimited() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().at(SETTINGS)["defaultRetentionTimeInMinutes"] = json!("-2");
    fixture.pulsar.state().at(SETTINGS)["defaultRetentionSizeInMB"] = json!("100");
    fixture.finish(0, &[]);

    let expected = json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": 100 });
    assert_eq!(get(&fixture.folio, &format!("{NAMESPACE}/retention")), expected);
}

#[test]
fn a_local_quota_does_not_hide_a_global_one_of_the_other_type() {
    let fixture = Fixture::new("");
    *fixture.pulsar.state().at(&format!("{TOPIC}/backlogQuotaMap")) =
        json!({ "message_age": { "limitTime": 3600, "policy": "producer_exception" } });
    *fixture.pulsar.state().at(&format!("{TOPIC}/backlogQuotaMap?isGlobal=true")) =
        json!({ "destination_storage": { "limitSize": 500, "policy": "producer_exception" } });
    assert_plan_refused(&fixture, 1, "its backlog quota is 500");
}

#[test]
fn topic_policies_in_the_metadata_store_need_no_system_topics() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().at(SETTINGS)["systemTopicEnabled"] = json!("false");
    fixture.pulsar.state().at(SETTINGS)["topicPoliciesServiceClassName"] =
        json!("org.apache.pulsar.broker.service.MetadataStoreTopicPoliciesService");
    *fixture.pulsar.state().at(&format!("{TOPIC}/maxProducers")) = json!(7);
    fixture.apply(0, &[]);
    assert_eq!(get(&fixture.folio, &format!("{TOPIC}/maxProducers")), 7);
}

#[test]
fn each_spelling_of_earliest_is_left_as_it_is() {
    for value in ["Earliest", "-1:-1:-1"] {
        let fixture = Fixture::new("abcdefgh");
        fixture.pulsar.state().at(SETTINGS)["replicationStartAt"] = json!(value);
        fixture.apply(0, &[]);
        assert_eq!(fixture.pulsar.state().at(SETTINGS)["replicationStartAt"], value);
    }
}

#[test]
fn a_list_of_clusters_that_pulsar_would_refuse_fails_the_plan() {
    for (path, field, value, text) in [
        ("tenants/shop", "allowedClusters", json!(["old", "gone"]), "Pulsar has no cluster gone"),
        ("tenants/shop", "adminRoles", json!(["ops "]), "starts or ends with a space"),
        ("clusters/old", "peerClusterNames", json!(["new"]), "new is a peer of old"),
        (NAMESPACE, "replication_clusters", json!(["old", "third"]), "the tenant does not allow third"),
        (NAMESPACE, "allowed_clusters", json!(["old", "gone"]), "Pulsar has no cluster gone"),
    ] {
        let fixture = Fixture::new("");
        *fixture.pulsar.state().at("clusters/third") = json!({});
        fixture.pulsar.state().at(path)[field] = value;
        assert_plan_refused(&fixture, 1, text);
    }
}

#[test]
fn a_tenant_may_allow_global_where_pulsar_accepts_that_name() {
    let allowing_global = |version| {
        let fixture = Fixture::new("abcdefgh");
        *fixture.pulsar.state().at("brokers/version") = json!(version);
        fixture.pulsar.state().at("tenants/shop")["allowedClusters"] = json!(["old", "global"]);
        fixture
    };

    allowing_global("4.0.7").apply(0, &[]);
    assert_plan_refused(&allowing_global("4.2.4"), 1, "Pulsar has no cluster global");
}

#[test]
fn a_list_of_clusters_is_read_back() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().ignored = Some("tenants/shop".to_owned());
    fixture.apply(1, &["does not list Folio there"]);
}

#[test]
fn a_registration_needs_the_urls_that_the_replicator_uses() {
    let fixture = Fixture::new("");
    fixture.pulsar.state().at(SETTINGS)["brokerClientTlsEnabled"] = json!("true");
    assert_plan_refused(&fixture, 2, "because Pulsar has `brokerClientTlsEnabled`");

    let fixture = Fixture::new("");
    *fixture.pulsar.state().at("clusters/new") =
        json!({ "brokerServiceUrl": format!("pulsar://{}", fixture.folio.address()) });
    assert_plan_refused(&fixture, 2, "pass --replicator-admin-url");

    *fixture.pulsar.state().at("brokers/version") = json!("4.0.7");
    fixture.run(&[], 0, &["if no replicator starts, pass --replicator-admin-url"]);
}
