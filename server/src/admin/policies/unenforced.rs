//! The routes of Pulsar's other policies, which refuse every request and name the policy.

use super::not_enforced;
use crate::admin::{Access, NAMESPACE, Placement, Routes, TOPIC};

const OF_BOTH: [&str; 13] = [
    "autoSubscriptionCreation",
    "compactionThreshold",
    "deduplicationSnapshotInterval",
    "delayedDelivery",
    "dispatcherPauseOnAckStatePersistent",
    "entryFilters",
    "inactiveTopicPolicies",
    "maxConsumersPerSubscription",
    "maxSubscriptionsPerTopic",
    "offloadPolicies",
    "persistence",
    "subscribeRate",
    "subscriptionTypesEnabled",
];

const OF_NAMESPACES: [&str; 19] = [
    "allowedClusters",
    "antiAffinity",
    "autoTopicCreation",
    "encryptionRequired",
    "maxConsumersPerTopic",
    "maxProducersPerTopic",
    "maxTopicsPerNamespace",
    "maxUnackedMessagesPerConsumer",
    "maxUnackedMessagesPerSubscription",
    "migration",
    "offloadDeletionLagMs",
    "offloadThreshold",
    "offloadThresholdInSeconds",
    "persistence/bookieAffinity",
    "removeOffloadPolicies",
    "resourcegroup",
    "resourcegroup/{group}",
    "subscriptionAuthMode",
    "subscriptionExpirationTime",
];

const OF_TOPICS: [&str; 6] = [
    "maxConsumers",
    "maxMessageSize",
    "maxProducers",
    "maxUnackedMessagesOnConsumer",
    "maxUnackedMessagesOnSubscription",
    "shadowTopics",
];

pub(super) fn add_routes(routes: &mut Routes) {
    for (owner, own) in [(NAMESPACE, &OF_NAMESPACES[..]), (TOPIC, &OF_TOPICS)] {
        for policy in OF_BOTH.iter().chain(own) {
            let name = policy.trim_end_matches("/{group}");
            refuse(routes, &format!("{owner}/{policy}"), format!("the policy `{name}`"));
        }
    }
    for policy in ["replication", "replicatorDispatchRate"] {
        refuse(routes, &format!("{TOPIC}/{policy}"), format!("the policy `{policy}` on a single topic"));
    }
    let feature = "a dispatch rate for one named subscription".to_owned();
    refuse(routes, &format!("{TOPIC}/{{subscription}}/dispatchRate"), feature);
}

fn refuse(routes: &mut Routes, path: &str, feature: String) {
    let handler = move || std::future::ready(not_enforced(&feature));
    routes
        .at(path)
        .on(Placement::AnyBroker)
        .get(Access::NamespaceAdmin, handler.clone())
        .put(Access::NamespaceAdmin, handler.clone())
        .post(Access::NamespaceAdmin, handler.clone())
        .delete(Access::NamespaceAdmin, handler);
}
