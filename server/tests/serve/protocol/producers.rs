//! The fields of the commands that create and drive a producer.

use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, AccessMode, ErrorCode};
use serde_json::json;

use super::{TOPIC, attach, attempt, error, get, producer_with, property};
use crate::client::{Client, ID, entry, frame, server};

fn with_access(mode: AccessMode, topic_epoch: Option<u64>) -> Command {
    producer_with(|request| {
        request.set_access_mode(mode);
        request.topic_epoch = topic_epoch;
    })
}

fn close(producer: &mut Client) {
    producer.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
}

#[test]
fn a_producer_appears_as_it_describes_itself() {
    let server = server();
    let mut client = Client::open(server.address());
    let connect =
        message!(command::Connect { client_version: "till 2".to_owned(), protocol_version: Some(15) });
    let response = client.request(&Command::Connect(connect));
    assert!(matches!(response, Command::Connected(connected) if connected.protocol_version == Some(15)));

    client.request(&producer_with(|request| {
        request.producer_name = Some("checkout".to_owned());
        request.metadata = property("team", "shop");
        request.initial_subscription = Some("audit".to_owned());
    }));
    let publisher = &get(&server, "stats")["publishers"][0];
    assert_eq!(publisher["clientVersion"], "till 2");
    assert_eq!(publisher["producerName"], "checkout");
    assert_eq!(publisher["metadata"], json!({ "team": "shop" }));
    assert_eq!(get(&server, "subscriptions"), json!(["audit"]));
}

#[test]
fn a_receipt_repeats_the_ids_of_its_send() {
    let server = server();
    let mut producer = Client::producer(&server, TOPIC);
    let send = message!(command::Send { producer_id: ID, sequence_id: 5, highest_sequence_id: Some(8) });
    producer.write(&frame(&Command::Send(send), &entry(5, b"x")));

    let Command::SendReceipt(receipt) = producer.response() else { panic!("expected a receipt") };
    assert_eq!((receipt.producer_id, receipt.sequence_id, receipt.highest_sequence_id()), (ID, 5, 8));
}

#[test]
fn a_later_epoch_replaces_a_producer_only_if_its_name_was_generated() {
    let server = server();
    let named = |epoch, is_user_provided| {
        producer_with(|request| {
            request.producer_name = Some("name".to_owned());
            request.epoch = Some(epoch);
            request.user_provided_name = Some(is_user_provided);
        })
    };
    let mut old = attach(&server, &named(1, false));
    let _new = attach(&server, &named(2, false));
    assert!(matches!(old.response_after_pings(), Command::CloseProducer(_)));

    for request in [named(2, false), named(3, true)] {
        assert_eq!(error(&attempt(&server, &request).1), Some(ErrorCode::ProducerBusy));
    }
}

#[test]
fn an_exclusive_producer_cannot_return_after_another_has_had_the_topic() {
    let server = server();
    let mut client = Client::connect(server.address());
    let [first_epoch, second_epoch] = [(); 2].map(|()| {
        let response = client.request(&with_access(AccessMode::Exclusive, None));
        let Command::ProducerSuccess(success) = response else { panic!("{response:?}") };
        close(&mut client);
        success.topic_epoch
    });

    let returning = |epoch| error(&attempt(&server, &with_access(AccessMode::Exclusive, epoch)).1);
    assert_eq!(returning(first_epoch), Some(ErrorCode::ProducerFenced));
    assert_eq!(returning(second_epoch), None);
}

#[test]
fn fencing_fails_the_producers_that_wait_for_exclusive_access() {
    let server = server();
    let mut holder = attach(&server, &with_access(AccessMode::Exclusive, None));
    // One connection keeps the two requests in order.
    let mut client = attach(&server, &with_access(AccessMode::WaitForExclusive, None));
    assert!(matches!(holder.response(), Command::Ping(_)));
    let fencing = producer_with(|request| {
        request.set_access_mode(AccessMode::ExclusiveWithFencing);
        request.producer_id = ID + 1;
        request.request_id = 7;
    });

    assert_eq!(error(&client.request(&fencing)), Some(ErrorCode::ProducerFenced));
    assert!(
        matches!(client.response_after_pings(), Command::ProducerSuccess(success) if success.request_id == 7)
    );
    assert!(matches!(holder.response_after_pings(), Command::CloseProducer(_)));

    // A producer that starts to wait after the fencing gets its turn.
    let mut later = attach(&server, &with_access(AccessMode::WaitForExclusive, None));
    drop(client);
    assert!(
        matches!(later.response_after_pings(), Command::ProducerSuccess(success) if success.producer_ready())
    );
}

#[test]
fn a_waiting_producer_of_the_pulsar_crate_gets_its_name_in_the_first_response() {
    for name in [Some("till"), None] {
        let server = server();
        let mut client = Client::pulsar_rs(&server);
        let request = producer_with(|request| {
            request.set_access_mode(AccessMode::WaitForExclusive);
            request.producer_name = name.map(str::to_owned);
        });

        let responses = [client.request(&request), client.response_after_pings()];
        let [Command::ProducerSuccess(waiting), Command::ProducerSuccess(ready)] = &responses else {
            panic!("{responses:?}")
        };
        assert_eq!(waiting.producer_name, ready.producer_name);

        // Deduplication recognises a generated name by its two numbers, and forgets such names first.
        let is_generated = ready.producer_name.starts_with("folio-0-");
        assert!(name.map_or(is_generated, |name| name == ready.producer_name));
    }
}
