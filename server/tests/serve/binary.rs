//! The output and exit codes of `folio serve`.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use folio_test_support::{TempDir, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::client::Client;

const ANY_PORT: &str = "127.0.0.1:0";

/// A `folio serve` process, which is killed if the test fails.
struct Process(Child);

impl Process {
    fn start(data: &TempDir, listen: &str, http: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
        command.args(["serve", "--listen", listen, "--http", http, "--data"]).arg(data.path());
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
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
