//! Every field of Pulsar's protocol is honoured, refused, or listed in the manual as having no effect.
//!
//! `pulsar-fields.txt` lists the fields, and `verdicts.txt` names a test for each that is honoured or refused.
//! [`verdicts`] checks that nothing is left over, and [`removal`] that each test depends on its fields. The other
//! modules have the tests for fields that no feature's tests cover.

mod consumers;
mod encoding;
mod entries;
mod producers;
pub(crate) mod removal;
mod requests;
mod transactions;
mod verdicts;

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use serde_json::Value;

use crate::client::{Client, ID, frame, http, producer, subscribe};

const TOPIC: &str = "topic";
const TOPIC_PATH: &str = "persistent/public/default/topic";

/// Returns the request for the subscription `s`, as `configure` changes it.
fn subscribe_with(configure: impl FnOnce(&mut command::Subscribe)) -> Command {
    let Command::Subscribe(mut request) = subscribe(TOPIC, "s", ID) else { unreachable!() };
    configure(&mut request);
    Command::Subscribe(request)
}

fn producer_with(configure: impl FnOnce(&mut command::Producer)) -> Command {
    let Command::Producer(mut request) = producer(TOPIC, ID) else { unreachable!() };
    configure(&mut request);
    Command::Producer(request)
}

/// Sends `request` on a new connection, and returns the connection with the response.
fn attempt(server: &Server, request: &Command) -> (Client, Command) {
    let mut client = Client::connect(server.address());
    let response = client.request(request);
    (client, response)
}

/// Creates a producer or a consumer on a new connection.
#[track_caller]
fn attach(server: &Server, request: &Command) -> Client {
    let (client, response) = attempt(server, request);
    assert!(matches!(response, Command::Success(_) | Command::ProducerSuccess(_)), "{response:?}");
    client
}

/// Sends a command that has no response.
fn post(client: &mut Client, command: &Command) {
    client.write(&frame(command, &[]));
}

fn error(response: &Command) -> Option<ErrorCode> {
    if let Command::Error(error) = response { Some(error.error()) } else { None }
}

fn get(server: &Server, route: &str) -> Value {
    serde_json::from_str(&http(server, "GET", &format!("{TOPIC_PATH}/{route}"), "").1).unwrap()
}

fn property(key: &str, value: &str) -> Vec<command::KeyValue> {
    vec![message!(command::KeyValue { key: key.into(), value: value.into() })]
}

/// Publishes the sequence IDs from 0 to `count - 1`, to a ledger whose ID is not 0.
fn publish(server: &Server, count: u64) -> Vec<command::MessageId> {
    Client::producer(server, "takes-the-first-ledger");
    let mut producer = Client::producer(server, TOPIC);
    (0..count).map(|sequence_id| producer.publish(sequence_id, b"x")).collect()
}

/// Grants `count` permits, and returns the sequence IDs of as many messages.
fn receive(consumer: &mut Client, count: u32) -> Vec<u64> {
    consumer.flow(count);
    (0..count).map(|_| consumer.message().1).collect()
}

/// Closes the consumer, and subscribes with `request`.
fn resubscribe(consumer: &mut Client, request: &Command) {
    consumer.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
    consumer.succeed(request);
}
