//! Tests the age of a backlog, and the times and positions of a subscription's progress.

use std::time::UNIX_EPOCH;

use folio::Server;
use folio_broker::wait;
use folio_wire::protocol::command::{MessageId, SubscriptionType};
use folio_wire::{Entry, Metadata};
use serde_json::{Value, json};

use super::reports::fetch;
use super::{acknowledge, assert_has, eventually, get, join, leave, receive, stats, subscription};
use crate::client::{Client, change, send_entry, server};
use crate::cluster::Brokers;

/// In seconds.
pub(crate) const HOUR: i64 = 3_600;
const TOPICS: &str = "persistent/public/default";

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Publishes one message for each age in `hours`.
pub(crate) fn publish_aged(server: &Server, topic: &str, hours: &[i64]) -> (Client, Vec<MessageId>) {
    let mut client = Client::producer(server, topic);
    let mut ids = Vec::new();
    for (sequence_id, hours) in (0..).zip(hours) {
        let metadata =
            Metadata::new("producer", sequence_id, (now_ms() - hours * HOUR * 1_000).cast_unsigned());
        client.write(&send_entry(sequence_id, &Entry::new(metadata, b"message").encode().unwrap()));
        ids.push(client.receipt(sequence_id));
    }
    (client, ids)
}

/// Returns the age that the metrics report for the server's only topic, in whole hours, or -1.
fn scraped_hours(server: &Server) -> Option<i64> {
    let (_, metrics) = fetch(server, "/metrics");
    let line = metrics.lines().find(|line| line.starts_with("pulsar_storage_backlog_age_seconds{"))?;
    Some(line.rsplit_once(' ')?.1.parse::<i64>().unwrap().div_euclid(HOUR))
}

fn hours_since(time_ms: &Value) -> i64 {
    (now_ms() - time_ms.as_i64().unwrap()) / (HOUR * 1_000)
}

#[test]
fn the_metric_follows_the_oldest_backlog_of_an_open_or_closed_topic() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    let [mut fast, mut slow] = ["fast", "slow"].map(|name| Client::consumer(&server, "t", name));
    assert_eq!(scraped_hours(&server), Some(-1));

    let (_producer, ids) = publish_aged(&server, "t", &[7, 5, 3, -2]);
    acknowledge(&mut fast, &ids[..3]);
    eventually(|| scraped_hours(&server) == Some(7));
    acknowledge(&mut slow, &ids[..1]);
    wait(server.broker().unload_topic("t")).unwrap();
    eventually(|| scraped_hours(&server) == Some(5));
    server.shutdown().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    eventually(|| scraped_hours(&server) == Some(5));
    assert_eq!(server.broker().open_topics(), [""; 0]);

    for (action, hours) in [("slow/skip_all", 0), ("fast/resetcursor/0", 7), ("fast/skip_all", -1)] {
        change(&server, "POST", &format!("{TOPICS}/t/subscription/{action}"), "");
        eventually(|| scraped_hours(&server) == Some(hours));
    }
}

#[test]
fn an_unchanged_backlog_is_not_read_again() {
    let server = server();
    leave(Client::consumer(&server, "t", "s"));
    publish_aged(&server, "t", &[2]);
    eventually(|| scraped_hours(&server) == Some(2));

    // The reopened topic has an empty cache.
    wait(server.broker().unload_topic("t")).unwrap();
    let topic = wait(server.broker().existing_topic("t")).unwrap();
    assert_eq!(scraped_hours(&server), Some(2));
    assert_eq!(topic.ledger().entries_read_from_store(), 0);
}

#[test]
fn one_broker_of_a_cluster_reports_a_closed_backlog_also_after_its_owner_has_left() {
    let mut brokers = Brokers::start(2);
    let topic = brokers.topic_on(1, "orders");
    leave(brokers.consumer(&topic, "s"));
    publish_aged(brokers.server(1), &topic, &[4]);
    eventually(|| scraped_hours(brokers.server(1)) == Some(4));

    // The first attempt to read the closed topic fails.
    wait(brokers.server(1).broker().unload_topic(&topic)).unwrap();
    brokers.link(1).set_etcd_reachable(false);
    scraped_hours(brokers.server(1));
    brokers.link(1).set_etcd_reachable(true);
    eventually(|| [0, 1].map(|index| scraped_hours(brokers.server(index))) == [None, Some(4)]);

    brokers.stop(1).unwrap();
    let server = brokers.server(0);
    eventually(|| scraped_hours(server) == Some(4));
    assert_eq!(server.broker().open_topics(), [""; 0]);

    assert_eq!(stats(server, &topic)["ownerBroker"], server.http_address().to_string());
    change(server, "DELETE", &format!("{TOPICS}/{topic}?force=true"), "");
    eventually(|| scraped_hours(server).is_none());
}

