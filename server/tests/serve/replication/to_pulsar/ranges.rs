//! The [ranges](crate::ranges) of the settings of replicated subscriptions.

use std::time::Duration;

use folio::Server;
use folio_test_support::wait_until;

use super::mock::Pulsar;
use crate::client::change;
use crate::ranges::{Case, End, SECOND, assert_after, run};
use crate::replication::{builder, publish, replicate, wait_until_replicated};

const FREQUENCY: &str = "replicatedSubscriptionsSnapshotFrequencyMillis";
const TIMEOUT: &str = "replicatedSubscriptionsSnapshotTimeoutSeconds";

pub(crate) const CASES: &[Case] = &[
    (FREQUENCY, |end| requests_again_after(end, end.only_if_low())),
    (TIMEOUT, |end| requests_again_after(end, end.time(SECOND))),
    ("replicatedSubscriptionsSnapshotMaxCachedPerSubscription", |end| requests_again_after(end, SECOND)),
];

#[test]
fn both_ends_take_effect() {
    run(CASES);
}

/// Starts a server with a replicated subscription, and with short times except for `end`.
fn source_of(pulsar: &Pulsar, end: &End) -> Server {
    let builder = builder("new").set(FREQUENCY, "20").unwrap().set(TIMEOUT, "1").unwrap();
    let server = end.apply(builder).in_memory().unwrap();

    replicate(&server, "new", &[("old", pulsar.address)]);
    publish(&server, "orders", "a");
    wait_until_replicated(&server, "orders");

    change(&server, "PUT", "persistent/public/default/orders/subscription/s?replicated=true", "");
    server
}

/// The mock never responds, so the second request for a snapshot waits for both the timeout and the interval.
fn requests_again_after(end: &End, delay: Duration) {
    let pulsar = Pulsar::start();
    let server = source_of(&pulsar, end);
    let requests = || pulsar.state().stored.iter().filter(|(send, _)| send.marker()).count();
    wait_until("the first request has arrived", || requests() > 0);

    publish(&server, "orders", "b");
    assert_after(delay, || requests() > 1);
}
