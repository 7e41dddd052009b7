//! Checks the topics that were stored with the shadow source property, which no route can set.

use folio_service::catalog::Key;
use folio_service::names::SHADOW_SOURCE;
use folio_service::names::TopicName;
use serde_json::json;

use super::costs::Fixture;

#[tokio::test]
async fn a_stored_shadow_source_can_be_kept_or_removed_but_not_changed() {
    let fixture = Fixture::with_topics(["old"]);
    let key = Key::topic(&TopicName::parse("old").unwrap());
    fixture.service.catalog.set(&key, "properties", json!({ SHADOW_SOURCE: "a" })).await.unwrap();
    fixture.service.topics.broker.unload_topic("old").await.unwrap();

    for (method, rest, status) in [
        ("GET", "internalStats", 200),
        ("PUT", r#"properties {"colour":"red"}"#, 204),
        ("PUT", r#"properties {"PULSAR.SHADOW_SOURCE":"a"}"#, 204),
        ("PUT", r#"properties {"PULSAR.SHADOW_SOURCE":"b"}"#, 405),
        ("DELETE", "properties?key=PULSAR.SHADOW_SOURCE", 204),
        ("PUT", r#"properties {"PULSAR.SHADOW_SOURCE":"a"}"#, 405),
    ] {
        let line = format!("{method} persistent/public/default/old/{rest}");
        assert_eq!(fixture.clone().status(&line).await, status, "{line}");
    }
}
