//! Malformed, unsupported and cancelled requests.

use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

use crate::client::{Client, assert_not_allowed, connect, frame, producer, send, server};

#[test]
fn a_malformed_frame_closes_only_its_own_connection() {
    let server = server();
    let mut other = Client::producer(&server, "topic");
    let malformed = [
        vec![0, 0, 0, 0],
        vec![0, 0, 0, 4, 0, 0, 0, 1],
        vec![0, 0, 0, 6, 0, 0, 0, 2, 0xff, 0xff],
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        frame(&connect(), &[]),
        send(0, b"no such producer"),
    ];
    for (bytes, index) in malformed.iter().zip(0_u8..) {
        let mut client = Client::connect(server.address());
        client.write(bytes);
        client.assert_closed();
        assert_eq!(other.publish(index.into(), b"message").entry, i64::from(index));
    }
}

#[test]
fn a_command_before_the_handshake_closes_the_connection() {
    let server = server();
    let mut client = Client::open(server.address());
    client.write(&[frame(&producer("topic", 1), &[]), frame(&connect(), &[])].concat());
    client.assert_closed();
}

#[test]
fn disabled_transactions_are_not_allowed() {
    let server =
        folio::Server::builder().set("transactionCoordinatorEnabled", "false").unwrap().in_memory().unwrap();
    let mut client = Client::connect(server.address());
    let requests =
        [Command::NewTxn, Command::AddPartitionToTxn, Command::AddSubscriptionToTxn, Command::EndTxn];
    for (request, request_id) in requests.into_iter().zip(1..) {
        let request = request(message!(command::Request { request_id }));
        let response = client.request(&request);
        assert_eq!(response.kind(), request.kind() + 1);
        let (Command::NewTxnResponse(response)
        | Command::AddPartitionToTxnResponse(response)
        | Command::AddSubscriptionToTxnResponse(response)
        | Command::EndTxnResponse(response)) = response
        else {
            panic!("{response:?}")
        };
        assert_eq!((response.request_id, response.error()), (request_id, ErrorCode::NotAllowed));
    }
    let request = message!(command::Producer { topic: "topic".to_owned(), txn_enabled: Some(true) });
    assert_not_allowed(&client.request(&Command::Producer(request)), "transactions");
}

#[test]
fn an_unknown_command_is_not_allowed() {
    let server = server();
    let mut client = Client::connect(server.address());
    // Type 58, whose body has the request ID 9.
    client.write(&[0, 0, 0, 11, 0, 0, 0, 7, 0x08, 58, 0xd2, 0x03, 2, 0x08, 9]);
    assert_eq!(assert_not_allowed(&client.response(), "type 58"), 9);
    client.assert_open();
}
