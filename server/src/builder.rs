//! Configures a server.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;

use folio_broker::{BrokerBuilder, FileOptions};
use folio_cluster::{Cluster, ClusterBuilder, ImportTarget};
use folio_service::cluster;
use folio_service::config::{Config, Location, Settings, Store};
use folio_service::error::Error;
use folio_service::limits::{Descriptors, Limits};

use crate::server::Server;

/// Configures and starts a [`Server`]. A later call overrides what an earlier one has set.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `open`, `in_memory`, `connect` or `with_cluster` is called"]
pub struct ServerBuilder {
    config: Config,
    pub(crate) resumes_replication: bool,
}

impl ServerBuilder {
    pub(crate) fn new() -> Self {
        Self { config: Config::default(), resumes_replication: false }
    }

    /// Sets the address of the binary protocol. Defaults to a free port on 127.0.0.1.
    ///
    /// The TLS port, if there is one, uses the same host.
    pub fn listen(mut self, listen: SocketAddr) -> Self {
        self.config.settings.binary.set_plain(listen);
        self
    }

    /// Sets the address of the admin routes. Defaults to a free port on 127.0.0.1.
    ///
    /// The TLS port, if there is one, uses the same host.
    pub fn http(mut self, http: SocketAddr) -> Self {
        self.config.settings.http.set_plain(http);
        self
    }

    /// Sets the limits on messages, clients and buffers.
    ///
    /// Without this call, [`Limits::max_buffered_bytes`] is at most 1/32 of the setting `memoryBudgetMB`, and a
    /// broker of a cluster has twice as much.
    ///
    /// ```
    /// let mut limits = folio::Limits::default();
    /// limits.max_connections = 100;
    /// let server = folio::Server::builder().limits(limits).in_memory()?;
    /// # Ok::<(), folio::Error>(())
    /// ```
    pub fn limits(mut self, limits: Limits) -> Self {
        self.config.settings.limits = limits;
        self.config.has_buffer_limit = true;
        self
    }

    /// Sets the number of file descriptors that the server may use. Defaults to no limit.
    ///
    /// The store, the probes and the admin API get 512 of them, or about half if there are fewer than 1,024.
    /// [`Limits::max_connections`] is lowered to the rest.
    pub fn max_open_files(mut self, max_open_files: usize) -> Self {
        self.config.settings.descriptors = Descriptors::within(max_open_files);
        self
    }

    /// Allows addresses other than loopback. Anyone who can reach them can read and delete all messages.
    pub fn allow_unauthenticated(mut self, allow_unauthenticated: bool) -> Self {
        self.config.settings.allow_unauthenticated = allow_unauthenticated;
        self
    }

    /// Changes a setting. The names are those of Pulsar's `broker.conf`, and `docs/server/settings.md` lists them.
    ///
    /// ```
    /// let builder = folio::Server::builder().set("maxMessageSize", "1048576")?;
    /// assert_eq!(builder.get("maxMessageSize").as_deref(), Some("1048576"));
    /// # Ok::<(), folio::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Config`] if Folio has no such setting, or `value` is invalid.
    pub fn set(mut self, key: &str, value: &str) -> Result<Self, Error> {
        self.config.set(key, value).map_err(Error::Config)?;
        Ok(self)
    }

