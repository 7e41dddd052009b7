//! The warnings about clients whose settings can lose messages.

use folio_test_support::TempDir;
use folio_wire::message;
use folio_wire::protocol::{Command, PROTOCOL_VERSION, command};

use crate::client::{Client, ID};
use crate::process::Process;

fn serve(data: &TempDir) -> Process {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    command.args(["--set", "brokerDeduplicationEnabled=true", "--data"]).arg(data.path());
    Process::serve(&mut command, std::process::Stdio::piped()).unwrap()
}

fn connect(server: &Process, version: &str) -> Client {
    let mut client = Client::open(server.address());
    client.request(&Command::Connect(message!(command::Connect {
        client_version: version.to_owned(),
        protocol_version: Some(PROTOCOL_VERSION),
    })));
    client
}

#[test]
fn a_producer_that_uses_its_sequence_ids_again_causes_one_warning() {
    let data = TempDir::new("warnings");
    let mut server = serve(&data);
    for (name, sequence_ids) in [("steady", [0, 1, 2, 3]), ("restarting", [0, 1, 0, 0])] {
        let mut client = connect(&server, "Pulsar-CPP-v4.2.0");
        client.request(&Command::Producer(message!(command::Producer {
            topic: "orders".to_owned(),
            producer_id: ID,
            producer_name: Some(name.to_owned()),
            epoch: Some(1),
            user_provided_name: Some(true),
        })));
        for sequence_id in sequence_ids {
            client.publish(sequence_id, b"message");
        }
    }

    let log = server.stop();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("`folio.ownSequenceIds=true`")).collect();
    assert!(matches!(warnings[..], [only] if only.contains("restarting")), "{log}");
}
