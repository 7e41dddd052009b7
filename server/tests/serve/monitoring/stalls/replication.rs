//! Replication that does not advance.

use folio::Server;
use folio_broker::wait;
use serde_json::json;

use super::{TOPIC, assert_reasons, concurrently, position};
use crate::client::{Client, change, send};
use crate::monitoring::{eventually, publish, stats};
use crate::replication::forwarder::Forwarder;
use crate::replication::{replicate, start};

const REMOTE: &str = "/replication/eu/stallReasons";

#[test]
fn reasons_appear_and_end_with_their_cause() {
    concurrently!(disconnected_and_paused, rate_limit, open_transaction, unresponsive);
}

fn pair() -> (Server, Server) {
    let (us, eu) = (start("us"), start("eu"));
    replicate(&us, "us", &[("eu", eu.address())]);
    (us, eu)
}

#[track_caller]
fn assert_catches_up(server: &Server) {
    eventually(|| stats(server, "t")["replication"]["eu"]["replicationBacklog"] == 0);
    assert_eq!(stats(server, "t").pointer(REMOTE), Some(&json!([])));
}

fn disconnected_and_paused() {
    let (us, eu, forwarder) = (start("us"), start("eu"), Forwarder::new(None));
    replicate(&us, "us", &[("eu", forwarder.address)]);
    publish(&us, "t", 2);
    let text = "not connected to \"eu\", and has a backlog of 2 entries. Last error: the remote failed: ";
    assert_reasons(&us, REMOTE, &[("remoteDisconnected", text)]);
    let topic = wait(us.broker().existing_topic("t")).unwrap();
    wait(topic.pause_remote("eu")).unwrap();
    assert_reasons(
        &us,
        REMOTE,
        &[("replicationPaused", "to \"eu\" is paused, with a backlog of 2 entries.")],
    );
    forwarder.state().target = Some(eu.address());
    wait(topic.resume_remote("eu")).unwrap();
    assert_catches_up(&us);
}

fn rate_limit() {
    let ((us, _eu), path) = (pair(), "namespaces/public/default/replicatorDispatchRate");
    let rate = json!({ "dispatchThrottlingRateInMsg": 2, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1 });
    change(&us, "POST", path, &rate.to_string());
    publish(&us, "t", 200);
    let text = "limited to 2 messages per second by the policy replicatorDispatchRate";
    assert_reasons(&us, REMOTE, &[("replicationRate", text)]);
    change(&us, "DELETE", path, "");
    assert_catches_up(&us);
}

fn open_transaction() {
    let (us, _eu) = pair();
    let mut producer = Client::producer(&us, "t");
    let id = producer.begin();
    let first = position(&producer.publish_in(id, "withheld"));
    let text = format!("Transaction (0,{id}) is open, and holds back all messages from {first} on");
    assert_reasons(&us, REMOTE, &[("openTransaction", &text)]);
    producer.end(id, true).unwrap();
    assert_catches_up(&us);
}

fn unresponsive() {
    let ((us, eu), path) = (pair(), format!("{TOPIC}/publishRate"));
    publish(&eu, "t", 1);
    change(&eu, "POST", &path, r#"{"publishThrottlingRateInMsg": -1, "publishThrottlingRateInByte": 1}"#);
    let (mut producer, _) = publish(&us, "t", 1);
    assert_catches_up(&us);
    producer.write(&send(1, b"held by the other cluster"));
    assert_reasons(&us, REMOTE, &[("remoteUnresponsive", "with 1 entry in flight")]);
    change(&eu, "DELETE", &path, "");
    assert_catches_up(&us);
}
