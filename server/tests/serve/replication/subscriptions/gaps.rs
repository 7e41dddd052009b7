//! Messages that the consumer's cluster lacks, between others that it has.

use folio_broker::ledger::ask;
use folio_broker::ledger::storage::{Change, Expected, MetadataStore};
use folio_broker::wait;
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::wait_until;
use serde_json::{Value, json};

use super::site::{Site, TOPIC, close, mesh};
use crate::client::change;
use crate::replication::pulsar::{replicate_letters, replicator};
use crate::replication::set_clusters;

/// Asserts that the subscription is held, because Pulsar would pass a lost message.
#[track_caller]
fn assert_approval_is_outdated(site: &Site) {
    let approved = || {
        let state = site.subscription().unwrap().replication().unwrap();
        serde_json::from_str::<Value>(&state.approval).unwrap()["ledger"].as_u64().unwrap()
    };

    let before = approved();
    site.admin("POST", "/replicatedSubscriptionStatus", "true");
    assert!(approved() > before);
}

#[test]
fn a_message_that_a_repair_has_lost_stays_unacknowledged() {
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
fn a_message_that_a_cluster_has_lost_stays_unacknowledged() {
    for is_copy in [false, true] {
        let engines = MemoryEngines::new();
        let mut us = Site::with_engines("us", Some(engines.clone()));
        let eu = Site::new("eu");
        us.replicate_to(&[&eu]);
        eu.replicate_to(&[&us]);
        close(us.consumer());
        close(eu.consumer());

        let origin = if is_copy { &eu } else { &us };
        origin.share("a");
        origin.publish_with("b", |metadata| metadata.partition_key = Some(b"(lost)"));
        origin.share("");
        change(us.server(), "PUT", &format!("{TOPIC}/unload"), "");
        origin.share("c");

        us.stop();
        engines.lose_objects_with(b"(lost)").unwrap();
        assert_eq!(engines.link().repair().unwrap().lost_entries.len(), 1);
        us.start();

        let origin = if is_copy { &eu } else { &us };
        origin.share("d");
        us.consume("acd");
        eu.expect("abc");

        assert_approval_is_outdated(&us);
    }
}

#[test]
fn a_message_that_a_recovery_has_lost_stays_unacknowledged_unless_it_is_sent_again() {
    for is_copy in [false, true] {
        let mut us = Site::with_engines("us", Some(MemoryEngines::new()));
        let mut eu = Site::new("eu");
        us.replicate_to(&[&eu]);
        eu.replicate_to(&[&us]);
        close(us.consumer());
        close(eu.consumer());

        let origin = if is_copy { &eu } else { &us };
        origin.share("a");
        origin.publish_with("b", |metadata| metadata.partition_key = Some(b"(lost)"));
        origin.share("");

        eu.stop();
        us.crash_and_lose(b"(lost)");
        assert_eq!(us.backlog(), "a");

        // Only a new process has ledger IDs above the mark.
        us.stop();
        us.start();
        eu.start();
        let origin = if is_copy { &eu } else { &us };
        origin.share("c");
        us.consume(if is_copy { "abc" } else { "ac" });
        eu.expect(if is_copy { "a" } else { "ab" });

        assert_approval_is_outdated(&us);
    }
}

#[test]
fn a_running_broker_learns_of_a_loss_when_it_opens_a_topic() {
    let engines = MemoryEngines::new();
    let us = Site::with_engines("us", Some(engines.clone()));
    let eu = Site::new("eu");
    us.replicate_to(&[&eu]);
    close(us.consumer());
    close(eu.consumer());
    us.share("a");

    let next_ledger = us.topic().ledger().last_confirmed().ledger + 1;
    let value = Some(next_ledger.to_le_bytes().to_vec().into());
    let mark = Change { key: "intact-from".to_owned(), expected: Expected::Any, value };
    let other = engines.link().connect().unwrap();
    wait(ask(|done| other.metadata().commit(vec![mark], done))).unwrap();
    wait(other.close()).unwrap();

    change(us.server(), "PUT", &format!("{TOPIC}/unload"), "");
    us.share("b");
    us.consume("ab");
    eu.expect("a");
}

#[test]
fn a_message_that_has_expired_before_it_reached_the_sender_stays_unacknowledged() {
    let [us, eu, asia] = mesh(["us", "eu", "asia"]);
    asia.share("0");
    wait(asia.topic().pause_remote("us")).unwrap();
    asia.publish("1");
    wait_until("the other cluster has the message", || eu.backlog() == "01");

    change(asia.server(), "POST", &format!("{TOPIC}/messageTTL?messageTTL=3600"), "");
    asia.publish_with("2", |metadata| metadata.publish_time_ms = 1 << 50);
    wait(asia.topic().resume_remote("us")).unwrap();
    asia.share("");

    us.consume("02");
    eu.expect("1");
}

#[test]
fn a_message_that_pulsar_has_omitted_between_connections_stays_unacknowledged() {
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

#[test]
fn a_restored_origin_ignores_its_old_positions_after_the_sender_is_added_again() {
    let [us, mut eu] = mesh(["us", "eu"]);
    close(us.consumer());
    close(eu.consumer());
    eu.share("0");
    eu.back_up();
    eu.share("ab");

    // `x` and `y` get the positions of `a` and `b`, and the new remote starts after them.
    us.set_reachable(false);
    eu.restore();
    eu.publish("xy");
    set_clusters(eu.server(), r#"["eu"]"#);
    set_clusters(eu.server(), r#"["eu","us"]"#);

    us.share("A");
    us.consume("0abA");
    eu.expect("0xy");

    us.share("B");
    us.consume("B");
    eu.expect("0xy");
}
