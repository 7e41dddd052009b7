//! Runs the `folio` binary.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use folio_test_support::wait_until;
use rustix::process::{Pid, Signal, kill_process};

/// Returns a command that runs `folio SUBCOMMAND`.
pub(super) fn folio(subcommand: &str) -> Command {
    let binary = std::env::var_os("FOLIO_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_folio").into());
    let mut command = Command::new(binary);
    command.arg(subcommand);
    command
}

/// A running server, which is killed when it is dropped.
pub(super) struct Process {
    child: Child,
    pub(super) address: SocketAddr,
    pub(super) http_address: SocketAddr,
}

impl Process {
    /// Serves `data`, or else a cluster, on free ports, and appends to the file `log`. Returns `None` if it exits.
    pub(super) fn start(data: Option<&Path>, settings: &[String], log: &Path) -> Option<Self> {
        let mut command = folio("serve");
        command.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        command.args(data.iter().flat_map(|data| ["--data".as_ref(), data.as_os_str()]));
        command.args(settings.iter().flat_map(|setting| ["--set", setting]));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let lines: Vec<_> =
            BufReader::new(child.stdout.take().unwrap()).lines().take(4).map(Result::unwrap).collect();
        let find =
            |scheme| lines.iter().find_map(|line| line.split_once(scheme)?.1.split(' ').next()?.parse().ok());
        let Some((address, http_address)) = find("pulsar://").zip(find("http://")) else {
            assert!(!child.wait().unwrap().success());
            return None;
        };
        Some(Self { child, address, http_address })
    }

    /// Sends SIGTERM, calls `close_clients`, and waits for a successful exit.
    pub(super) fn stop(&mut self, close_clients: impl FnOnce()) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        close_clients();
        wait_until("the server exits", || self.child.try_wait().unwrap().is_some());
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
    }

    pub(super) fn kill(&mut self) {
        let _already_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
