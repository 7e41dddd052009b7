//! Requests that wait for the cluster's lock, or that could hold it during an outage.

use std::thread;

use folio_broker::{CloseReason, Topic, wait};
use folio_test_support::{HANG_TIMEOUT, wait_until};

use super::{Brokers, TOPICS, change, request, send};
use crate::client;

const TTL: &str = "namespaces/public/default/messageTTL";

/// Runs `action` while another process holds the lock on administrative changes.
fn while_locked<T>(brokers: &mut Brokers, action: impl FnOnce(&mut Brokers) -> T) -> T {
    let cluster = brokers.engines.link().connect().unwrap();
    let lock = cluster.lock("admin");
    let _guard = wait(lock.acquire(HANG_TIMEOUT)).unwrap().unwrap();
    action(brokers)
}

/// Sends a message, and waits until the topic's ledger has accepted it.
fn start_publish(producer: &mut client::Client, topic: &Topic) {
    producer.write(&client::send(0, b"message"));
    wait_until("the message is in flight", || topic.statistics().producers[0].1 == 1);

    // The connection counts the message before it appends it, and reads the next command only after both.
    producer.assert_open();
}

#[test]
fn terminate_does_not_hold_the_lock_while_the_bucket_is_down() {
    let brokers = Brokers::start(1);
    let (server, mut producer) = (brokers.server(0), brokers.producer("t"));
    let topic = wait(server.broker().existing_topic("t")).unwrap();
    brokers.link(0).set_bucket_reachable(false);
    start_publish(&mut producer, &topic);
    let address = server.http_address();
    let terminating =
        thread::spawn(move || send(address, "POST", &format!("/admin/v2/{TOPICS}/t/terminate"), "", ""));
    wait_until("the termination starts", || topic.closed() == Some(CloseReason::Terminated));
    change(server, "POST", TTL, "60");
    brokers.link(0).set_bucket_reachable(true);
    assert_eq!(terminating.join().unwrap().status, 200);
}

#[test]
#[ignore = "slow"]
fn a_deletion_that_waits_for_the_bucket_fails_and_releases_the_lock() {
    let brokers = Brokers::start(1);
    let (server, mut producer) = (brokers.server(0), brokers.producer("t"));
    let topic = wait(server.broker().existing_topic("t")).unwrap();
    brokers.link(0).set_bucket_reachable(false);
    start_publish(&mut producer, &topic);
    // The topic cannot be reopened until its message is stored.
    server.broker().unload_topic("t").on_complete(drop);
    let path = format!("{TOPICS}/t?force=true");
    let (status, body) = request(server, "DELETE", &path, "");
    assert!(status == 503 && body.contains("the storage did not respond"), "{status} {body}");
    change(server, "POST", TTL, "60");
    brokers.link(0).set_bucket_reachable(true);
    wait_until("the deletion succeeds", || request(server, "DELETE", &path, "").0 == 204);
}

#[test]
fn requests_that_wait_for_the_lock_leave_connections_for_other_brokers() {
    let mut brokers = Brokers::start(1);
    let address = brokers.server(0).http_address();
    let requests = while_locked(&mut brokers, |_| {
        let post = move || send(address, "POST", &format!("/admin/v2/{TTL}"), "", "60");
        let requests: Vec<_> = (0..128).map(|_| thread::spawn(post)).collect();
        wait_until("half are refused", || {
            requests.iter().filter(|thread| thread.is_finished()).count() >= 64
        });
        assert_eq!(send(address, "GET", "/folio/v1/peer", "", "").status, 200);
        requests
    });
    let responses: Vec<_> = requests.into_iter().map(|thread| thread.join().unwrap()).collect();
    assert!(
        responses
            .iter()
            .any(|response| response.status == 503 && response.body.contains("64 admin requests"))
    );
    change(brokers.server(0), "POST", TTL, "60");
}

#[test]
#[ignore = "slow"]
fn topics_that_move_while_their_requests_wait_for_the_lock_are_created_and_deleted() {
    for (method, status_afterwards) in [("PUT", 200), ("DELETE", 404)] {
        let mut brokers = Brokers::start(1);
        let topics: Vec<_> = (0..24).map(|number| format!("t-{number}")).collect();
        let address = brokers.server(0).http_address();
        for topic in topics.iter().filter(|_| method == "DELETE") {
            change(brokers.server(0), "PUT", &format!("{TOPICS}/{topic}"), "");
        }
        let requests = while_locked(&mut brokers, |brokers| {
            let paths = topics.iter().map(|topic| format!("/admin/v2/{TOPICS}/{topic}"));
            let requests: Vec<_> =
                paths.map(|path| thread::spawn(move || send(address, method, &path, "", ""))).collect();
            brokers.add();
            wait_until("a topic moves", || topics.iter().any(|topic| brokers.owner(topic) == 1));
            requests
        });
        for (topic, thread) in topics.iter().zip(requests) {
            let (path, response) = (format!("{TOPICS}/{topic}"), thread.join().unwrap());
            // On a slow machine, a request can arrive after the move, or give up waiting for the lock.
            if response.status == 307 || response.body.contains("other administrative changes") {
                change(brokers.server(0), method, &path, "");
            } else {
                assert_eq!(response.status, 204, "{method} {path}: {}", response.body);
            }
            wait_until("the change is visible", || {
                request(brokers.server(0), "GET", &format!("{path}/stats"), "").0 == status_afterwards
            });
        }
    }
}

#[test]
fn plain_topics_and_their_subscriptions_are_created_without_the_lock() {
    let mut brokers = Brokers::start(1);
    while_locked(&mut brokers, |brokers| {
        for path in ["t", "t/subscription/first", "new/subscription/first"] {
            change(brokers.server(0), "PUT", &format!("{TOPICS}/{path}"), "");
        }
    });
}

#[test]
fn only_one_of_several_concurrent_requests_creates_a_topic() {
    let brokers = Brokers::start(1);
    let address = brokers.server(0).http_address();

    let create = move || send(address, "PUT", &format!("/admin/v2/{TOPICS}/t"), "", "").status;
    let requests: Vec<_> = (0..8).map(|_| thread::spawn(create)).collect();
    let mut statuses: Vec<_> = requests.into_iter().map(|thread| thread.join().unwrap()).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [204, 409, 409, 409, 409, 409, 409, 409]);
}
