//! The settings that Folio enforces. This table drives parsing, the admin routes and the check of the docs.

use std::sync::LazyLock;
use std::time::Duration;

use folio_broker::ledger::{Handover, Policy};
use folio_broker::{BacklogQuotaPolicy, DispatchRate, PublishRate};
use serde_json::{Value, json};

use super::Settings;
use super::advertised::ListenerUrls;
use super::dynamic::checks;
use super::setting::Setting;
use super::values::{
    Amount, COUNT, Choice, Decimal, Flag, Form, Host, List, MEBIBYTES, MILLISECONDS, MINUTES, Name,
    OffUnlessPositive, Optional, Origin, ProviderClass, Range, Rate, Roles, SECONDS, Text, TlsVersions, Urls,
    ZeroIsNone,
};
use crate::names::MAX_PARTITIONS;
use crate::policy::table::admission::{self, SUBSCRIPTION_TYPE_NAMES, TopicCreation};
use crate::policy::{self, AnyPolicy};
use crate::security::Plugin;

/// Declares a setting with a form, and code that reads and writes its value.
macro_rules! setting {
    ($name:literal, $form:expr, |$settings:ident| $get:expr, |$value:ident| $set:expr) => {
        Setting::new(
            $name,
            |$settings, text| {
                let $value = $form.parse(text)?;
                $set;
                Ok(())
            },
            |$settings| $form.show(&$get),
        )
    };
}

/// Declares a setting that is stored in one field of [`Settings`].
macro_rules! field {
    ($name:literal, $form:expr, $($field:ident).+) => {
        setting!($name, $form, |settings| settings.$($field).+, |value| settings.$($field).+ = value)
    };
}

/// Declares the port of a listener.
macro_rules! port {
    ($name:literal, $protocol:ident.$listener:ident) => {
        setting!(
            $name,
            Optional(Range(0, u16::MAX)),
            |settings| settings.$protocol.$listener.map(|address| address.port()),
            |port| settings.$protocol.$listener = port.map(|port| (settings.$protocol.host, port).into())
        )
    };
}

/// Declares a setting that is one part of a default policy.
macro_rules! policy {
    ($name:literal, $form:expr, $policy:ident or $unset:expr, $part:tt) => {
        setting!($name, $form, |settings| settings.policies.$policy.unwrap_or($unset).$part, |value| {
            settings.policies.$policy.get_or_insert($unset).$part = value
        })
    };
}

/// Declares a setting of the default backlog quota.
macro_rules! quota {
    ($name:literal, $form:expr, $field:ident) => {
        setting!($name, $form, |settings| settings.quota.$field, |value| {
            settings.quota.$field = value;
            settings.policies.backlog_quota = settings.quota.quota();
            settings.policies.backlog_age_quota = settings.quota.age_quota();
        })
    };
}

/// Declares a setting that is the server's value of a row of the policy table, or the part at a JSON pointer.
macro_rules! row {
    ($name:literal, $form:expr, $policy:path $(, $pointer:literal)?) => {
        setting!(
            $name,
            $form,
            |settings| serde_json::from_value(part(settings, &$policy, concat!($($pointer)?)))
                .unwrap_or_default(),
            |value| set_part(settings, &$policy, concat!($($pointer)?), json!(value))
        )
        .default_if("")
    };
}

fn part(settings: &Settings, policy: &dyn AnyPolicy, pointer: &str) -> Value {
    let whole = settings.policy_defaults.get(policy).unwrap_or_default();
    whole.pointer(pointer).cloned().unwrap_or_default()
}

fn set_part(settings: &mut Settings, policy: &dyn AnyPolicy, pointer: &str, value: Value) {
    let mut whole = settings.policy_defaults.get(policy).unwrap_or_default();
    if let Some(part) = whole.pointer_mut(pointer) {
        // Policies have 32 bits. A limit above that is never reached either.
        *part = value.as_u64().map_or(value, |number| number.min(MAX_INT).into());
    }
    settings.policy_defaults.set(policy, Some(whole));
}

/// Returns the limits of a hand-over batch, in items and in bytes.
fn handover(settings: &Settings) -> (usize, u64) {
    match settings.broker.topic.ledger.handover {
        Handover::Batched { items, bytes } => (items, bytes),
        _ => (0, 0),
    }
}

