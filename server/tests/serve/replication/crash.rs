//! Kills two `folio serve` processes while one replicates to the other.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::thread;

use folio_test_support::{TempDir, count, quick_or_long, wait_until};
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};

use super::forwarder::Forwarder;
use super::{NAMESPACE, REPLICATION, cluster_data};
use crate::client::{Client, ID, frame, send_entry, subscribe};

/// A `folio serve` process. Dropping it sends SIGKILL.
struct Process {
    child: Child,
    address: SocketAddr,
    http: SocketAddr,
}

impl Process {
    fn start(cluster: &str, data: &TempDir) -> Self {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_folio"));
        command.args(["serve", "--listen", "0", "--http", "0", "--log", "error", "--set"]);
        command.arg(format!("clusterName={cluster}")).arg("--data").arg(data.path());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut next = |scheme| lines.find_map(|line| line.split_once(scheme)?.1.parse().ok()).unwrap();
        Self { address: next("pulsar://"), http: next("http://"), child }
    }

    #[track_caller]
    fn change(&self, method: &str, path: &str, body: &str) {
        let (mut client, mut response) = (Client::open(self.http), String::new());
        let request =
            format!("{method} /admin/v2/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        client.write(request.as_bytes());
        client.0.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.0 20"), "{response}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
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
fn every_message_arrives_once_and_in_order_through_kills_of_either_server() {
    let (total, kills) = (count::<u64>("FOLIO_MESSAGES", 12_000, 1_000_000), quick_or_long(4, 40));
    let (us_data, eu_data) = (TempDir::new("replication-us"), TempDir::new("replication-eu"));
    let (mut us, mut eu) = (Process::start("us", &us_data), Process::start("eu", &eu_data));
    let forwarder = Forwarder::new(Some(eu.address));
    Client::connect(eu.address).succeed(&subscribe("orders", "check", ID));
    us.change("POST", &format!("{NAMESPACE}/deduplication"), "true");
    us.change("PUT", "clusters/eu", &cluster_data(forwarder.address));
    us.change("POST", REPLICATION, r#"["us","eu"]"#);

    let round_bytes = usize::try_from(total / kills).unwrap() * send(0).len();
    for round in 1..=kills {
        forwarder.state().bytes = 0;
        let publishing = publish_up_to(us.address, total * round / kills);
        wait_until("half of the round's entries are sent", || forwarder.state().bytes > round_bytes / 2);
        // The order is destination, source, source, destination, so that each also dies twice in a row.
        if round % 4 < 2 {
            forwarder.state().target = None;
            drop(eu);
            eu = Process::start("eu", &eu_data);
            forwarder.state().target = Some(eu.address);
        } else {
            drop(us);
            us = Process::start("us", &us_data);
        }
        publishing.join().unwrap();
    }
    // One more message shows that no duplicate follows the others.
    publish_up_to(us.address, total + 1).join().unwrap();

    let mut consumer = Client::connect(eu.address);
    consumer.succeed(&subscribe("orders", "check", ID));
    consumer.flow(u32::try_from(total + 1).unwrap());
    for number in 0..=total {
        let (_, sequence_id, received) = consumer.message();
        assert_eq!((sequence_id, received), (number, payload(number)));
    }
}
