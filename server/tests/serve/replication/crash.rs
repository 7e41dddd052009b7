//! Kills two `folio serve` processes while one replicates to the other.

use std::io::{self, BufWriter, Write};
use std::net::SocketAddr;
use std::process::Stdio;
use std::thread;

use folio_test_support::{TempDir, count, quick_or_long, wait_until};
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};

use super::forwarder::Forwarder;
use super::{NAMESPACE, REPLICATION, cluster_data};
use crate::client::{Client, ID, frame, http_at, send_entry, subscribe};
use crate::process::Process;

fn start(cluster: &str, data: &TempDir) -> Process {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["serve", "--listen", "0", "--http", "0", "--log", "error", "--set"]);
    command.arg(format!("clusterName={cluster}")).arg("--data").arg(data.path());
    Process::serve(&mut command, Stdio::inherit()).unwrap()
}

#[track_caller]
fn change(server: &Process, method: &str, path: &str, body: &str) {
    let (status, text) = http_at(server.http_address(), method, path, "", body);
    assert!(matches!(status, 200 | 204), "{status} {text}");
}

fn payload(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(8)
}

fn send(number: u64) -> Vec<u8> {
    send_entry(number, &Entry::new(Metadata::new("numbers", number, 1), &payload(number)).encode().unwrap())
}

/// Publishes the numbers below `end` that the source does not have, until it has all or is killed.
fn publish_up_to(source: SocketAddr, end: u64) -> thread::JoinHandle<()> {
    let mut client = Client::connect(source);
    let request = message!(command::Producer {
        topic: "orders".to_owned(),
        producer_id: ID,
        producer_name: Some("numbers".to_owned()),
    });
    let Command::ProducerSuccess(success) = client.request(&Command::Producer(request)) else {
        panic!("refused")
    };
    let (first, socket) = ((success.last_sequence_id() + 1).cast_unsigned(), client.0.try_clone().unwrap());
    thread::spawn(move || {
        let writing = thread::spawn(move || -> io::Result<()> {
            let mut output = BufWriter::new(socket);
            (first..end).try_for_each(|number| output.write_all(&send(number)))?;
            output.write_all(&frame(
                &Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })),
                &[],
            ))?;
            output.flush()
        });
        while client.read().is_some_and(|(response, _)| !matches!(response, Command::Success(_))) {}
        let _fails_if_the_source_was_killed = writing.join().unwrap();
    })
}

/// Each kill comes while entries cross the connection. The source deduplicates the test's own retries.
#[test]
#[ignore = "slow"]
fn every_message_arrives_once_and_in_order_through_kills_of_either_server() {
    let (total, kills) = (count::<u64>("FOLIO_MESSAGES", 12_000, 1_000_000), quick_or_long(4, 40));
    let (us_data, eu_data) = (TempDir::new("replication-us"), TempDir::new("replication-eu"));
    let (mut us, mut eu) = (start("us", &us_data), start("eu", &eu_data));
    let forwarder = Forwarder::new(Some(eu.address()));
    Client::connect(eu.address()).succeed(&subscribe("orders", "check", ID));
    change(&us, "POST", &format!("{NAMESPACE}/deduplication"), "true");
    change(&us, "PUT", "clusters/eu", &cluster_data(forwarder.address));
    change(&us, "POST", REPLICATION, r#"["us","eu"]"#);

    let round_bytes = usize::try_from(total / kills).unwrap() * send(0).len();
    for round in 1..=kills {
        forwarder.state().bytes = 0;
        let publishing = publish_up_to(us.address(), total * round / kills);
        wait_until("half of the round's entries are sent", || forwarder.state().bytes > round_bytes / 2);
        // The order is destination, source, source, destination, so that each also dies twice in a row.
        if round % 4 < 2 {
            forwarder.state().target = None;
            drop(eu);
            eu = start("eu", &eu_data);
            forwarder.state().target = Some(eu.address());
        } else {
            drop(us);
            us = start("us", &us_data);
        }
        publishing.join().unwrap();
    }
    // One more message shows that no duplicate follows the others.
    publish_up_to(us.address(), total + 1).join().unwrap();

    let mut consumer = Client::connect(eu.address());
    consumer.succeed(&subscribe("orders", "check", ID));
    consumer.flow(u32::try_from(total + 1).unwrap());
    for number in 0..=total {
        let (_, sequence_id, received) = consumer.message();
        assert_eq!((sequence_id, received), (number, payload(number)));
    }
}
