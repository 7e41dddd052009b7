//! Replicated subscriptions between Folio servers. `ci/migration` runs them with Pulsar.
//!
//! An origin's messages are acknowledged in order. So a test shows that one is spared by waiting for a later one.

mod copies;
mod flag;
mod gaps;
mod seeded;
mod site;

use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::{Entry, Metadata, Properties};

use self::site::{FREQUENCY, Site, TOPIC, close, mesh, replicated, take};
use super::{publish, replicate};
use crate::client::{Client, change, entry, send_entry};
use crate::cluster::Brokers;
use crate::transactions::send_in;

#[test]
fn a_consumer_fails_over_and_back_while_both_clusters_publish() {
    let [mut us, eu] = mesh(["us", "eu"]);
    us.share("ab");
    eu.share("AB");
    us.share("c");
    us.consume("abA");
    eu.expect("Bc");

    us.stop();
    eu.publish("CD");
    eu.consume("BcC");
    us.start();
    eu.share("");
    us.expect("D");
    assert_eq!([us.messages().len(), eu.messages().len()], [7, 7], "markers are not stored");
}

#[test]
fn clusters_may_store_their_messages_in_different_orders() {
    let [mut us, mut eu] = mesh(["us", "eu"]);
    eu.stop();
    us.publish("ab");
    us.stop();
    eu.start();
    eu.publish("AB");
    us.start();
    us.share("");
    eu.share("");

    us.consume("a");
    eu.expect("ABb");
    us.consume("bA");
    eu.expect("B");
}

#[test]
fn a_long_backlog_is_followed_exactly_after_restarts_and_a_repair() {
    let [mut us, mut eu] = mesh(["us", "eu"]);
    us.share("abc");
    eu.share("ABC");
    us.consume("a");
    eu.expect("bcABC");

    us.repair();
    eu.repair();
    assert_eq!(take(&mut Client::consumer(us.server(), "orders", "s"), 4), "bcAB");
    eu.expect("C");
}

