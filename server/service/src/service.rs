//! The parts of a server, and the operations that span parts or brokers.

pub mod admission;
pub mod announcements;
mod blocking;
pub mod browse;
mod changes;
mod compaction;
mod creation;
pub mod dead_letters;
mod deletion;
pub mod exclusion;
mod expiry;
mod fields;
mod holds;
pub mod import;
mod ledgers;
mod listing;
mod memory;
pub mod partitions;
pub mod peers;
mod replicated;
mod settings;
pub mod steps;
pub mod subscriptions;
pub mod tenancy;
#[cfg(test)]
mod tests;
pub mod transactions;
pub mod watchers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use folio_broker::ledger::LedgerOpenError;
use folio_broker::ledger::unstable::{claim_for_server, mark_as_servers};
use folio_broker::{Broker, BrokerBuilder, ErrorKind, MemoryReservation, Topic};
use folio_cluster::Cluster;
use folio_wire::protocol::command::ErrorCode;
use futures_util::future::BoxFuture;

use self::admission::Admission;
use self::announcements::Announcements;
use self::blocking::{Blocks, Creations};
pub use self::expiry::expire;
pub use self::fields::is_valid as is_valid_field;
use self::memory::Measured;
pub use self::memory::measure_memory;
use self::peers::Peers;
pub use self::replicated::failback;
use self::watchers::Watchers;
use crate::catalog::Catalog;
use crate::cluster::Member;
use crate::config::{DEFAULT_RETENTION, LiveSettings, Settings};
use crate::error::Error;
use crate::limits::{AddressCounts, Limits, Total};
use crate::memory::{Buffers, reserve_for_process};
use crate::names::TopicName;
use crate::policy::Policies;
use crate::refusal::Refusal;
use crate::replication::{Replication, Supervisor};
use crate::schema::Registry;
use crate::security::Security;
use crate::stats::Stats;
use crate::topics::Topics;
use crate::transient::TransientSubscriptions;

/// The state that all connections and admin requests share.
pub struct Service {
    /// The settings that the server has started with. Read the dynamic ones from `live`.
    pub settings: Arc<Settings>,
    pub live: Arc<LiveSettings>,
    pub limits: Limits,
    pub security: Security,
    pub catalog: Arc<Catalog>,
    pub policies: Arc<Policies>,
    pub member: Arc<Member>,
    pub topics: Arc<Topics>,
    pub schemas: Arc<Registry>,
    pub replication: Arc<Replication>,
    losses: replicated::Losses,
    pub stats: Arc<Stats>,
    pub peers: Peers,
    pub blocks: Blocks,
    pub creations: Creations,
    admission: Admission,
    pub announcements: Announcements,
    scans: browse::Scans,
    pub transient: TransientSubscriptions,
    pub watchers: Watchers,
    pub buffers: Buffers,
    measured_memory: Measured,
    _process_memory: Option<MemoryReservation>,
    /// The connections of the binary protocol, and the HTTP connections beyond those that are always allowed.
    pub(crate) connections: Total,
    pub(crate) extra_http_connections: Total,
    connections_by_address: AddressCounts,
    pub producers: Total,
    pub consumers: Total,
    /// Starts at the wall-clock time in microseconds, so that a restart does not repeat an ID.
    next_id: AtomicU64,
}

/// What opening does with a missing topic. A partition of a partitioned topic is always created.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Fail,
    /// Creates it, unless it is named like a partition.
    Create,
    CreateAnyName,
}

