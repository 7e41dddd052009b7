//! Replaces the lost records of the catalogue.
//!
//! Most fields cannot be recovered, so the topics that depend on a lost record are held. A replacement has only the
//! fields whose absence would do harm even then, as far as the stored topics show their values.

use std::collections::{BTreeMap, BTreeSet};

use folio_ledger::Properties;
use folio_service::catalog::{Key, Kind, Record, SalvagedRecords};
use folio_service::names::TopicName;
use folio_service::policy::table::SCHEMA_AUTO_UPDATE;
use folio_service::policy::topic_key;
use folio_service::replication::{CLUSTERS, MANAGED, MANAGED_FOR_TOPIC};
use folio_service::topics::partitions::PARTITIONS;

type Clusters = BTreeSet<String>;

/// What the stored topics show about the records that they depend on.
#[derive(Default)]
pub(super) struct Evidence {
    /// The highest index of a stored partition, by the full name of its topic.
    last_partitions: BTreeMap<String, u32>,
    /// For each namespace, the remote clusters that its topics have inherited from it.
    namespace_remotes: BTreeMap<String, Clusters>,
    /// How each stored topic is replicated, by the record that has its policies.
    topic_remotes: BTreeMap<Key, TopicRemotes>,
}

#[derive(Default)]
struct TopicRemotes {
    /// Whether the topic, or one of its partitions, has a remote that the namespace lists.
    follows_namespace: bool,
    /// The remote clusters that the topic's own record has listed.
    own: Clusters,
}

impl Evidence {
    /// Gathers the evidence from the properties of all managed ledgers, by their names.
    pub(super) fn new(ledgers: &BTreeMap<&str, &Properties>) -> Self {
        let mut evidence = Self::default();
        for (stored, properties) in ledgers {
            let Some(name) = topic_name(stored) else { continue };

            // A topic that is stored under its own name is not partitioned.
            if let Some((parent, index)) = name.parent()
                && !ledgers.contains_key(parent.stored().as_str())
            {
                let last = evidence.last_partitions.entry(parent.to_string()).or_default();
                *last = index.max(*last);
            }

            let inherited = listed_clusters(properties, MANAGED);
            let remotes = evidence.topic_remotes.entry(topic_key(&name)).or_default();
            remotes.follows_namespace |= !inherited.is_empty();
            remotes.own.extend(listed_clusters(properties, MANAGED_FOR_TOPIC));
            evidence.namespace_remotes.entry(name.namespace).or_default().extend(inherited);
        }
        evidence
    }

    /// Returns the remote clusters of `namespace`, or `None` if no topic shows any.
    fn namespace_clusters(&self, namespace: &str) -> Option<&Clusters> {
        self.namespace_remotes.get(namespace).filter(|clusters| !clusters.is_empty())
    }

    /// Returns the list that keeps a topic whose record is lost replicated as before, if it needs a list.
    ///
    /// Without it, the server would remove the topic's own remotes with their backlogs, or copy a local topic to
    /// the clusters of its namespace.
    fn topic_clusters(&self, key: &Key, records: &SalvagedRecords<'_>) -> Option<&Clusters> {
        let remotes = self.topic_remotes.get(key)?;
        if remotes.follows_namespace {
            return None;
        }

        let namespace = TopicName::parse(key.name()).ok()?.namespace;
        let record = records.get(&Key::namespace(&namespace)).unwrap_or_default();
        let listed: Vec<String> = record.get(CLUSTERS).unwrap_or_default();
        // An intact list includes the local cluster.
        let is_namespace_replicated = listed.len() > 1 || self.namespace_clusters(&namespace).is_some();

        (is_namespace_replicated || !remotes.own.is_empty()).then_some(&remotes.own)
    }
}

/// Returns the server's name for the managed ledger `stored`, if it is a topic.
pub(super) fn topic_name(stored: &str) -> Option<TopicName> {
    if SalvagedRecords::is_reserved(stored) { None } else { TopicName::from_stored(stored) }
}

fn listed_clusters(properties: &Properties, property: &str) -> Clusters {
    let list = properties.get(property).map_or("", String::as_str);
    list.split_terminator(',').map(str::to_owned).collect()
}

/// Returns `true` if one of the records `keys` affects which messages the managed ledger `stored` retains.
pub(super) fn depends_on_any(stored: &str, properties: &Properties, keys: &BTreeSet<Key>) -> bool {
    let Some(name) = topic_name(stored) else { return false };

    let mut dependencies = vec![Key::namespace(&name.namespace), Key::topic(&name), topic_key(&name)];
    // Without the record of its cluster, a remote is removed, and its backlog could be trimmed.
    for property in [MANAGED, MANAGED_FOR_TOPIC] {
        for cluster in listed_clusters(properties, property) {
            dependencies.push(Key::new(Kind::Cluster, &cluster));
        }
    }

    dependencies.iter().any(|key| keys.contains(key))
}

