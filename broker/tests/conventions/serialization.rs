//! Serialized positions and statistics.

use folio_broker::{Broker, Position};
use serde_json::{from_str, from_value, json, to_value};

use crate::{TOPIC, send};

#[test]
fn position_is_stored_as_its_text() {
    assert_eq!(to_value(Position { ledger: 3, entry: 14 }).unwrap(), "3:14");
    for position in [Position::EARLIEST, Position { ledger: 3, entry: -1 }, Position::LATEST] {
        assert_eq!(from_value::<Position>(json!(position)).unwrap(), position);
    }

    for invalid in [r#""3""#, r#""3:-2""#, "3"] {
        let error = from_str::<Position>(invalid).unwrap_err();
        assert!(error.to_string().contains("`ledger:entry`"), "{error}");
    }
}

#[tokio::test]
async fn statistics_are_serialized_by_field() {
    let broker = Broker::builder().memory_budget(256 << 20).in_memory().unwrap();
    let consumer = broker.consumer(TOPIC, "billing").name("worker").await.unwrap();
    send(&broker, &["one"]).await;
    let topic = broker.existing_topic(TOPIC).await.unwrap();

    let subscription = json!(consumer.joined().await.unwrap().statistics());
    assert_eq!(subscription["consumers"][0]["name"], "worker");
    assert!(subscription["read_position"].is_string());
    assert!(json!(topic.statistics())["messages"].is_u64());
    assert_eq!(json!(topic.ledger().statistics())["state"], "Opened");
    assert_eq!(json!(broker.memory_usage())["budget"], 256 << 20);
    assert_eq!(json!(folio_log::LogStats::default())["sync_time"], json!({ "secs": 0, "nanos": 0 }));

    let mut status = topic.compaction_status();
    status.last_error = broker.delete_topic("missing").await.err();
    assert_eq!(json!(status)["last_error"], r#"topic "missing": it does not exist"#);
}
