//! Starts and stops a server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io, thread};

use folio_admin::admin;
use folio_broker::{BackupError, BackupReport, Broker, BrokerBuilder};
use folio_cluster::Cluster;
use folio_net::accept::{self, Entrance, Ports};
use folio_service::config::{Listeners, Settings};
use folio_service::error::Error;
use folio_service::limits;
use folio_service::security::{Security, check_peer_certificate};
use folio_service::service::{self, Service};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;

use crate::builder::ServerBuilder;

/// Fails if other machines could use the server without a token, and warns if they would send it unencrypted.
fn check_exposure(settings: &Settings, security: &Security) -> Result<(), Error> {
    let is_exposed = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
    let plain = [settings.binary.plain, settings.http.plain].into_iter().flatten().find(is_exposed);
    let tls = [settings.binary.tls, settings.http.tls].into_iter().flatten().find(is_exposed);
    match (plain, plain.or(tls)) {
        (_, Some(address)) if security.is_open() && !settings.allow_unauthenticated => {
            return Err(Error::Unauthenticated(address));
        }
        (Some(address), _) if security.is_authenticating() => {
            tracing::warn!(%address, "this port has no TLS, so credentials cross the network unencrypted");
        }
        _ => {}
    }
    Ok(())
}

/// A tokio runtime that, unlike a plain one, may be dropped in an async context.
struct Threads {
    runtime: Option<Runtime>,
    handle: Handle,
}

