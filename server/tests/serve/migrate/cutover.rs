//! The final run, and the differences that prevent it.

use folio::Server;
use serde_json::{Value, json};

use super::mock::SETTINGS;
use super::{Fixture, NAMESPACE, TOPIC, TOPIC_NAME, get};

fn is_held(fixture: &Fixture) -> bool {
    get(&fixture.folio, NAMESPACE)["retention_policies"]["retentionTimeInMinutes"] == -1
}

#[test]
fn policies_that_drop_or_slow_copies_wait_for_a_final_run_without_clients() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().at(NAMESPACE)["subscription_expiration_time_minutes"] = json!(5);
    fixture.pulsar.state().at(NAMESPACE)["publishMaxMessageRate"]["old"] =
        json!({ "publishThrottlingRateInMsg": 9 });
    fixture.pulsar.state().at(SETTINGS)["defaultRetentionTimeInMinutes"] = json!("100000");
    fixture.pulsar.state().at(SETTINGS)["defaultRetentionSizeInMB"] = json!("-1");
    fixture.apply(0, &["publishRate, retention, subscriptionExpirationTime"]);

    for (publishers, code, retention, expiry) in
        [(json!([{}]), 1, -1, Value::Null), (json!([]), 0, 100_000, json!(5))]
    {
        fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["publishers"] = publishers;
        fixture.finish(code, &[]);

        let policies = get(&fixture.folio, NAMESPACE);
        assert_eq!(policies["retention_policies"]["retentionTimeInMinutes"], retention);
        assert_eq!(policies["subscription_expiration_time_minutes"], expiry);
    }
    fixture.finish(0, &["Changes: 0."]);
}

#[test]
fn a_namespace_that_was_already_replicated_is_held() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().at(NAMESPACE)["replication_clusters"] = json!(["new", "old"]);
    fixture.pulsar.state().set_cursor("pulsar.repl.new", "9:3", "[]");
    fixture.apply(0, &[]);
    assert!(is_held(&fixture));
}

#[test]
fn a_difference_prevents_the_release_and_the_termination() {
    let fixture = Fixture::new("bcdefgh");
    let stats = format!("{TOPIC}/internalStats");
    fixture.pulsar.state().at(&stats)["state"] = json!("Terminated");

    for (mark_delete, code) in [("7:-1", 1), ("7:0", 0)] {
        fixture.pulsar.state().set_cursor("s", mark_delete, "[]");
        fixture.finish(code, &[]);
        assert_eq!(is_held(&fixture), code == 1);
        assert_eq!(get(&fixture.folio, &stats)["state"] == "Terminated", code == 0);
    }
}

#[test]
fn an_entry_that_is_published_during_the_final_run_differs_unless_it_is_a_marker() {
    let marker = "X-Pulsar-marker-type: 10";
    for (header, code, text) in [(marker, 0, "may move"), ("X-Pulsar-sequence-id: 1", 1, "gained messages")] {
        let fixture = Fixture::new("abcdefh");
        let examined = format!("{TOPIC}/ledger/9/entry/2");
        fixture.pulsar.state().headers.insert(examined.clone(), marker);
        fixture.pulsar.state().headers.insert(format!("{TOPIC}/ledger/9/entry/4"), header);
        fixture.pulsar.state().trigger = Some((examined, |stats| stats["lastConfirmedEntry"] = json!("9:4")));
        fixture.finish(code, &[text]);
    }
}

#[test]
fn a_quota_that_the_copies_exceed_is_not_set() {
    for (kind, field) in [("destination_storage", "limitSize"), ("message_age", "limitTime")] {
        let fixture = Fixture::new("abcdefgh");
        fixture.pulsar.state().at(NAMESPACE)["backlog_quota_map"][kind] =
            json!({ field: 900, "policy": "consumer_backlog_eviction" });
        fixture.finish(1, &["over its quota of 900"]);
        assert!(get(&fixture.folio, NAMESPACE)["backlog_quota_map"][kind].is_null());

        fixture.pulsar.state().set_cursor("s", "9:3", "[]");
        fixture.finish(0, &[]);
        assert_eq!(get(&fixture.folio, NAMESPACE)["backlog_quota_map"][kind][field], 900);
    }
}