const NO_PUBLISH_RATE: PublishRate = PublishRate { messages: 0, bytes: 0 };
const NO_RATE: DispatchRate = DispatchRate::new(0, 0);

const DAY: u64 = 24 * 60 * 60;
const MAX_INT: u64 = i32::MAX as u64;
const FETCH_TIMEOUT: Amount = MILLISECONDS.min(1).max(60_000);

const QUOTA_POLICIES: Choice<'_, BacklogQuotaPolicy> = Choice(&[
    ("producer_request_hold", BacklogQuotaPolicy::HoldProducers),
    ("producer_exception", BacklogQuotaPolicy::RefuseProducers),
    ("consumer_backlog_eviction", BacklogQuotaPolicy::DropOldest),
]);

/// The settings other than those of [`SECURITY`] and [`CLUSTER`].
const GENERAL: &[Setting] = &[
    field!("clusterName", Name(64, "-_=:."), cluster).default_if(""),
    field!("advertisedAddress", Optional(Host), advertised_host),
    field!("advertisedListeners", ListenerUrls, advertised_listeners),
    field!("internalListenerName", Name(64, "-_."), internal_listener).default_if(""),
    field!("statusFilePath", Optional(Text), status_file),
    field!("splitTopicAndPartitionLabelInPrometheus", Flag, metrics.splits_partitions),
    field!("exposeConsumerLevelMetricsInPrometheus", Flag, metrics.lists_consumers).dynamic(),
    field!("maxMessageSize", COUNT.min(1).max(32 << 20), limits.max_message_bytes),
    field!("brokerMaxConnections", COUNT.max(MAX_INT).min(1), limits.max_connections).default_if("0"),
    field!("brokerMaxConnectionsPerIp", ZeroIsNone(COUNT.max(MAX_INT)), max_connections_per_address).default_if(""),
    field!("brokerMaxProducers", COUNT.max(MAX_INT).min(1), limits.max_producers),
    field!("brokerMaxConsumers", COUNT.max(MAX_INT).min(1), limits.max_consumers),
    field!(
        "memoryBudgetMB",
        Optional(MEBIBYTES.min(super::budget::MIN_BUDGET_MEBIBYTES).max(1 << 30)),
        memory_budget
    ),
    field!("maxMessagePublishBufferSizeInMB", MEBIBYTES.min(1).max(1 << 20), limits.max_buffered_bytes)
        .default_if("").dynamic_if(checks::publish_buffer),
    field!("keepAliveIntervalSeconds", SECONDS.min(1).max(DAY), limits.keep_alive),
    field!("autoNamespaceCreationEnabled", Flag, creates_namespaces),
    field!("allowAutoTopicCreation", Flag, topic_creation.is_allowed).default_if("").dynamic(),
    // Pulsar also reads the name of its constant.
    field!("allowAutoTopicCreationType", Choice(&TopicCreation::TYPES), topic_creation.is_partitioned)
        .default_if("NON_PARTITIONED").dynamic(),
    // Pulsar accepts 0 and -1 while it creates no partitions.
    setting!(
        "defaultNumPartitions",
        Range(-1, i64::from(MAX_PARTITIONS)),
        |settings| i64::from(settings.topic_creation.partitions),
        |count| settings.topic_creation.partitions = u32::try_from(count).unwrap_or(1).max(1)
    )
    .default_if("").dynamic(),
    field!("maxNumPartitionsPerPartitionedTopic", OffUnlessPositive, max_partitions).default_if("").dynamic(),
    row!(
        "allowAutoSubscriptionCreation",
        Flag,
        admission::SUBSCRIPTION_CREATION,
        "/allowAutoSubscriptionCreation"
    ).dynamic(),
    row!("subscriptionExpirationTimeMinutes", Rate, policy::table::expiry::SUBSCRIPTION_EXPIRY),
    row!("maxTopicsPerNamespace", Rate, admission::MAX_TOPICS).dynamic(),
    row!("maxProducersPerTopic", Rate, admission::MAX_PRODUCERS),
    row!("maxConsumersPerTopic", Rate, admission::MAX_CONSUMERS),
    row!("maxConsumersPerSubscription", Rate, admission::MAX_SUBSCRIPTION_CONSUMERS),
    row!("maxSubscriptionsPerTopic", Rate, admission::MAX_SUBSCRIPTIONS),
    row!(
        "subscribeThrottlingRatePerConsumer",
        Rate,
        admission::SUBSCRIBE_RATE,
        "/subscribeThrottlingRatePerConsumer"
    ).dynamic(),
    row!("subscribeRatePeriodPerConsumerInSecond", Rate, admission::SUBSCRIBE_RATE, "/ratePeriodInSecond").dynamic(),
    row!(
        "subscriptionTypesEnabled",
        List(Choice(&SUBSCRIPTION_TYPE_NAMES.map(|(name, _)| (name, name.to_owned())))),
        admission::SUBSCRIPTION_TYPES
    ).dynamic(),
    field!("brokerPublisherThrottlingMaxMessageRate", Rate, broker.publish_rate.messages).dynamic(),
    field!("brokerPublisherThrottlingMaxByteRate", Rate, broker.publish_rate.bytes).dynamic(),
    field!("maxUnackedMessagesPerBroker", ZeroIsNone(COUNT), broker.max_unacked),
    field!("delayedDeliveryMaxDelayInMillis", ZeroIsNone(MILLISECONDS), broker.topic.max_delay),
    field!("maxUnackedMessagesPerConsumer", COUNT.unlimited_at(0), subscription.max_unacked_per_consumer),
    field!("maxUnackedMessagesPerSubscription", COUNT.unlimited_at(0), subscription.max_unacked),
    field!("dispatcherMaxReadBatchSize", COUNT.min(1).max(1_000_000), subscription.read_batch).dynamic(),
    field!("subscriptionKeySharedUseConsistentHashing", Flag, uses_consistent_hashing).default_if(""),
    field!("acknowledgmentAtBatchIndexLevelEnabled", Flag, stores_ack_sets).default_if(""),
    field!("activeConsumerFailoverConsistentHashing", Flag, hashes_failover_partitions).default_if(""),
    field!("activeConsumerFailoverDelayTimeMillis", MILLISECONDS.max(MAX_INT), subscription.takeover_delay),
    field!("delayedDeliveryTickTimeMillis", MILLISECONDS.min(1).max(MAX_INT), subscription.delay_tick),
    field!("isDelayedDeliveryDeliverAtTimeStrict", Flag, subscription.is_delay_strict),
    field!("delayedDeliveryEnabled", Flag, is_delay_enabled),
    setting!(
        "defaultRetentionTimeInMinutes",
        Optional(MINUTES.unlimited_at(-1)),
        |settings| Some(settings.retention(true).0),
        |time| settings.set_retention_time(time)
    ),
    setting!(
        "defaultRetentionSizeInMB",
        Optional(MEBIBYTES.unlimited_at(-1)),
        |settings| Some(settings.retention(true).1),
        |bytes| settings.set_retention_bytes(bytes)
    ),
    field!("retentionCheckIntervalInSeconds", SECONDS, reopen_grace).default_if(""),
    field!("ttlDurationDefaultInSeconds", ZeroIsNone(SECONDS), policies.message_ttl),
    quota!("backlogQuotaDefaultLimitBytes", COUNT.unlimited_at(-1).min(1), bytes),
    quota!("backlogQuotaDefaultLimitGB", Decimal, gibibytes),
    quota!("backlogQuotaDefaultLimitSecond", OffUnlessPositive, seconds),
    quota!("backlogQuotaDefaultRetentionPolicy", QUOTA_POLICIES, policy),
    setting!(
        "brokerDeduplicationEnabled",
        Flag,
        |settings| settings.policies.deduplication.unwrap_or(false),
        |is_enabled| settings.policies.deduplication = is_enabled.then_some(true)
    ),
    field!("brokerDeduplicationMaxNumberOfProducers", COUNT.max(MAX_INT).min(1), deduplication.max_names),
    field!("brokerDeduplicationProducerInactivityTimeoutMinutes", MINUTES.min(1), deduplication.inactivity),
    setting!(
        "brokerServiceCompactionThresholdInBytes",
        OffUnlessPositive,
        |settings| settings.policies.compaction_threshold.unwrap_or(0),
        |bytes| settings.policies.compaction_threshold = Some(bytes).filter(|bytes| *bytes > 0)
    )
    .default_if(""),
    setting!(
        "brokerServiceCompactionMonitorIntervalInSeconds",
        OffUnlessPositive,
        |settings| settings.compaction.check_interval.as_secs(),
        |seconds| settings.compaction.check_interval = Duration::from_secs(seconds.min(MAX_INT))
    )
    .default_if(""),
    field!("topicCompactionRetainNullKey", Flag, compaction.retains_keyless).default_if(""),
    field!("topicCompactionTombstoneRetentionSeconds", SECONDS, compaction.tombstone_retention),
    field!("topicCompactionKeyMemoryMB", MEBIBYTES.min(1).max(512), compaction.max_key_bytes),
    field!("transactionCoordinatorEnabled", Flag, has_transactions).default_if(""),
    setting!(
        "maxActiveTransactionsPerCoordinator",
        OffUnlessPositive,
        |settings| settings.transactions.max_open as u64,
        |count| settings.transactions.max_open = count.try_into().unwrap_or(usize::MAX)
    )
    .default_if(""),
    field!("transactionMaxTimeoutSeconds", SECONDS.min(1), transactions.max_timeout),
    field!("transactionTrustBatchLabels", Flag, trusts_batch_labels),
    policy!("maxPublishRatePerTopicInMessages", Rate, publish_rate or NO_PUBLISH_RATE, messages)
        .dynamic_default_rate(),
    policy!("maxPublishRatePerTopicInBytes", Rate, publish_rate or NO_PUBLISH_RATE, bytes)
        .dynamic_default_rate(),
    policy!("dispatchThrottlingRatePerTopicInMsg", Rate, dispatch_rate or NO_RATE, messages)
        .dynamic_default_rate(),
    policy!("dispatchThrottlingRatePerTopicInByte", Rate, dispatch_rate or NO_RATE, bytes)
        .dynamic_default_rate(),
    policy!("dispatchThrottlingRatePerSubscriptionInMsg", Rate, subscription_dispatch_rate or NO_RATE, messages)
        .dynamic_default_rate(),
    policy!("dispatchThrottlingRatePerSubscriptionInByte", Rate, subscription_dispatch_rate or NO_RATE, bytes)
        .dynamic_default_rate(),
    setting!(
        "dispatchThrottlingRatePerReplicatorInMsg",
        Rate,
        |settings| settings.policy_defaults.replicator_rate().messages,
        |messages| settings.policy_defaults.update_replicator_rate(|rate| rate.messages = messages)
    ).dynamic(),
    setting!(
        "dispatchThrottlingRatePerReplicatorInByte",
        Rate,
        |settings| settings.policy_defaults.replicator_rate().bytes,
        |bytes| settings.policy_defaults.update_replicator_rate(|rate| rate.bytes = bytes)
    ).dynamic(),
    setting!(
        "dispatchThrottlingRateRelativeToPublishRate",
        Flag,
        |settings| settings.policy_defaults.replicator_rate().is_relative,
        |is_relative| {
            settings.policy_defaults.update_replicator_rate(|rate| rate.is_relative = is_relative);
            for rate in
                [&mut settings.policies.dispatch_rate, &mut settings.policies.subscription_dispatch_rate]
            {
                rate.get_or_insert(NO_RATE).is_relative = is_relative;
            }
        }
    ).dynamic_default_rate(),
    field!("managedLedgerCacheSizeMB", MEBIBYTES.max(1 << 20), cache_bytes).default_if("").dynamic(),
    field!("managedLedgerMaxEntriesPerLedger", COUNT.min(1), broker.topic.ledger.max_entries_per_ledger),
    field!("managedLedgerMaxSizePerLedgerMbytes", MEBIBYTES.min(1), broker.topic.ledger.max_bytes_per_ledger),
    field!("managedLedgerMinLedgerRolloverTimeMinutes", MINUTES, broker.topic.ledger.min_roll_age),
    field!("managedLedgerMaxLedgerRolloverTimeMinutes", MINUTES.min(1), broker.topic.ledger.max_roll_age),
    setting!(
        "managedLedgerAddEntryHandoverMaxBatchItems",
        COUNT.max(MAX_INT),
        |settings| handover(settings).0,
        |items| settings.broker.topic.ledger.handover =
            Handover::Batched { items, bytes: handover(settings).1 }
    )
    .dynamic(),
    setting!(
        "managedLedgerAddEntryHandoverMaxBatchBytesSize",
        COUNT,
        |settings| handover(settings).1,
        |bytes| settings.broker.topic.ledger.handover =
            Handover::Batched { items: handover(settings).0, bytes }
    )
    .dynamic(),
    field!(
        "managedLedgerReadEntriesCallbackInline",
        Choice(&[("true", Policy::Inline), ("false", Policy::Affine)]),
        broker.topic.ledger.completion
    ),
    setting!(
        "pulsar.managedLedger.maxReadCompletionDepth",
        Range(i32::MIN, i32::MAX),
        |settings| settings.completion_depth.unwrap_or(folio_completer::DEFAULT_DEPTH_LIMIT).cast_signed(),
        |depth| settings.completion_depth = Some(depth.max(1).cast_unsigned())
    ),
    // Pulsar's files for a single server have these too.
    field!("loadBalancerEnabled", Flag, storage.balances_load).default_if(""),
    field!("loadBalancerSheddingEnabled", Flag, storage.sheds_load).default_if("").dynamic(),
    field!("replicationMaxReadProcessingStepsPerTurn", Range(1, i32::MAX as u32), replication_steps),
    field!("enableReplicatedSubscriptions", Flag, replicates_subscriptions),
    field!("replicatedSubscriptionsSnapshotFrequencyMillis", MILLISECONDS.min(1).max(MAX_INT), snapshot_interval),
    field!("replicatedSubscriptionsSnapshotTimeoutSeconds", SECONDS.min(1).max(MAX_INT), snapshot_timeout),
    field!("replicatedSubscriptionsSnapshotMaxCachedPerSubscription", Range(1, i32::MAX as u32), max_snapshots),
];

