//! Clients that reach only one broker, which relays their connections to the others.

mod handshake;
mod http;

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use folio::ServerBuilder;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, PROTOCOL_VERSION};

use super::admin::{metric, settled};
use super::{Brokers, lookup};
use crate::client::{Client, ID, frame, http, producer, send, subscribe};
use crate::replication::{publish, receive, replicate, start};

/// The broker that clients reach.
pub(crate) const ENTRY: usize = 0;
pub(crate) const OWNER: usize = 1;

pub(crate) fn relaying(builder: ServerBuilder) -> ServerBuilder {
    builder.set("clusterRelayEnabled", "true").unwrap()
}

/// Starts two brokers, and returns them with a topic of the second.
fn pair() -> (Brokers, String) {
    let brokers = settled(Brokers::start_with(2, relaying));
    let topic = brokers.topic_on(OWNER, "topic");
    (brokers, topic)
}

fn connect_to(broker: &str) -> Command {
    Command::Connect(message!(command::Connect {
        protocol_version: Some(PROTOCOL_VERSION),
        proxy_to_broker_url: Some(broker.to_owned()),
    }))
}

/// Connects to `entry`, and asks for `broker`.
#[track_caller]
pub(crate) fn connect_through(entry: SocketAddr, broker: SocketAddr) -> Client {
    let mut client = Client::open(entry);
    let response = client.request(&connect_to(&broker.to_string()));
    assert!(matches!(response, Command::Connected(_)), "{response:?}");
    client
}

/// Sends `request`, which must succeed, to the owner through the entry.
#[track_caller]
fn attach(brokers: &Brokers, request: &Command) -> Client {
    let mut client = connect_through(brokers.server(ENTRY).address(), brokers.server(OWNER).address());
    let response = client.request(request);
    assert!(matches!(response, Command::ProducerSuccess(_) | Command::Success(_)), "{response:?}");
    client
}

/// Asserts that the entry refuses to relay to `broker`, with an error that clients retry.
#[track_caller]
fn assert_refused(brokers: &Brokers, broker: &str, cause: &str) {
    let mut client = Client::open(brokers.server(ENTRY).address());
    let Command::Error(error) = client.request(&connect_to(broker)) else { panic!("{broker} was reached") };
    assert!(error.error() == ErrorCode::ServiceNotReady && error.message.contains(cause), "{error:?}");
    client.assert_closed();
}

fn await_connections(brokers: &Brokers, index: usize, count: usize) {
    wait_until("the broker has the expected connections", || {
        metric(brokers.server(index), "pulsar_active_connections") == Some(count.to_string())
    });
}

#[test]
fn only_a_lookup_without_a_listener_is_answered_through_the_service_url() {
    let (brokers, topic) = pair();
    let owner = brokers.server(OWNER);
    for (_, server) in brokers.running() {
        let found = lookup(server, &topic);
        assert!(found.proxy_through_service_url());
        assert_eq!(found.broker_url(), owner.url());
        assert_eq!(found.broker_url_tls(), format!("pulsar+ssl://{}", owner.address()));
    }

    let named = message!(command::Lookup { topic, listener_name: Some("internal".to_owned()) });
    let response = Client::connect(brokers.server(ENTRY).address()).request(&Command::Lookup(named));
    let Command::LookupResponse(found) = response else { panic!("{response:?}") };
    assert!(!found.proxy_through_service_url());
    assert_eq!((found.broker_url, found.broker_url_tls), (Some(owner.url()), None));
}

#[test]
fn a_client_is_served_by_the_owner_under_its_own_address() {
    let (brokers, topic) = pair();
    let mut consumer = attach(&brokers, &subscribe(&topic, "s", ID));
    let mut producer = attach(&brokers, &producer(&topic, ID));

    let payload: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    producer.publish(0, &payload);
    consumer.flow(1);
    assert!(consumer.message().2 == payload);

    let (_, stats) =
        http(brokers.server(OWNER), "GET", &format!("persistent/public/default/{topic}/stats"), "");
    for client in [producer, consumer] {
        assert!(stats.contains(&format!("\"/{}\"", client.0.local_addr().unwrap())), "{stats}");
    }
    await_connections(&brokers, ENTRY, 0);
    await_connections(&brokers, OWNER, 0);
}

