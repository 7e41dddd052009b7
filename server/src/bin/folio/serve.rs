//! `folio serve`: runs a server until the process is asked to stop.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use folio::{Error, Limits, Server};
use signal_hook::consts::{SIGINT, SIGTERM};
use tracing_subscriber::filter::LevelFilter;

use crate::output::{Failure, print};

/// The file descriptors that are left for the store and the admin routes.
const RESERVED_FILES: usize = 512;

#[derive(Debug, clap::Args)]
pub(crate) struct Serve {
    /// The directory that stores the messages. It is created if necessary.
    #[arg(long, value_name = "DIR", default_value = "folio-data")]
    data: PathBuf,
    /// The address for Pulsar clients, as HOST:PORT or PORT.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6650", value_parser = parse_address)]
    listen: SocketAddr,
    /// The address for the admin routes, as HOST:PORT or PORT.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080", value_parser = parse_address)]
    http: SocketAddr,
    /// Allow addresses other than loopback. Anyone who can reach them can read and delete all messages.
    #[arg(long)]
    allow_unauthenticated: bool,
    /// Change a setting. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The lowest level to log to standard error: off, error, warn, info or debug.
    #[arg(long, value_name = "LEVEL", default_value = "warn")]
    log: LevelFilter,
}

fn parse_address(text: &str) -> Result<SocketAddr, String> {
    if let Ok(port) = text.parse() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let addresses = text.to_socket_addrs().map_err(|error| format!("expected HOST:PORT or PORT: {error}"))?;
    addresses.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the host has no address".to_owned())
}

/// Raises the limit on open files as far as allowed, and returns it.
#[cfg(unix)]
fn raise_file_limit() -> Option<usize> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    // macOS rejects an unlimited value.
    let _raised = setrlimit(Resource::Nofile, Rlimit { current: maximum.or(Some(10_240)), maximum });
    getrlimit(Resource::Nofile).current?.try_into().ok()
}

#[cfg(not(unix))]
fn raise_file_limit() -> Option<usize> {
    None
}

/// Returns a function that blocks until SIGINT or SIGTERM arrives. A second signal ends the process.
fn stop_signal() -> std::io::Result<impl FnOnce()> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&is_stopping))?;
        signal_hook::flag::register(signal, Arc::clone(&is_stopping))?;
    }
    #[cfg(unix)]
    let mut signals = signal_hook::iterator::Signals::new([SIGINT, SIGTERM])?;
    Ok(move || {
        while !is_stopping.load(std::sync::atomic::Ordering::Relaxed) {
            #[cfg(unix)]
            signals.wait().for_each(drop);
            #[cfg(not(unix))]
            std::thread::park_timeout(std::time::Duration::from_millis(100));
        }
    })
}

impl Serve {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let wait_for_signal = stop_signal().map_err(Failure::begin)?;
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(self.log).init();
        let mut limits = Limits::default();
        if let Some(files) = raise_file_limit() {
            // Clients must not take the descriptors that the store needs.
            limits.max_connections = limits.max_connections.min(files - RESERVED_FILES.min(files / 2));
        }
        let mut builder = Server::builder().listen(self.listen).http(self.http).limits(limits);
        for pair in &self.set {
            let (key, value) = pair.split_once('=').ok_or_else(|| Failure::begin("--set needs KEY=VALUE"))?;
            builder = builder.set(key, value).map_err(Failure::begin)?;
        }
        let server = builder.allow_unauthenticated(self.allow_unauthenticated).open(&self.data);
        let server = server.map_err(|error| match &error {
            Error::Unauthenticated(_) => {
                Failure::begin(format_args!("{error}; pass --allow-unauthenticated"))
            }
            Error::Listen(address, _) => {
                let flag = if *address == self.listen { "--listen" } else { "--http" };
                Failure::begin(format_args!("{error}; choose another address with {flag}"))
            }
            _ => Failure::begin(error),
        })?;
        let data = std::path::absolute(&self.data).unwrap_or(self.data);
        // The server is useful even if nobody reads its output.
        let _printed = print(&format_args!(
            "Folio is ready. Press Ctrl-C to stop it.\n  clients  {}\n  admin    http://{}\n  data     {}",
            server.url(),
            server.http_address(),
            data.display()
        ));
        wait_for_signal();
        server.shutdown().map_err(|error| Failure::Wrong(format!("the server did not stop cleanly: {error}")))
    }
}
