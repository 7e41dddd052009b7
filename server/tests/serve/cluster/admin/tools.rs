//! The routes that consoles use, through brokers that do not own the topics.

use serde_json::{Value, json};

use super::{PARTITIONS, TOPICS, change, get, partition_on, request, send, settled};
use crate::cluster::Brokers;

#[test]
fn backlogs_ledgers_and_grants_are_served_by_any_broker() {
    let mut brokers = settled(Brokers::start(2));
    let topic = format!("{TOPICS}/orders");
    change(brokers.server(0), "PUT", &format!("{topic}/partitions"), &PARTITIONS.to_string());
    change(brokers.server(0), "PUT", &format!("{topic}/subscription/s"), "");
    let grants = r#"[{"topic": "orders", "role": "app", "actions": ["consume"]}]"#;
    change(brokers.server(0), "POST", "namespaces/grantPermissionsOnTopics", grants);
    let partition = partition_on(&brokers, 0, "orders");
    brokers.producer(&partition).publish(0, b"message");

    let check = |server: &folio::Server| {
        assert_eq!(request(server, "POST", &format!("{topic}/trim"), "").0, 200);
        let infos = get(server, &format!("{topic}/internal-info"))["partitions"].take();
        assert_eq!(infos.as_object().unwrap().len(), PARTITIONS);
        assert_eq!(infos[format!("persistent://public/default/{partition}")]["ledgers"][0]["entries"], 1);

        let (_, body) =
            request(server, "POST", &format!("{TOPICS}/{partition}/subscription/s/analyzeBacklog"), "");
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["messages"], 1, "{body}");
        assert_eq!(get(server, &format!("{topic}/permissions")), json!({ "app": ["consume"] }));
    };
    check(brokers.server(1));
    brokers.stop(0).unwrap();
    check(brokers.server(1));
}

#[test]
fn each_broker_reports_only_its_own_load() {
    let brokers = settled(Brokers::start(2));
    let topic = brokers.topic_on(0, "orders");
    let _consumers = ["a", "b"].map(|subscription| brokers.consumer(&topic, subscription));
    let mut producer = brokers.producer(&topic);
    for sequence_id in 0..3 {
        producer.publish(sequence_id, b"message");
    }
    let [owner, other] = [0, 1].map(|index| brokers.server(index));

    let namespace = get(owner, "broker-stats/metrics")[0].take();
    assert_eq!(namespace["dimensions"], json!({ "namespace": "public/default" }));
    let names = ["brk_no_of_producers", "brk_no_of_consumers", "brk_msg_backlog"];
    assert_eq!(names.map(|name| &namespace["metrics"][name]), [1, 2, 6]);
    assert_eq!(get(other, "broker-stats/metrics"), json!([]));

    let report = get(owner, "broker-stats/load-report");
    assert_eq!([&report["numTopics"], &report["numConsumers"]], [1, 2]);
    assert_eq!(report["brokerId"], owner.http_address().to_string());

    let bundle =
        send(owner.http_address(), "GET", &format!("/lookup/v2/topic/{TOPICS}/{topic}/bundle"), "", "").body;
    let route =
        |broker: &folio::Server| format!("brokers/standalone/{}/ownedNamespaces", broker.http_address());
    assert_eq!(get(other, &route(owner))[format!("public/default/{bundle}")]["is_active"], true);
    assert_eq!(get(owner, &route(other)), json!({}));
    assert_eq!(request(owner, "GET", "brokers/standalone/missing:1/ownedNamespaces", "").0, 404);
}
