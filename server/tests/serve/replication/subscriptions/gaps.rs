//! Messages that the consumer's cluster lacks, between others that it has.

use folio_broker::ledger::ask;
use folio_broker::wait;
use folio_test_support::wait_until;
use serde_json::{Value, json};

use super::site::{TOPIC, close, mesh};
use crate::client::change;
use crate::replication::pulsar::{replicate_letters, replicator};

#[test]
fn a_message_that_a_repair_has_lost_is_spared() {
    for is_subscribed in [false, true] {
        let [mut us, eu] = mesh(["us", "eu"]);
        if is_subscribed {
            close(us.consumer());
        }
        eu.share("A");
        eu.publish_with("B", |metadata| metadata.partition_key = Some(b"(damaged)"));
        eu.share("");
        eu.share("C");

        us.damage(b"(damaged)");
        us.repair();
        if is_subscribed {
            us.admin("POST", "/resetcursor", r#""earliest""#);
        }

        eu.share("D");
        us.consume("ACD");
        eu.expect("ABC");
    }
}

#[test]
fn a_message_that_has_expired_before_it_reached_the_sender_is_spared() {
    let [us, eu, asia] = mesh(["us", "eu", "asia"]);
    asia.share("0");
    wait(ask(|done| asia.topic().pause_remote("us", done))).unwrap();
    asia.publish("1");
    wait_until("the other cluster has the message", || eu.backlog() == "01");

    change(asia.server(), "POST", &format!("{TOPIC}/messageTTL?messageTTL=3600"), "");
    asia.publish_with("2", |metadata| metadata.publish_time_ms = 1 << 50);
    wait(ask(|done| asia.topic().resume_remote("us", done))).unwrap();
    asia.share("");

    us.consume("02");
    eu.expect("1");
}

#[test]
fn a_message_that_pulsar_has_omitted_between_connections_is_spared() {
    let [mut us, eu] = mesh(["us", "eu"]);
    let mut to_eu = replicator(eu.server());
    replicate_letters(&mut to_eu, "abcd");

    replicate_letters(&mut replicator(us.server()), "a");
    us.back_up();
    let mut to_us = replicator(us.server());
    replicate_letters(&mut to_us, "cd");

    us.consume("ac");
    eu.expect("bd");

    let (stream, _) = us.topic().source_positions().unwrap()[0];
    assert_eq!(us.topic().ledger().properties()[&format!("folio.connections.{stream:x}")], "-1:-1,0:0");
}

#[test]
fn a_reconnect_after_the_destinations_own_messages_leaves_no_gap() {
    let [mut us, eu] = mesh(["us", "eu"]);
    us.share("a");
    eu.share("A");
    us.share("");
    us.back_up();
    us.share("b");

    let properties = us.topic().ledger().properties();
    let coverage: Value = serde_json::from_str(&properties["folio.coverage.eu"]).unwrap();
    assert_eq!(coverage["gaps"], json!([]));
}

#[test]
fn a_repaired_origin_ignores_its_old_positions_before_it_reconnects() {
    let [us, mut eu] = mesh(["us", "eu"]);
    close(us.consumer());
    close(eu.consumer());
    us.share("x");
    eu.publish_with("a", |metadata| metadata.partition_key = Some(b"(damaged)"));
    eu.share("bc");

    // The repair moves `c` to the position of `b`.
    eu.damage(b"(damaged)");
    us.consume("xab");
    us.set_reachable(false);
    eu.repair();
    eu.expect("bc");

    us.set_reachable(true);
    eu.share("d");
    assert_eq!(eu.backlog(), "bcd");
    us.consume("cd");
    eu.expect("bc");
}