impl Threads {
    fn start(name: &str) -> Result<Self, Error> {
        // The broker's workers need CPUs too.
        let threads = thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(2));
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            builder.worker_threads(threads).thread_name(name).enable_all().build().map_err(Error::Threads)?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Cancels the tasks, and blocks until the threads have stopped.
    fn join(mut self) {
        self.runtime = None;
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A running broker that Pulsar clients can connect to. It has its own threads.
///
/// Dropping it [shuts it down](Self::shutdown) and ignores errors.
pub struct Server {
    address: SocketAddr,
    http_address: SocketAddr,
    binary: Listeners,
    http: Listeners,
    probes: Listeners,
    broker: Broker,
    running: Option<(oneshot::Sender<()>, AcceptThread)>,
}

type Open<'a> = Box<dyn FnOnce(BrokerBuilder) -> Result<Broker, folio_broker::Error> + 'a>;
type AcceptThread = thread::JoinHandle<Result<(), Error>>;

impl Server {
    /// Returns a builder for a server on free loopback ports.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::new()
    }

    /// Not generic, so that it is compiled once instead of in each calling crate.
    pub(crate) fn start(
        mut settings: Settings,
        cluster: Option<Cluster>,
        open: Open<'_>,
    ) -> Result<Self, Error> {
        limits::validate(&settings.limits).map_err(Error::Limits)?;
        let has_tls_port = settings.binary.tls.or(settings.http.tls).is_some();
        let security = Security::new(&settings.security, has_tls_port).map_err(Error::Config)?;
        check_exposure(&settings, &security)?;
        if cluster.is_some() && settings.http.tls.is_some() {
            check_peer_certificate(&settings.security).map_err(Error::Config)?;
        }
        let (runtime, consuming) = (Threads::start("folio-net")?, Threads::start("folio-deliver")?);
        let entered = runtime.handle.enter();
        let ports = Ports::bind(&mut settings.binary, security.tls.clone())?;
        let http_ports = Ports::bind(&mut settings.http, security.tls.clone())?;
        let mut probes = settings.http.with_only_plain(settings.probe_port);
        let probe_ports = Ports::bind(&mut probes, None)?;
        drop(entered);

        let (binary, http) = (settings.binary, settings.http);
        let (Some(address), Some(http_address)) = (binary.plain.or(binary.tls), http.plain.or(http.tls))
        else {
            return Err(Error::Config("the binary protocol and the admin API each need a port".to_owned()));
        };
        let service = Service::start(settings, security, cluster, open)?;
        let stats = Arc::downgrade(&service.stats);
        let membership =
            service.topics.join(Box::new(move || stats.upgrade().map_or_default(|stats| stats.loads())))?;
        let (broker, (stop, stopped)) = (service.topics.broker.clone(), oneshot::channel::<()>());
        let run = move || {
            if let Some(tls) = service.security.tls.clone() {
                runtime.handle.spawn(tls.refresh());
            }
            let (entrance, arrivals) = Entrance::new();
            runtime.handle.spawn(admin::serve(http_ports, probe_ports, Arc::clone(&service), entrance));
            runtime.handle.spawn(service::follow(Arc::clone(&service)));
            runtime.handle.spawn(service::expire(Arc::clone(&service)));
            runtime.handle.spawn(service::measure_memory(Arc::clone(&service)));
            runtime.handle.spawn(Arc::clone(&service.stats).run(Arc::clone(&service.topics)));
            consuming.handle.spawn(service::replicate(Arc::clone(&service)));
            let mut left = Ok(());
            // The connections stay open during the handover, so that clients can look up the new owners.
            let stop = async {
                drop(stopped.await);
                if let Some(membership) = membership {
                    left = membership.leave().await;
                }
                left.is_ok()
            };
            runtime.handle.block_on(accept::serve(
                ports,
                arrivals,
                Arc::clone(&service),
                consuming.handle.clone(),
                Box::pin(stop),
            ));
            service.replication.begin_shutdown();
            // In this order, because the consuming connections use the other runtime's timers.
            consuming.join();
            runtime.join();
            service.topics.stop(left)
        };
        let thread =
            thread::Builder::new().name("folio-accept".to_owned()).spawn(run).map_err(Error::Threads)?;
        Ok(Self { address, http_address, binary, http, probes, broker, running: Some((stop, thread)) })
    }

    /// Returns the address of the binary protocol. It is the one with TLS if there is no other.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address of the admin API. It is the one with TLS if there is no other.
    pub fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Returns the address of the binary protocol over TLS, if it has one.
    pub fn tls_address(&self) -> Option<SocketAddr> {
        self.binary.tls
    }

    /// Returns the address of the admin API over TLS, if it has one.
    pub fn https_address(&self) -> Option<SocketAddr> {
        self.http.tls
    }

    /// Returns the address that serves only the probes, if the setting `probePort` gives it one.
    pub fn probe_address(&self) -> Option<SocketAddr> {
        self.probes.plain
    }

    /// Returns the service URL of [`address`](Self::address), such as `pulsar://127.0.0.1:6650`.
    pub fn url(&self) -> String {
        let scheme = if self.binary.plain.is_some() { "pulsar" } else { "pulsar+ssl" };
        format!("{scheme}://{}", self.address)
    }

    /// Returns the broker of the persistent topics, for use within this process.
    ///
    /// It names a topic of `public/default` by its last part, and others as `tenant/namespace/topic`. In a
    /// cluster, it opens only the topics that this server owns. It [runs jobs inline](BrokerBuilder::allow_inline), so
    /// a slow callback delays the server's other clients. A callback may run within a tokio runtime, where calls
    /// such as `block_on` panic.
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Backs the running server up to `directory`, as `folio backup` does. Blocks until the backup is durable.
    ///
    /// To restore it, [open](ServerBuilder::open) a copy of `directory/data`.
    ///
    /// # Errors
    /// Fails like [`Broker::backup`]. A server in memory or in a cluster returns [`BackupError::Unsupported`].
    pub fn backup(&self, directory: impl AsRef<Path>) -> Result<BackupReport, BackupError> {
        self.broker.backup(directory)
    }

    /// Stops accepting messages, sends the receipts of those in flight, and closes the store.
    ///
    /// Blocks until all acknowledgements are persisted. Clients get 5 seconds to read their last responses.
    /// A broker of a cluster first hands over its topics, which the others can then open at once.
    ///
    /// # Errors
    /// Fails if the state of a topic could not be stored. In a cluster, it fails instead of waiting for etcd
    /// or the bucket to come back.
    pub fn shutdown(mut self) -> Result<(), Error> {
        self.stop()
    }

    fn stop(&mut self) -> Result<(), Error> {
        let Some((stop, thread)) = self.running.take() else { return Ok(()) };
        drop(stop);
        thread.join().map_err(|_| Error::Threads(io::Error::other("a thread panicked")))?
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _stopped = self.stop();
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, http_address, .. } = self;
        f.debug_struct("Server").field("address", address).field("http", http_address).finish_non_exhaustive()
    }
}
