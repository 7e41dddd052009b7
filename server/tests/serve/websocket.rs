//! Tests the WebSocket endpoints and the REST producer. `tests/interop/python` compares their messages with Pulsar's.

mod chunks;
mod cluster;
mod dead_letters;
mod lifecycle;
mod limits;
mod redelivery;
mod rest;
mod security;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::Server;
use folio_test_support::wait_until;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Error, HandshakeError, Message, WebSocket};

use crate::client::{Client, http};
use crate::http::Request;

const PRODUCER: &str = "v2/producer/persistent/public/default/orders";
const CONSUMER: &str = "v2/consumer/persistent/public/default/orders/sub";
const READER: &str = "v2/reader/persistent/public/default/orders";
const TOPIC: &str = "persistent/public/default/orders";

type Headers<'a> = &'a [(&'static str, &'a str)];

pub(crate) struct Session<S = TcpStream>(WebSocket<S>);

impl Session {
    /// Opens `/ws/{path}`.
    #[track_caller]
    pub(crate) fn open(address: SocketAddr, path: &str) -> Self {
        Self::try_open(address, path, &[]).unwrap()
    }

    /// Returns the session, or the status that has refused it.
    fn try_open(address: SocketAddr, path: &str, headers: Headers<'_>) -> Result<Self, u16> {
        Self::handshake(Client::open(address).0, address, path, headers)
    }
}

