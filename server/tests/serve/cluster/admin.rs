//! The admin API on the brokers of a cluster.

mod bundles;
mod comparison;
mod locking;
mod monitoring;
mod placement;
mod properties;
mod security;
mod spanning;
mod tools;

use std::net::SocketAddr;

use folio::Server;
use folio_test_support::wait_until;
use serde_json::Value;

use super::Brokers;
use crate::http::{Request, Response};

const TOPICS: &str = "persistent/public/default";
/// Enough for each of three brokers to own one, except with a negligible probability.
const PARTITIONS: usize = 48;

/// Sends one request. Each of `headers` must end with CRLF.
fn send(address: SocketAddr, method: &str, path: &str, headers: &str, body: &str) -> Response {
    Request::new(method, path).header("Host", &address.to_string()).headers(headers).body(body).send(address)
}

/// Sends a request to `/admin/v2/{path}`, and follows one redirect.
fn request_with(server: &Server, method: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
    let mut response = send(server.http_address(), method, &format!("/admin/v2/{path}"), headers, body);
    if let Some(location) = response.header("Location").map(str::to_owned) {
        let target = location.strip_prefix("http://").unwrap();
        let (address, path) = target.split_at(target.find('/').unwrap());
        response = send(address.parse().unwrap(), method, path, headers, body);
    }
    (response.status, response.body)
}

fn request(server: &Server, method: &str, path: &str, body: &str) -> (u16, String) {
    request_with(server, method, path, "", body)
}

#[track_caller]
fn change(server: &Server, method: &str, path: &str, body: &str) {
    assert_eq!(request(server, method, path, body), (204, String::new()), "{method} {path}");
}

#[track_caller]
fn get(server: &Server, path: &str) -> Value {
    let (status, body) = request(server, "GET", path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// Returns the value of the first sample that starts with `start`.
pub(super) fn metric(server: &Server, start: &str) -> Option<String> {
    let metrics = send(server.http_address(), "GET", "/metrics", "", "");
    assert_eq!(metrics.status, 200);
    Some(metrics.body.lines().find(|line| line.starts_with(start))?.rsplit_once(' ')?.1.to_owned())
}

/// Waits until all brokers know each other, so that no topic moves after it has been assigned.
pub(super) fn settled(brokers: Brokers) -> Brokers {
    let count = brokers.running().count().to_string();
    for (_, server) in brokers.running() {
        wait_until("the broker knows the others", || {
            metric(server, "folio_cluster_brokers") == Some(count.clone())
        });
    }
    brokers
}

/// Returns a partition of `topic` that the broker `index` owns.
fn partition_on(brokers: &Brokers, index: usize, topic: &str) -> String {
    let mut partitions = (0..PARTITIONS).map(|number| format!("{topic}-partition-{number}"));
    partitions.find(|partition| brokers.owner(partition) == index).unwrap()
}
