//! Topics that hold or refuse their producers.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, AccessMode};
use serde_json::json;

use super::{TOPIC, assert_reasons};
use crate::client::{Client, ID, change, send, server};
use crate::monitoring::{bytes, leave, publish};

const PUBLISH: &str = "/publishStallReasons";

#[test]
fn a_backlog_quota_names_the_subscription() {
    for (policy, effect) in [("producer_request_hold", "held"), ("producer_exception", "refused")] {
        let server = server();
        leave(Client::consumer(&server, "t", "slow"));
        publish(&server, "t", 3);
        let quota = json!({ "limitSize": 200, "policy": policy });
        change(&server, "POST", &format!("{TOPIC}/backlogQuota"), &quota.to_string());
        let text = format!(
            "Subscription \"slow\" has a backlog of {} bytes, above the 200 bytes of the policy backlogQuota. \
             Producers are {effect}",
            bytes(3)
        );
        assert_reasons(&server, PUBLISH, &[("backlogQuota", &text)]);
        change(&server, "PUT", &format!("{TOPIC}/unload"), "");
        assert_reasons(&server, PUBLISH, &[("backlogQuota", &text)]);
        change(&server, "POST", &format!("{TOPIC}/subscription/slow/skip_all"), "");
        assert_reasons(&server, PUBLISH, &[]);
    }
}

#[test]
fn the_topics_publish_rate_is_reported_while_it_pauses_producers() {
    let (server, path) = (server(), format!("{TOPIC}/publishRate"));
    let mut producer = Client::producer(&server, "t");
    change(
        &server,
        "POST",
        &path,
        r#"{"publishThrottlingRateInMsg": -1, "publishThrottlingRateInByte": 1000}"#,
    );
    producer.publish(0, b"within the rate");
    assert_reasons(&server, PUBLISH, &[]);
    producer.publish(1, &vec![0; 500_000]);
    assert_reasons(&server, PUBLISH, &[("publishRate", "1,000 bytes per second by the policy publishRate.")]);
    change(&server, "DELETE", &path, "");
    assert_reasons(&server, PUBLISH, &[]);
}

#[test]
fn the_brokers_publish_rate_is_reported_only_for_the_topics_that_it_pauses() {
    let server =
        Server::builder().set("brokerPublisherThrottlingMaxByteRate", "1000").unwrap().in_memory().unwrap();
    let (mut producer, mut other) = (Client::producer(&server, "t"), Client::producer(&server, "other"));
    other.publish(0, &vec![0; 500_000]);
    assert_reasons(&server, PUBLISH, &[]);
    producer.write(&send(0, b"message"));
    assert_reasons(
        &server,
        PUBLISH,
        &[("publishRate", "1,000 bytes per second by the settings brokerPublisher")],
    );
}

#[test]
fn a_wait_for_exclusive_access_ends_when_either_producer_leaves() {
    let server = server();
    let request = |name: &str| {
        let mut client = Client::connect(server.address());
        client.request(&Command::Producer(message!(command::Producer {
            topic: "t".to_owned(),
            producer_id: ID,
            producer_name: Some(name.to_owned()),
            access_mode: Some(AccessMode::WaitForExclusive.into()),
        })));
        client
    };
    let mut leader = request("leader");
    assert!(matches!(leader.response(), Command::ProducerSuccess(_)));
    let reason = (
        "waitingForExclusive",
        "\"standby\" waits for exclusive access while producer \"leader\" is connected.",
    );
    let standby = request("standby");
    assert_reasons(&server, PUBLISH, &[reason]);
    drop(standby);
    assert_reasons(&server, PUBLISH, &[]);
    let _standby = request("standby");
    assert_reasons(&server, PUBLISH, &[reason]);
    drop(leader);
    assert_reasons(&server, PUBLISH, &[]);
}
