//! Runs the `folio` binary as a child process.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use folio_test_support::wait_until;

/// The number of lines that `folio serve` prints when it is ready.
const READY_LINES: usize = 4;

/// A child process, which is killed when it is dropped.
pub(crate) struct Process {
    child: Child,
    /// The URLs that the server printed. Empty until it is ready.
    urls: Vec<String>,
}

impl Process {
    /// Spawns `command`, and captures its standard output and standard error.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self::spawn_with_log(command, Stdio::piped())
    }

    /// Spawns a server whose standard error goes to `log`, and waits until it is ready.
    ///
    /// Returns `None` if the server fails to start.
    pub(crate) fn serve(command: &mut Command, log: impl Into<Stdio>) -> Option<Self> {
        let mut process = Self::spawn_with_log(command, log.into());
        if process.wait_until_ready() {
            return Some(process);
        }

        assert_ne!(process.finish().0, Some(0));
        None
    }

    fn spawn_with_log(command: &mut Command, log: Stdio) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        Self { child, urls: Vec::new() }
    }

    /// Takes the standard output, and returns its lines.
    pub(crate) fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.child.stdout.take().unwrap()).lines().map(Result::unwrap)
    }

    /// Reads the server's URLs from its standard output. Returns `false` if it exits instead.
    fn wait_until_ready(&mut self) -> bool {
        let text = self.lines().take(READY_LINES).collect::<Vec<_>>().join(" ");
        self.urls = text.split(' ').filter(|word| word.contains("://")).map(str::to_owned).collect();
        text.starts_with("Folio is ready")
    }

    /// Waits until the server is ready, and returns the URLs that it printed.
    pub(crate) fn urls(&mut self) -> Vec<String> {
        if self.urls.is_empty() {
            assert!(self.wait_until_ready(), "{:?}", self.finish());
        }
        self.urls.clone()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address_of("pulsar://")
    }

    pub(crate) fn http_address(&self) -> SocketAddr {
        self.address_of("http://")
    }

    fn address_of(&self, scheme: &str) -> SocketAddr {
        let address = self.urls.iter().find_map(|url| url.strip_prefix(scheme));
        address.expect("the server must be ready").parse().unwrap()
    }

    /// Sends SIGTERM, waits for a successful exit, and returns the captured standard error.
    #[cfg(unix)]
    pub(crate) fn stop(&mut self) -> String {
        self.stop_with(|| ())
    }

    /// Like [`stop`](Self::stop), but calls `close_clients` after the signal, while the server waits for them.
    #[cfg(unix)]
    pub(crate) fn stop_with(&mut self, close_clients: impl FnOnce()) -> String {
        use rustix::process::{Pid, Signal, kill_process};

        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        close_clients();

        let (code, error) = self.finish();
        assert_eq!(code, Some(0), "{error}");
        error
    }

    /// Waits for the process to exit, and returns its exit code and the captured standard error.
    pub(crate) fn finish(&mut self) -> (Option<i32>, String) {
        wait_until("the process exits", || self.child.try_wait().unwrap().is_some());

        let error = self.child.stderr.take().map(|pipe| std::io::read_to_string(pipe).unwrap());
        (self.child.wait().unwrap().code(), error.unwrap_or_default())
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        let _already_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
