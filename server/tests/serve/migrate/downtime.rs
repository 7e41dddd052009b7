//! What a final run takes over from the previous run, and what it must still notice.

use serde_json::json;

use super::mock::{Edit, SETTINGS};
use super::{Fixture, TOPIC, get};
use crate::client::change;

const EVENTS: &str = "persistent/shop/eu/__change_events";

/// Gives the log of policy changes one `ledger`, which ends at `entry`.
fn set_events(fixture: &Fixture, ledger: i64, entry: i64) {
    *fixture.pulsar.state().at(&format!("{EVENTS}/internalStats")) = json!({
        "lastConfirmedEntry": format!("{ledger}:{entry}"),
        "totalSize": 100,
        "state": "LedgerOpened",
        "ledgers": [{ "ledgerId": ledger, "entries": 0 }],
        "cursors": {},
    });
}

fn add_event(fixture: &Fixture, header: &'static str) {
    set_events(fixture, 3, 1);
    fixture.pulsar.state().headers.insert(format!("{EVENTS}/ledger/3/entry/1"), header);
}

fn set_retention(fixture: &Fixture, minutes: u32) {
    *fixture.pulsar.state().at(&format!("{TOPIC}/retention")) =
        json!({ "retentionTimeInMinutes": minutes, "retentionSizeInMB": -1 });
}

/// Applies the migration of a topic that has a postponed policy, and three markers in its backlog.
fn applied() -> Fixture {
    let fixture = Fixture::new("acefh");
    for entry in ["7/entry/1", "7/entry/3", "9/entry/2"] {
        fixture.pulsar.state().headers.insert(format!("{TOPIC}/ledger/{entry}"), "X-Pulsar-marker-type: 10");
    }
    set_events(&fixture, 3, 0);
    set_retention(&fixture, 5);
    fixture.apply(0, &[]);
    fixture
}

#[test]
fn a_final_run_sends_five_requests_for_an_unchanged_topic() {
    let fixture = applied();
    add_event(&fixture, "X-Pulsar-partition-key: persistent://shop/eu/other");
    fixture.pulsar.state().reads.clear();
    fixture.finish(0, &[]);

    let mut reads = fixture.pulsar.state().reads.clone();
    reads.retain(|path| path.contains("orders"));
    assert_eq!(reads.len(), 5, "{reads:?}");
    assert_eq!(get(&fixture.folio, &format!("{TOPIC}/retention"))["retentionTimeInMinutes"], 5);
    assert_eq!(get(&fixture.folio, &format!("{TOPIC}/properties")), json!({}));
}

#[test]
fn policies_are_read_again_if_they_may_have_changed() {
    let causes: [fn(&Fixture); 5] = [
        |fixture| add_event(fixture, "X-Pulsar-partition-key: persistent://shop/eu/orders"),
        |fixture| add_event(fixture, "X-Pulsar-sequence-id: 1"),
        // The events were trimmed.
        |fixture| set_events(fixture, 4, -1),
        |fixture| fixture.pulsar.state().at(SETTINGS)["topicPoliciesServiceClassName"] = json!("Other"),
        |fixture| {
            change(&fixture.folio, "DELETE", &format!("{TOPIC}/properties?key=folio.migrate.policies"), "");
        },
    ];
    for cause in causes {
        let fixture = applied();
        set_retention(&fixture, 6);
        cause(&fixture);
        fixture.finish(0, &[]);
        assert_eq!(get(&fixture.folio, &format!("{TOPIC}/retention"))["retentionTimeInMinutes"], 6);
    }
}

#[test]
fn a_change_after_the_only_read_of_a_topic_differs() {
    let edits: [(Edit, &str); 4] = [
        (|stats| stats["lastConfirmedEntry"] = json!("9:4"), "gained messages"),
        (|stats| stats["cursors"]["s"]["markDeletePosition"] = json!("7:0"), "subscriptions have changed"),
        (|stats| stats["state"] = json!("Terminated"), "was terminated on Pulsar"),
        (|stats| *stats = json!(null), "was deleted on Pulsar"),
    ];
    for (edit, text) in edits {
        let fixture = applied();
        fixture.pulsar.state().trigger = Some(("schemas/shop/eu/orders/schemas".to_owned(), edit));
        fixture.finish(1, &[text]);
    }
}