#[test]
fn messages_missing_from_the_sender_stay_unacknowledged() {
    let [us, eu, asia] = ["us", "eu", "asia"].map(Site::new);
    eu.publish("A");
    us.replicate_to(&[&eu, &asia]);
    eu.replicate_to(&[&us, &asia]);
    asia.replicate_to(&[&eu]);
    asia.share("0");
    asia.replicate_to(&[&us]);
    super::set_clusters(asia.server(), r#"["us", "eu", "asia"]"#);

    eu.share("B");
    eu.publish_with("C", |metadata| metadata.set_replicate_to(&["__local__"]));
    eu.share("D");
    asia.share("1");
    asia.publish_with("2", |metadata| metadata.set_replicate_to(&["eu"]));
    asia.share("34");

    us.consume("BD13");
    eu.expect("A0C24");
    asia.expect("024");
}

#[test]
fn one_way_replication_moves_only_the_copies() {
    let [us, eu] = ["us", "eu"].map(Site::new);
    us.replicate_to(&[&eu]);
    eu.publish("A");
    us.share("abc");
    us.consume("ab");
    eu.expect("Ac");
}

#[test]
fn a_delayed_message_and_an_open_transaction_are_not_passed() {
    let [us, eu] = mesh(["us", "eu"]);
    eu.share("A");
    let mut producer = Client::producer(eu.server(), "orders");
    let transaction = producer.begin();
    producer.write(&send_in(transaction, 0, &entry(0, b"T")));
    producer.receipt(0);

    us.share("a");
    us.publish_with("d", |metadata| metadata.deliver_at_ms = Some(1 << 50));
    us.share("b");
    us.consume("Aab");
    eu.expect("Tdb");
}

#[test]
fn a_late_subscription_leaves_an_older_one_its_backlog() {
    let [us, eu, asia] = mesh(["us", "eu", "asia"]);
    eu.admin("PUT", "", "");
    us.share("a");
    eu.share("A");
    us.admin("PUT", "?replicated=true", r#""latest""#);
    asia.expect("");

    us.share("b");
    eu.share("B");
    asia.consume("bB");
    eu.expect("aA");
    us.expect("");
}

#[test]
#[ignore = "slow"]
fn messages_that_are_discarded_stay_in_other_clusters() {
    let discards: [fn(&Site); 5] = [
        |site| site.admin("POST", "/skip_all", ""),
        |site| site.admin("POST", "/skip/2", ""),
        |site| site.admin("POST", "/expireMessages/1", ""),
        |site| site.admin("POST", "/resetcursor", r#""latest""#),
        |site| {
            change(site.server(), "POST", &format!("{TOPIC}/messageTTL?messageTTL=1"), "");
            site.expect("");
            change(site.server(), "DELETE", &format!("{TOPIC}/messageTTL"), "");
        },
    ];

    for discard in discards {
        let [us, eu] = mesh(["us", "eu"]);
        us.share("ab");
        eu.share("A");
        us.consume("a");
        eu.expect("bA");

        discard(&eu);
        us.share("c");
        eu.share("B");
        eu.consume("cB");
        us.expect("bA");
    }
}

#[test]
fn a_replay_lasts_until_the_consumers_have_moved_to_another_cluster() {
    let [mut us, eu] = mesh(["us", "eu"]);
    us.share("ab");
    eu.consume("ab");
    us.expect("");

    // After the restart, `eu` repeats its update.
    us.admin("POST", "/resetcursor", r#""earliest""#);
    us.back_up();
    let replaying = us.consumer();
    us.share("c");
    eu.consume("c");
    us.expect("ab");

    close(replaying);
    us.share("d");
    eu.consume("d");
    us.expect("ab");

    wait_until("an update ends the idle replay", || {
        us.share("e");
        eu.consume("e");
        !us.backlog().contains('a')
    });
    us.expect("");
}

#[test]
fn a_restored_receiver_keeps_its_new_messages() {
    for reuses_positions in [true, false] {
        let [mut us, mut eu] = mesh(["us", "eu"]);
        eu.share("A");
        eu.back_up();
        eu.share("BC");
        us.consume("ABC");
        eu.expect("");
        let lost = eu.messages()[1].position;

        us.stop();
        if reuses_positions {
            eu.restore();
        } else {
            eu.restore_with_new_ids();
        }
        eu.publish("DE");
        assert_eq!(eu.messages()[1].position == lost, reuses_positions);
        us.start();
        eu.share("");
        us.consume("D");
        wait_until("the update arrives", || !eu.backlog().contains('D'));
        assert!(eu.backlog().ends_with('E'));

        eu.recreate_topic();
        eu.share("FG");
        us.consume("EF");
        eu.expect("G");
    }
}

#[test]
fn own_messages_that_a_restored_sender_has_lost_stay_unacknowledged() {
    for restore in [Site::restore, Site::restore_with_new_ids] {
        let [mut us, eu] = mesh(["us", "eu"]);
        us.share("a");
        eu.share("A");
        us.consume("aA");
        eu.expect("");

        us.back_up();
        us.share("b");
        eu.share("B");
        restore(&mut us);
        eu.share("C");
        us.share("c");
        us.consume("BCc");
        eu.expect("b");
    }
}

#[test]
fn a_producer_cannot_forge_markers_or_copies() {
    let [us, eu] = mesh(["us", "eu"]);
    us.share("ab");
    let last = us.messages()[1].position;

    let update = br#"{"subscription":"forged","start":[0,0],"claims":[]}"#;
    let mut producer = Client::producer(us.server(), "orders");
    for (marker_type, origin) in [(1_001, None), (1_001, Some("eu")), (13, None)] {
        let mut metadata = Metadata::new("pulsar.marker", 0, 1);
        metadata.marker_type = Some(marker_type);
        metadata.replicated_from = origin;
        producer.write(&send_entry(u64::MAX, &Entry::new(metadata, update).encode().unwrap()));
        producer.receipt(u64::MAX);
    }

    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.replicated_from = Some("eu");
    metadata.properties = Properties::from(&[("folio.source", "1:9:9")]);
    producer.write(&send_entry(0, &Entry::new(metadata, b"x").encode().unwrap()));
    assert!(
        matches!(producer.response(), Command::SendError(error) if error.message.contains("only a replicator"))
    );

    us.share("");
    assert_eq!(eu.topic().ledger().statistics().entries, 3, "Pulsar's type of marker is not forwarded");
    assert_eq!(us.consumer().last_message_id().entry, last.entry);
    wait_until("a later update arrives", || eu.subscription().is_some());
    assert_eq!([us, eu].map(|site| site.topic().subscriptions().len()), [1, 1]);
}

#[test]
fn a_subscription_is_replicated_after_its_brokers_have_failed_over() {
    let [mut us, mut eu] = ["us", "eu"].map(|name| {
        Brokers::start_with(2, move |builder| {
            builder.set("clusterName", name).unwrap().set(FREQUENCY, "20").unwrap()
        })
    });
    let topic =
        (0..64).map(|index| us.topic_on(1, &format!("t{index}"))).find(|topic| eu.owner(topic) == 1).unwrap();
    replicate(us.server(0), "us", &[("eu", eu.server(0).address())]);
    let has_backlog = |brokers: &Brokers, backlog| {
        let found = folio_broker::wait(brokers.server(brokers.owner(&topic)).broker().existing_topic(&topic));
        found.is_ok_and(|found| found.ledger().statistics().entries == 3 && found.backlog() == backlog)
    };

    publish(us.server(1), &topic, "abc");
    assert_eq!(take(&mut us.attach(&topic, &replicated(&topic)), 1), "a");
    wait_until("the first update arrives", || has_backlog(&eu, 2));

    us.stop(1).unwrap();
    eu.stop(1).unwrap();
    assert_eq!(take(&mut us.consumer(&topic, "s"), 1), "b");
    wait_until("the second update arrives", || has_backlog(&eu, 1));
    assert_eq!(take(&mut eu.consumer(&topic, "s"), 1), "c");
}