    /// Returns the value of a setting, or `None` if there is no such setting. Secrets are masked.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<String> {
        self.config.get(key)
    }

    /// Reads settings from a Java properties file, such as Pulsar's `standalone.conf`.
    ///
    /// When the server starts, it logs one warning that lists the keys that Folio does not have.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if the file cannot be read, or has an invalid value or an unsupported
    /// security setting.
    pub fn config_file(mut self, path: impl AsRef<Path>) -> Result<Self, Error> {
        self.config.read_file(path.as_ref()).map_err(Error::Config)?;
        Ok(self)
    }

    /// Reads settings from environment variables, such as those of [`std::env::vars_os`].
    ///
    /// `PULSAR_PREFIX_<name>` is treated like a line of a [file](Self::config_file). `FOLIO_SET_<name>`
    /// overrides it and is treated like a call of [`set`](Self::set); its name may be in upper snake case.
    ///
    /// # Errors
    /// Fails like those methods, and if a variable names a setting without the right prefix.
    pub fn environment(
        mut self,
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, Error> {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        self.config.read_environment(variables).map_err(Error::Config)?;
        Ok(self)
    }

    /// Starts a server that syncs its messages to the directory `path`, which is created if necessary.
    ///
    /// Blocks while the store is recovered.
    ///
    /// # Errors
    /// Fails if a setting is invalid, a port is in use, or the store cannot be [opened](BrokerBuilder::open).
    pub fn open(self, path: impl AsRef<Path>) -> Result<Server, Error> {
        let path = path.as_ref();
        let files =
            FileOptions { max_open_files: self.config.settings.descriptors.store, ..FileOptions::default() };
        let open = |broker: BrokerBuilder| {
            let is_new = !path.exists();
            broker.files(files).open(path).inspect(|_| {
                if is_new {
                    make_private(path);
                }
            })
        };

        let mut settings = self.config.finish(Store::Directory).map_err(Error::Config)?;
        settings.data_directory = Some(path.to_owned());
        Server::start(settings, None, Box::new(open))
    }

    /// Starts a server as one of the brokers of the cluster that `storageUrl` and `etcdEndpoints` name.
    ///
    /// Blocks until the server has joined. It stores nothing on its own disk.
    ///
    /// ```no_run
    /// let server = folio::Server::builder()
    ///     .set("storageUrl", "s3://bucket/folio")?
    ///     .set("etcdEndpoints", "http://127.0.0.1:2379")?
    ///     .connect()?;
    /// # Ok::<(), folio::Error>(())
    /// ```
    ///
    /// # Errors
    /// Fails if a setting is invalid or missing, a port is in use, etcd or the bucket cannot be used, or a
    /// live broker has the same URLs or another `clusterName`.
    pub fn connect(self) -> Result<Server, Error> {
        let settings = self.config.finish(Store::ConfiguredCluster).map_err(Error::Config)?;
        let cluster = cluster::connect(&settings)?;
        start_in(cluster, settings)
    }

    /// Sets whether the cluster that [`import`](Self::import) or [`repair_cluster`](Self::repair_cluster) makes
    /// replicates at once. The default is `false`.
    ///
    /// A copy of a store otherwise contacts no remote cluster until `folio admin brokers resume-replication` is run.
    /// Set this only if the original has stopped for good.
    pub fn resume_replication(mut self, resume_replication: bool) -> Self {
        self.resumes_replication = resume_replication;
        self
    }

    /// Returns a builder for the stores of the configured cluster, and the location of its bucket.
    pub(crate) fn into_cluster_builder(self) -> Result<(ClusterBuilder, Location), Error> {
        let storage = self.config.finish(Store::ConfiguredCluster).map_err(Error::Config)?.storage;
        let builder = storage.builder().map_err(Error::Config)?;
        Ok((builder, storage.location().expect("a cluster's builder needs a URL")))
    }

    /// Returns the configured cluster as the destination of an import.
    pub(crate) fn into_import_target(self) -> Result<ImportTarget, Error> {
        cluster::import_target(&self.config.finish(Store::ConfiguredCluster).map_err(Error::Config)?)
    }

    /// Like [`connect`](Self::connect), for a `cluster` that is already connected. The server closes it.
    ///
    /// Of the cluster settings, only `brokerLeaseSeconds` and `clusterRelayEnabled` apply. The cluster's maximum
    /// entry size and buffer must suit the server's [`Limits`], as their defaults do.
    ///
    /// # Errors
    /// Fails like [`connect`](Self::connect).
    pub fn with_cluster(self, cluster: Cluster) -> Result<Server, Error> {
        start_in(cluster, self.config.finish(Store::GivenCluster).map_err(Error::Config)?)
    }

    /// Starts a server that stores everything in memory.
    ///
    /// Its messages may take half as much as the memory budget. It then deletes the consumed ones that only the default
    /// retention keeps, and refuses sends while that is not enough.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a port is in use.
    pub fn in_memory(self) -> Result<Server, Error> {
        let settings = self.config.finish(Store::Memory).map_err(Error::Config)?;
        Server::start(settings, None, Box::new(BrokerBuilder::in_memory))
    }
}

fn start_in(cluster: Cluster, settings: Settings) -> Result<Server, Error> {
    let (log, metadata) = (cluster.log(), cluster.metadata());
    Server::start(settings, Some(cluster), Box::new(|broker| broker.with_stores(log, metadata)))
}

/// Lets only the owner of `folder` read the messages and the cluster tokens in it.
#[cfg(unix)]
fn make_private(folder: &Path) {
    if let Err(error) = std::fs::set_permissions(folder, std::os::unix::fs::PermissionsExt::from_mode(0o700))
    {
        tracing::warn!(%error, "cannot restrict access to the data directory");
    }
}

#[cfg(not(unix))]
fn make_private(_: &Path) {}
