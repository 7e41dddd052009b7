//! Destinations and connections that do not work.

use std::net::TcpListener;
use std::time::Duration;

use folio::Limits;
use folio_broker::{PublishRate, TopicPolicies, wait};
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::forwarder::Forwarder;
use super::{
    builder, publish, receive, remotes, replicate, start, text, wait_for_error, wait_until_replicated,
};
use crate::client::{Client, send};

fn limits(change: impl FnOnce(&mut Limits)) -> Limits {
    let mut limits = Limits::default();
    change(&mut limits);
    limits
}

#[test]
fn a_silent_connection_is_replaced_and_its_entries_are_stored_once() {
    let quick = limits(|limits| limits.keep_alive = Duration::from_millis(500));
    let (us, eu) = (builder("us").limits(quick).in_memory().unwrap(), start("eu"));
    let forwarder = Forwarder::new(Some(eu.address()));
    replicate(&us, "us", &[("eu", forwarder.address)]);
    publish(&us, "orders", "a");
    wait_until_replicated(&us, "orders");
    let connections = forwarder.state().connections;
    forwarder.state().muted_up_to = connections;
    publish(&us, "orders", "bcd");
    wait_until_replicated(&us, "orders");
    wait_for_error(&us, "orders", "did not answer a ping");
    assert_eq!(text(&eu, "orders"), "abcd");
}

#[test]
fn a_corrupted_entry_is_sent_again_before_any_later_one() {
    let (us, eu, forwarder) = (start("us"), start("eu"), Forwarder::new(None));
    replicate(&us, "us", &[("eu", forwarder.address)]);
    let mut producer = Client::producer(&us, "orders");
    for (sequence_id, payload) in (0..).zip(["a", "xxxxxxxx", "b"]) {
        producer.publish(sequence_id, payload.as_bytes());
    }
    forwarder.state().corrupt = Some(b'x');
    forwarder.state().target = Some(eu.address());
    wait_until_replicated(&us, "orders");
    wait_for_error(&us, "orders", "checksum");
    assert_eq!(text(&eu, "orders"), "axxxxxxxxb");
}

#[test]
fn blocked_topics_do_not_stall_the_others() {
    let small = limits(|limits| limits.max_message_bytes = 20 << 10);
    let (us, eu) = (start("us"), builder("eu").limits(small).in_memory().unwrap());
    let forwarder = Forwarder::new(Some(eu.address()));
    for topic in ["terminated", "throttled"] {
        publish(&eu, topic, "x");
    }
    wait(eu.broker().terminate_topic("terminated")).unwrap();
    let mut policies = TopicPolicies::new();
    policies.publish_rate = Some(PublishRate { messages: 0, bytes: 1 });
    wait(eu.broker().set_policies("throttled", policies)).unwrap();
    replicate(&us, "us", &[("eu", forwarder.address)]);

    publish(&us, "orders", "a");
    publish(&us, "terminated", "a");
    Client::producer(&us, "large").publish(0, &vec![0; 40 << 10]);
    let mut throttled = Client::producer(&us, "throttled");
    for sequence_id in 0..500 {
        throttled.write(&send(sequence_id, &[0; 10 << 10]));
        throttled.receipt(sequence_id);
    }
    wait_for_error(&us, "terminated", "terminated");
    wait_for_error(&us, "large", "maxMessageSize");
    publish(&us, "orders", "b");
    assert_eq!(receive(&eu, "orders", 2), "ab");
    assert!(remotes(&us, "throttled")[0].backlog > 400);
    assert_eq!((forwarder.state().connections, remotes(&us, "orders").remove(0).last_error), (1, None));
}

#[test]
#[ignore = "slow"]
fn a_destination_with_small_buffers_receives_everything() {
    let small = limits(|limits| (limits.max_message_bytes, limits.max_buffered_bytes) = (10 << 10, 20 << 10));
    let (us, eu) = (start("us"), builder("eu").limits(small).in_memory().unwrap());
    let forwarder = Forwarder::new(None);
    replicate(&us, "us", &[("eu", forwarder.address)]);
    let expected = "0123456789".repeat(100);
    for topic in ["a", "b"] {
        publish(&us, topic, &expected);
    }
    forwarder.state().target = Some(eu.address());
    for topic in ["a", "b"] {
        assert_eq!(receive(&eu, topic, 1000), expected);
    }
}

#[test]
fn a_destination_with_the_name_of_the_source_is_refused() {
    let us = start("us");
    replicate(&us, "us", &[("eu", us.address())]);
    publish(&us, "orders", "a");
    wait_for_error(&us, "orders", "`clusterName`");
    assert_eq!(text(&us, "orders"), "a");
}

#[test]
fn nothing_is_published_to_a_folio_server_without_replication() {
    let us = start("us");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    replicate(&us, "us", &[("eu", listener.local_addr().unwrap())]);
    publish(&us, "orders", "a");

    let mut peer = Client(listener.accept().unwrap().0);
    assert!(matches!(peer.response(), Command::Connect(_)));
    let connected = message!(command::Connected { server_version: "Folio 0.1.0".to_owned() });
    let Command::Producer(request) = peer.request(&Command::Connected(connected)) else {
        panic!("expected a producer");
    };
    let success = message!(command::ProducerSuccess { request_id: request.request_id });
    assert!(matches!(peer.request(&Command::ProducerSuccess(success)), Command::CloseProducer(_)));

    wait_for_error(&us, "orders", "does not support");
    assert_eq!(remotes(&us, "orders")[0].backlog, 1);
}

#[test]
fn a_topic_that_is_terminated_on_both_sides_stops_reconnecting() {
    let us = start("us");
    let eu = start("eu");
    for server in [&us, &eu] {
        publish(server, "orders", "a");
        wait(server.broker().terminate_topic("orders")).unwrap();
    }

    replicate(&us, "us", &[("eu", eu.address())]);
    wait_for_error(&us, "orders", "terminated");
    assert_eq!(remotes(&us, "orders")[0].state, folio_broker::RemoteState::Stopped);
}