#[test]
fn commands_that_follow_the_connect_at_once_reach_the_owner() {
    let (brokers, topic) = pair();
    let connect = frame(&connect_to(&brokers.server(OWNER).url()), &[]);
    let message = send(0, b"split");

    let mut client = Client::open(brokers.server(ENTRY).address());
    client.write(&[&connect, &frame(&producer(&topic, ID), &[]), &message[..10]].concat());
    assert!(matches!(client.response(), Command::Connected(_)));
    assert!(matches!(client.response(), Command::ProducerSuccess(_)));
    client.write(&message[10..]);
    client.receipt(0);
}

#[test]
fn a_relayed_client_needs_a_second_connection_and_one_that_names_the_entry_does_not() {
    let mut brokers = Brokers::start(0);
    brokers.add_with(|builder| relaying(builder).set("brokerMaxConnections", "2").unwrap());
    brokers.add();

    let entry = brokers.server(ENTRY).address();
    let mut direct = connect_through(entry, entry);
    assert_refused(&brokers, &brokers.server(OWNER).url(), "limit of 2 connections");
    direct.assert_open();
}

#[test]
fn an_address_that_is_not_a_members_binary_port_is_never_dialled() {
    let (brokers, _) = pair();
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    for address in [stranger.local_addr().unwrap(), brokers.server(OWNER).http_address()] {
        assert_refused(&brokers, &address.to_string(), "not a live member");
    }

    stranger.set_nonblocking(true).unwrap();
    assert_eq!(stranger.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_connection_is_not_relayed_twice() {
    let mut brokers = Brokers::start_with(2, relaying);
    let misleading = format!("pulsar://localhost:{}", brokers.server(OWNER).address().port());
    brokers
        .add_with(|builder| builder.set("advertisedListeners", &format!("internal:{misleading}")).unwrap());

    assert_refused(&brokers, &misleading, "leads to another broker");
}

#[test]
fn a_client_that_reads_nothing_is_not_read_from_and_is_closed_in_the_end() {
    let mut brokers = Brokers::start(0);
    brokers.add_with(|builder| relaying(builder).set("keepAliveIntervalSeconds", "1").unwrap());
    brokers.add();
    let mut client = connect_through(brokers.server(ENTRY).address(), brokers.server(OWNER).address());

    // The sockets take some megabytes of requests and responses. A relay without backpressure would take all.
    let pings = frame(&Command::Ping(command::Empty::default()), &[]).repeat(10_000);
    client.0.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    assert!((0..(256 << 20) / pings.len()).any(|_| client.0.write_all(&pings).is_err()));

    await_connections(&brokers, ENTRY, 0);
    await_connections(&brokers, OWNER, 0);
}

#[test]
fn a_producer_under_backpressure_stays_connected() {
    const MESSAGES: u64 = 8;
    let brokers = settled(Brokers::start_with(2, |builder| {
        let builder = relaying(builder).set("keepAliveIntervalSeconds", "1").unwrap();
        builder.set("maxMessageSize", "600000").unwrap().set("maxMessagePublishBufferSizeInMB", "1").unwrap()
    }));
    let messages: Vec<_> = (0..MESSAGES).map(|number| send(number, &vec![0; 512 << 10])).collect();
    let mut client = attach(&brokers, &producer(&brokers.topic_on(OWNER, "topic"), ID));
    brokers.link(OWNER).set_bucket_reachable(false);
    let mut socket = client.0.try_clone().unwrap();
    let writer = std::thread::spawn(move || socket.write_all(&messages.concat()));

    // These take longer than the relay lets a connection be idle.
    for _ in 0..5 {
        assert!(matches!(client.response(), Command::Ping(_)));
    }

    brokers.link(OWNER).set_bucket_reachable(true);
    let responses = std::iter::repeat_with(|| client.response());
    for (number, response) in (0..MESSAGES).zip(responses.filter(|it| !matches!(it, Command::Ping(_)))) {
        assert!(matches!(&response, Command::SendReceipt(it) if it.sequence_id == number), "{response:?}");
    }
    writer.join().unwrap().unwrap();
}

#[test]
fn a_stopping_relay_passes_on_the_receipts_of_messages_in_flight() {
    let (mut brokers, topic) = pair();
    let mut client = attach(&brokers, &producer(&topic, ID));
    client.succeed(&subscribe(&topic, "s", ID));
    let link = brokers.link(OWNER).clone();
    link.set_bucket_reachable(false);
    client.write(&send(0, b"in flight"));
    client.assert_open();

    let mut successor = Client::connect(brokers.server(OWNER).address());
    std::thread::scope(|scope| {
        scope.spawn(|| brokers.stop(ENTRY).unwrap());
        wait_until("the owner has closed the relayed consumer", || {
            matches!(successor.request(&subscribe(&topic, "s", ID)), Command::Success(_))
        });

        link.set_bucket_reachable(true);
        client.receipt(0);
        client.read_until_closed();
    });
}

#[test]
fn a_stopping_owner_closes_its_relayed_clients_and_is_no_longer_dialled() {
    let (mut brokers, topic) = pair();
    let mut client = attach(&brokers, &producer(&topic, ID));
    let url = brokers.server(OWNER).url();

    // After its handover, the owner closes the connection without a command for each producer. A message in
    // flight on another topic keeps the handover from ending before the command is sent.
    let mut other = attach(&brokers, &producer(&brokers.topic_on(OWNER, "other"), ID));
    let link = brokers.link(OWNER).clone();
    link.set_bucket_reachable(false);
    other.write(&send(0, b"in flight"));
    other.assert_open();

    std::thread::scope(|scope| {
        scope.spawn(|| brokers.stop(OWNER).unwrap());
        assert!(matches!(client.response(), Command::CloseProducer(_)));

        link.set_bucket_reachable(true);
        other.receipt(0);
    });
    client.assert_closed();

    wait_until("the entry's list of members has expired", || {
        let response = Client::open(brokers.server(ENTRY).address()).request(&connect_to(&url));
        matches!(response, Command::Error(error) if error.message.contains("not a live member"))
    });
}

#[test]
fn a_relay_ends_when_a_silent_broker_loses_its_lease() {
    // The test answers at the broker's address, so the socket stays open like that of a frozen process.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("pulsar://{}", frozen.local_addr().unwrap());
    let mut brokers =
        Brokers::start_with(1, |builder| relaying(builder).set("keepAliveIntervalSeconds", "3600").unwrap());
    brokers.add_with(|builder| builder.set("advertisedListeners", &format!("internal:{url}")).unwrap());

    let mut client = Client::open(brokers.server(ENTRY).address());
    client.write(&frame(&connect_to(&url), &[]));
    let mut owner = Client(frozen.accept().unwrap().0);
    owner.response();
    let challenge = Some(message!(command::AuthData { data: Some("[1,1]".into()) }));
    owner.request(&Command::AuthChallenge(message!(command::AuthChallenge { challenge })));
    owner.write(&frame(&Command::Connected(command::Connected::default()), &[]));
    assert!(matches!(client.response(), Command::Connected(_)));

    brokers.stop(OWNER).unwrap();
    client.assert_closed();
    owner.assert_closed();
}

#[test]
fn a_replicator_follows_its_topic_through_the_entry() {
    let (mut brokers, topic) = pair();
    let source = start("us");
    replicate(&source, "us", &[("standalone", brokers.server(ENTRY).address())]);
    publish(&source, &topic, "ab");
    assert_eq!(receive(brokers.server(OWNER), &topic, 2), "ab");

    brokers.stop(OWNER).unwrap();
    publish(&source, &topic, "c");
    assert_eq!(receive(brokers.server(ENTRY), &topic, 3), "abc");
}