impl Service {
    /// Starts the broker on the stores that `open` selects, and loads the catalogue.
    pub fn start(
        settings: Settings,
        mut security: Security,
        cluster: Option<Cluster>,
        open: impl FnOnce(BrokerBuilder) -> Result<Broker, folio_broker::Error>,
    ) -> Result<Arc<Self>, Error> {
        let catalog = Catalog::new(cluster.as_ref(), fields::is_valid);
        let catalog = Arc::new(catalog.with_max_bytes(settings.budget_share(4) as u64));
        let member = Arc::new(Member::new(cluster, &settings).map_err(Error::Config)?);
        let settings = Arc::new(settings);
        let topics =
            Arc::new(Topics::start(Arc::clone(&settings), Arc::clone(&catalog), Arc::clone(&member), open)?);
        let factory = topics.broker.ledger_factory();
        folio_broker::unstable::set_default_retention(
            &topics.broker,
            DEFAULT_RETENTION,
            settings.is_in_memory,
        );
        claim_for_server(factory);
        factory.set_reopen_grace(settings.reopen_grace);

        let loaded = folio_broker::wait(catalog.load(&topics.broker));
        let losses = loaded.and_then(|()| replicated::Losses::read(&topics)).inspect_err(|_| {
            // The caller may repair the directory next. Closing a cluster's stores can wait indefinitely.
            if member.is_single() {
                let _nothing_to_persist = folio_broker::wait(topics.broker.close());
            }
        })?;

        // A server must start on a full disk. The next start tries again.
        if member.is_single()
            && let Err(error) = folio_broker::wait(mark_as_servers(factory))
        {
            tracing::warn!(%error, "cannot mark the store as a server's");
        }

        let policies = Arc::clone(&topics.policies);
        let schemas = Arc::new(Registry::new(
            member.cluster(),
            &topics.broker,
            Arc::clone(&catalog),
            Arc::clone(&policies),
            settings.budget_share(32),
        ));
        let replication =
            Replication::new(Arc::clone(&topics), Arc::clone(&schemas)).map_err(Error::Config)?;
        folio_broker::wait(replication.load_pause())
            .map_err(|error| Error::Catalog(LedgerOpenError::Storage(error)))?;

        topics.apply_settings()?;
        let live = Arc::clone(&topics.live);
        let overridden = live.overrides().into_keys().collect::<Vec<_>>().join(", ");
        if !overridden.is_empty() {
            tracing::warn!("stored values override these settings: {overridden}");
        }
        security.set_superusers(move |role| live.current().security.superusers.contains(role));

        let now_us = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros());
        let service = Arc::new(Self {
            limits: settings.limits,
            _process_memory: reserve_for_process(&topics.broker),
            buffers: Buffers::new(settings.limits.max_buffered_bytes, settings.max_slow_bytes()),
            measured_memory: Measured::default(),
            settings,
            live: Arc::clone(&topics.live),
            security,
            catalog,
            policies,
            member,
            peers: Peers::new(Arc::clone(&topics)),
            topics,
            schemas,
            replication: Arc::new(replication),
            losses,
            stats: Arc::default(),
            blocks: Blocks::default(),
            creations: Creations::default(),
            admission: Admission::default(),
            announcements: Announcements::default(),
            scans: browse::Scans::default(),
            transient: TransientSubscriptions::default(),
            watchers: Watchers::default(),
            connections: Total::default(),
            extra_http_connections: Total::default(),
            connections_by_address: AddressCounts::default(),
            producers: Total::default(),
            consumers: Total::default(),
            next_id: AtomicU64::new(now_us.try_into().unwrap_or(0)),
        });
        if !service.member.is_single() {
            service.resolve_transactions_on_owners();
        }
        Ok(service)
    }

    /// Returns a number that is greater than those of all earlier calls. As a *ticket*, it orders events.
    pub fn unique_id(&self) -> u64 {
        // Relaxed: the counter publishes no other data.
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Opens a topic or partition. A missing topic is created if `create` is set, whatever the policies say.
    ///
    /// `NAME-partition-N` is created only as a partition of `NAME`. Otherwise the clients of a deleted
    /// partitioned topic would bring its partitions back as topics that no new consumer of `NAME` reads.
    pub(crate) fn open<'a>(
        &'a self,
        name: &'a TopicName,
        create: bool,
    ) -> BoxFuture<'a, Result<Topic, Refusal>> {
        Box::pin(async move {
            self.open_with(name, if create { IfMissing::Create } else { IfMissing::Fail }).await
        })
    }

    async fn open_with(&self, name: &TopicName, if_missing: IfMissing) -> Result<Topic, Refusal> {
        // The broker checks too, but would first wait for a topic that is still being unloaded.
        self.member.check_owner(name).await?;
        let _opening = self.blocks.start_open(name)?;
        self.check_cluster_block(name).await?;
        self.topics.catch_up(name).await?;
        if self.topics.partitions(name) > 0 {
            return Err(Refusal::permanent(format!("{name} is partitioned; connect to its partitions")));
        }
        let parent = name.parent().map(|(parent, index)| (self.topics.partitions(&parent), index));
        let create = match parent {
            Some((partitions @ 1.., index)) if index >= partitions => {
                let message = format!("{name} does not exist: its topic has {partitions} partitions");
                return Err(Refusal::new(ErrorCode::TopicNotFound, message));
            }
            Some((1.., _)) => true,
            Some((0, _)) => if_missing == IfMissing::CreateAnyName,
            None => if_missing != IfMissing::Fail,
        };
        let (broker, stored) = (self.topics.broker_of(name)?, name.stored());
        let mut opened = broker.existing_topic(&stored).await;
        if create && opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            if !self.topics.is_partition(name) {
                self.check_namespace(&name.namespace).await?;
            }
            opened = broker.create_topic(&stored).await;
            self.topic_created(name);
        }
        let topic = opened.map_err(|error| match (error.kind(), if_missing) {
            (ErrorKind::NotFound, IfMissing::Create) => Refusal::permanent(format!(
                "{name} is the name of a partition, but its partitioned topic does not exist"
            )),
            _ => error.into(),
        })?;
        self.replication.attach(name, &topic).await?;
        Ok(topic)
    }
}

/// Makes the changes of the catalogue take effect, until the server stops.
pub fn follow(service: Arc<Service>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(changes::follow(Arc::clone(&service)), service.close_unencrypted_producers());
    })
}

/// Runs the outgoing replication streams, and keeps the replicated topics open, until the server stops.
pub fn replicate(service: Arc<Service>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        service.replication.register_all().await;
        tokio::spawn(Arc::clone(&service.replication).run_streams());
        tokio::spawn(Arc::clone(&service).run_controllers());
        let mut supervisor = Supervisor::default();
        loop {
            for partition in supervisor.check(&service.replication).await {
                if let Err(refusal) = service.open(&partition, false).await
                    && refusal.code != ErrorCode::TopicNotFound
                {
                    tracing::debug!(topic = %partition, error = refusal.message, "cannot open a replicated partition");
                }
            }
            tokio::time::sleep(Supervisor::INTERVAL).await;
        }
    })
}