impl<S: Read + Write> Session<S> {
    fn handshake(stream: S, address: SocketAddr, path: &str, headers: Headers<'_>) -> Result<Self, u16> {
        let mut request = format!("ws://{address}/ws/{path}").into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        match tungstenite::client(request, stream) {
            Ok((socket, _)) => Ok(Self(socket)),
            Err(HandshakeError::Failure(Error::Http(response))) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    pub(crate) fn send(&mut self, message: &Value) {
        self.0.send(Message::text(message.to_string())).unwrap();
    }

    /// Returns the next message, or the code and the reason of the close frame.
    #[track_caller]
    fn next(&mut self) -> Result<Value, (u16, String)> {
        loop {
            match self.0.read().unwrap() {
                Message::Text(text) => return Ok(serde_json::from_str(&text).unwrap()),
                Message::Close(Some(frame)) => return Err((frame.code.into(), frame.reason.to_string())),
                _ => {}
            }
        }
    }

    #[track_caller]
    pub(crate) fn receive(&mut self) -> Value {
        self.next().unwrap()
    }

    pub(crate) fn acknowledge(&mut self, message: &Value) {
        self.send(&json!({ "messageId": message["messageId"] }));
    }

    /// Receives and acknowledges a message, and returns its payload.
    #[track_caller]
    pub(crate) fn take(&mut self) -> String {
        let message = self.receive();
        self.acknowledge(&message);
        payload(&message)
    }

    pub(crate) fn send_payload(&mut self, payload: &str) {
        self.send(&json!({ "payload": STANDARD.encode(payload) }));
    }

    #[track_caller]
    pub(crate) fn publish(&mut self, payload: &str) {
        self.send_payload(payload);
        let result = self.receive();
        assert_eq!(result["result"], "ok", "{result}");
    }

    /// Asserts that the server closes the session with `code`, and a reason that contains `text`.
    #[track_caller]
    fn assert_closed(&mut self, code: u16, text: &str) {
        let closed = self.next().unwrap_err();
        assert!(closed.0 == code && closed.1.contains(text), "{closed:?}");
    }

    /// Closes the session, and waits until the server has handled its earlier messages.
    pub(crate) fn close(mut self) {
        self.0.close(None).unwrap();
        while self.0.read().is_ok() {}
    }
}

pub(crate) fn payload(message: &Value) -> String {
    String::from_utf8(STANDARD.decode(message["payload"].as_str().unwrap()).unwrap()).unwrap()
}

/// Sends a request to `/topics/{path}`, and returns the status and the body. Each header must end with CRLF.
pub(crate) fn post(address: SocketAddr, path: &str, headers: &str, body: &Value) -> (u16, Value) {
    let path = format!("/topics/{path}");
    let response = Request::new("POST", &path).headers(headers).body(&body.to_string()).send(address);
    (response.status, response.json())
}

fn open(server: &Server, path: &str) -> Session {
    Session::open(server.http_address(), path)
}

fn stats(server: &Server) -> Value {
    serde_json::from_str(&http(server, "GET", &format!("{TOPIC}/stats"), "").1).unwrap()
}

fn await_backlog(server: &Server, count: u64) {
    wait_until("the backlog has the size", || stats(server)["subscriptions"]["sub"]["msgBacklog"] == count);
}

#[test]
fn the_statistics_show_the_client_of_a_session() {
    let server = crate::client::server();
    let mut consumer = open(&server, &format!("{CONSUMER}?consumerName=web+1"));
    let mut producer = open(&server, &format!("{PRODUCER}?producerName=shop"));
    producer.publish("a");
    assert_eq!(consumer.take(), "a");
    await_backlog(&server, 0);
    let stats = stats(&server);
    for (found, session) in
        [(&stats["publishers"][0], &producer), (&stats["subscriptions"]["sub"]["consumers"][0], &consumer)]
    {
        assert_eq!(found["address"], format!("/{}", session.0.get_ref().local_addr().unwrap()));
        assert_eq!(found["clientVersion"], "Folio-WebSocket");
    }
    assert_eq!(stats["subscriptions"]["sub"]["consumers"][0]["consumerName"], "web 1");
    assert_eq!((&stats["msgInCounter"], &stats["msgOutCounter"]), (&json!(1), &json!(1)));
}

#[test]
fn an_invalid_message_closes_a_consumer_with_its_cause() {
    let server = crate::client::server();
    for (message, code, text) in [
        (Message::text("{"), 1007, "JSON"),
        (Message::text("{}"), 1007, "messageId"),
        (Message::text(r#"{"type": "nack", "messageId": "CAUQADAA"}"#), 1007, "`type`"),
        (Message::text(r#"{"type": "permit"}"#), 1007, "permitMessages"),
        (Message::text(r#"{"messageId": "CAUQABgBMAA="}"#), 1007, "partition"),
        (Message::text(r#"{"messageId": "CAUQACAFMAA="}"#), 1007, "batch index"),
        (Message::binary(&b"{}"[..]), 1003, "text"),
    ] {
        let mut consumer = open(&server, CONSUMER);
        consumer.0.send(message).unwrap();
        consumer.assert_closed(code, text);
    }
}

#[test]
fn mistakes_keep_their_context_and_a_reader_takes_a_printed_id() {
    let server = crate::client::server();
    let mut producer = open(&server, PRODUCER);
    producer.send(&json!({ "payload": { "a": 1 }, "context": "c" }));
    let result = producer.receive();
    assert_eq!([&result["result"], &result["context"]], ["send-error:3", "c"]);
    let messages = json!({ "messages": [{ "payload": "a" }, { "payload": "b" }] });
    let results = post(server.http_address(), TOPIC, "", &messages).1["messagePublishResults"].take();
    for (start, expected) in [("Earliest", "a"), (results[0]["messageId"].as_str().unwrap(), "b")] {
        assert_eq!(open(&server, &format!("{READER}?messageId={start}")).take(), expected);
    }
    let response = crate::console::send(server.http_address(), "GET", "/ws/v2/producer/orders", "");
    assert!(response.status == 404 && response.body.contains("TENANT/NAMESPACE"), "{}", response.body);
}

#[test]
fn unknown_parameters_are_reported_and_unusable_fields_are_refused() {
    let server = crate::client::server();
    let url = format!("ws://{}/ws/{PRODUCER}?producerName=p&producername=q&token=t", server.http_address());
    let (socket, response) = tungstenite::client(url, Client::open(server.http_address()).0).unwrap();
    assert_eq!(response.headers()["folio-ignored-parameters"], "producername");

    let mut producer = Session(socket);
    for message in [
        json!({ "payload": "QQ==", "encryptionParam": "QQ==" }),
        json!({ "payload": "QQ==", "compressionType": "LZ4", "uncompressedMessageSize": 7 }),
    ] {
        producer.send(&message);
        assert_eq!(producer.receive()["result"], "send-error:7");
        assert_eq!(post(server.http_address(), TOPIC, "", &json!({ "messages": [message] })).0, 400);
    }
}

#[test]
fn options_that_folio_lacks_are_refused() {
    let server = crate::client::server();
    for path in [
        format!("{PRODUCER}?encryptionKeys=name"),
        "v3/consumer/sub?topicsPattern=non-persistent://a/b/c.*".to_owned(),
        format!("{READER}-partition-0?messageId=3:4:1"),
    ] {
        assert_eq!(Session::try_open(server.http_address(), &path, &[]).err(), Some(400), "{path}");
    }
}

#[test]
fn a_message_that_cannot_be_delivered_closes_the_session_and_stays_in_the_backlog() {
    let server = crate::client::server();
    let mut consumer = open(&server, CONSUMER);
    let mut metadata = folio_wire::Metadata::new("producer", 1, 1);
    (metadata.compression, metadata.uncompressed_bytes) = (3, 10);
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"good");
    producer
        .write(&crate::client::send_entry(1, &folio_wire::Entry::new(metadata, b"bad").encode().unwrap()));
    assert_eq!(payload(&consumer.receive()), "good");
    consumer.assert_closed(1011, ":1 is corrupt");
    await_backlog(&server, 2);
}
