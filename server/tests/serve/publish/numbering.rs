//! C++ producers, which restart their sequence IDs if they reconnect before their first receipt.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::{Command, PROTOCOL_VERSION, command};

use crate::client::{Client, ID, change, server};

const CPP: &str = "Pulsar-CPP-v4.2.0";
const POLICY: &str = "namespaces/public/default/deduplication";

/// Creates a producer, and returns it with its `last_sequence_id`.
fn attach(server: &Server, version: &str, epoch: u64, is_named: bool) -> (Client, i64) {
    attach_with(server, version, epoch, is_named, Vec::new())
}

/// Like [`attach`], for a producer with the properties `metadata`.
fn attach_with(
    server: &Server,
    version: &str,
    epoch: u64,
    is_named: bool,
    metadata: Vec<command::KeyValue>,
) -> (Client, i64) {
    let mut client = Client::open(server.address());
    client.request(&Command::Connect(message!(command::Connect {
        client_version: version.to_owned(),
        protocol_version: Some(PROTOCOL_VERSION),
    })));

    let response = client.request(&Command::Producer(message!(command::Producer {
        topic: "topic".to_owned(),
        producer_id: ID,
        producer_name: Some("producer".to_owned()),
        epoch: Some(epoch),
        user_provided_name: Some(is_named),
        metadata,
    })));
    let Command::ProducerSuccess(success) = response else { panic!("{response:?}") };
    (client, success.last_sequence_id())
}

/// Sends `ids` with a named producer, and returns those that are stored.
fn stored(server: &Server, version: &str, epoch: u64, ids: &[u64]) -> Vec<u64> {
    let (mut client, _) = attach(server, version, epoch, true);
    let stored = ids.iter().copied().filter(|id| client.publish(*id, b"message").entry >= 0).collect();
    client.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
    stored
}

#[test]
fn only_a_generated_name_with_deduplication_continues_far_ahead() {
    for (policy, is_named, expected) in
        [("true", false, (1 << 32) - 1), ("true", true, -1), ("false", false, -1)]
    {
        let server = server();
        change(&server, "POST", POLICY, policy);
        assert_eq!(attach(&server, CPP, 1, is_named).1, expected);
    }
}

/// Returns which of `ids` are stored for a producer that reconnects, after its `earlier` messages were stored.
fn after(earlier: &[u64], version: &str, epoch: u64, ids: &[u64]) -> Vec<u64> {
    let server = server();
    change(&server, "POST", POLICY, "true");
    assert_eq!(stored(&server, version, 0, earlier), earlier);
    stored(&server, version, epoch, ids)
}

#[test]
fn a_named_producer_without_a_receipt_may_restart_its_count_once() {
    assert_eq!(after(&[], CPP, 1, &[0, 1, 0, 1, 0]), [0, 1, 0, 1]);
    assert_eq!(after(&[0], CPP, 1, &[0, 1, 2, 1, 2]), [1, 2, 1, 2]);

    // Only the application can have repeated these IDs.
    assert_eq!(after(&[], CPP, 0, &[0, 0]), [0]);
    assert_eq!(after(&[], CPP, 1, &[0, 1, 1]), [0, 1]);
    assert_eq!(after(&[], "Pulsar-Java-v5.0.1", 1, &[0, 0]), [0]);
}

#[test]
fn a_named_producer_whose_first_send_has_timed_out_loses_nothing() {
    assert_eq!(after(&[0], CPP, 1, &[1, 2, 1, 2]), [1, 2, 1, 2]);
}

#[test]
fn a_named_producer_that_reconnects_again_before_it_has_gone_back_loses_nothing() {
    // The count has restarted from 0 on the previous connection. The client has had all, some or no receipts since.
    assert_eq!(after(&[0, 1, 2], CPP, 2, &[0, 1]), [0, 1]);
    assert_eq!(after(&[0, 1, 2], CPP, 2, &[2, 0, 1]), [0, 1]);
    assert_eq!(after(&[0, 1], CPP, 2, &[0, 1, 0, 1, 2]), [0, 1, 0, 1, 2]);
    // It has restarted from 1.
    assert_eq!(after(&[0, 1, 2], CPP, 2, &[0, 1, 2, 1, 2]), [0, 1, 2, 1, 2]);

    // A client with a receipt resends, and its application repeats a message.
    assert_eq!(after(&[0, 1, 2], CPP, 2, &[1, 2, 3, 2]), [3]);
}

#[test]
fn a_producer_with_its_own_ids_is_never_taken_to_restart_its_count() {
    for (value, expected) in [("true", vec![0, 1]), ("false", vec![0, 1, 0, 1])] {
        let server = server();
        change(&server, "POST", POLICY, "true");

        let property =
            message!(command::KeyValue { key: "folio.ownSequenceIds".into(), value: value.into() });
        let (mut client, _) = attach_with(&server, CPP, 1, true, vec![property]);
        let stored: Vec<_> =
            [0, 1, 0, 1].into_iter().filter(|id| client.publish(*id, b"row").entry >= 0).collect();
        assert_eq!(stored, expected);
    }
}
