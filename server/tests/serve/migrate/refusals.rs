//! The checks that precede the first change to Pulsar.

use serde_json::json;

use super::mock::SETTINGS;
use super::{Fixture, NAMESPACE, TOPIC, get};
use crate::client::change;
use crate::replication::start;

#[track_caller]
fn assert_refused(fixture: &Fixture, flags: &[&str], code: i32, text: &str) {
    fixture.pulsar.state().changes.clear();
    fixture.run(&[&["--apply"], flags].concat(), code, &[text]);
    assert_eq!(fixture.pulsar.state().changes, [""; 0]);
}

fn remove_replicator(fixture: &Fixture) {
    let mut state = fixture.pulsar.state();
    state.at(&format!("{TOPIC}/internalStats"))["cursors"].as_object_mut().unwrap().remove("pulsar.repl.new");
}

#[test]
fn a_release_whose_copies_lack_positions_is_refused() {
    let fixture = Fixture::new("");
    for version in ["2.11.4", "3.0.10", "3.1.12", "3.2.4", "3.3.5", "4.0.3", "4.0.3.9"] {
        *fixture.pulsar.state().at("brokers/version") = json!(version);
        assert_refused(&fixture, &[], 2, "upgrade it to 3.0.11");
    }
    for version in ["3.0.11", "3.3.6", "4.0.4", "4.1.0-SNAPSHOT"] {
        *fixture.pulsar.state().at("brokers/version") = json!(version);
        fixture.run(&[], 0, &[]);
    }
}

#[test]
fn the_host_in_to_is_registered() {
    let mut fixture = Fixture::new("abcdefgh");
    fixture.to = format!("http://localhost:{}", fixture.folio.http_address().port());
    fixture.apply(0, &[]);

    let cluster = fixture.pulsar.state().at("clusters/new").clone();
    assert_eq!(cluster["brokerServiceUrl"], format!("pulsar://localhost:{}", fixture.folio.address().port()));
    assert_eq!(cluster["serviceUrl"], fixture.to);

    // Earlier releases registered the advertised address.
    fixture.pulsar.state().at("clusters/new")["brokerServiceUrl"] =
        json!(format!("pulsar://{}", fixture.folio.address()));
    fixture.apply(0, &["Changes: 0."]);
}

#[test]
fn a_url_that_does_not_lead_to_this_folio_is_refused() {
    let fixture = Fixture::new("");
    let other = start("other");
    // The port is bound, so that no other test can listen on it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();

    for (flag, text) in [
        (format!("--replicator-url=pulsar://{}", closed.local_addr().unwrap()), "refuses connections"),
        (format!("--replicator-url=pulsar://{}", fixture.folio.http_address()), "not the binary port"),
        (format!("--replicator-admin-url=http://{}", other.http_address()), "that is the cluster other"),
        ("--from-service-url=pulsar://127.0.0.1:port".to_owned(), "--from-service-url must be"),
    ] {
        assert_refused(&fixture, &[&flag], 2, text);
    }
}

#[test]
fn an_exclusion_that_cannot_be_honoured_is_refused() {
    let fixture = Fixture::new("");
    for topic in ["shop/eu/order", "shop/us/orders", "non-persistent://shop/eu/orders"] {
        assert_refused(&fixture, &["--exclude", topic], 2, "matches no topic");
    }

    fixture.pulsar.state().at(SETTINGS)["topicLevelPoliciesEnabled"] = json!("false");
    assert_refused(&fixture, &["--exclude=shop/eu/orders"], 1, "without topic policies");
}

#[test]
fn a_finished_namespace_is_not_copied_again() {
    let fixture = Fixture::new("abcdefgh");
    fixture.finish(0, &[]);

    change(&fixture.folio, "DELETE", &format!("{TOPIC}/subscription/s"), "");
    assert_refused(&fixture, &[], 1, r#"creating the subscription "s" could bring back"#);

    remove_replicator(&fixture);
    assert_refused(&fixture, &[], 1, "starting a replicator could bring back");

    fixture.pulsar.state().at(NAMESPACE)["replication_clusters"] = json!(["old"]);
    assert_refused(&fixture, &[], 1, "copying it again could bring back");
    assert!(get(&fixture.folio, NAMESPACE)["retention_policies"].is_null());
}

#[test]
fn a_topic_with_copies_gets_no_second_replicator() {
    let fixture = Fixture::new("abcdefgh");
    fixture.apply(0, &[]);

    remove_replicator(&fixture);
    assert_refused(&fixture, &[], 1, "copies from an earlier replicator");
}

#[test]
fn a_shadow_topic_is_refused_before_it_is_created() {
    let fixture = Fixture::new("");
    fixture.pulsar.state().at(&format!("{TOPIC}/internalStats"))["properties"] =
        json!({ "PULSAR.SHADOW_SOURCE": "persistent://shop/eu/source" });

    fixture.run(&[], 1, &["Folio has no shadow topics"]);
    assert_refused(&fixture, &[], 1, "Folio has no shadow topics");
    assert_eq!(get(&fixture.folio, "persistent/shop/eu"), json!([]));
}
