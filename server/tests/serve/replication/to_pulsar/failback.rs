//! `folio failback`, and the reasons why a position does not reach Pulsar.

mod standby;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{process, thread};

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};
use serde_json::Value;

use self::standby::Standby;
use crate::client::{Client, ID, change, http, send_entry};
use crate::http::Request;
use crate::replication::pulsar::replicator;
use crate::replication::{builder, publish, set_clusters, start};

const TOPIC: &str = "persistent/public/default/orders";
const SAFE: &str = "The clients may move from Folio to Pulsar.";

/// A topic with the subscription `s`, which Pulsar replicates to Folio.
struct Fixture {
    standby: Arc<Mutex<Standby>>,
    folio: Server,
}

impl Fixture {
    fn new() -> Self {
        let builder = builder("us").set("replicatedSubscriptionsSnapshotFrequencyMillis", "50").unwrap();
        let builder = builder.set("replicatedSubscriptionsSnapshotTimeoutSeconds", "1").unwrap();
        let folio = builder.in_memory().unwrap();
        let fixture = Self { standby: Standby::start(replicator(&folio)), folio };
        fixture.change("PUT", "subscription/s");
        fixture
    }

    fn prepared() -> Self {
        let fixture = Self::new();
        fixture.run("prepare --apply", 0, r#"orders "s": replicate its position"#);
        fixture
    }

    fn pulsar(&self) -> MutexGuard<'_, Standby> {
        self.standby.lock().unwrap()
    }

    fn change(&self, method: &str, route: &str) {
        change(&self.folio, method, &format!("{TOPIC}/{route}"), "");
    }

    fn get(&self, route: &str) -> Value {
        Request::get(&format!("/admin/v2/{TOPIC}/{route}")).send(self.folio.http_address()).json()
    }

    fn wait_until_unused(&self) {
        wait_until("the clients have left", || self.get("failbackStatus?cluster=old")["clients"] == 0);
    }

    fn publish(&self, letters: &str) {
        publish(&self.folio, "orders", letters);
        self.wait_until_unused();
    }

    /// Publishes messages that have their letters as sequence IDs, so that no two have the same identity.
    fn publish_distinct(&self, letters: &str) {
        let mut producer = Client::producer(&self.folio, "orders");
        for letter in letters.bytes() {
            producer.publish(letter.into(), &[letter]);
        }

        drop(producer);
        self.wait_until_unused();
    }

    fn consume(&self, count: u32) {
        let mut consumer = Client::consumer(&self.folio, "orders", "s");
        consumer.flow(count);
        let message_ids = (0..count).map(|_| consumer.message().0.message_id).collect();
        consumer.request(&Command::Ack(message!(command::Ack {
            consumer_id: ID,
            message_ids,
            request_id: Some(1)
        })));

        drop(consumer);
        self.wait_until_unused();
    }

    /// Returns the message of the subscription's stall reason with `code`.
    fn reason(&self, code: &str) -> Option<String> {
        let stats = self.get("stats");
        let reasons = stats["subscriptions"]["s"]["stallReasons"].as_array().unwrap();
        Some(reasons.iter().find(|reason| reason["code"] == code)?["message"].to_string())
    }

    #[track_caller]
    fn wait_for_reason(&self, code: &str, text: &str) {
        wait_until(text, || self.reason(code).is_some_and(|message| message.contains(text)));
    }

    /// Runs `folio failback`, and checks its exit code and that its output has `text`.
    #[track_caller]
    fn run(&self, arguments: &str, code: i32, text: &str) {
        let pulsar = format!("http://{}", self.pulsar().admin);
        let output = process::Command::new(env!("CARGO_BIN_EXE_folio"))
            .arg("failback")
            .args(arguments.split(' '))
            .args(["--folio", &format!("http://{}", self.folio.http_address())])
            .args(["--pulsar", &pulsar, "--namespace", "public/default"])
            .output()
            .unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(printed.contains(text), "expected {text:?} in:\n{printed}");
        assert!(!printed.contains('\x1b'), "{printed:?}");
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // The server would wait for this connection when it stops.
        if let Ok(mut standby) = self.standby.lock() {
            standby.replicator = None;
        }
    }
}

