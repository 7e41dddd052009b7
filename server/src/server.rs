//! Starts and stops a server.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io, thread};

use folio_broker::ledger::LedgerOpenError;
use folio_broker::{Broker, BrokerBuilder};
use tokio::net::TcpListener;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;

use crate::limits::Limits;
use crate::service::Service;
use crate::{accept, admin};

/// An error from starting or stopping a [`Server`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A listener could not be opened, for example because its port is in use.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
    /// The address is reachable from other machines, which needs [`ServerBuilder::allow_unauthenticated`].
    #[error("{0} is not a loopback address, and the server has no authentication")]
    Unauthenticated(SocketAddr),
    /// One of the [`Limits`] is invalid.
    #[error("invalid limit: {0}")]
    Limits(&'static str),
    /// The store could not be opened or closed.
    #[error(transparent)]
    Broker(#[from] folio_broker::Error),
    /// The partitioned topics and namespace policies could not be loaded.
    #[error("cannot list the stored topics: {0}")]
    Catalog(#[source] LedgerOpenError),
    /// The server's threads could not be started, or have panicked.
    #[error("cannot run the server's threads: {0}")]
    Threads(#[source] io::Error),
}

/// Configures and starts a [`Server`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `open` or `in_memory` is called"]
pub struct ServerBuilder {
    listen: SocketAddr,
    http: SocketAddr,
    limits: Limits,
    allow_unauthenticated: bool,
}

impl ServerBuilder {
    /// Sets the address of the binary protocol. Defaults to a free port on 127.0.0.1.
    pub fn listen(self, listen: SocketAddr) -> Self {
        Self { listen, ..self }
    }

    /// Sets the address of the admin routes. Defaults to a free port on 127.0.0.1.
    pub fn http(self, http: SocketAddr) -> Self {
        Self { http, ..self }
    }

    /// Sets the limits on messages, clients and buffers.
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Allows addresses other than loopback. Anyone who can reach them can read and delete all messages.
    pub fn allow_unauthenticated(self, allow_unauthenticated: bool) -> Self {
        Self { allow_unauthenticated, ..self }
    }

    /// Starts a server that syncs its messages to the directory `path`, which is created if necessary.
    ///
    /// Blocks while the store is recovered.
    ///
    /// # Errors
    /// Fails if a setting is invalid, a port is in use, or the store cannot be [opened](BrokerBuilder::open).
    pub fn open(self, path: impl AsRef<Path>) -> Result<Server, Error> {
        self.start(|broker| broker.open(path))
    }

    /// Starts a server that stores everything in memory.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a port is in use.
    pub fn in_memory(self) -> Result<Server, Error> {
        self.start(BrokerBuilder::in_memory)
    }

    fn bind(&self, address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
        if !self.allow_unauthenticated && !address.ip().to_canonical().is_loopback() {
            return Err(Error::Unauthenticated(address));
        }
        let bound = accept::bind(address).and_then(|listener| Ok((listener.local_addr()?, listener)));
        bound.map(|(address, listener)| (listener, address)).map_err(|error| Error::Listen(address, error))
    }

    fn start(
        self,
        open: impl FnOnce(BrokerBuilder) -> Result<Broker, folio_broker::Error>,
    ) -> Result<Server, Error> {
        self.limits.validate().map_err(Error::Limits)?;
        let (runtime, consuming) = (Threads::start("folio-net")?, Threads::start("folio-deliver")?);
        let entered = runtime.handle.enter();
        let ((listener, address), (http_listener, http_address)) =
            (self.bind(self.listen)?, self.bind(self.http)?);
        drop(entered);
        let service = Service::start(self.limits, open)?;
        let (broker, (stop, stopped)) = (service.broker.clone(), oneshot::channel::<()>());
        let run = move || {
            runtime.handle.spawn(admin::serve(http_listener, Arc::clone(&service)));
            let stop = async { drop(stopped.await) };
            runtime.handle.block_on(accept::serve(
                listener,
                Arc::clone(&service),
                consuming.handle.clone(),
                stop,
            ));
            // In this order, because the consuming connections use the other runtime's timers.
            consuming.join();
            runtime.join();
            folio_broker::wait(service.close())
        };
        let thread =
            thread::Builder::new().name("folio-accept".to_owned()).spawn(run).map_err(Error::Threads)?;
        Ok(Server { address, http_address, broker, running: Some((stop, thread)) })
    }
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
    broker: Broker,
    running: Option<(oneshot::Sender<()>, AcceptThread)>,
}

type AcceptThread = thread::JoinHandle<Result<(), folio_broker::Error>>;

impl Server {
    /// Returns a builder for a server on free loopback ports.
    pub fn builder() -> ServerBuilder {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        ServerBuilder {
            listen: any_port,
            http: any_port,
            limits: Limits::default(),
            allow_unauthenticated: false,
        }
    }

    /// Returns the address of the binary protocol.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address of the admin routes.
    pub fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Returns the service URL for clients, such as `pulsar://127.0.0.1:6650`.
    pub fn url(&self) -> String {
        format!("pulsar://{}", self.address)
    }

    /// Returns the broker of the persistent topics, for use within this process.
    ///
    /// It names a topic of `public/default` by its last part, and others as `tenant/namespace/topic`.
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Stops accepting messages, sends the receipts of those in flight, and closes the store.
    ///
    /// Blocks until all acknowledgements are persisted. Clients get 5 seconds to read their last responses.
    ///
    /// # Errors
    /// Fails if the state of a topic could not be stored.
    pub fn shutdown(mut self) -> Result<(), Error> {
        self.stop()
    }

    fn stop(&mut self) -> Result<(), Error> {
        let Some((stop, thread)) = self.running.take() else { return Ok(()) };
        drop(stop);
        Ok(thread.join().map_err(|_| Error::Threads(io::Error::other("a thread panicked")))??)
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
