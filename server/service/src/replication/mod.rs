//! Geo-replication over TCP. See `docs/server/geo-replication.md`.
//!
//! [`remotes`] gives each topic the remotes that its [`clusters`] ask for. Each remote sends one [`stream`]
//! over the [`link`] to the broker of its [`peer`] that owns the topic. The stream's [`sender`] follows the
//! conventions of [`folio`] or of [`pulsar`].
//!
//! The receiving side is part of the server's connections.

mod cluster;
mod clusters;
mod folio;
mod header;
mod link;
pub mod markers;
mod partitions;
pub mod pause;
mod peer;
mod pulsar;
mod remotes;
mod sender;
mod shutdown;
mod stream;
mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};

use bytes::Bytes;
use folio_sync::Mutex;
use tokio::sync::mpsc;

use self::markers::Exchanges;
use self::pulsar::baseline::StatsRequests;
use self::remotes::TopicLocks;
use self::shutdown::Shutdown;
use self::stream::{Connector, DeletedCluster, Request};
use crate::catalog::{Catalog, Key, Kind};
use crate::config::Settings;
use crate::limits::Total;
use crate::names::{TopicName, is_stream};
use crate::refusal::Refusal;
use crate::schema::Registry;
use crate::security::{Plugin, Secret};
use crate::topics::Topics;

pub use self::cluster::{CLUSTER_DATA, Cluster, validate_cluster_name};
pub use self::header::{ENTRY_OVERHEAD_BYTES, StreamHeader};
pub use self::link::REPLICATOR_NAME;
pub use self::pulsar::baseline::PulsarLog;
pub(crate) use self::pulsar::baseline::{Baseline, PulsarTopic, StoreIdentity};
pub use self::remotes::{MANAGED, MANAGED_FOR_TOPIC};
pub(crate) use self::supervisor::Supervisor;

/// The field of a namespace's or a topic's record that lists the names of its replication clusters.
pub const CLUSTERS: &str = "replicationClusters";
/// The field of a tenant's record that lists the clusters that its namespaces may be replicated to.
pub const ALLOWED_CLUSTERS: &str = "allowedClusters";

pub struct Replication {
    settings: Arc<Settings>,
    catalog: Arc<Catalog>,
    topics: Arc<Topics>,
    schemas: Arc<Registry>,
    /// Passes the connectors' requests to [`run_streams`](Self::run_streams), because the broker's threads cannot do I/O.
    requests: mpsc::UnboundedSender<Request>,
    /// Taken by [`run_streams`](Self::run_streams).
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Request>>>,
    registered: tokio::sync::Mutex<Registered>,
    /// A topic's lock is held while its remotes are being changed.
    changing: TopicLocks,
    /// The record whose clusters are being set, and the clusters that applied to its topics before.
    setting: Mutex<Option<(Key, Vec<String>)>>,
    /// The stored names of the topics that have remotes that the server manages.
    replicated: Mutex<BTreeSet<String>>,
    /// The bytes that were received from other clusters and are not stored yet.
    pub received_bytes: Total,
    /// Completed once the server has warned that Pulsar may skip large messages.
    pub size_warning: Once,
    pub exchanges: Arc<Exchanges>,
    pub(crate) store: StoreIdentity,
    /// What identifies the files of the data directory, if anything does. See [`pause`].
    identity: Option<Bytes>,
    stats_requests: StatsRequests,
    /// Whether the store is a copy that must not contact other clusters. See [`pause`].
    is_paused: AtomicBool,
    shutdown: Arc<Shutdown>,
}

