//! Tests the reasons that the statistics give for stalled subscriptions, producers and replication.

mod consumers;
mod entries;
mod keys;
mod oversized;
mod producers;
mod replication;

use std::time::{Duration, Instant};

use folio::Server;
use folio_test_support::HANG_TIMEOUT;
use folio_wire::protocol::command::{self, SubscriptionType};
use serde_json::{Value, json};

use super::{acknowledge, get, join, leave, publish, stats, subscription};
use crate::client::{Client, change, server};
use crate::transactions::raw_http;

const TOPIC: &str = "persistent/public/default/t";
/// Where the statistics have the reasons of the subscription `s`.
const SUBSCRIPTION: &str = "/subscriptions/s/stallReasons";

/// Runs each function on a thread with its name. Most only wait until a stall has lasted long enough.
macro_rules! concurrently {
    ($($case:ident),+ $(,)?) => {
        std::thread::scope(|scope| {
            $(std::thread::Builder::new().name(stringify!($case).to_owned()).spawn_scoped(scope, $case).unwrap();)+
        })
    };
}
use concurrently;

fn consumer(server: &Server, kind: SubscriptionType, name: &str) -> Client {
    join(server, subscription("t", "s", kind, name))
}

fn position(id: &command::MessageId) -> String {
    format!("{}:{}", id.ledger, id.entry)
}

/// Waits until the reasons at `pointer` in the statistics of `t` have exactly the `expected` codes and texts.
#[track_caller]
fn assert_reasons(server: &Server, pointer: &str, expected: &[(&str, &str)]) {
    let is_match = |(reason, (code, text)): (&Value, &(&str, &str))| {
        reason["code"] == *code && reason["message"].as_str().unwrap().contains(text)
    };
    let started = Instant::now();
    loop {
        let stats = stats(server, "t");
        let reasons = stats.pointer(pointer).and_then(Value::as_array);
        if reasons.is_some_and(|all| all.len() == expected.len() && all.iter().zip(expected).all(is_match)) {
            return;
        }
        assert!(started.elapsed() < HANG_TIMEOUT, "expected {expected:?} in {reasons:#?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Asserts that the subscription `s` has no reason now. A later check could not tell that from one that expired.
#[track_caller]
fn assert_advancing(server: &Server) {
    assert_eq!(stats(server, "t").pointer(SUBSCRIPTION), Some(&json!([])));
}

#[test]
fn a_backlog_without_a_consumer_is_reported_whether_or_not_the_topic_is_open() {
    let server = server();
    leave(consumer(&server, SubscriptionType::Shared, "worker"));
    assert_advancing(&server);
    let (_producer, ids) = publish(&server, "t", 3);
    let expected = [("noConsumer", "No consumer is connected, and the backlog is 3 entries.")];
    assert_reasons(&server, SUBSCRIPTION, &expected);

    let sample = r#"topic="persistent://public/default/t",subscription="s",reason="noConsumer"} 1"#;
    assert!(raw_http(&server, "GET", "/metrics").1.contains(sample));
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    assert!(raw_http(&server, "GET", "/metrics").1.contains(sample));
    assert_eq!(server.broker().open_topics(), [""; 0]);
    assert_reasons(&server, SUBSCRIPTION, &expected);

    let mut worker = consumer(&server, SubscriptionType::Shared, "worker");
    acknowledge(&mut worker, &ids[..1]);
    assert_advancing(&server);
    assert!(!raw_http(&server, "GET", "/metrics").1.contains("_stalled"));
}

#[test]
fn partitioned_statistics_name_the_partitions() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/p/partitions", "4");
    for (index, count) in [(0, 0), (1, 2), (2, 1), (3, 2)] {
        let partition = format!("p-partition-{index}");
        leave(Client::consumer(&server, &partition, "s"));
        publish(&server, &partition, count);
    }
    folio_broker::wait(server.broker().terminate_topic("p-partition-2")).unwrap();
    let sum = get(&server, "persistent/public/default/p/partitioned-stats");
    let reason = |message: &str| json!({ "code": "noConsumer", "message": message });
    let expected = json!([
        reason("Each of partitions 1 and 3: No consumer is connected, and the backlog is 2 entries."),
        reason("Partition 2: No consumer is connected, and the backlog is 1 entry."),
    ]);
    assert_eq!(sum.pointer(SUBSCRIPTION), Some(&expected));
    let message = "Partition 2: The topic is terminated, and refuses all producers.";
    assert_eq!(sum["publishStallReasons"], json!([{ "code": "terminated", "message": message }]));
}
