//! `folio serve`: runs a server until the process is asked to stop.

pub(crate) mod image;
mod memory;

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use folio::{Error, Server, ServerBuilder};
use signal_hook::consts::{SIGINT, SIGTERM};
use tracing_subscriber::filter::LevelFilter;

use crate::output::{Failure, print};
use crate::owner::check_owner;
use crate::repair::is_url;
use crate::sources::Sources;

pub(crate) const HELP: &str = "\
Settings have the names of Pulsar's broker.conf, and docs/server/settings.md lists them. Later sources override
earlier ones:
  1. --config FILE
  2. environment variables PULSAR_PREFIX_<name>, such as PULSAR_PREFIX_clusterName
  3. environment variables FOLIO_SET_<NAME>, such as FOLIO_SET_CLUSTER_NAME
  4. --set KEY=VALUE
  5. --listen, --http, --storage and --etcd

With --storage, the S3 endpoint, region and keys come from AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY. See docs/server/cluster.md.

Exit codes:
  0  the server stopped cleanly
  1  the server did not stop cleanly
  2  the command could not start the server";

#[derive(Debug, clap::Args)]
pub(crate) struct Serve {
    /// The directory that stores the messages. It is created if necessary. Defaults to folio-data.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["storage", "etcd"])]
    data: Option<PathBuf>,
    /// Run as a broker of the cluster that stores its messages at `s3://BUCKET/PREFIX`. Needs --etcd.
    #[arg(long, value_name = "URL")]
    storage: Option<String>,
    #[command(flatten)]
    sources: Sources,
    /// The address for Pulsar clients, as HOST:PORT or PORT. Defaults to the settings, or 127.0.0.1:6650.
    #[arg(long, value_name = "ADDR", value_parser = parse_address)]
    listen: Option<SocketAddr>,
    /// The address for the admin API, as HOST:PORT or PORT. Defaults to the settings, or 127.0.0.1:8080.
    #[arg(long, value_name = "ADDR", value_parser = parse_address)]
    http: Option<SocketAddr>,
    /// Allow addresses other than loopback without authentication. Anyone who can reach them can read and
    /// delete all messages.
    #[arg(long)]
    allow_unauthenticated: bool,
    /// Act as Pulsar's container image does: apply environment variables without a prefix, only warn about
    /// missing authentication, and print the lines that its launchers wait for.
    #[arg(long)]
    pulsar_image: bool,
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

    /// `OPEN_MAX` of macOS, which can reject a higher limit even if the hard limit allows it.
    const FALLBACK_LIMIT: u64 = 10_240;

    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set_limit = |limit| setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum }).is_ok();

    let is_at_maximum = maximum.is_some_and(set_limit);
    if !is_at_maximum && current.is_some_and(|limit| limit < FALLBACK_LIMIT) {
        let _raised = set_limit(FALLBACK_LIMIT);
    }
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

/// Describes a failure to start, with the flags or settings that resolve it.
fn explain(error: &Error, builder: &ServerBuilder) -> String {
    match error {
        Error::Unauthenticated(_) => format!(
            "{error}; set `authenticationEnabled`, choose loopback addresses with --listen and --http or \
             `bindAddress`, or pass --allow-unauthenticated"
        ),
        Error::Listen(address, _) => {
            let remedies = [
                ("brokerServicePort", "--listen, or `bindAddress` and `brokerServicePort`"),
                ("webServicePort", "--http, or `bindAddress` and `webServicePort`"),
                ("brokerServicePortTls", "`brokerServicePortTls`"),
                ("webServicePortTls", "`webServicePortTls`"),
                ("probePort", "`probePort`"),
            ];
            let port = Some(address.port().to_string());
            let remedies = remedies.iter().filter(|(key, _)| builder.get(key) == port).map(|pair| pair.1);
            format!(
                "{error}; choose another address with {}",
                remedies.collect::<Vec<_>>().join(", or with ")
            )
        }
        // The range of each limit is checked when it is set, which leaves only this relation.
        Error::Limits(_) => "invalid configuration: `maxMessagePublishBufferSizeInMB` must exceed \
                             `maxMessageSize` by at least 10 KiB"
            .to_owned(),
        _ => error.to_string(),
    }
}

/// Returns the URLs of the listeners that a protocol has. `first` is the one with TLS if there is no other.
fn urls(schemes: [&str; 2], first: SocketAddr, tls: Option<SocketAddr>) -> String {
    let addresses = [Some(first).filter(|first| Some(*first) != tls), tls];
    let urls = schemes.iter().zip(addresses).filter_map(|(scheme, at)| Some(format!("{scheme}://{}", at?)));
    urls.collect::<Vec<_>>().join("  ")
}

impl Serve {
    /// Applies the sources of settings, in the order of [`HELP`].
    fn configure(&self) -> Result<ServerBuilder, Error> {
        let builder = Server::builder().set("brokerServicePort", "6650")?.set("webServicePort", "8080")?;
        let mut builder = self.sources.apply(builder, self.storage.as_deref(), self.pulsar_image)?;
        if let Some(address) = self.listen {
            builder = builder.listen(address);
        }
        if let Some(address) = self.http {
            builder = builder.http(address);
        }
        if let Some(max_files) = raise_file_limit() {
            builder = builder.max_open_files(max_files);
        }
        Ok(builder.allow_unauthenticated(self.allow_unauthenticated || self.pulsar_image))
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        memory::disable_huge_pages();
        let wait_for_signal = stop_signal().map_err(Failure::begin)?;
        tracing_subscriber::fmt().with_writer(crate::output::log_writer).with_max_level(self.log).init();
        let builder = self.configure().map_err(Failure::begin)?;
        memory::fit_allocator_to_budget(&builder).map_err(Failure::begin)?;
        let [storage, etcd] = ["storageUrl", "etcdEndpoints"].map(|key| builder.get(key).unwrap_or_default());
        // An empty flag, as from an unset variable, must not select a local directory.
        let wants_cluster = self.storage.is_some()
            || !self.sources.etcd.is_empty()
            || !(storage.is_empty() && etcd.is_empty());
        let mut is_new_store = false;
        let (started, store) = if wants_cluster && self.data.is_none() {
            (builder.clone().connect(), format!("storage  {storage}\n  etcd     {etcd}"))
        } else {
            let data = self.data.unwrap_or_else(|| "folio-data".into());
            if is_url(&data) {
                let remedy = "for a bucket, use --storage and --etcd";
                return Err(Failure::Begin(format!("--data must be a directory, not a URL; {remedy}")));
            }
            check_owner(&data)?;
            is_new_store = !data.read_dir().is_ok_and(|mut entries| entries.next().is_some());
            let started = builder.clone().open(&data);
            (started, format!("data     {}", std::path::absolute(&data).unwrap_or(data).display()))
        };
        let server = started.map_err(|error| Failure::Begin(explain(&error, &builder)))?;
        if self.pulsar_image {
            image::warn_if_open(&server, &builder);
        }
        let admin = urls(["http", "https"], server.http_address(), server.https_address());
        // The server is useful even if nobody reads its output.
        let _printed = print(&format_args!(
            "Folio is ready. Press Ctrl-C to stop it.\n  clients  {}\n  admin    {admin}\n  {store}",
            urls(["pulsar", "pulsar+ssl"], server.address(), server.tls_address()),
        ));
        if self.pulsar_image {
            let _printed = print(&image::readiness(&admin, is_new_store));
        }
        wait_for_signal();
        server.shutdown().map_err(|error| Failure::Wrong(format!("the server did not stop cleanly: {error}")))
    }
}
