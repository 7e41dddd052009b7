//! HTTP requests that a broker forwards instead of redirecting them.

use std::net::TcpListener;

use folio_admin::admin::test_util::{Example, examples};
use folio_test_support::wait_until;
use serde_json::json;

use super::{ENTRY, OWNER, pair, relaying, settled};
use crate::client::{Client, change, http};
use crate::cluster::{Brokers, lookup};
use crate::http::Request;
use crate::websocket::{Session, post};

#[test]
fn every_route_of_an_owner_is_forwarded() {
    let (brokers, _) = pair();
    let routes: Vec<_> = examples().into_iter().filter(|example| example.needs_owner).collect();
    assert!(routes.len() >= 40);

    for Example { method, path, .. } in routes {
        let local = if path.ends_with("/eu/partitioned") { "partitioned" } else { "1" };
        let domain = if path.contains("/non-persistent/") { "non-persistent" } else { "persistent" };
        let other = brokers.server(1 - brokers.owner(&format!("{domain}://shop/eu/{local}")));
        // An earlier request may have deleted the topic.
        assert!(matches!(http(other, "PUT", &format!("{domain}/shop/eu/{local}"), "").0, 204 | 409));

        let response = Request::new(&method, &format!("{path}?force=true")).send(other.http_address());
        assert!(![307, 421, 500, 503].contains(&response.status), "{method} {path}: {response:?}");
        let is_open = other.broker().open_topics().contains(&format!("shop/eu/{local}"));
        assert!(!is_open || domain == "non-persistent", "{method} {path}");
    }
}

#[test]
fn bodies_headers_and_pages_arrive_unchanged() {
    let (brokers, topic) = pair();
    let entry = brokers.server(ENTRY);
    let path = format!("persistent/public/default/{topic}");
    change(entry, "PUT", &path, "");

    let payload = "x".repeat(1 << 20);
    let mut session = Session::open(entry.http_address(), &format!("v2/consumer/{path}/live"));
    let body = json!({ "messages": [{ "payload": payload, "properties": { "a": "b" } }] });
    assert_eq!(post(entry.http_address(), &path, "", &body).0, 200);
    // Only the body makes the subscription start before the message.
    change(entry, "PUT", &format!("{path}/subscription/a+b"), r#"{"ledgerId": -1, "entryId": -1}"#);
    assert!(session.take() == payload);

    let peek = format!("/admin/v2/{path}/subscription/a%20b/position/1");
    let [forwarded, direct] =
        [ENTRY, OWNER].map(|index| Request::get(&peek).send(brokers.server(index).http_address()));
    assert!(forwarded.bytes.len() >= payload.len() && forwarded.bytes == direct.bytes, "{}", forwarded.head);
    assert!(forwarded.head.contains(r#"X-Pulsar-PROPERTY: {"a":"b"}"#), "{}", forwarded.head);

    let page = Request::get(&format!("/console/{path}")).send(entry.http_address());
    assert!(page.status == 200 && page.body.contains("a b"), "{page:?}");

    // The owner compares the page's origin with the host that the browser has named.
    let action = format!("/admin/v2/{path}/subscription/a%20b");
    let browser = "Host: localhost:1\r\nOrigin: http://localhost:1\r\nX-Folio-Console: 1\r\n";
    assert_eq!(Request::new("DELETE", &action).headers(browser).send(entry.http_address()).status, 204);
}

#[test]
fn requests_for_a_silent_owner_have_their_own_limit() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = format!("internal:http://{}", silent.local_addr().unwrap());
    let mut brokers = Brokers::start_with(1, relaying);
    brokers.add_with(|builder| builder.set("advertisedListeners", &listener).unwrap());
    let brokers = settled(brokers);
    let entry = brokers.server(ENTRY);
    let path = format!("/admin/v2/persistent/public/default/{}", brokers.topic_on(OWNER, "topic"));

    let mut waiting = Vec::new();
    for _ in 0..64 {
        let mut client = Client::open(entry.http_address());
        client.write(&Request::new("PUT", &path).encode());
        waiting.push((client, silent.accept().unwrap()));
    }

    assert_eq!(http(entry, "GET", "clusters", "").0, 200);
    let refused = Request::new("PUT", &path).send(entry.http_address());
    assert!(refused.status == 503 && refused.body.contains("already forwarding 64"), "{refused:?}");
}

#[test]
fn reads_that_wait_for_a_silent_broker_leave_permits_for_other_requests() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = format!("internal:http://{}", silent.local_addr().unwrap());
    let mut brokers = Brokers::start_with(1, relaying);
    change(brokers.server(ENTRY), "PUT", "persistent/public/default/wide/partitions", "16");
    brokers.add_with(|builder| builder.set("advertisedListeners", &listener).unwrap());
    let brokers = settled(brokers);
    let entry = brokers.server(ENTRY);

    let mut waiting = Vec::new();
    for path in
        ["non-persistent/public/default", "persistent/public/default/wide/partitioned-stats"].repeat(32)
    {
        let mut client = Client::open(entry.http_address());
        client.write(&Request::new("GET", &format!("/admin/v2/{path}")).encode());
        client.0.set_nonblocking(true).unwrap();
        waiting.push(client);
    }
    wait_until("half of the requests are answered", || {
        waiting.iter().filter(|client| client.0.peek(&mut [0]).is_ok()).count() == 32
    });

    assert_eq!(http(entry, "GET", "clusters", "").0, 200);
    let (status, body) = http(entry, "GET", "non-persistent/public/default", "");
    assert!(status == 503 && body.contains("waiting for a broker"), "{status} {body}");
}

#[test]
fn only_the_entry_checks_the_host_that_a_browser_has_named() {
    let mut brokers = Brokers::start_with(0, relaying);
    brokers.add_with(|builder| builder.set("advertisedAddress", "entry.localhost").unwrap());
    brokers.add();
    let brokers = settled(brokers);
    let owner = brokers.server(OWNER);
    let mut topics = (0..1_000).map(|number| format!("topic-{number}"));
    let topic = topics.find(|topic| lookup(owner, topic).broker_url() == owner.url()).unwrap();
    let _producer = Client::producer(owner, &topic);

    let page = format!("/console/persistent/public/default/{topic}");
    for (index, host, status) in
        [(ENTRY, "entry.localhost", 200), (ENTRY, "other.localhost", 403), (OWNER, "entry.localhost", 403)]
    {
        let request = Request::get(&page).header("Host", host).header("User-Agent", "Mozilla/5.0");
        assert_eq!(request.send(brokers.server(index).http_address()).status, status, "{host} at {index}");
    }
}
