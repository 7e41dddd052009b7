//! Declares each policy once.
//!
//! A row gives a policy its routes, its field in Pulsar's `Policies` object, its setting, its commands in
//! `folio admin`, and the effect of a change. To add a policy, remove it from the admin API's unsupported policies,
//! add its row and its [`commands`], and read it with [`Policies::get`](super::Policies::get) where it is enforced.

use std::time::Duration;

use folio_broker::{BacklogAgeQuota, BacklogQuota, DispatchRate, PublishRate};
use serde_json::json;

use super::forms::{self, check_age_fits_retention, check_quota_fits_retention};
use super::row::{POST, PUT};
use super::strategy::UNDEFINED;
use super::{AnyPolicy, Policy, Route, Shape, Strategy, Unset, commands};

/// Declares the constants, and `ROWS` as their list.
macro_rules! policies {
    ($($(#[$doc:meta])* $name:ident: $value:ty = $row:expr;)*) => {
        $($(#[$doc])* #[allow(unreachable_pub, reason = "other crates use only some rows")] pub const $name: Policy<$value> = $row;)*

        pub(super) const ROWS: &[&dyn $crate::policy::AnyPolicy] = &[$(&$name),*];
    };
}

pub mod admission;
pub(crate) mod delivery;
pub(crate) mod expiry;
mod inert;

/// Returns every policy.
pub fn all() -> impl Iterator<Item = &'static dyn AnyPolicy> {
    [ROWS, admission::ROWS, delivery::ROWS, expiry::ROWS, inert::ROWS].into_iter().flatten().copied()
}

/// The routes of a flag that can be set but not removed.
const SWITCH: Route =
    Route { has_delete: false, accepts_null: false, unset: Unset::Value(|| json!(false)), ..POST };

// A default that has several settings, as retention has, is declared in `config/table.rs`.
policies! {
    /// The time and the bytes for which acknowledged messages are retained.
    RETENTION: (Duration, u64) = Policy::new("retention", forms::RETENTION)
        .command(commands::RETENTION)
        .namespace(POST, &["retention_policies"])
        .topic(POST)
        .check(|policies| check_quota_fits_retention(policies).and(check_age_fits_retention(policies)))
        .stored_with_topic(|policies| &mut policies.retention);

    MESSAGE_TTL: Duration = Policy::new("messageTTL", forms::TTL)
        .command(commands::MESSAGE_TTL)
        .namespace(POST, &["message_ttl_in_seconds"])
        .topic(Route { parameter: Some("messageTTL"), ..POST })
        .stored_with_topic(|policies| &mut policies.message_ttl);

    BACKLOG_QUOTA: BacklogQuota = Policy::new("backlogQuota", forms::QUOTA)
        .command(commands::BACKLOG_QUOTA)
        .namespace(POST, &["backlog_quota_map"])
        .shape(Shape::ByQuotaType)
        .topic(POST)
        .check(check_quota_fits_retention)
        .stored_with_topic(|policies| &mut policies.backlog_quota);

    /// The quota of the type `message_age`. It shares the routes, the field and the commands of [`BACKLOG_QUOTA`].
    BACKLOG_AGE_QUOTA: BacklogAgeQuota = Policy::new("backlogAgeQuota", forms::AGE_QUOTA)
        .check(check_age_fits_retention)
        .enforced_by_broker(|policies| &mut policies.backlog_age_quota);

    /// It can be enabled before a client first uses the namespace.
    DEDUPLICATION: bool = Policy::new("deduplication", forms::FLAG)
        .command(commands::DEDUPLICATION)
        .namespace(Route { accepts_null: false, creates_namespace: true, ..POST }, &["deduplicationEnabled"])
        .topic(Route { name: Some("deduplicationEnabled"), ..POST })
        .stored_with_topic(|policies| &mut policies.deduplication);

    PUBLISH_RATE: PublishRate = Policy::new("publishRate", forms::PUBLISH_RATE)
        .command(commands::PUBLISH_RATE)
        .namespace(POST, &["publishMaxMessageRate"])
        .shape(Shape::ByCluster)
        .topic(Route { unset: Unset::NoContent, ..POST })
        .stored_with_topic(|policies| &mut policies.publish_rate);

    DISPATCH_RATE: DispatchRate = Policy::new("dispatchRate", forms::DISPATCH_RATE)
        .command(commands::DISPATCH_RATE)
        .namespace(POST, &["clusterDispatchRate", "topicDispatchRate"])
        .shape(Shape::ByCluster)
        .topic(POST)
        .stored_with_topic(|policies| &mut policies.dispatch_rate);

    SUBSCRIPTION_DISPATCH_RATE: DispatchRate = Policy::new("subscriptionDispatchRate", forms::DISPATCH_RATE)
        .command(commands::SUBSCRIPTION_DISPATCH_RATE)
        .namespace(POST, &["subscriptionDispatchRate"])
        .shape(Shape::ByCluster)
        .topic(POST)
        .stored_with_topic(|policies| &mut policies.subscription_dispatch_rate);

    /// The size of the uncompacted entries above which a topic is compacted.
    COMPACTION_THRESHOLD: u64 = Policy::new("compactionThreshold", forms::THRESHOLD)
        .command(commands::COMPACTION_THRESHOLD)
        .namespace(PUT, &["compaction_threshold"])
        .topic(POST)
        .enforced_by_broker(|policies| &mut policies.compaction_threshold);

    SCHEMA_STRATEGY: Strategy = Policy::new("schemaCompatibilityStrategy", forms::STRATEGY)
        .command(commands::SCHEMA_STRATEGY)
        .namespace(
            Route { has_delete: false, unset: Unset::Value(|| json!(UNDEFINED)), ..PUT },
            &["schema_compatibility_strategy"],
        )
        .shape(Shape::Name)
        .topic(PUT)
        .setting("schemaCompatibilityStrategy", || Strategy::Full)
        .inheritance(|levels| {
            let deprecated = || levels.policies.own(&DEPRECATED_SCHEMA_STRATEGY, &levels.namespace_key);
            levels.topic.or(levels.namespace).or_else(deprecated).or(levels.server)
        });

    /// Applies if neither the topic nor the namespace has a [`SCHEMA_STRATEGY`].
    DEPRECATED_SCHEMA_STRATEGY: Strategy =
        Policy::new("schemaAutoUpdateCompatibilityStrategy", forms::DEPRECATED_STRATEGY)
            .command(commands::DEPRECATED_SCHEMA_STRATEGY)
            .namespace(
                Route { has_delete: false, unset: Unset::NoContent, ..PUT },
                &["schema_auto_update_compatibility_strategy"],
            )
            .shape(Shape::Name);

    /// Whether producers and consumers may register schemas.
    SCHEMA_AUTO_UPDATE: bool = Policy::new("isAllowAutoUpdateSchema", forms::FLAG)
        .command(commands::SCHEMA_AUTO_UPDATE)
        .namespace(Route { unset: Unset::Applied, ..SWITCH }, &["is_allow_auto_update_schema"])
        .dynamic_setting("isAllowAutoUpdateSchemaEnabled", || true);

    /// Whether producers without a schema are refused if the topic has one. As in Pulsar, no policy can
    /// switch off the server's setting.
    SCHEMA_VALIDATION: bool = Policy::new("schemaValidationEnforced", forms::FLAG)
        .command(commands::SCHEMA_VALIDATION)
        .namespace(Route { has_applied: true, ..SWITCH }, &["schema_validation_enforced"])
        .topic(SWITCH)
        .setting("isSchemaValidationEnforced", || false)
        .inheritance(|levels| levels.topic.or(levels.namespace).max(levels.server));
}
