//! Each of the `Limits` is enforced, and affects only the clients that reach it.

#[cfg(unix)]
mod files;
mod http;
mod large;
mod memory;
mod oversized;

use std::io::Write;
use std::time::Duration;

use folio::{Error, Limits, Server};
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, FRAME_PADDING, command};

use crate::client::{
    Client, ID, assert_not_allowed, change, connect, frame, producer, send, server_with, subscribe,
};

#[test]
fn invalid_limits_are_rejected() {
    let changes: [fn(&mut Limits); 7] = [
        |limits| limits.max_message_bytes = 0,
        |limits| limits.max_message_bytes = usize::MAX,
        |limits| limits.max_connections = 0,
        |limits| limits.max_producers = 0,
        |limits| limits.max_consumers = 0,
        |limits| limits.max_buffered_bytes = limits.max_message_bytes + FRAME_PADDING - 1,
        |limits| limits.keep_alive = Duration::ZERO,
    ];
    for change in changes {
        let mut limits = Limits::default();
        change(&mut limits);
        assert!(matches!(Server::builder().limits(limits).in_memory(), Err(Error::Limits(_))), "{limits:?}");
    }
}

#[test]
fn a_frame_at_the_limit_is_answered_and_a_larger_one_is_refused_from_its_prefix() {
    const MAX: usize = 100_000;
    let server = server_with(|limits| {
        limits.max_message_bytes = MAX;
        limits.keep_alive = Duration::from_secs(3_600);
    });
    let Command::Connected(connected) = Client::open(server.address()).request(&connect()) else { panic!() };
    assert_eq!(connected.max_message_size, MAX.try_into().ok());

    let mut client = Client::producer(&server, "topic");
    let payload = vec![7; MAX + FRAME_PADDING - send(0, &[]).len()];
    client.write(&send(0, &payload));
    assert!(matches!(client.response(), Command::SendError(_)));
    client.write(&send(1, &[&payload[..], &[7]].concat())[..4]);
    client.assert_closed();
}

#[test]
fn connections_over_the_limit_are_refused_until_one_closes() {
    let server = server_with(|limits| limits.max_connections = 2);
    let (mut first, second) = (Client::connect(server.address()), Client::connect(server.address()));
    let mut refused = Client::open(server.address());
    assert_not_allowed(&refused.response(), "limit of 2 connections");
    refused.assert_closed();
    first.assert_open();

    drop(second);
    wait_until("a connection is accepted", || {
        let mut client = Client::open(server.address());
        client.0.write_all(&frame(&connect(), &[])).is_ok()
            && matches!(client.read(), Some((Command::Connected(_), _)))
    });
}

#[test]
fn producers_over_the_limit_are_refused_until_one_closes() {
    let server = server_with(|limits| limits.max_producers = 2);
    let (mut first, second) = (Client::producer(&server, "a"), Client::producer(&server, "b"));
    let mut client = Client::connect(server.address());
    assert_not_allowed(&client.request(&producer("c", 1)), "limit of 2 producers");

    first.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
    assert!(matches!(client.request(&producer("c", 1)), Command::ProducerSuccess(_)));
    assert_not_allowed(&client.request(&producer("c", 2)), "limit of 2 producers");
    drop(second);
    wait_until("a producer is accepted", || {
        matches!(client.request(&producer("c", 2)), Command::ProducerSuccess(_))
    });
}

#[test]
fn a_waiting_producer_stops_counting_when_it_is_closed() {
    let server = server_with(|limits| limits.max_producers = 2);
    let (mut owner, mut client) = (Client::producer(&server, "a"), Client::connect(server.address()));
    let access_mode = Some(command::AccessMode::WaitForExclusive.into());
    let request = Command::Producer(message!(command::Producer { topic: "a".to_owned(), access_mode }));
    assert!(matches!(client.request(&request), Command::ProducerSuccess(queued) if !queued.producer_ready()));
    drop(client);

    let mut client = Client::connect(server.address());
    wait_until("a producer is accepted", || {
        // The waiting producer has caused a ping. Without an answer, the owner would be closed.
        owner.write(&frame(&Command::Pong(command::Empty::default()), &[]));
        matches!(client.request(&producer("b", 1)), Command::ProducerSuccess(_))
    });
}