impl Replication {
    /// Fails if the server has the name of a remote cluster, whose remotes and backlogs would be removed.
    pub(crate) fn new(topics: Arc<Topics>, schemas: Arc<Registry>) -> Result<Self, String> {
        let local = &topics.settings.cluster;
        if Cluster::stored(&topics.catalog, local).is_some() {
            return Err(format!(
                "`clusterName` is {local:?}, but this store has a remote cluster of that name; use this \
                 server's own name, or start with it and delete that cluster first"
            ));
        }
        let (requests, receiver) = mpsc::unbounded_channel();
        let directory = topics.settings.data_directory.as_deref();
        let store = StoreIdentity::read(directory);
        let identity = directory.and_then(pause::read_identity);
        Ok(Self {
            settings: Arc::clone(&topics.settings),
            catalog: Arc::clone(&topics.catalog),
            topics,
            schemas,
            requests,
            receiver: Mutex::new(Some(receiver)),
            registered: tokio::sync::Mutex::default(),
            changing: TopicLocks::new(),
            setting: Mutex::default(),
            replicated: Mutex::default(),
            received_bytes: Total::default(),
            size_warning: Once::new(),
            exchanges: Exchanges::new(),
            store,
            identity,
            stats_requests: StatsRequests::new(),
            is_paused: AtomicBool::new(false),
            shutdown: Arc::default(),
        })
    }

    /// Stops reporting the failures of outgoing streams, because the server is about to cancel them.
    pub fn begin_shutdown(&self) {
        self.shutdown.begin();
    }

    pub fn cluster_exists(&self, name: &str) -> bool {
        name == self.settings.cluster || Cluster::stored(&self.catalog, name).is_some()
    }

    /// Ends the incoming and outgoing streams of all partitions of `name`, by unloading those that have any.
    ///
    /// The streams reconnect without the schema versions that they had cached.
    pub(crate) async fn restart_streams(&self, name: &TopicName) -> Result<(), Refusal> {
        let whole = |name: &TopicName| name.parent().map_or_else(|| name.clone(), |(parent, _)| parent);
        let open =
            self.topics.broker.open_topics().into_iter().filter_map(|stored| TopicName::from_stored(&stored));
        let parent = whole(name);
        for part in open.filter(|part| whole(part) == parent) {
            let Some(topic) = self.topics.stored(&part).await? else { continue };
            if !topic.remotes().is_empty()
                || topic.statistics().producers.iter().any(|(name, _)| is_stream(name))
            {
                self.topics.broker.unload_topic(topic.name()).await?;
            }
        }
        Ok(())
    }

    /// Registers a connector for the cluster `name` if its settings have changed, which reconnects its remotes.
    pub(crate) async fn register(&self, name: &str) {
        self.registered.lock().await.update(self, name);
    }

    /// Registers a connector for each stored cluster.
    pub(crate) async fn register_all(&self) {
        for name in self.catalog.names(Kind::Cluster, "") {
            self.register(&name).await;
        }
    }

    /// Runs the outgoing streams, until the server stops.
    pub(crate) async fn run_streams(self: Arc<Self>) {
        let Some(mut requests) = self.receiver.lock().take() else { return };
        while let Some(request) = requests.recv().await {
            tokio::spawn(stream::run(Arc::clone(&self), request));
        }
    }
}

/// The settings of the clusters whose connectors are registered with the broker.
#[derive(Default)]
struct Registered(BTreeMap<String, Registration>);

/// All that can change about the connections to a cluster.
#[derive(PartialEq)]
struct Registration {
    cluster: Cluster,
    plugin: Plugin,
    parameters: Option<Secret>,
    requires_tls: bool,
}

impl Registered {
    fn update(&mut self, replication: &Replication, name: &str) {
        let Some(cluster) = Cluster::stored(&replication.catalog, name) else {
            if self.0.remove(name).is_some() {
                replication.topics.broker.register_cluster(name, DeletedCluster);
            }
            return;
        };

        let security = &replication.topics.live.current().security;
        let registration = Registration {
            cluster,
            plugin: security.peer_plugin,
            parameters: security.peer_parameters.clone(),
            requires_tls: security.requires_peer_tls,
        };
        if self.0.get(name) != Some(&registration) {
            let connector = Connector::new(name, registration.cluster.clone(), replication);
            replication.topics.broker.register_cluster(name, connector);
            self.0.insert(name.to_owned(), registration);
        }
    }
}