#[test]
fn each_time_is_set_only_by_its_own_event() {
    let server = server();
    let mut consumer = join(&server, subscription("t", "s", SubscriptionType::Shared, "worker"));
    let (_producer, ids) = publish_aged(&server, "t", &[3; 4]);

    let fields =
        ["Consumed", "Acked", "MarkDeleteAdvanced", "Expire"].map(|name| format!("last{name}Timestamp"));
    let mut previous = [0; 4];
    let mut changed_by = |event: &mut dyn FnMut()| {
        eventually(|| previous.iter().all(|time| *time < now_ms()));
        let started = now_ms();
        event();

        let own = stats(&server, "t")["subscriptions"]["s"].take();
        assert!(fields[..2].iter().all(|field| own["consumers"][0][field] == own[field]), "{own}");
        let times = fields.each_ref().map(|field| own[field].as_i64().unwrap());
        let changed = [0, 1, 2, 3].map(|index| times[index] != previous[index]);
        assert_eq!(times.map(|time| (started..=now_ms()).contains(&time)), changed);
        previous = times;
        changed
    };

    assert_eq!(changed_by(&mut || ()), [false; 4]);
    assert_eq!(changed_by(&mut || receive(&mut consumer, 3)), [true, false, false, false]);
    assert_eq!(changed_by(&mut || acknowledge(&mut consumer, &ids[2..3])), [false, true, false, false]);
    assert_eq!(changed_by(&mut || acknowledge(&mut consumer, &ids[..1])), [false, true, true, false]);
    let mut expire = || change(&server, "POST", &format!("{TOPICS}/t/subscription/s/expireMessages/60"), "");
    assert_eq!(changed_by(&mut expire), [false, false, true, true]);
    assert_eq!(changed_by(&mut expire), [false; 4]);
}

#[test]
fn a_cursor_has_its_read_position_and_ranges_also_after_an_unload() {
    let server = server();
    let mut consumer = Client::consumer(&server, "t", "s");
    let (_producer, ids) = publish_aged(&server, "t", &[1; 7]);
    receive(&mut consumer, 7);
    acknowledge(&mut consumer, &[0, 2, 3, 6].map(|index| ids[index].clone()));

    for next_entry in [7, 1] {
        let expected = json!({
            "readPosition": format!("{}:{next_entry}", ids[0].ledger),
            "state": "Open",
            "totalNonContiguousDeletedMessagesRange": 2,
        });
        assert_has(&get(&server, &format!("{TOPICS}/t/internalStats"))["cursors"]["s"], &expected);
        wait(server.broker().unload_topic("t")).unwrap();
    }
    assert_eq!(stats(&server, "t")["ownerBroker"], server.http_address().to_string());
}

#[test]
fn a_partitioned_topic_has_the_oldest_age_the_latest_times_and_all_ranges() {
    let server = server();
    change(&server, "PUT", &format!("{TOPICS}/p/partitions"), "5");
    change(&server, "PUT", &format!("{TOPICS}/p/subscription/a"), "");
    change(&server, "PUT", &format!("{TOPICS}/p-partition-2/subscription/b"), "");
    for (index, hours) in [(1, [8, 3, 1]), (2, [9, 5, 1]), (3, [8, 4, 1])] {
        let partition = format!("p-partition-{index}");
        let (_producer, ids) = publish_aged(&server, &partition, &hours);
        let mut consumer = Client::consumer(&server, &partition, "a");
        acknowledge(&mut consumer, &[ids[0].clone(), ids[2].clone()]);
        leave(consumer);
    }

    let sum = get(&server, &format!("{TOPICS}/p/partitioned-stats?getEarliestTimeInBacklog=true"));
    let of_sum = &sum["subscriptions"]["a"];
    let of_partition = |index: u32| {
        &sum["partitions"][format!("persistent://public/default/p-partition-{index}")]["subscriptions"]["a"]
    };
    for (owner, earliest, hours) in
        [(&sum, "earliestMsgPublishTimeInBacklogs", 9), (of_sum, "earliestMsgPublishTimeInBacklog", 5)]
    {
        assert_eq!(hours_since(&owner[earliest]), hours);
        assert_eq!(owner["oldestBacklogMessageAgeSeconds"].as_i64().unwrap() / HOUR, hours);
        assert_eq!(owner["nonContiguousDeletedMessagesRanges"], 3);
    }
    assert_has(&sum, &json!({ "oldestBacklogMessageSubscriptionName": "b", "ownerBroker": null }));
    assert_eq!(of_partition(0)["earliestMsgPublishTimeInBacklog"], -1);
    for field in ["lastAckedTimestamp", "lastMarkDeleteAdvancedTimestamp"] {
        assert_eq!(hours_since(&of_sum[field]), 0);
        assert_eq!(of_sum[field], of_partition(3)[field]);
    }
}
