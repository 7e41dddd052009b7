//! Searches by publish time, when the clocks of the producers differ.

use std::time::UNIX_EPOCH;

use folio::Server;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};
use serde_json::Value;

use super::{TOPIC_PATH, subscribe_with};
use crate::client::{Client, ID, change, http, send_entry, server};
use crate::compaction::await_run;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Publishes a message with its own key for each time, numbered from `first`, and returns their IDs.
fn publish(server: &Server, first: u64, times: &[u64]) -> Vec<(i64, i64)> {
    let mut producer = Client::producer(server, "topic");
    let mut ids = Vec::new();
    for (number, time_ms) in (first..).zip(times) {
        let key = number.to_string();
        let mut metadata = Metadata::new("producer", number, *time_ms);
        metadata.partition_key = Some(key.as_bytes());
        producer.write(&send_entry(number, &Entry::new(metadata, &[0; 500]).encode().unwrap()));

        let id = producer.receipt(number);
        ids.push((id.ledger, id.entry));
    }
    ids
}

/// Returns 100 times from `start_ms` on, a minute apart, of which every tenth is a day behind.
fn times_with_a_slow_clock(start_ms: u64) -> Vec<u64> {
    (0..100).map(|number| start_ms + number * MINUTE_MS - if number % 10 == 5 { DAY_MS } else { 0 }).collect()
}

fn id_at(server: &Server, time_ms: u64) -> (i64, i64) {
    let body = http(server, "GET", &format!("{TOPIC_PATH}/messageid/{time_ms}"), "").1;
    let id: Value = serde_json::from_str(&body).unwrap();
    (id["ledgerId"].as_i64().unwrap(), id["entryId"].as_i64().unwrap())
}

/// Subscribes, and returns the number of the first message.
fn first_message(server: &Server, configure: impl FnOnce(&mut command::Subscribe)) -> u64 {
    let mut client = Client::connect(server.address());
    client.succeed(&subscribe_with(configure));
    client.flow(1);
    let number = client.message().1;
    client.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
    number
}

/// Asserts that a search for the true time of each message finds it, or the misdated message before it.
#[track_caller]
fn assert_all_are_found(server: &Server, start_ms: u64, ids: &[(i64, i64)]) {
    for number in 0..100 {
        let expected = ids[number - usize::from(number % 10 == 6)];
        assert_eq!(id_at(server, start_ms + number as u64 * MINUTE_MS), expected, "{number}");
    }
}

#[test]
fn a_slow_clock_makes_no_search_skip_a_later_message() {
    // In the second case, the other clocks are ahead of the server's.
    for start_ms in [now_ms() - 200 * MINUTE_MS, now_ms() + 200 * MINUTE_MS] {
        let server = server();
        Client::consumer(&server, "topic", "retains");

        let mut ids = Vec::new();
        for times in times_with_a_slow_clock(start_ms).chunks(35) {
            change(&server, "PUT", &format!("{TOPIC_PATH}/unload"), "");
            ids.extend(publish(&server, ids.len() as u64, times));
        }
        assert_all_are_found(&server, start_ms, &ids);
    }
}

#[test]
fn a_slow_clock_makes_no_search_skip_a_compacted_value() {
    let server = server();
    let start_ms = now_ms() - 200 * MINUTE_MS;
    let ids = publish(&server, 0, &times_with_a_slow_clock(start_ms));

    change(&server, "PUT", &format!("{TOPIC_PATH}/compaction"), "");
    await_run(&server, TOPIC_PATH);
    change(&server, "PUT", &format!("{TOPIC_PATH}/unload"), "");
    change(&server, "DELETE", &format!("{TOPIC_PATH}/truncate"), "");
    assert_all_are_found(&server, start_ms, &ids);
}

#[test]
fn a_seek_a_reset_and_a_rollback_start_before_a_run_of_misdated_messages() {
    let server = server();
    let mut client = Client::consumer(&server, "topic", "s");
    let time_ms = now_ms() - 60 * MINUTE_MS;
    let mut times = vec![time_ms - 30 * MINUTE_MS, time_ms + 30 * MINUTE_MS];
    times.extend([time_ms - DAY_MS; 200]);
    times.push(time_ms + 31 * MINUTE_MS);
    publish(&server, 0, &times);

    let seek = Command::Seek(message!(command::Seek { consumer_id: ID, publish_time_ms: Some(time_ms) }));
    let mut response = client.request(&seek);
    while !matches!(response, Command::Success(_)) {
        assert!(matches!(response, Command::Message(_) | Command::CloseConsumer(_)), "{response:?}");
        response = client.response();
    }
    assert_eq!(first_message(&server, |_| ()), 1);

    change(&server, "POST", &format!("{TOPIC_PATH}/subscription/s/skip_all"), "");
    change(&server, "POST", &format!("{TOPIC_PATH}/subscription/s/resetcursor/{time_ms}"), "");
    assert_eq!(first_message(&server, |_| ()), 1);

    let roll_back = |request: &mut command::Subscribe| {
        request.subscription = "reader".to_owned();
        (request.durable, request.rollback_seconds) = (Some(false), Some(3_600));
    };
    assert_eq!(first_message(&server, roll_back), 1);
}

#[test]
fn a_search_skips_no_message_of_a_slow_clock_that_is_alone_or_slightly_behind() {
    let server = server();
    let time_ms = now_ms() + MINUTE_MS;

    let alone = publish(&server, 0, &[time_ms - DAY_MS, time_ms - DAY_MS + 1, time_ms]);
    assert_eq!(id_at(&server, time_ms), alone[0]);

    let time_ms = time_ms + MINUTE_MS;
    let behind = publish(&server, 3, &[time_ms - 1, time_ms - 30_000, time_ms]);
    assert_eq!(id_at(&server, time_ms), behind[1]);
}
