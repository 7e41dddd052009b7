//! What only Folio has.

use serde_json::json;

use super::{Fixture, TOPIC, store};
use crate::client::{change, http};

fn applied() -> Fixture {
    let fixture = Fixture::new("abcdefgh");
    fixture.apply(0, &[r#""s": a backlog of 8"#]);
    fixture
}

#[test]
fn a_message_that_pulsar_does_not_have_differs() {
    for origin in [None, Some("third"), Some("old")] {
        let fixture = applied();
        store(&fixture.folio, origin, "z");
        fixture.finish(1, &["1 entries on Folio that have no original", "--accept unmatched"]);
    }
}

#[test]
fn a_subscription_that_was_deleted_on_pulsar_differs() {
    let fixture = applied();
    fixture.pulsar.state().at(&format!("{TOPIC}/stats"))["subscriptions"] = json!({});
    fixture.finish(1, &["only Folio has this subscription, with a backlog of 8"]);

    change(&fixture.folio, "DELETE", &format!("{TOPIC}/subscription/s"), "");
    fixture.finish(0, &[]);
}

#[test]
fn a_topic_that_was_deleted_on_pulsar_differs() {
    let fixture = applied();
    *fixture.pulsar.state().at("persistent/shop/eu") = json!([]);
    fixture.finish(1, &["only Folio has this topic, with copies"]);
}

#[test]
fn settings_that_only_folio_has_are_reported() {
    let fixture = applied();
    change(&fixture.folio, "PUT", &format!("{TOPIC}/properties"), r#"{"colour": "red"}"#);
    change(
        &fixture.folio,
        "POST",
        &format!("{TOPIC}/retention"),
        r#"{"retentionTimeInMinutes": 9, "retentionSizeInMB": 9}"#,
    );
    assert_eq!(http(&fixture.folio, "POST", "schemas/shop/eu/orders/schema", r#"{"type": "INT32"}"#).0, 200);
    fixture.apply(0, &[r#"the property "colour""#, "only Folio sets retention", "version 0 of the schema"]);

    assert_eq!(http(&fixture.folio, "POST", &format!("{TOPIC}/terminate"), "").0, 200);
    fixture.apply(1, &["terminated only on Folio"]);
}