/// The settings that decide who can reach and use the server.
pub(super) const SECURITY: &[Setting] = &[
    setting!("bindAddress", Host, |settings| settings.binary.host, |host| {
        settings.binary.set_host(host);
        settings.http.set_host(host);
    })
    .default_if(""),
    port!("brokerServicePort", binary.plain),
    port!("brokerServicePortTls", binary.tls),
    port!("webServicePort", http.plain),
    port!("webServicePortTls", http.tls),
    field!("probePort", Optional(Range(0, u16::MAX)), probe_port),
    field!("tlsEnabled", Flag, requires_tls_port).default_if(""),
    field!("tlsCertificateFilePath", Optional(Text), security.tls_certificate),
    field!("tlsKeyFilePath", Optional(Text), security.tls_key),
    // In Pulsar, 0 checks on every connection.
    setting!("tlsCertRefreshCheckDurationSec", SECONDS, |settings| settings.security.tls_refresh, |time| {
        settings.security.tls_refresh = Duration::from_secs(1).max(time);
    }),
    field!("tlsProtocols", TlsVersions, security.allows_tls12).default_if(""),
    field!("tlsTrustCertsFilePath", Optional(Text), security.tls_trust),
    field!("tlsRequireTrustedClientCertOnConnect", Flag, security.requires_client_certificate).default_if(""),
    field!("authenticationEnabled", Flag, security.is_authenticating),
    field!("authenticationProviders", List(ProviderClass), security.providers),
    field!("basicAuthConf", Optional(Text), security.passwords),
    field!("openIDAllowedTokenIssuers", List(Urls), security.openid.issuers),
    field!("openIDAllowedAudiences", List(Text), security.openid.audiences),
    field!("openIDRoleClaim", Text, security.openid.role_claim).default_if(""),
    field!("openIDAcceptedTimeLeewaySeconds", SECONDS.max(DAY), security.openid.leeway).default_if(""),
    field!("openIDTokenIssuerTrustCertsFilePath", Optional(Text), security.openid.trust),
    field!("openIDRequireIssuersUseHttps", Flag, security.openid.requires_https).default_if(""),
    field!("openIDCacheRefreshAfterWriteSeconds", SECONDS, security.openid.refresh_after).default_if(""),
    field!("openIDCacheExpirationSeconds", SECONDS, security.openid.expiration).default_if(""),
    field!("openIDKeyIdCacheMissRefreshSeconds", SECONDS, security.openid.refresh_on_miss).default_if(""),
    field!("openIDHttpConnectionTimeoutMillis", FETCH_TIMEOUT, security.openid.connect_timeout)
        .default_if(""),
    field!("openIDHttpReadTimeoutMillis", FETCH_TIMEOUT, security.openid.read_timeout).default_if(""),
    field!("tokenSecretKey", Optional(Text), security.token_secret_key),
    field!("tokenPublicKey", Optional(Text), security.token_public_key),
    field!(
        "tokenPublicAlg",
        Choice(&["RS256", "RS384", "RS512", "ES256", "ES384"].map(|name| (name, name.to_owned()))),
        security.token_public_algorithm
    )
    .default_if(""),
    field!("tokenAuthClaim", Text, security.role_claim).default_if(""),
    field!("tokenAudienceClaim", Optional(Text), security.audience_claim),
    field!("tokenAudience", Optional(Text), security.audience),
    field!("tokenAllowedClockSkewSeconds", SECONDS.max(DAY), security.clock_skew).default_if(""),
    field!("anonymousUserRole", Optional(Text), security.anonymous_role),
    field!("authenticateMetricsEndpoint", Flag, security.is_protecting_metrics),
    setting!(
        "authorizationEnabled",
        Optional(Flag),
        |settings| Some(settings.security.is_authorizing()),
        |choice| settings.security.authorization = choice
    ),
    row!("encryptionRequireOnProducer", Flag, admission::ENCRYPTION_REQUIRED),
    field!("superUserRoles", Roles, security.superusers).dynamic_if(checks::superusers),
    field!("proxyRoles", Roles, security.proxy_roles),
    field!("authenticateOriginalAuthData", Flag, security.verifies_forwarded_credentials).default_if(""),
    field!("webSocketAllowedOrigins", List(Origin), websocket_origins),
    field!("allowAclChangesOnNonExistentTopics", Flag, security.allows_missing_topics).default_if(""),
    field!("brokerClientAuthenticationPlugin", Choice(&Plugin::NAMES), security.peer_plugin)
        .default_if("")
        .dynamic(),
    field!("brokerClientAuthenticationParameters", Optional(Text), security.peer_parameters).dynamic(),
    field!("brokerClientCertificateFilePath", Optional(Text), security.peer_certificate),
    field!("brokerClientKeyFilePath", Optional(Text), security.peer_key),
    field!("brokerClientTrustCertsFilePath", Optional(Text), security.peer_trust),
    field!("brokerClientTlsEnabled", Flag, security.requires_peer_tls)
        .default_if("")
        .dynamic_if(checks::peer_tls),
];

