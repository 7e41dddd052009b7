//! Stored records keep the fields that a later release has added.

use std::time::Duration;

use folio_broker::ledger::CursorOptions;
use folio_broker::{Broker, RemoteOptions, TopicPolicies, wait};

#[test]
fn unknown_policies_lift_no_limit_and_survive_changes() {
    let broker = Broker::in_memory().unwrap();
    let topic = wait(broker.create_topic("orders")).unwrap();
    let stored = "compaction=5,x;ttl=1000,publish_time;rate=3,0,burst";
    wait(topic.ledger().set_property("folio.policies", stored)).unwrap();
    let with_ttl = |seconds| TopicPolicies::new().message_ttl(Duration::from_secs(seconds));
    assert_eq!(topic.policies(), with_ttl(1).publish_rate(3, 0));

    for (policies, stored) in [
        (with_ttl(2).deduplication(false), "ttl=2000,publish_time;deduplication=false;compaction=5,x"),
        (TopicPolicies::new(), "compaction=5,x"),
    ] {
        wait(broker.set_policies("orders", policies)).unwrap();
        assert_eq!(topic.ledger().properties()["folio.policies"], stored);
        assert_eq!(topic.policies(), policies);
    }
}

#[test]
fn a_remote_keeps_its_unknown_settings_and_continues_its_stream() {
    let (broker, remote) = (Broker::in_memory().unwrap(), Broker::in_memory().unwrap());
    broker.register_cluster("eu", remote.connector());
    let topic = wait(broker.create_topic("orders")).unwrap();
    wait(topic.add_remote(RemoteOptions::geo("us", "eu"))).unwrap();
    wait(topic.pause_remote("eu")).unwrap();

    let ledger = topic.ledger();
    let mut stored = ledger.cursors().pop().unwrap();
    stored.properties.insert("compression".to_owned(), "zstd".to_owned());
    let options = CursorOptions::default();
    let cursor = wait(ledger.open_cursor(&stored.name, options, || ())).unwrap();
    cursor.set_properties(stored.properties).unwrap();
    wait(cursor.close()).unwrap();
    let stream = format!("{} since=7", ledger.properties()["folio.stream.eu"]);
    wait(ledger.set_property("folio.stream.eu", &stream)).unwrap();

    wait(topic.resume_remote("eu")).unwrap();
    let properties = ledger.cursors().pop().unwrap().properties;
    assert_eq!([&properties["paused"], &properties["compression"]], ["false", "zstd"]);
    assert_eq!(ledger.properties()["folio.stream.eu"], stream);
}