#[test]
fn a_subscription_is_replicated_only_after_a_final_run_that_misses_nothing() {
    let fixture = Fixture::new("bcdefgh");
    let status = format!("{TOPIC}/subscription/s/replicatedSubscriptionStatus");
    fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["subscriptions"]["s"]["isReplicated"] = json!(true);
    fixture.pulsar.state().set_cursor("s", "7:0", "[]");

    fixture.apply(0, &[]);
    assert_eq!(get(&fixture.folio, &status)[TOPIC_NAME], false);
    fixture.finish(0, &[]);
    assert_eq!(get(&fixture.folio, &status)[TOPIC_NAME], true);

    // Pulsar needs an entry that has no copy, and has acknowledged later ones.
    fixture.pulsar.state().set_cursor("s", "7:-1", "[(7:0..7:3]]");
    fixture.finish(1, &["lacks Pulsar's entry 7:0"]);
    assert_eq!(get(&fixture.folio, &status)[TOPIC_NAME], false);
}

#[test]
fn a_server_without_replicated_subscriptions_can_finish() {
    let builder = Server::builder().set("clusterName", "new").unwrap();
    let folio = builder.set("enableReplicatedSubscriptions", "false").unwrap().in_memory().unwrap();
    let fixture = Fixture::with_folio(folio, "abcdefgh");
    fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["subscriptions"]["s"]["isReplicated"] = json!(true);

    fixture.finish(0, &["needs `enableReplicatedSubscriptions`", "may move"]);
}

#[test]
fn compacted_values_that_cannot_be_read_are_refused_until_their_loss_is_accepted() {
    let compact = |fixture: &Fixture| {
        fixture.pulsar.state().at(&format!("{TOPIC}/internalStats"))["compactedLedger"] =
            json!({ "ledgerId": 8, "entries": 2 });
    };

    let early = Fixture::new("abcdefgh");
    compact(&early);
    early.apply(1, &["--accept compacted"]);
    early.finish(1, &["--accept compacted"]);
    assert_eq!(early.pulsar.state().changes, [""; 0]);
    early.run(&["--apply", "--accept=compacted"], 0, &["compacted values cannot be copied"]);
    early.finish(0, &[]);

    let late = Fixture::new("abcdefgh");
    late.apply(0, &[]);
    compact(&late);
    late.finish(1, &["compacted values cannot be compared", "--accept compacted"]);
    late.run(&["--apply", "--accept=compacted"], 0, &["compacted values cannot be compared"]);
    late.finish(1, &["compacted values cannot be compared"]);
    late.run(&["--apply", "--final", "--accept=compacted"], 0, &[]);
}

#[test]
fn a_missing_entry_without_a_subscription_differs_if_it_is_retained() {
    let fixture = Fixture::new("bcdefgh");
    fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["subscriptions"] = json!({});
    fixture.apply(0, &["readers on Folio would miss"]);

    *fixture.pulsar.state().at(&format!("{NAMESPACE}/retention")) =
        json!({ "retentionTimeInMinutes": 60, "retentionSizeInMB": -1 });
    fixture.apply(1, &["--accept retained"]);
    fixture.run(&["--apply", "--accept=retained"], 0, &["readers on Folio would miss"]);
}

#[test]
fn a_missing_entry_without_a_subscription_differs_if_its_topic_is_compacted() {
    let fixture = Fixture::new("bcdefgh");
    fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["subscriptions"] = json!({});
    fixture.apply(0, &[]);

    fixture.pulsar.state().at(&format!("{TOPIC}/internalStats"))["compactedLedger"] =
        json!({ "ledgerId": 8, "entries": 2 });
    fixture.finish(1, &["--accept retained"]);
}
