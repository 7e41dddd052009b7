//! Tests `advertisedListeners`.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::Value;

use crate::client::{Client, server};
use crate::cluster::Brokers;
use crate::http::Request;

fn lookup(server: &Server, topic: &str, listener: &str) -> command::LookupResponse {
    let request =
        message!(command::Lookup { topic: topic.to_owned(), listener_name: Some(listener.to_owned()) });
    match Client::connect(server.address()).request(&Command::Lookup(request)) {
        Command::LookupResponse(response) => response,
        other => panic!("{other:?}"),
    }
}

/// Returns the body of an HTTP lookup. `target` is the topic's last part and the query.
fn http_lookup(server: &Server, target: &str, headers: &str) -> Value {
    let path = format!("/lookup/v2/topic/persistent/public/default/{target}");
    Request::get(&path).headers(headers).send(server.http_address()).json()
}

#[test]
fn lookups_return_the_named_listener_or_the_internal_one() {
    let listeners =
        "a:pulsar://in.test:1, b:pulsar://[::2]:2,b:pulsar+ssl://out.test:3,c:pulsar+ssl://out.test:4";
    let builder = Server::builder().set("advertisedListeners", listeners).unwrap();
    let server = builder.set("internalListenerName", "a").unwrap().in_memory().unwrap();
    let found = lookup(&server, "t", "b");
    assert_eq!((found.broker_url(), found.broker_url_tls()), ("pulsar://[::2]:2", "pulsar+ssl://out.test:3"));
    assert!(!found.proxy_through_service_url() && lookup(&server, "t", "").proxy_through_service_url());
    assert!(lookup(&server, "t", "c").message().contains("has no pulsar:// URL"));
    assert!(lookup(&server, "t", "d").message().contains(r#"no listener named "d""#));
    for (target, headers, url) in [
        ("t", "", "pulsar://in.test:1"),
        ("t?listenerName=b", "", "pulsar://[::2]:2"),
        ("t", "X-Pulsar-ListenerName: b\r\n", "pulsar://[::2]:2"),
        ("t?listenerName=a", "X-Pulsar-ListenerName: b\r\n", "pulsar://in.test:1"),
    ] {
        assert_eq!(http_lookup(&server, target, headers)["brokerUrl"], url, "{target} {headers}");
    }
    assert!(http_lookup(&server, "t?listenerName=d", "")["reason"].to_string().contains("no listener named"));
}

#[test]
fn server_without_listeners_ignores_the_name() {
    assert!(lookup(&server(), "t", "external").proxy_through_service_url());
}

#[test]
fn any_broker_returns_the_listener_of_the_owner() {
    let mut brokers = Brokers::start(0);
    for index in 0..2 {
        let listeners = format!("external:pulsar://broker-{index}.test:1");
        brokers.add_with(|builder| builder.set("advertisedListeners", &listeners).unwrap());
    }
    for owner in 0..2 {
        let (topic, url) = (brokers.topic_on(owner, "t"), format!("pulsar://broker-{owner}.test:1"));
        for (_, server) in brokers.running() {
            assert_eq!(lookup(server, &topic, "external").broker_url(), url);
            assert_eq!(lookup(server, &topic, "internal").broker_url(), brokers.server(owner).url());
            assert_eq!(http_lookup(server, &format!("{topic}?listenerName=external"), "")["brokerUrl"], url);
        }
    }
}

#[test]
fn malformed_listeners_are_rejected() {
    for text in ["pulsar://h:1", "a:pulsar://h", "a:ftp://h:1", "a:pulsar://h:0", "a:http://h:1,a:http://i:1"]
    {
        let error = Server::builder().set("advertisedListeners", text).unwrap_err().to_string();
        assert!(error.contains("`advertisedListeners` must be a list"), "{text}: {error}");
    }
}
