//! Runs a server at both ends of each setting's range, and observes the effect.
//!
//! The ranges come from the server itself, which states them when it refuses a value. A new numeric setting
//! therefore fails here until it has a case. Where an end cannot be reached, such as a limit of 2^63 messages,
//! or only tunes performance, the case shows that the operation works.

mod admission;
mod cluster;
mod delivery;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use folio::{Server, ServerBuilder};
use folio_broker::{Topic, wait};
use folio_test_support::{HANG_TIMEOUT, quick_or_long};
use folio_wire::protocol::Command;
use folio_wire::{Entry, Metadata};

use crate::client::{Client, http, send_entry, server};
use crate::replication::to_pulsar;
use crate::security;

/// The topic of all cases, and its route.
const TOPIC: &str = "prices";
const ROUTE: &str = "persistent/public/default/prices";

const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// How long a case watches for what must not happen. The shortest timers fire within this time.
const QUIET_TIME: Duration = Duration::from_millis(1_200);

/// The name of a setting, and the check of its effect.
pub(crate) type Case = (&'static str, fn(&End));

/// The values that a setting accepts.
struct Range {
    lowest: i64,
    highest: i64,
    /// The value that lifts the limit or disables the feature.
    unlimited: Option<i64>,
    /// The closest value below the range that has no special meaning.
    too_low: i128,
}

impl Range {
    /// Returns `None` if the setting `name` is not an integer.
    fn of(name: &str) -> Option<Self> {
        let error = Server::builder().set(name, "x").err()?.to_string();
        let (_, stated) = error.split_once("must be an integer")?;
        let numbers: Vec<i64> = stated.split([' ', ',']).flat_map(str::parse).collect();

        Some(match numbers[..] {
            // Every negative number counts as 0.
            [0] => {
                Self { lowest: 1, highest: i64::MAX, unlimited: Some(0), too_low: i128::from(i64::MIN) - 1 }
            }
            [lowest, highest, unlimited] => Self { lowest, highest, unlimited: Some(unlimited), too_low: -2 },
            [lowest, highest] => {
                // Here 0 selects the default.
                let too_low = if name == "brokerMaxConnections" { -1 } else { i128::from(lowest) - 1 };
                Self { lowest, highest, unlimited: None, too_low }
            }
            _ => panic!("no range is stated: {error}"),
        })
    }

    fn ends(&self, name: &'static str) -> Vec<End> {
        let end = |value, amount| End { name, value, amount, is_low: value == self.lowest };
        let mut ends = vec![end(self.lowest, self.lowest), end(self.highest, self.highest)];
        ends.extend(self.unlimited.map(|value| end(value, i64::MAX)));
        ends
    }
}

/// A setting at its lowest value, its highest value, or the value that lifts it.
pub(crate) struct End {
    pub(crate) name: &'static str,
    pub(crate) value: i64,
    /// What `value` stands for.
    amount: i64,
    pub(crate) is_low: bool,
}

impl End {
    pub(crate) fn apply(&self, builder: ServerBuilder) -> ServerBuilder {
        builder.set(self.name, &self.value.to_string()).unwrap()
    }

    /// Starts an in-memory server that also has the settings `others`.
    fn server(&self, others: &[(&str, &str)]) -> Server {
        let builder =
            others.iter().fold(Server::builder(), |builder, (key, value)| builder.set(key, value).unwrap());
        self.apply(builder).in_memory().unwrap()
    }

    /// Returns the value as a time. A negative or enormous one never passes.
    pub(crate) fn time(&self, unit: Duration) -> Duration {
        u32::try_from(self.amount).map_or(Duration::MAX, |count| unit * count)
    }

    /// Returns no time at the low end, and one that never passes otherwise.
    pub(crate) fn only_if_low(&self) -> Duration {
        if self.is_low { Duration::ZERO } else { Duration::MAX }
    }
}

/// Asserts that `has_happened` becomes true if a test can wait for `delay`, and otherwise that it stays false.
///
/// Only the long tests wait for more than two seconds.
#[track_caller]
pub(crate) fn assert_after(delay: Duration, mut has_happened: impl FnMut() -> bool) {
    let is_expected = delay <= quick_or_long(2 * SECOND, 2 * MINUTE);
    // A periodic check can take a second period to notice.
    let deadline = Instant::now() + if is_expected { 2 * delay + HANG_TIMEOUT } else { QUIET_TIME };

    while Instant::now() < deadline {
        if has_happened() {
            return assert!(is_expected, "it happened long before {delay:?} had passed");
        }
        thread::sleep(50 * MILLISECOND);
    }
    assert!(!is_expected, "it did not happen after {delay:?}");
}

fn topic(server: &Server) -> Topic {
    wait(server.broker().existing_topic(TOPIC)).unwrap()
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Publishes `count` messages of `bytes` bytes, each in a write of its own.
fn publish(server: &Server, count: u64, bytes: usize) {
    let mut producer = Client::producer(server, TOPIC);
    for sequence_id in 0..count {
        producer.publish(sequence_id, &vec![7; bytes]);
    }
}

/// Publishes a message with `metadata`, and returns the response.
fn publish_with(server: &Server, metadata: &Metadata<'_>) -> Command {
    let mut producer = Client::producer(server, TOPIC);
    producer.write(&send_entry(metadata.sequence_id, &Entry::new(*metadata, b"message").encode().unwrap()));
    producer.response()
}

/// Returns `true` if the server has sent something that `client` has not read.
fn has_input(client: &Client) -> bool {
    client.0.set_nonblocking(true).unwrap();
    let is_ready = client.0.peek(&mut [0]).is_ok();
    client.0.set_nonblocking(false).unwrap();
    is_ready
}

/// Runs each end of each case on a thread that is named after it. Most of them only wait.
pub(crate) fn run(cases: &[Case]) {
    thread::scope(|scope| {
        for &(name, check) in cases {
            for end in Range::of(name).unwrap().ends(name) {
                let thread = thread::Builder::new().name(format!("{name}={}", end.value));
                thread.spawn_scoped(scope, move || check(&end)).unwrap();
            }
        }
    });
}

/// Returns the range of each setting that has one.
fn ranges() -> BTreeMap<String, Range> {
    let (_, body) = http(&server(), "GET", "brokers/configuration/runtime", "");
    let settings: BTreeMap<String, String> = serde_json::from_str(&body).unwrap();
    settings.into_keys().filter_map(|name| Range::of(&name).map(|range| (name, range))).collect()
}

#[test]
fn every_setting_with_a_range_has_a_case() {
    let cases = [
        admission::CASES,
        cluster::CASES,
        delivery::CASES,
        storage::CASES,
        security::ranges::CASES,
        to_pulsar::ranges::CASES,
    ];
    let covered: BTreeSet<_> = cases.concat().into_iter().map(|(name, _)| name.to_owned()).collect();
    let ranged: BTreeSet<_> = ranges().into_keys().collect();
    assert_eq!(ranged.symmetric_difference(&covered).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn values_just_outside_a_range_are_refused() {
    for (name, range) in ranges() {
        for value in [range.too_low, i128::from(range.highest) + 1] {
            let error = Server::builder().set(&name, &value.to_string()).err();
            assert!(error.is_some_and(|error| error.to_string().contains(&name)), "{name}={value}");
        }
    }
}
