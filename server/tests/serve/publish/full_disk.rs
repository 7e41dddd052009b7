//! Producers that reconnect to a server whose disk is full.

use std::net::SocketAddr;
use std::sync::Arc;

use folio_ledger::storage::layer::SimDirectory;
use folio_ledger::storage::{FileOptions, FileStorage, MemoryMetadata};
use folio_net::accept::{self, Entrance, Ports};
use folio_service::config::Settings;
use folio_service::security::Security;
use folio_service::service::Service;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use tokio::runtime::Handle;

use crate::client::{Client, ID, send, subscribe};

/// Serves the binary protocol from `disk` until `clients` returns. A `Server` cannot use a simulated disk.
async fn serve(disk: &SimDirectory, clients: impl FnOnce(SocketAddr) + Send + 'static) {
    let options = FileOptions { segment_bytes: 64 << 10, ..FileOptions::default() };
    let (log, _) = FileStorage::open_without_idle_markers(disk.clone(), options).unwrap();

    let mut settings = Settings::default();
    let ports = Ports::bind(&mut settings.binary, None).unwrap();
    let address = settings.binary.plain.unwrap();
    let security = Security::new(&settings.security, false).unwrap();
    let service = Service::start(settings, security, None, |broker| {
        broker.with_stores(Arc::new(log), MemoryMetadata::new())
    });

    let stop = Box::pin(async move {
        tokio::task::spawn_blocking(move || clients(address)).await.unwrap();
        false
    });
    accept::serve(ports, Entrance::new().1, service.unwrap(), Handle::current(), stop).await;
}

/// Returns the request for a producer that has tried to connect `epoch` times before.
fn producer(topic: &str, producer_id: u64, epoch: Option<u64>) -> Command {
    Command::Producer(message!(command::Producer { topic: topic.to_owned(), producer_id, epoch }))
}

fn is_accepted(client: &mut Client, request: &Command) -> bool {
    match client.request(request) {
        Command::ProducerSuccess(_) => true,
        Command::Error(error) => {
            assert_eq!(error.error(), ErrorCode::ServiceNotReady);
            assert!(error.message.contains("out of space"), "{error:?}");
            false
        }
        other => panic!("{other:?}"),
    }
}

/// Stops `disk` from growing, and publishes until the server closes the producer of `client`.
fn fill(disk: &SimDirectory, client: &mut Client) {
    disk.set_room(Some(disk.used()));

    for sequence_id in 0.. {
        client.write(&send(sequence_id, &[0; 4_000]));
        match client.response() {
            Command::SendReceipt(_) => {}
            Command::CloseProducer(_) => break,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_producer_cannot_reconnect_until_the_disk_has_space() {
    let disk = SimDirectory::new();

    serve(&disk.clone(), move |address| {
        let mut client = Client::connect(address);
        assert!(is_accepted(&mut client, &producer("orders", ID, Some(0))));

        fill(&disk, &mut client);
        assert!(!is_accepted(&mut client, &producer("orders", ID, Some(1))));

        // An application that would free the disk must be able to start.
        Client::connect(address).succeed(&subscribe("orders", "s", ID));
        assert!(is_accepted(&mut client, &producer("orders", 2, Some(0))));
        assert!(is_accepted(&mut client, &producer("orders", 3, None)));
        assert!(is_accepted(&mut client, &producer("non-persistent://public/default/events", 4, Some(1))));

        disk.set_room(None);
        wait_until("the producer is accepted", || is_accepted(&mut client, &producer("orders", ID, Some(2))));
        client.publish(0, b"message");
    })
    .await;
}

#[tokio::test]
async fn a_producer_whose_messages_still_fit_can_reconnect() {
    let disk = SimDirectory::new();

    serve(&disk.clone(), move |address| {
        let mut small = Client::connect(address);
        assert!(is_accepted(&mut small, &producer("small", ID, Some(0))));
        small.publish(0, b"a");

        let mut large = Client::connect(address);
        assert!(is_accepted(&mut large, &producer("large", ID, Some(0))));
        fill(&disk, &mut large);

        let mut reconnected = Client::connect(address);
        assert!(is_accepted(&mut reconnected, &producer("small", ID, Some(1))));
        reconnected.publish(1, b"a");
        assert!(!is_accepted(&mut large, &producer("large", ID, Some(1))));
    })
    .await;
}
