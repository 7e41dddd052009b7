//! Readers: what they retain, and where they start after a seek.

use folio::Server;
use folio_broker::wait;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, MessageId, SubscriptionType};

use super::{acknowledge, consumer_with, publish_after, subscribe_with};
use crate::client::{Client, ID, frame, server};

/// The publish time of message 0. It is in the future, so that a seek by time does not depend on the server's clock.
const START_MS: u64 = 1 << 42;

fn publish(server: &Server, numbers: std::ops::Range<u64>) -> Vec<MessageId> {
    publish_after(server, START_MS, numbers)
}

fn earliest() -> MessageId {
    message!(MessageId { ledger: -1, entry: -1 })
}

fn reader(name: &str, start: &MessageId) -> impl FnOnce(&mut command::Subscribe) {
    move |request| {
        (request.durable, request.start_message_id) = (Some(false), Some(start.clone()));
        request.consumer_name = Some(name.to_owned());
    }
}

/// Seeks to `message_id`, or else to the publish time of message 5.
fn seek(client: &mut Client, message_id: Option<&MessageId>) {
    let publish_time_ms = message_id.is_none().then_some(START_MS + 5);
    let message_id = message_id.cloned();
    let seek = Command::Seek(message!(command::Seek { consumer_id: ID, message_id, publish_time_ms }));
    assert!(matches!(client.request(&seek), Command::CloseConsumer(_)));
    assert!(matches!(client.response(), Command::Success(_)));
}

fn first_message(client: &mut Client) -> u64 {
    client.flow(1);
    client.message().1
}

#[test]
fn a_reader_that_never_reads_does_not_hold_back_retention() {
    let builder = Server::builder().set("managedLedgerMaxEntriesPerLedger", "4").unwrap();
    let builder = builder.set("managedLedgerMinLedgerRolloverTimeMinutes", "0").unwrap();
    let server = builder.set("defaultRetentionTimeInMinutes", "0").unwrap();
    let server = server.set("defaultRetentionSizeInMB", "0").unwrap().in_memory().unwrap();
    let mut idle = consumer_with(&server, reader("idle", &earliest()));
    let mut consumer = Client::consumer(&server, "topic", "durable");
    assert_eq!(acknowledge(&mut consumer, &publish(&server, 0..10)), None);
    let topic = wait(server.broker().existing_topic("topic")).unwrap();
    wait_until("the closed ledgers are trimmed", || topic.ledger().statistics().entries == 2);
    assert_eq!([first_message(&mut idle), first_message(&mut idle)], [8, 9]);
}

#[test]
fn a_new_reader_starts_at_its_own_id_after_another_has_abandoned_a_seek() {
    // Whether the seek is by time, the name of both readers, and the start of each.
    for (is_by_time, name, starts) in
        [(false, "r", [0, 2]), (false, "r", [0, 0]), (true, "r", [0, 2]), (true, "", [0, 0])]
    {
        let server = server();
        let ids = publish(&server, 0..10);
        let mut gone = consumer_with(&server, reader(name, &ids[starts[0]]));
        seek(&mut gone, ids.get(5).filter(|_| !is_by_time));
        let mut new = consumer_with(&server, reader(name, &ids[starts[1]]));
        assert_eq!(first_message(&mut new), starts[1] as u64);
        let response = gone.request(&subscribe_with(reader(name, &ids[5])));
        assert!(
            matches!(&response, Command::Error(error) if error.error() == command::ErrorCode::ConsumerBusy)
        );
    }
}

#[test]
fn a_reader_that_returns_from_a_seek_starts_at_its_target() {
    // The starts are the earliest message, the previous start, and the target.
    for (is_by_time, start, is_same_connection) in [
        (false, Some(1), true),
        (false, Some(5), true),
        (false, Some(5), false),
        (true, None, true),
        (true, None, false),
        (true, Some(1), true),
        (true, Some(1), false),
    ] {
        let server = server();
        let ids = publish(&server, 0..10);
        let (mut client, mut other) =
            (consumer_with(&server, reader("r", &ids[1])), Client::connect(server.address()));
        seek(&mut client, ids.get(5).filter(|_| !is_by_time));
        let returned = if is_same_connection { &mut client } else { &mut other };
        returned
            .succeed(&subscribe_with(reader("r", &start.map_or_else(earliest, |index| ids[index].clone()))));
        assert_eq!(first_message(returned), 5, "{is_by_time}, {start:?}, {is_same_connection}");
    }
}

#[test]
fn a_new_consumer_does_not_undo_the_seek_of_a_shared_non_durable_subscription() {
    let server = server();
    let ids = publish(&server, 0..10);
    let join = |name| {
        consumer_with(&server, |request| {
            reader(name, &ids[0])(request);
            request.subscription_type = SubscriptionType::Shared.into();
        })
    };
    let mut first = join("first");
    seek(&mut first, ids.get(5));
    assert_eq!(first_message(&mut join("second")), 5);
}

#[test]
fn a_seek_of_the_pulsar_crate_outlasts_the_close_of_its_consumer() {
    // The crate's `Reader` returns with its old ID, and its `Consumer` with a new one.
    for (is_by_time, consumer_id) in [(false, ID), (true, ID), (false, ID + 1), (true, ID + 1)] {
        let server = server();
        let ids = publish(&server, 0..10);
        let mut client = Client::pulsar_rs(&server);
        client.succeed(&subscribe_with(reader("r", &ids[1])));
        seek(&mut client, ids.get(5).filter(|_| !is_by_time));

        client.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
        let Command::Subscribe(mut request) = subscribe_with(reader("r", &ids[1])) else { unreachable!() };
        request.consumer_id = consumer_id;
        client.succeed(&Command::Subscribe(request));

        client.write(&frame(&Command::Flow(message!(command::Flow { consumer_id, permits: 1 })), &[]));
        assert_eq!(client.message().1, 5, "{is_by_time}, {consumer_id}");
    }
}

#[test]
fn a_seek_of_the_pulsar_crate_ends_with_the_consumer_that_returned_under_a_new_id() {
    let close = |consumer_id| Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id }));
    let server = server();
    let ids = publish(&server, 0..10);
    let mut client = Client::pulsar_rs(&server);
    client.succeed(&subscribe_with(reader("r", &ids[1])));
    seek(&mut client, ids.get(5));

    client.succeed(&close(ID));
    let Command::Subscribe(mut request) = subscribe_with(reader("r", &ids[1])) else { unreachable!() };
    request.consumer_id = ID + 1;
    client.succeed(&Command::Subscribe(request));
    client.succeed(&close(ID + 1));

    let mut next_reader = Client::connect(server.address());
    next_reader.succeed(&subscribe_with(reader("r", &earliest())));
    assert_eq!(first_message(&mut next_reader), 0);
}
