//! The typed settings that a server runs with.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, BrokerOptions, CompactionOptions, Deduplication, SubscriptionOptions,
    SubscriptionType, TopicPolicies, TransactionOptions,
};

use super::ListenerUrl;
use super::expiry::ExpirySettings;
use super::storage::StorageSettings;
use crate::limits::{BYTES_PER_UNANSWERED, Descriptors, Limits, MAX_UNANSWERED};
use crate::policy::Defaults;
use crate::policy::table::admission::TopicCreation;
use crate::security::SecuritySettings;

/// Less than the size of any entry, which has a checksum and metadata.
const MIN_ENTRY_BYTES: usize = 8;
/// The largest `max_queued` that a ledger accepts.
const MAX_QUEUED_ENTRIES: usize = (1 << 28) - 1;

/// The listeners of one protocol. At least one must be set.
#[derive(Clone, Copy, Debug)]
pub struct Listeners {
    pub plain: Option<SocketAddr>,
    pub tls: Option<SocketAddr>,
    /// The host of both listeners, which is kept while they are disabled.
    pub(super) host: IpAddr,
}

impl Listeners {
    /// Moves both listeners to `host`.
    pub(super) fn set_host(&mut self, host: IpAddr) {
        self.host = host;
        self.plain.iter_mut().chain(&mut self.tls).for_each(|address| address.set_ip(host));
    }

    /// Returns the listeners on the same host that have no TLS, and `port` if there is one.
    pub fn with_only_plain(&self, port: Option<u16>) -> Self {
        Self { plain: port.map(|port| (self.host, port).into()), tls: None, host: self.host }
    }

    /// Sets the address without TLS, and moves the listener with TLS to its host.
    pub fn set_plain(&mut self, address: SocketAddr) {
        self.set_host(address.ip());
        self.plain = Some(address);
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MetricsSettings {
    /// Whether a partition has its topic's name and the label `partition`.
    pub(crate) splits_partitions: bool,
    pub(crate) lists_consumers: bool,
}

/// The settings that make up the default backlog quotas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuotaSettings {
    /// Overrides `bytes` if it is greater than 0.
    pub(super) gibibytes: f64,
    pub(super) bytes: u64,
    /// 0 means no limit.
    pub(super) seconds: u64,
    pub(super) policy: BacklogQuotaPolicy,
}

impl QuotaSettings {
    pub(super) fn age_quota(self) -> Option<folio_broker::BacklogAgeQuota> {
        // Pulsar's clients read the limit as a 32-bit integer.
        let age = Duration::from_secs(self.seconds.min(i32::MAX as u64));
        (self.seconds > 0).then(|| folio_broker::BacklogAgeQuota::new(age, self.policy))
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "positive, and saturates")]
    pub(super) fn quota(self) -> Option<BacklogQuota> {
        let bytes =
            if self.gibibytes > 0.0 { (self.gibibytes * f64::from(1 << 30)) as u64 } else { self.bytes };
        (bytes != u64::MAX).then_some(BacklogQuota { bytes, then: self.policy })
    }
}

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent setting")]
pub struct Settings {
    /// The store of a single server, unless it is in memory.
    pub data_directory: Option<PathBuf>,
    /// The addresses of the binary protocol. In a running server, they have the ports that were bound.
    pub binary: Listeners,
    /// The addresses of the admin API, likewise.
    pub http: Listeners,
    /// A port without TLS, on the host of `http`, that serves only the probes.
    pub probe_port: Option<u16>,
    /// `advertisedAddress`: the host name that HTTP lookups return, and in a cluster all lookups.
    pub advertised_host: Option<String>,
    /// `advertisedListeners`
    pub advertised_listeners: Vec<ListenerUrl>,
    /// `internalListenerName`: the listener of the lookups that name none, and of the other brokers.
    pub(crate) internal_listener: String,
    pub allow_unauthenticated: bool,
    /// `tlsEnabled`. As in Pulsar, only the ports enable TLS.
    pub(crate) requires_tls_port: bool,
    /// `webSocketAllowedOrigins`, in lower case.
    pub websocket_origins: BTreeSet<String>,
    /// `clusterName`
    pub cluster: String,
    /// Whether the server is a broker of a cluster.
    pub(crate) is_cluster: bool,
    pub limits: Limits,
    pub descriptors: Descriptors,
    /// `brokerMaxConnectionsPerIp`
    pub max_connections_per_address: Option<usize>,
    /// `maxNumPartitionsPerPartitionedTopic`. 0 means no limit.
    pub(crate) max_partitions: u64,
    /// `memoryBudgetMB`, in bytes. A server that starts without one chooses it.
    pub memory_budget: Option<u64>,
    /// The maximum size of a message for a WebSocket consumer, after joining and decompression.
    pub max_unpacked_bytes: usize,
    /// The unread output of all connections, or of all WebSocket sessions, above which stalled ones are closed.
    pub max_stalled_bytes: usize,
    /// The number of publishes without a response at which a connection stops reading.
    pub max_unanswered: usize,
    pub security: SecuritySettings,
    pub storage: Box<StorageSettings>,
    /// The broker's options at the start, except for those that `limits` determines.
    pub(crate) broker: BrokerOptions,
    /// The policies of topics that neither have nor inherit their own.
    pub(crate) policies: TopicPolicies,
    pub(crate) quota: QuotaSettings,
    pub(crate) metrics: MetricsSettings,
    pub(crate) expiry: ExpirySettings,
    /// The settings of the topics that have deduplication.
    pub(crate) deduplication: Deduplication,
    pub(crate) compaction: CompactionOptions,
    /// `transactionCoordinatorEnabled`
    pub(crate) has_transactions: bool,
    /// `transactionTrustBatchLabels`
    pub(crate) trusts_batch_labels: bool,
    pub(crate) transactions: TransactionOptions,
    /// The options of subscriptions, except for those that a consumer's request determines.
    pub subscription: SubscriptionOptions,
    /// `delayedDeliveryEnabled`
    pub(crate) is_delay_enabled: bool,
    /// Whether `Key_Shared` subscriptions use consistent hashing, instead of splitting ranges.
    pub(crate) uses_consistent_hashing: bool,
    /// `activeConsumerFailoverConsistentHashing`
    pub(crate) hashes_failover_partitions: bool,
    /// `acknowledgmentAtBatchIndexLevelEnabled`
    pub stores_ack_sets: bool,
    /// How long a topic that has been opened retains its newest messages for the readers that are reconnecting.
    pub(crate) reopen_grace: Duration,
    pub(crate) is_in_memory: bool,
    pub(crate) cache_bytes: u64,
    /// `pulsar.managedLedger.maxReadCompletionDepth`, which applies to the whole process.
    pub(crate) completion_depth: Option<u32>,
    /// `statusFilePath`
    pub status_file: Option<PathBuf>,
    /// `replicationMaxReadProcessingStepsPerTurn`
    pub(crate) replication_steps: u32,
    /// `enableReplicatedSubscriptions`
    pub(crate) replicates_subscriptions: bool,
    /// `replicatedSubscriptionsSnapshotFrequencyMillis`
    pub(crate) snapshot_interval: Duration,
    /// `replicatedSubscriptionsSnapshotTimeoutSeconds`
    pub(crate) snapshot_timeout: Duration,
    /// `replicatedSubscriptionsSnapshotMaxCachedPerSubscription`
    pub(crate) max_snapshots: u32,
    /// `autoNamespaceCreationEnabled`
    pub creates_namespaces: bool,
    /// Applies to the namespaces without that policy.
    pub(crate) topic_creation: TopicCreation,
    /// The values of the settings that the policy table declares.
    pub(crate) policy_defaults: Defaults,
}

