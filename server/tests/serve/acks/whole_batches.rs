//! Acknowledgements with `acknowledgmentAtBatchIndexLevelEnabled=false`.

use folio::{Server, ServerBuilder};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, SubscriptionType};

use super::peer::{Dialect, Peer, SUBSCRIPTION, values};
use super::{TOPIC, backlog, java, publish};
use crate::client::{Client, ID, subscribe};

fn builder() -> ServerBuilder {
    Server::builder().set("acknowledgmentAtBatchIndexLevelEnabled", "false").unwrap()
}

#[test]
fn a_partly_acknowledged_batch_is_redelivered_whole() {
    for is_cumulative in [false, true] {
        let server = builder().in_memory().unwrap();
        publish(&server, &["a b", "c d e"]);
        let mut peer = java(&server, "first", SubscriptionType::Exclusive);
        let received = peer.receive(5);
        peer.try_ack(None, if is_cumulative { &received[2..3] } else { &received[..3] }, is_cumulative)
            .unwrap();
        peer.close();

        let mut peer = java(&server, "second", SubscriptionType::Exclusive);
        let received = peer.receive(3);
        assert_eq!(values(&received), "c d e");
        peer.ack(&received);
        assert_eq!(backlog(&server), 0);
    }
}

#[test]
fn a_batch_whose_ack_set_was_stored_earlier_can_be_finished() {
    let folder = tempfile::tempdir().unwrap();
    let connect =
        |server: &Server| Peer::connect(server.address(), Dialect::NativeWithAckSets, TOPIC, |_| ());
    let server = Server::builder().open(folder.path()).unwrap();
    publish(&server, &["a b c"]);
    let mut peer = connect(&server);
    let received = peer.receive(3);
    peer.ack(&received[..1]);
    peer.close();
    server.shutdown().unwrap();

    let server = builder().open(folder.path()).unwrap();
    let mut peer = connect(&server);
    let received = peer.receive(2);
    assert_eq!(values(&received), "b c");
    peer.ack(&received);
    assert_eq!(backlog(&server), 0);
}

#[test]
fn the_ack_sets_of_a_websocket_session_are_still_combined() {
    let server = builder().in_memory().unwrap();
    publish(&server, &["a b"]);
    let mut client = Client::open(server.address());
    client.request(&Command::Connect(command::Connect::new("Folio-WebSocket", None)));
    client.succeed(&subscribe(TOPIC, SUBSCRIPTION, ID));
    client.flow(2);

    let mut id = client.message().0.message_id;
    for unacked in [0b10, 0b01] {
        id.ack_set = vec![unacked];
        let message_ids = vec![id.clone()];
        client.request(&Command::Ack(message!(command::Ack {
            consumer_id: ID,
            message_ids,
            request_id: Some(1)
        })));
    }
    assert_eq!(backlog(&server), 0);
}