#[test]
fn a_plan_or_a_refusal_changes_nothing() {
    let fixture = Fixture::new();
    fixture.run("prepare", 0, r#"Folio    public/default: set the replication clusters to ["us","old"]"#);
    fixture.run("check", 1, "unsafe   public/default: it is not replicated to Pulsar");
    fixture.run("check --namespace shop/eu", 2, "Folio has no namespace shop/eu");
    fixture.run("check --pulsar-token-file missing.jwt", 2, "--pulsar-token-file");

    let to_itself = format!("prepare --apply --replicator-url pulsar://{}", fixture.folio.address());
    fixture.run(&to_itself, 2, "is Folio's own address");

    let stage = r#"{"folio.migrate.stage": "\"prepared\""}"#;
    change(&fixture.folio, "PUT", "namespaces/public/default/properties", stage);
    fixture.run("prepare --apply", 1, "its migration is unfinished");

    fixture.pulsar().max_message_bytes = 1 << 20;
    fixture.run("prepare --apply", 2, "`maxMessageSize` must be at most 1056768");

    assert_eq!(http(&fixture.folio, "GET", "clusters", "").1, r#"["us"]"#);
    assert_eq!(fixture.get("stats")["subscriptions"]["s"]["isReplicated"], false);
}

#[test]
fn a_url_that_does_not_lead_to_pulsar_is_refused_before_any_change() {
    let fixture = Fixture::new();
    let other = start("other");
    // The port is bound, so that no other test can listen on it.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap();

    for (flag, text) in [
        (format!("--replicator-url=pulsar://{closed}"), "refuses connections"),
        (format!("--replicator-admin-url=http://{closed}"), "refuses connections"),
        (format!("--replicator-url=pulsar://{}", other.address()), "not the binary port of a Pulsar server"),
        (format!("--replicator-admin-url=http://{}", other.http_address()), "that is the cluster other"),
    ] {
        fixture.run(&format!("prepare --apply --wait 0 {flag}"), 2, text);
        assert_eq!(http(&fixture.folio, "GET", "clusters", "").1, r#"["us"]"#);
    }
}

#[test]
fn a_skip_is_shown_and_only_the_flag_ends_its_hold() {
    let fixture = Fixture::prepared();
    fixture.publish("abc");
    fixture.run("check", 0, SAFE);

    fixture.change("POST", "subscription/s/skip/1");
    fixture.run("check", 1, "it is held, because a policy, a skip or a seek");
    fixture.wait_for_reason("positionHeld", "a skip");

    let page = |path: &str| Request::get(path).send(fixture.folio.http_address()).text();
    assert!(page("/metrics").contains(r#"subscription="s",reason="positionHeld"} 1"#));
    assert!(page(&format!("/console/{TOPIC}")).contains("The subscription is held"));
    assert!(page("/").contains("The subscription is held"));

    fixture.run("prepare", 1, "it is held");
    fixture.run("prepare --apply", 1, "it is held");
    assert_eq!(fixture.pulsar().cursors["s"], -1);

    fixture.run("prepare --apply --release-holds", 0, "without a hold");
    assert_eq!(fixture.reason("positionHeld"), None);
    fixture.run("check", 1, "it moves once a consumer on Folio acknowledges");
    fixture.run("check --accept repeats", 0, "warning");

    fixture.consume(2);
    fixture.run("check", 0, SAFE);
}

#[test]
fn a_release_does_not_cover_a_later_skip() {
    let fixture = Fixture::prepared();
    fixture.publish("ab");
    let start = &fixture.get("failbackStatus?cluster=old")["subscriptions"]["s"]["start"];

    fixture.change("POST", "subscription/s/skip/1");
    change(
        &fixture.folio,
        "POST",
        &format!("{TOPIC}/subscription/s/failback"),
        &format!(r#"{{"release":{start}}}"#),
    );
    fixture.run("check", 1, "it is held");
}

#[test]
fn clients_and_new_subscriptions_are_unsafe() {
    let fixture = Fixture::prepared();
    fixture.run("prepare --apply", 0, "Changes: 0.");

    let producer = Client::producer(&fixture.folio, "orders");
    fixture.run("check", 1, "are connected to Folio (1)");
    drop(producer);
    fixture.wait_until_unused();

    fixture.change("PUT", "subscription/new%1B%25252F");
    fixture.run("check", 1, "it is not a replicated subscription");
    fixture.run("prepare --apply", 0, "Changes: 1.");
}

#[test]
fn messages_from_a_pause_in_the_replication_are_unsafe_until_consumed() {
    let fixture = Fixture::prepared();
    set_clusters(&fixture.folio, r#"["us"]"#);
    fixture.publish("ab");

    fixture.run("prepare --apply", 0, "2 of its entries predate the replication");
    fixture.publish("c");
    fixture.run("check", 1, "Pulsar lacks 2 of its entries");

    fixture.consume(2);
    fixture.run("check", 0, SAFE);
}

#[test]
fn a_replication_backlog_is_unsafe() {
    let fixture = Fixture::prepared();
    fixture.pulsar().broker.state().fault = Some(("a", super::Fault::Ignore));
    fixture.publish("a");
    fixture.run("check --wait 0 --accept repeats", 1, "its replication backlog is 1");
}

#[test]
fn a_hold_protects_a_message_that_has_yet_to_reach_pulsar() {
    let fixture = Fixture::prepared();
    fixture.pulsar().replicator = None;
    fixture.pulsar().broker.state().partitions = Some(2);
    fixture.change("PUT", "unload");

    fixture.publish("a");
    fixture.change("POST", "subscription/s/skip/1");
    fixture.run("prepare --apply", 1, "it is held");
}

#[test]
fn markers_do_not_hide_a_message_that_pulsar_has_passed() {
    let fixture = Fixture::prepared();
    fixture.publish("ab");
    fixture.run("check", 0, SAFE);

    let first = fixture.pulsar().broker.state().stored.iter().position(|(send, _)| !send.marker()).unwrap();
    fixture.pulsar().cursors.insert("s".to_owned(), first.try_into().unwrap());
    fixture.run("check", 1, "Pulsar has acknowledged or deleted messages");
}

#[test]
fn markers_do_not_hide_a_copy_that_a_restore_of_pulsar_has_lost() {
    let fixture = Fixture::prepared();
    for letters in ["ab", "", "cd"] {
        fixture.pulsar().add_ledger();
        fixture.publish_distinct(letters);
        fixture.run("check", 0, SAFE);
    }

    fixture.pulsar().restore_before(b"d");
    fixture.run("check", 1, "Pulsar has lost 1 of Folio's copies");
    fixture.publish_distinct("ef");
    fixture.run("check", 1, "Pulsar has lost 1 of Folio's copies");

    fixture.consume(6);
    fixture.run("check", 0, SAFE);
}

#[test]
fn each_of_two_messages_with_the_same_identity_needs_a_copy() {
    for is_lost in [false, true] {
        let fixture = Fixture::prepared();
        fixture.publish("a");
        fixture.publish("b");
        fixture.run("check", 0, SAFE);

        if is_lost {
            fixture.pulsar().restore_before(b"b");
            fixture.publish_distinct("c");
            fixture.run("check", 1, "Pulsar has lost 1 of Folio's copies");
        } else {
            fixture.pulsar().add_ledger();
            fixture.publish_distinct("c");
            fixture.run("check", 0, SAFE);
        }
    }
}

#[test]
fn a_message_whose_first_chunk_pulsar_has_passed_is_unsafe() {
    let fixture = Fixture::prepared();
    let mut producer = Client::producer(&fixture.folio, "orders");
    for (index, payload) in (0..).zip([b"x", b"y"]) {
        let mut metadata = Metadata::new("producer", 0, 1);
        metadata.chunk_uuid = Some("uuid");
        metadata.chunks = Some(2);
        metadata.chunk_id = Some(index);
        producer.write(&send_entry(0, &Entry::new(metadata, payload).encode().unwrap()));
        producer.receipt(0);
    }
    drop(producer);
    fixture.wait_until_unused();
    fixture.run("check", 0, SAFE);

    let first = fixture.pulsar().broker.state().stored.iter().position(|(send, _)| !send.marker()).unwrap();
    fixture.pulsar().cursors.insert("s".to_owned(), first.try_into().unwrap());
    fixture.run("check", 1, "Pulsar has acknowledged or deleted messages");
}

#[test]
fn a_response_after_the_snapshot_timeout_moves_the_position_of_an_idle_topic() {
    let fixture = Fixture::prepared();
    let replicator = fixture.pulsar().replicator.take();
    fixture.publish("a");
    fixture.consume(1);

    // A request from before the message's receipt is replaced when it times out, so two timeouts must pass.
    thread::sleep(Duration::from_secs(3));
    let message = fixture.pulsar().broker.state().stored.iter().position(|(send, _)| !send.marker()).unwrap();
    let has_passed = || fixture.pulsar().cursors.get("s").copied() >= Some(message.try_into().unwrap());
    assert!(!has_passed());

    fixture.pulsar().replicator = replicator;
    wait_until("Pulsar has passed the message", has_passed);
}

#[test]
fn an_unanswered_snapshot_is_shown_until_its_response_arrives() {
    let fixture = Fixture::prepared();
    let replicator = fixture.pulsar().replicator.take();
    fixture.publish("a");
    fixture.consume(1);
    fixture.wait_for_reason("positionNotSent", "does not answer snapshot requests");
    fixture.run("check --wait 0", 1, "its position is not sent");

    fixture.pulsar().replicator = replicator;
    fixture.run("check", 0, SAFE);
    assert_eq!(fixture.reason("positionNotSent"), None);
}

#[test]
fn a_disconnect_and_a_hold_are_shown_for_a_topic_that_has_never_connected_since_it_opened() {
    let fixture = Fixture::prepared();
    fixture.publish("a");
    fixture.pulsar().replicator = None;
    fixture.pulsar().broker.state().partitions = Some(2);
    fixture.change("PUT", "unload");

    fixture.wait_for_reason("positionNotSent", "is partitioned there");
    fixture.run("check --wait 0", 1, "its replicator is not connected");

    fixture.change("POST", "subscription/s/skip/1");
    fixture.wait_for_reason("positionHeld", "a skip");
}

#[test]
fn a_position_that_has_lost_its_snapshots_is_shown() {
    let fixture = Fixture::prepared();
    fixture.publish("a");
    fixture.run("check", 0, SAFE);

    fixture.pulsar().replicator = None;
    fixture.change("PUT", "unload");
    fixture.pulsar().replicator = Some(replicator(&fixture.folio));
    fixture.consume(1);
    fixture.wait_for_reason("positionAwaitsMessage", "next message");
    fixture.run("check", 1, "it moves once a new message is consumed");

    fixture.publish("b");
    fixture.consume(1);
    fixture.run("check", 0, SAFE);
}
