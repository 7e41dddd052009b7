//! Searches by publish time, when the clocks of the producers differ.

use std::time::UNIX_EPOCH;

use folio::Server;
use folio_test_support::wait_until;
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

/// Returns a time after the storing of all earlier messages, and not after that of any later one.
fn pause() -> u64 {
    let time_ms = now_ms() + 1;
    wait_until("the clock has advanced", || now_ms() >= time_ms);
    time_ms
}

#[test]
fn publish_times_that_do_not_ascend_make_no_search_skip_a_later_message() {
    let server = server();
    Client::consumer(&server, "topic", "retains");
    let start_ms = now_ms() + 2 * DAY_MS;

    let mut ids = Vec::new();
    for times in times_with_a_slow_clock(start_ms).chunks(35) {
        change(&server, "PUT", &format!("{TOPIC_PATH}/unload"), "");
        ids.extend(publish(&server, ids.len() as u64, times));
    }
    for number in 0..100 {
        let expected = ids[number + usize::from(number % 10 == 5)];
        assert_eq!(id_at(&server, start_ms + number as u64 * MINUTE_MS), expected, "{number}");
    }
}

#[test]
fn a_search_starts_at_the_first_message_that_a_slow_clock_has_published_since() {
    for lag_ms in [2_000, 30_000, DAY_MS] {
        let server = server();
        Client::consumer(&server, "topic", "retains");

        let mut expected = Vec::new();
        for number in 0..4 {
            let time_ms = pause();
            expected.push((time_ms, publish(&server, 2 * number, &[time_ms - lag_ms; 2])[0]));
        }
        for (time_ms, id) in expected {
            assert_eq!(id_at(&server, time_ms), id, "{lag_ms}");
        }
    }
}

#[test]
fn a_slow_clock_is_not_skipped_after_a_reload_or_a_compaction() {
    let server = server();
    Client::producer(&server, "topic");
    publish(&server, 0, &[now_ms()]);
    let time_ms = pause();
    let slow = publish(&server, 1, &[time_ms - MINUTE_MS; 3]);
    publish(&server, 4, &[now_ms()]);

    change(&server, "PUT", &format!("{TOPIC_PATH}/compaction"), "");
    await_run(&server, TOPIC_PATH);
    change(&server, "PUT", &format!("{TOPIC_PATH}/unload"), "");
    assert_eq!(id_at(&server, time_ms), slow[0]);

    change(&server, "DELETE", &format!("{TOPIC_PATH}/truncate"), "");
    assert_eq!(id_at(&server, time_ms), slow[0]);
}

#[test]
fn a_batch_that_was_filled_slowly_is_older_than_a_time_after_its_storing() {
    let server = server();
    Client::consumer(&server, "topic", "retains");
    let ids = publish(&server, 0, &[now_ms(), now_ms() - 3_000]);

    let time_ms = pause();
    let (ledger, last) = ids[1];
    assert_eq!(id_at(&server, time_ms), (ledger, last + 1));

    let later = publish(&server, 2, &[now_ms()]);
    assert_eq!(id_at(&server, time_ms), later[0]);
}

#[test]
fn a_search_for_a_publish_time_omits_the_earlier_messages_that_were_in_flight() {
    let server = server();
    Client::consumer(&server, "topic", "retains");
    let time_ms = now_ms();
    let ids = publish(&server, 0, &[time_ms - 2, time_ms - 1, time_ms]);
    assert_eq!(id_at(&server, time_ms), ids[2]);
}

#[test]
fn a_seek_a_reset_and_a_rollback_start_before_a_run_of_misdated_messages() {
    let server = server();
    let mut client = Client::consumer(&server, "topic", "s");
    publish(&server, 0, &[now_ms()]);
    let time_ms = pause();
    let mut times = vec![time_ms - DAY_MS; 200];
    times.push(time_ms);
    publish(&server, 1, &times);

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
    assert_eq!(first_message(&server, roll_back), 0);
}

#[test]
fn a_rollback_starts_that_long_ago_unless_it_is_negative() {
    let server = server();
    let time_ms = now_ms();
    publish(&server, 0, &[time_ms]);
    let stored_ms = pause();
    wait_until("the first message is a second old", || now_ms() >= stored_ms + 1_000);
    publish(&server, 1, &[time_ms + DAY_MS]);

    for (number, (seconds, expected)) in (2..).zip([(i64::MAX, 0), (1, 1), (-3_600, 4)]) {
        let mut client = Client::connect(server.address());
        client.succeed(&subscribe_with(|request| {
            request.subscription = seconds.to_string();
            request.durable = Some(false);
            request.initial_position = None;
            request.rollback_seconds = Some(seconds.cast_unsigned());
        }));
        publish(&server, number, &[time_ms + DAY_MS]);
        client.flow(1);
        assert_eq!(client.message().1, expected, "{seconds}");
    }
}