#[test]
fn consumers_over_the_limit_are_refused_until_one_closes() {
    let server = server_with(|limits| limits.max_consumers = 2);
    let (mut first, second) =
        (Client::consumer(&server, "topic", "a"), Client::consumer(&server, "topic", "b"));
    let mut client = Client::connect(server.address());
    assert_not_allowed(&client.request(&subscribe("topic", "c", 1)), "limit of 2 consumers");

    first.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
    client.succeed(&subscribe("topic", "c", 1));
    assert_not_allowed(&client.request(&subscribe("topic", "d", 2)), "limit of 2 consumers");
    drop(second);
    wait_until("a consumer is accepted", || {
        matches!(client.request(&subscribe("topic", "d", 2)), Command::Success(_))
    });
}

/// Starts a server that buffers one message of 1 MiB. Its keep-alive closes no connection during a test.
fn server_with_small_buffers() -> Server {
    server_with(|limits| {
        limits.max_message_bytes = 1 << 20;
        limits.max_buffered_bytes = (1 << 20) + FRAME_PADDING;
        limits.keep_alive = Duration::from_secs(3_600);
    })
}

#[test]
fn a_stalled_sender_is_closed_when_another_needs_its_buffer() {
    let (server, payload) = (server_with_small_buffers(), vec![7; 1 << 20]);
    let mut stalled = Client::producer(&server, "topic");
    // The pong shows that the server has read the start of the large frame.
    let ping = frame(&Command::Ping(command::Empty::default()), &[]);
    stalled.write(&[&ping[..], &send(0, &payload)[..100]].concat());
    assert!(matches!(stalled.response(), Command::Pong(_)));

    let mut other = Client::producer(&server, "topic");
    assert_eq!(other.publish(0, b"small").entry, 0);
    assert_eq!(other.publish(1, &payload).entry, 1);
    assert_eq!(other.publish(2, &payload).entry, 2);
    stalled.assert_closed();
}

#[test]
fn a_sender_that_does_not_read_its_responses_cannot_keep_its_buffer() {
    // The limit is above the unread responses, so they alone do not close the connection.
    let server = server_with(|limits| {
        limits.max_message_bytes = 16 << 20;
        limits.max_buffered_bytes = (16 << 20) + FRAME_PADDING;
        limits.keep_alive = Duration::from_secs(3_600);
    });
    let payload = vec![7; 1 << 20];
    change(&server, "PUT", "persistent/public/default/wide/partitions", "10000");
    let list = Command::GetTopics(message!(command::GetTopics { namespace: "public/default".to_owned() }));
    let mut stalled = Client::producer(&server, "topic");
    // The responses exceed what the sockets hold, so the server stops reading in the middle of the frame.
    stalled.write(&[&frame(&list, &[]).repeat(16), &send(0, &vec![7; 16 << 20])[..100]].concat());
    stalled.response();

    let mut other = Client::producer(&server, "topic");
    assert_eq!(other.publish(0, &payload).entry, 0);
    assert_eq!(other.publish(1, &payload).entry, 1);
}

#[test]
fn stalled_readers_are_closed_while_others_are_served() {
    const MESSAGES: u64 = 24;
    let (server, payload) = (server_with_small_buffers(), vec![7; 1 << 20]);
    let mut stalled: Vec<_> =
        (0..8).map(|index| Client::consumer(&server, "topic", &index.to_string())).collect();
    let (mut reader, mut producer) =
        (Client::consumer(&server, "topic", "reader"), Client::producer(&server, "topic"));
    for client in stalled.iter_mut().chain([&mut reader]) {
        client.flow(1_000);
    }
    for sequence_id in 0..MESSAGES {
        producer.publish(sequence_id, &payload);
        assert_eq!(reader.message().1, sequence_id);
    }
    // Reading would end the stall, but a write fails once the server has closed the connection.
    let pong = frame(&Command::Pong(command::Empty::default()), &[]);
    wait_until("a stalled reader is closed", || {
        stalled.iter_mut().any(|client| client.0.write_all(&pong).is_err())
    });
    producer.publish(MESSAGES, b"last");
    assert_eq!(reader.message().1, MESSAGES);
}

#[test]
fn a_silent_client_is_pinged_and_then_closed() {
    let server = server_with(|limits| limits.keep_alive = Duration::from_secs(1));
    let (mut without_handshake, mut client) =
        (Client::open(server.address()), Client::connect(server.address()));
    assert!(matches!(client.response(), Command::Ping(_)));
    // The second ping shows that the pong has kept the connection open.
    client.write(&frame(&Command::Pong(command::Empty::default()), &[]));
    assert!(matches!(client.response(), Command::Ping(_)));
    client.assert_closed();
    without_handshake.assert_closed();
}
