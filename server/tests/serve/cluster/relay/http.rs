//! HTTP requests that a broker forwards instead of redirecting them.

use folio_admin::admin::test_util::{Example, examples};
use serde_json::json;

use super::{ENTRY, OWNER, pair};
use crate::client::{change, http};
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
