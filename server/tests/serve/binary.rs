//! The options, output and exit codes of `folio serve`, and the commands that go with it.

mod cluster;
mod image;
mod migration;
mod repair;
mod secured;
mod settings;

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use folio_test_support::{TempDir, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::client::{Client, ID, subscribe};

const ANY_PORT: &str = "127.0.0.1:0";

/// Returns a `folio` command that runs in `folder`, with the space-separated `arguments`.
fn folio(folder: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.current_dir(folder).env_remove("FOLIO_TOKEN").args(arguments.split(' '));
    command
}

/// Runs a command that must fail to start, and returns its standard error.
#[track_caller]
fn refusal(command: &mut Command) -> String {
    let (code, error) = Process::spawn(command).finish();
    assert_eq!(code, Some(2), "{error}");
    error
}

/// A `folio` process, which is killed if the test fails.
struct Process(Child);

impl Process {
    fn start(data: &TempDir, listen: &str, http: &str) -> Self {
        Self::spawn(
            folio(data.path(), "serve --data").arg(data.path()).args(["--listen", listen, "--http", http]),
        )
    }

    fn spawn(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Waits until the server is ready, and returns the URLs that it printed.
    fn urls(&mut self) -> Vec<String> {
        let lines = BufReader::new(self.0.stdout.take().unwrap()).lines().take(4);
        let text = lines.map(|line| line.unwrap() + " ").collect::<String>();
        assert!(text.starts_with("Folio is ready"), "{:?}", self.finish());
        text.split(' ').filter(|word| word.contains("://")).map(str::to_owned).collect()
    }

    /// Stops the server, and returns its standard error.
    fn stop(mut self) -> String {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        let (code, error) = self.finish();
        assert_eq!(code, Some(0), "{error}");
        error
    }

    /// Waits for the process to exit, and returns its exit code and standard error.
    fn finish(&mut self) -> (Option<i32>, String) {
        wait_until("the process exits", || self.0.try_wait().unwrap().is_some());
        let mut error = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut error).unwrap();
        (self.0.wait().unwrap().code(), error)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn it_prints_how_to_connect_and_exits_with_0_on_sigterm() {
    let data = TempDir::new("serve-binary");
    let mut process = Process::start(&data, ANY_PORT, ANY_PORT);
    let lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
    let lines: Vec<_> = lines.take(4).map(Result::unwrap).collect();
    assert!(lines[0].starts_with("Folio is ready"), "{lines:?}");
    assert!(lines[2].contains("http://127.0.0.1:"), "{lines:?}");
    assert!(lines[3].ends_with(data.path().to_str().unwrap()), "{lines:?}");
    let mut client = Client::connect(lines[1].split_once("pulsar://").unwrap().1.parse().unwrap());

    kill_process(Pid::from_child(&process.0), Signal::TERM).unwrap();
    client.assert_closed();
    drop(client);
    assert_eq!(process.finish(), (Some(0), String::new()));
}

#[test]
fn a_port_in_use_is_reported_with_its_flag() {
    let (data, listener) = (TempDir::new("serve-port"), TcpListener::bind(ANY_PORT).unwrap());
    let taken = listener.local_addr().unwrap().to_string();
    for (listen, http, flag) in [(&*taken, ANY_PORT, "--listen"), (ANY_PORT, &*taken, "--http")] {
        let (code, error) = Process::start(&data, listen, http).finish();
        assert_eq!(code, Some(2));
        assert!(error.contains(&format!("cannot listen on {taken}")) && error.contains(flag), "{error}");
    }
}

#[test]
fn delivering_a_message_above_a_lowered_size_limit_is_logged_once() {
    let data = TempDir::new("serve-lowered");
    let server = folio::Server::builder().open(data.path()).unwrap();
    drop(Client::consumer(&server, "orders", "sub"));
    for sequence_id in 0..2 {
        Client::producer(&server, "orders").publish(sequence_id, &vec![0; 200_000]);
    }
    server.shutdown().unwrap();

    let arguments =
        format!("serve --data . --listen {ANY_PORT} --http {ANY_PORT} --set maxMessageSize=100000");
    let mut process = Process::spawn(&mut folio(data.path(), &arguments));
    let mut consumer = Client::connect(process.urls()[0].trim_start_matches("pulsar://").parse().unwrap());
    consumer.succeed(&subscribe("orders", "sub", ID));
    for _ in 0..2 {
        consumer.flow(1);
        assert_eq!(consumer.message().2.len(), 200_000);
    }
    drop(consumer);

    let log = process.stop();
    assert_eq!(log.matches("exceeds `maxMessageSize`").count(), 1, "{log}");
}

#[test]
fn an_invalid_number_of_partitions_is_reported_with_its_range() {
    let data = TempDir::new("serve-partitions");
    let error = refusal(&mut folio(data.path(), "serve --set defaultNumPartitions=many"));
    assert!(error.contains("an integer from -1 to") && !error.contains("no limit"), "{error}");
}