/// Replaces the lost ones of `records`, and describes each loss that the operator must act on.
pub(super) fn replace_lost(records: &mut SalvagedRecords<'_>, evidence: &Evidence) -> Vec<String> {
    let mut losses = Vec::new();
    for key in std::mem::take(&mut records.lost) {
        let loss = match (key.kind(), key.name()) {
            (Kind::Namespace, _) => replace_namespace(&key, records, evidence),
            (Kind::Topic, _) => replace_topic(&key, records, evidence),
            (Kind::Tenant, name) => {
                format!("the administrators and allowed clusters of the tenant {name:?}; set them again")
            }
            (Kind::Cluster, name) => {
                format!("the address and token of the cluster {name:?}; create it again")
            }
            (Kind::Server, "configuration") => replace_settings(&key, records),
            (Kind::Server, "deleted") => {
                "the deletion of the tenant \"public\" or the namespace \"public/default\"; delete it again"
                    .to_owned()
            }
            // The server rebuilds its other records.
            (Kind::Server, _) => continue,
        };
        losses.push(loss);
    }
    losses
}

/// Replaces the record of the dynamic settings, and describes the loss.
fn replace_settings(key: &Key, records: &mut SalvagedRecords<'_>) -> String {
    const DELETES_TOPICS: &str = "brokerDeleteInactiveTopicsEnabled";
    const CLOSES_TOPICS: &str = "brokerCloseInactiveTopicsEnabled";

    // The lost values may have protected topics and subscriptions that the configured ones delete. No other dynamic
    // setting deletes anything.
    let mut record = Record::default();
    record.set(DELETES_TOPICS, "false");
    let mut loss = format!(
        "the dynamic settings; set them again. `{DELETES_TOPICS}` is false until you change or delete it"
    );

    // They may also have overridden the policies that delete topics.
    if records.intact().any(|record| deletes_inactive_topics(&record)) {
        record.set(CLOSES_TOPICS, "true");
        loss = format!("{loss}, and `{CLOSES_TOPICS}` is true, so that no policy deletes a topic");
    }

    records.set(key, &record);
    loss
}

fn deletes_inactive_topics(record: &Record) -> bool {
    let policy: Option<serde_json::Value> = record.get("inactiveTopicPolicies");
    policy.is_some_and(|policy| policy["deleteWhileInactive"] == true)
}

/// Replaces the record of a namespace, and describes the loss.
fn replace_namespace(key: &Key, records: &mut SalvagedRecords<'_>, evidence: &Evidence) -> String {
    let name = key.name();
    let auto_update = SCHEMA_AUTO_UPDATE.name();

    let mut record = Record::default();
    // The lost policies may have forbidden schemas that the defaults allow.
    record.set(auto_update, false);
    // Without the list, the server would remove the remotes with their backlogs.
    record.set(CLUSTERS, evidence.namespace_clusters(name));
    records.set(key, &record);

    format!(
        "the policies, permissions and replication clusters of the namespace {name:?}; set them again. Clients \
         cannot register schemas in it until you set `{auto_update}`"
    )
}

/// Replaces the record of a topic, and describes the loss.
fn replace_topic(key: &Key, records: &mut SalvagedRecords<'_>, evidence: &Evidence) -> String {
    let name = key.name();
    let partitions = evidence.last_partitions.get(name).map(|last| last.saturating_add(1));

    let mut record = Record::default();
    record.set(CLUSTERS, evidence.topic_clusters(key, records));
    // Without the count, a client would create a plain topic of that name.
    record.set(PARTITIONS, partitions);
    records.set(key, &record);

    let advice = match partitions {
        Some(count) => {
            format!(
                "It now has the {count} partitions that the store shows; raise that number if it had more"
            )
        }
        None => "If it was partitioned, create it again before clients connect".to_owned(),
    };
    format!(
        "the partition count, policies, replication clusters and properties of the topic {name:?}; set them again. \
         {advice}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_settings_suspend_the_policies_that_delete_topics() {
        for deletes in [false, true] {
            let mut values = BTreeMap::new();
            let mut records = SalvagedRecords::new(&mut BTreeMap::new(), &mut values, |_, _, _| true);
            let mut namespace = Record::default();
            namespace.set("inactiveTopicPolicies", serde_json::json!({ "deleteWhileInactive": deletes }));
            records.set(&Key::namespace("shop/eu"), &namespace);

            let key = Key::new(Kind::Server, "configuration");
            replace_settings(&key, &mut records);

            let closes: Option<String> = records.get(&key).unwrap().get("brokerCloseInactiveTopicsEnabled");
            assert_eq!(closes.as_deref(), deletes.then_some("true"));
        }
    }
}
