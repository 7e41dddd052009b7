//! Setting, reading and storing whether a subscription is replicated.

use folio::Server;
use folio_broker::ledger::{CursorOptions, Properties};
use folio_broker::{Position, wait};
use folio_test_support::wait_until;
use serde_json::{Value, json};

use super::site::{TOPIC, close, mesh, replicated};
use crate::client::{Client, change, http, server};

const STATUS: &str = "persistent/public/default/orders/subscription/s/replicatedSubscriptionStatus";

fn get(server: &Server, path: &str) -> Value {
    serde_json::from_str(&http(server, "GET", path, "").1).unwrap()
}

fn flags(server: &Server) -> Vec<bool> {
    get(server, STATUS).as_object().unwrap().values().map(|flag| flag.as_bool().unwrap()).collect()
}

#[test]
fn a_consumer_sets_the_flag_but_never_clears_it() {
    let server = server();
    close(Client::consumer(&server, "orders", "s"));
    assert_eq!(get(&server, STATUS), json!({ "persistent://public/default/orders": false }));

    let mut consumer = Client::connect(server.address());
    consumer.succeed(&replicated("orders"));
    close(consumer);
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    close(Client::consumer(&server, "orders", "s"));
    assert_eq!(get(&server, &format!("{TOPIC}/stats"))["subscriptions"]["s"]["isReplicated"], true);
}

#[test]
fn the_flag_applies_to_all_partitions_and_to_new_ones() {
    let server = server();
    change(&server, "PUT", &format!("{TOPIC}/partitions"), "2");
    assert_eq!(http(&server, "POST", STATUS, "true").0, 404);

    change(&server, "PUT", &format!("{TOPIC}/subscription/s?replicated=true"), "");
    change(&server, "POST", &format!("{TOPIC}/partitions"), "3");
    assert_eq!(flags(&server), [true; 3]);
    assert_eq!(
        get(&server, &format!("{TOPIC}/partitioned-stats"))["subscriptions"]["s"]["isReplicated"],
        true
    );

    change(&server, "POST", STATUS, "false");
    assert_eq!(flags(&server), [false; 3]);
    assert_eq!(http(&server, "POST", STATUS, "maybe").0, 400);
}

#[test]
fn a_server_without_the_feature_refuses_the_flag_but_not_the_consumer() {
    let server =
        Server::builder().set("enableReplicatedSubscriptions", "false").unwrap().in_memory().unwrap();
    Client::connect(server.address()).succeed(&replicated("orders"));

    let (status, reason) = http(&server, "POST", STATUS, "true");
    assert!(status == 412 && reason.contains("enableReplicatedSubscriptions"), "{status}: {reason}");
    assert_eq!(flags(&server), [false]);
}

#[test]
fn the_stored_state_keeps_its_meaning() {
    let [mut us, eu] = mesh(["us", "eu"]);
    eu.admin("PUT", "", "");
    eu.share("ABCDE");
    let topic = us.topic();
    let (stream, Position { ledger: theirs, .. }) = topic.source_positions().unwrap()[0];
    let ours = us.messages()[0].position.ledger;

    let gap = json!({ "start": [theirs, 2], "end": [theirs, 3] });
    let coverage = json!({ "stream": stream, "start": [theirs, 0], "gaps": [gap] }).to_string();
    wait(eu.topic().ledger().set_property("folio.coverage.us", &coverage)).unwrap();

    // Notes that were rebuilt from the log would also cover `A`.
    let notes = json!({
        "acked": { "start": [ours, 0], "end": [ours, 4] },
        "has_acks": true,
        "copies": [{ "stream": stream, "span": { "start": [theirs, 1], "end": [theirs, 4] }, "in_pulsar": null }],
        "followed_to": [-1, -1],
        "creator": { "cluster": "eu", "position": [0, 0] },
    });
    let properties = Properties::from([
        ("folio.replicated.enabled".into(), "true".into()),
        ("folio.replicated.start".into(), format!("{ours}:0")),
        ("folio.replicated.replay-end".into(), "-1:-1".into()),
        ("folio.replicated.notes".into(), notes.to_string()),
    ]);
    let options =
        CursorOptions { first: Position { ledger: ours, entry: 4 }, properties, ..Default::default() };
    drop(wait(topic.ledger().open_cursor("s", options, || ())).unwrap());
    drop(topic);

    us.back_up();
    eu.expect("ACE");
}

#[test]
fn only_enabling_the_flag_approves_a_late_start() {
    let [us, _eu] = mesh(["us", "eu"]);
    us.share("a");
    us.admin("PUT", "?replicated=true", r#""latest""#);
    close(us.consumer());
    let approval = || us.subscription().unwrap().replication().unwrap().approval;
    assert_eq!(approval(), "");

    change(us.server(), "POST", STATUS, "true");
    let ledger = us.messages()[0].position.ledger;
    let earlier_format =
        json!({ "start": [ledger, 1], "ledger": us.topic().ledger().id(), "restored": null });
    let stored: Value = serde_json::from_str(&approval()).unwrap();
    for (field, value) in earlier_format.as_object().unwrap() {
        assert_eq!(&stored[field], value, "{field}");
    }
    assert_eq!(stored["needs_audit"], false);

    us.subscription().unwrap().set_replication_approval(earlier_format.to_string()).unwrap();
    wait_until("the approval names its store", || {
        serde_json::from_str::<Value>(&approval()).unwrap()["store"] == stored["store"]
    });
}
