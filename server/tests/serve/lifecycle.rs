//! Starting, stopping and restarting a server.

mod damage;

use std::io::Write;
use std::net::SocketAddr;

use folio::{Error, Server};
use folio_broker::ledger::LedgerFactory;
use folio_broker::{Broker, wait};
use folio_test_support::TempDir;
use folio_wire::protocol::Command;

use crate::client::{Client, send};

#[test]
fn addresses_other_than_loopback_are_refused() {
    for address in ["0.0.0.0:0", "[::]:0"] {
        let address: SocketAddr = address.parse().unwrap();
        for builder in [Server::builder().listen(address), Server::builder().http(address)] {
            assert!(
                matches!(builder.in_memory(), Err(Error::Unauthenticated(refused)) if refused == address)
            );
        }
    }
}

#[test]
fn shutdown_sends_the_receipt_of_every_stored_message() {
    let directory = TempDir::new("serve-shutdown");
    let server = Server::builder().open(directory.path()).unwrap();
    let mut client = Client::producer(&server, "topic");
    let mut stream = client.0.try_clone().unwrap();
    let sender = std::thread::spawn(move || {
        (0..u64::MAX).find(|id| stream.write_all(&send(*id, b"message")).is_err())
    });
    let mut last = client.receipt(0);
    let stopping = std::thread::spawn(move || server.shutdown());
    let mut next_sequence_id = 1;
    while let Some((response, _)) = client.read() {
        let Command::SendReceipt(receipt) = response else { panic!("{response:?}") };
        assert_eq!(receipt.sequence_id, next_sequence_id);
        (last, next_sequence_id) = (receipt.message_id.unwrap(), next_sequence_id + 1);
    }
    // This fails only if the server has already reset the connection.
    let _closed = client.0.shutdown(std::net::Shutdown::Both);
    sender.join().unwrap();
    stopping.join().unwrap().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(Client::consumer(&server, "topic", "subscription").last_message_id(), last);
}

#[test]
fn a_topic_of_an_embedded_broker_is_served() {
    let directory = TempDir::new("serve-embedded");
    let broker = Broker::open(directory.path()).unwrap();
    wait(async {
        let _consumer = broker.consumer("orders", "billing").await.unwrap();
        broker.producer("orders").await.unwrap().message("hello").send().await.unwrap();
        broker.close().await.unwrap();
    });
    drop(broker);

    let server = Server::builder().open(directory.path()).unwrap();
    let mut consumer = Client::consumer(&server, "persistent://public/default/orders", "billing");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"hello");
}

#[test]
fn the_libraries_trim_nothing_in_a_servers_directory() {
    let directory = TempDir::new("serve-guest");
    let server = Server::builder().open(directory.path()).unwrap();
    // These clients leave no record in the catalogue.
    wait(async {
        let consumer = server.broker().consumer("orders", "billing").await.unwrap();
        let producer = server.broker().producer("orders").await.unwrap();
        for _ in 0..60 {
            producer.message("hello").send().await.unwrap();
            consumer.acknowledge(&consumer.receive().await.unwrap()).unwrap();
        }
    });
    server.shutdown().unwrap();

    let factory = LedgerFactory::open_dir(directory.path()).unwrap();
    wait(factory.ledger("orders")).unwrap();
    wait(factory.close()).unwrap();

    // The second broker finds what the first has left.
    for _restart in 0..2 {
        let broker = Broker::open(directory.path()).unwrap();
        assert_eq!(wait(wait(broker.reader("orders")).unwrap().backlog()).unwrap(), 60);
        wait(broker.close()).unwrap();
    }
}