/// The settings that only a cluster has.
pub(super) const CLUSTER: &[Setting] = &[
    field!("storageUrl", Optional(Urls), storage.url),
    field!("etcdEndpoints", Optional(Urls), storage.etcd),
    field!("etcdPrefix", Text, storage.etcd_prefix).default_if(""),
    field!("etcdUser", Optional(Text), storage.etcd_user),
    field!("etcdPassword", Optional(Text), storage.etcd_password),
    field!("etcdTrustCertsFilePath", Optional(Text), storage.etcd_trust),
    field!("etcdCertificateFilePath", Optional(Text), storage.etcd_certificate),
    field!("etcdKeyFilePath", Optional(Text), storage.etcd_key),
    field!("etcdQuotaBytes", COUNT.min(1 << 20).max(1 << 40), storage.etcd_quota_bytes),
    field!("s3Endpoint", Optional(Urls), storage.s3_endpoint),
    field!("s3Region", Optional(Text), storage.s3_region),
    field!("s3TrustCertsFilePath", Optional(Text), storage.s3_trust),
    field!("s3InstanceCredentials", Flag, storage.uses_instance_credentials),
    field!("storageFlushIntervalMillis", MILLISECONDS.min(1).max(10_000), storage.flush_interval),
    field!("storageObjectSizeBytes", COUNT.min(1).max(256 << 20), storage.object_bytes),
    field!("storageCollectIntervalSeconds", SECONDS.min(1).max(DAY), storage.collect_interval),
    field!("storageBackupIntervalSeconds", SECONDS.max(DAY), storage.backup_interval),
    field!("storageRecoverWithMissingObjects", Flag, storage.recovers_with_missing_objects),
    field!("clusterRelayEnabled", Flag, storage.relays),
    field!("brokerLeaseSeconds", SECONDS.min(1).max(600), storage.lease),
];

pub(super) fn all() -> impl Iterator<Item = &'static Setting> {
    static OF_POLICIES: LazyLock<Vec<Setting>> =
        LazyLock::new(|| policy::table::all().filter_map(Setting::of_policy).collect());
    GENERAL.iter().chain(super::expiry::SETTINGS).chain(&*OF_POLICIES).chain(SECURITY).chain(CLUSTER)
}

pub(super) fn find(name: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.name == name)
}
