//! Redelivery counts, which outlive the consumers and the topic's time in memory.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, SubscriptionType};

use super::peer::{Peer, Received};
use super::{T, java, publish, unload};
use crate::client::{ID, change, frame, server};

fn nack(peer: &mut Peer, messages: &[&Received]) {
    let id =
        |message: &Received| message!(command::MessageId { ledger: message.entry.0, entry: message.entry.1 });
    let message_ids = messages.iter().copied().map(id).collect();
    let request = message!(command::Redeliver { consumer_id: ID, message_ids });
    peer.client.write(&frame(&Command::Redeliver(request), &[]));
}

/// Returns the counts with which a new consumer receives the first `messages`, and closes it.
fn counts(server: &Server, kind: SubscriptionType, messages: usize) -> Vec<u32> {
    let mut peer = java(server, "next", kind);
    let mut received = peer.receive(messages);
    peer.close();

    received.sort_by_key(|message| message.entry);
    received.iter().map(|message| message.redeliveries).collect()
}

#[test]
fn counts_survive_a_reconnection_an_unload_and_a_restart_but_not_a_seek() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::builder().open(folder.path()).unwrap();
        let mut peer = java(&server, "first", kind);
        publish(&server, &["a", "b", "c", "d"]);

        let messages = peer.receive(4);
        nack(&mut peer, &[&messages[0], &messages[1], &messages[3]]);
        peer.receive(3);
        // The consumer leaves before this redelivery.
        nack(&mut peer, &[&messages[0]]);
        peer.close();
        assert_eq!(counts(&server, kind, 4), [2, 1, 0, 1]);

        unload(&server);
        assert_eq!(counts(&server, kind, 4), [2, 1, 0, 1]);

        let mut peer = java(&server, "connected", kind);
        let messages = peer.receive(4);
        nack(&mut peer, &[&messages[1]]);
        assert_eq!(peer.receive(1)[0].redeliveries, 2);
        server.shutdown().unwrap();

        let server = Server::builder().open(folder.path()).unwrap();
        assert_eq!(counts(&server, kind, 4), [2, 2, 0, 1]);

        change(&server, "POST", &format!("{T}/subscription/workers/resetcursor/0"), "");
        assert_eq!(counts(&server, kind, 4), [0; 4]);
        unload(&server);
        assert_eq!(counts(&server, kind, 4), [0; 4]);
    }
}

#[test]
fn a_request_for_all_messages_counts_only_until_its_consumer_leaves() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::builder().open(folder.path()).unwrap();
        let mut peer = java(&server, "next", kind);
        publish(&server, &["a", "b"]);
        let receive = |peer: &mut Peer| -> Vec<_> {
            peer.receive(2).iter().map(|message| message.redeliveries).collect()
        };

        let messages = peer.receive(2);
        nack(&mut peer, &[&messages[0]]);
        peer.receive(1);
        for expected in [[2, 1], [3, 2]] {
            peer.redeliver();
            assert_eq!(receive(&mut peer), expected);
        }

        // The subscription never lacks a consumer, and the new one has the same name.
        let mut second = java(&server, "next", kind);
        peer.close();
        assert_eq!(receive(&mut second), [1, 0]);

        second.redeliver();
        assert_eq!(receive(&mut second), [2, 1]);
        server.shutdown().unwrap();
        assert_eq!(counts(&Server::builder().open(folder.path()).unwrap(), kind, 2), [1, 0]);
    }
}

#[test]
fn the_oldest_counts_are_stored_if_not_all_fit() {
    let server = server();
    let mut peer = java(&server, "first", SubscriptionType::Shared);
    publish(&server, &vec!["x"; 5_000]);

    // A run takes the space of one count.
    let expected: Vec<_> = (0..5_000).map(|number| u32::from(number < 2_000 || number % 2 == 0)).collect();
    let messages = peer.receive(5_000);
    let failed: Vec<_> =
        messages.iter().zip(&expected).filter(|(_, count)| **count > 0).map(|(message, _)| message).collect();
    nack(&mut peer, &failed);
    peer.receive(failed.len());
    peer.close();
    assert_eq!(counts(&server, SubscriptionType::Shared, 5_000), expected);

    unload(&server);
    let stored = counts(&server, SubscriptionType::Shared, 5_000);
    assert_eq!(stored[..4_000], expected[..4_000]);
    assert_eq!(stored[4_100..], [0; 900]);
}