impl Settings {
    /// Raises the limits on messages in flight, because a cluster's receipts wait for an object store.
    pub(super) fn raise_limits_for_cluster(&mut self) {
        // One connection must be able to fill the publish buffer, at least with messages of 512 bytes.
        self.max_unanswered = MAX_UNANSWERED.max(self.limits.max_buffered_bytes / BYTES_PER_UNANSWERED);
        self.broker.topic.max_pending_messages = self.max_unanswered as u64;
        // Pausing at the publish buffer's limit must come first, because a full queue closes producers.
        let smallest_entries = self.limits.max_buffered_bytes / MIN_ENTRY_BYTES;
        let ledger = &mut self.broker.topic.ledger;
        ledger.max_queued = smallest_entries.clamp(ledger.max_queued, MAX_QUEUED_ENTRIES);
    }

    /// Adds the size of the publish buffer to that of the cache.
    ///
    /// One commit in etcd can confirm the whole buffer. A smaller cache would evict those messages before their
    /// consumers have had a chance to read them, and each would then be downloaded from the bucket.
    pub(super) const fn enlarge_cache_for_cluster(&mut self) {
        self.cache_bytes = self.cache_bytes.saturating_add(self.limits.max_buffered_bytes as u64);
    }
}

impl Default for Settings {
    fn default() -> Self {
        let host = IpAddr::from(Ipv4Addr::LOCALHOST);
        let any_port = Listeners { plain: Some((host, 0).into()), tls: None, host };
        let subscription = SubscriptionOptions::new(SubscriptionType::Exclusive);
        Self {
            data_directory: None,
            binary: any_port,
            http: any_port,
            probe_port: None,
            advertised_host: None,
            advertised_listeners: Vec::new(),
            internal_listener: "internal".to_owned(),
            allow_unauthenticated: false,
            requires_tls_port: false,
            websocket_origins: BTreeSet::new(),
            cluster: "standalone".to_owned(),
            is_cluster: false,
            limits: Limits::default(),
            descriptors: Descriptors::default(),
            max_connections_per_address: None,
            max_partitions: 0,
            memory_budget: None,
            max_unpacked_bytes: Limits::default().max_buffered_bytes,
            max_stalled_bytes: Limits::default().max_buffered_bytes,
            max_unanswered: MAX_UNANSWERED,
            security: SecuritySettings::default(),
            storage: Box::default(),
            broker: BrokerOptions::default(),
            policies: TopicPolicies::new(),
            quota: QuotaSettings {
                gibibytes: -1.0,
                bytes: u64::MAX,
                seconds: 0,
                policy: BacklogQuotaPolicy::HoldProducers,
            },
            metrics: MetricsSettings::default(),
            expiry: ExpirySettings::default(),
            deduplication: Deduplication::default(),
            compaction: CompactionOptions::default(),
            has_transactions: true,
            trusts_batch_labels: false,
            transactions: TransactionOptions::default(),
            subscription,
            is_delay_enabled: true,
            uses_consistent_hashing: true,
            hashes_failover_partitions: false,
            stores_ack_sets: true,
            reopen_grace: Duration::from_secs(120),
            is_in_memory: false,
            cache_bytes: 64 << 20,
            completion_depth: None,
            status_file: None,
            replication_steps: 64,
            replicates_subscriptions: true,
            snapshot_interval: Duration::from_secs(1),
            snapshot_timeout: Duration::from_secs(30),
            max_snapshots: 200,
            creates_namespaces: true,
            topic_creation: TopicCreation::DEFAULT,
            policy_defaults: Defaults::default(),
        }
    }
}
