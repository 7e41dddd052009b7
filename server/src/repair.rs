//! Repairs a data directory, and limits what the loss of a setting can lead to.

mod cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use folio_broker::{StoredSnapshots, TransactionCoordinator};
use folio_ledger::{RepairError, RepairReport, SalvagedLedger, repair_with_values};
use folio_service::catalog::{Key, Kind, Record, SalvagedRecords, SalvagedValues};
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use folio_service::policy::table::SCHEMA_AUTO_UPDATE;
use folio_service::policy::topic_key;
use folio_service::replication::{CLUSTERS, MANAGED, MANAGED_FOR_TOPIC};
use folio_service::service::is_valid_field;
use folio_service::topics::partitions::PARTITIONS;
use serde_json::Value;

const LOST_TRANSACTIONS: &str = "possibly the state of transactions; topics that have used any may deliver aborted or uncommitted messages";

/// Copies everything intact from the data directory `source` to a new one, as `folio repair` does.
///
/// In addition to [`folio_ledger::repair()`], it describes lost settings in the report, and holds each topic
/// that may have lost a policy: its messages are not deleted, expired or evicted until they are
/// [released](folio_ledger::release_rescued). This also suits the store of an embedded broker.
///
/// If the store has settings of a server, the copy has the current metadata format, which earlier releases refuse.
///
/// # Errors
/// Fails like [`folio_ledger::repair()`].
pub fn repair(
    source: impl AsRef<Path>,
    into: impl AsRef<Path>,
    progress: impl FnMut(u64),
) -> Result<RepairReport, RepairError> {
    let (mut losses, mut transactional, mut lost_transactions) = (Vec::new(), BTreeSet::new(), Vec::new());
    let mut report = repair_with_values(source, into, progress, |ledgers, values| {
        (transactional, lost_transactions) = TransactionCoordinator::prepare_repair(ledgers, values);
        losses = protect(ledgers, values);
        // The evidence of transactions may be lost with their state.
        let is_unknown = ledgers.values().any(|ledger| ledger.may_have_lost_properties)
            || !ledgers.is_empty() && ledgers.values().all(|ledger| ledger.has_lost_properties);
        if transactional.is_empty() && is_unknown {
            losses.push(LOST_TRANSACTIONS.to_owned());
        }
    })?;
    report.other_losses.append(&mut losses);
    describe_lost_transactions(&mut report, &transactional, &lost_transactions);
    describe_lost_blocks(&mut report);
    Ok(report)
}

/// What the stored topics show about the records that they depend on.
#[derive(Default)]
struct Evidence {
    /// The highest index of a stored partition, by the full name of its topic.
    last_partitions: BTreeMap<String, u32>,
    /// The clusters that topics are replicated to, by namespace.
    clusters: BTreeMap<String, BTreeSet<String>>,
    /// The same for each stored topic, by its record. `None` if it is replicated as its namespace is.
    topic_clusters: BTreeMap<Key, Option<BTreeSet<String>>>,
}

/// Holds the topics that depend on lost records, and replaces those records. Returns a description of each.
fn protect(ledgers: &mut BTreeMap<String, SalvagedLedger>, values: &mut SalvagedValues) -> Vec<String> {
    let mut records = SalvagedRecords::new(ledgers, values, is_valid_field);
    drop_conflicting_records(ledgers, &mut records);
    let lost = std::mem::take(&mut records.lost);
    let (mut evidence, mut held) = (Evidence::default(), BTreeSet::new());
    for (stored, ledger) in ledgers.iter().filter(|(name, _)| !SalvagedRecords::is_reserved(name)) {
        let mut is_affected = ledger.has_lost_properties || ledger.may_have_lost_properties;
        if let Some(name) = TopicName::from_stored(stored) {
            let keys = [Key::namespace(&name.namespace), Key::topic(&name), topic_key(&name)];
            is_affected |= keys.iter().any(|key| lost.contains(key));
            if let Some((parent, index)) = name.parent() {
                // A topic that is stored under its own name is not partitioned.
                if !ledgers.contains_key(&parent.stored()) {
                    let highest = evidence.last_partitions.entry(parent.to_string()).or_default();
                    *highest = index.max(*highest);
                }
            }
            let [remotes, own] = [MANAGED, MANAGED_FOR_TOPIC].map(|property| {
                ledger.properties.get(property).map_or("", String::as_str).split_terminator(',')
            });
            // Without its cluster, a remote is removed, and its backlog could be trimmed.
            is_affected |= remotes
                .clone()
                .chain(own.clone())
                .any(|cluster| lost.contains(&Key::new(Kind::Cluster, cluster)));
            let copied_to = evidence.topic_clusters.entry(topic_key(&name)).or_insert(Some(BTreeSet::new()));
            if remotes.clone().next().is_some() {
                *copied_to = None;
            } else if let Some(clusters) = copied_to {
                clusters.extend(own.map(str::to_owned));
            }
            evidence.clusters.entry(name.namespace).or_default().extend(remotes.map(str::to_owned));
        }
        held.extend(is_affected.then(|| stored.clone()));
    }

    for (name, ledger) in ledgers.iter_mut() {
        ledger.must_hold = held.contains(name);
    }
    let mut losses = restore_compaction(ledgers);
    for key in &lost {
        let mut record = Record::default();
        record.set(CLUSTERS, own_clusters(key, &evidence, &records));
        losses.extend(replace_record(key, &evidence, &mut record));
        records.set(key, &record);
    }
    if ledgers.values().any(|ledger| ledger.may_have_lost_properties) {
        losses.push("possibly other settings, or recent changes to them; check all settings".to_owned());
    }
    losses
}

/// Lets each compacted topic serve what is intact of its snapshot. Describes the snapshots that are lost.
fn restore_compaction(ledgers: &mut BTreeMap<String, SalvagedLedger>) -> Vec<String> {
    let (snapshots, mut losses) = (StoredSnapshots::new(ledgers.keys()), Vec::new());
    for (name, ledger) in ledgers {
        let may_be_lost = ledger.has_lost_properties || ledger.may_have_lost_properties;
        losses.extend(snapshots.is_missing(name, &ledger.properties).then(|| lost_snapshot(name)));
        ledger.properties.extend(snapshots.repaired_properties(name, &ledger.properties, may_be_lost));
    }
    losses
}

fn describe_lost_blocks(report: &mut RepairReport) {
    let topics: BTreeSet<_> =
        report.lost_entries.iter().filter_map(|(name, _)| StoredSnapshots::topic_of(name)).collect();
    report.other_losses.extend(topics.into_iter().map(|topic| {
        format!(
            "compacted values of {topic:?}, of which each lost entry had many. If the topic retains all its messages, \
             delete its subscription `{COMPACTION_SUBSCRIPTION}` and compact it again"
        )
    }));
}

/// Describes the `lost` records of transactions, and those of `topics` that may have lost cursors or changes to them.
fn describe_lost_transactions(report: &mut RepairReport, topics: &BTreeSet<String>, lost: &[u64]) {
    let affected =
        topics.iter().filter(|topic| report.rescued.contains(topic) || report.held.contains(topic));
    let mut losses: Vec<_> = affected
        .map(|topic| {
            format!("possibly the state of the transactions of {topic:?}; it may deliver aborted or uncommitted messages")
        })
        .collect();
    losses.extend(lost.iter().map(|id| {
        format!("the outcome of transaction {id}; the topics that have not applied it yet will abort it")
    }));
    report.other_losses.append(&mut losses);
}

fn lost_snapshot(topic: &str) -> String {
    format!(
        "the compacted values of {topic:?}; its compacted reads fail until you delete its subscription \
         `{COMPACTION_SUBSCRIPTION}`"
    )
}

/// Treats the record of a partitioned topic as lost if a topic without partitions is stored under its name.
///
/// Clients can have created that topic while the record was incomplete. The record would hide its messages.
fn drop_conflicting_records(ledgers: &BTreeMap<String, SalvagedLedger>, records: &mut SalvagedRecords<'_>) {
    for key in ledgers.keys().filter_map(|stored| Some(Key::topic(&TopicName::from_stored(stored)?))) {
        if records.get(&key).is_some_and(|record| record.get::<Value>(PARTITIONS).is_some()) {
            records.discard(key);
        }
    }
}

/// Returns the list that keeps a topic whose record is lost replicated as before, if it needs one.
///
/// Without it, the server would remove the topic's own remotes with their backlogs, or copy a local topic to
/// the clusters of its namespace.
fn own_clusters<'a>(
    key: &Key,
    evidence: &'a Evidence,
    records: &SalvagedRecords<'_>,
) -> Option<&'a BTreeSet<String>> {
    let own = evidence.topic_clusters.get(key)?.as_ref()?;
    let namespace = TopicName::parse(key.name()).ok()?.namespace;
    let listed =
        records.get(&Key::namespace(&namespace)).and_then(|record| record.get::<Vec<String>>(CLUSTERS));
    // An intact list includes the local cluster.
    let is_namespace_replicated = listed.is_some_and(|clusters| clusters.len() > 1)
        || evidence.clusters.get(&namespace).is_some_and(|remotes| !remotes.is_empty());
    (is_namespace_replicated || !own.is_empty()).then_some(own)
}

/// Gives a lost record the fields whose absence would do harm, and describes the loss.
fn replace_record(key: &Key, evidence: &Evidence, record: &mut Record) -> Option<String> {
    let name = key.name();
    Some(match (key.kind(), name) {
        (Kind::Namespace, _) => {
            let auto_update = SCHEMA_AUTO_UPDATE.name();
            record.set(auto_update, false);
            // Otherwise the server would remove the remotes, with their backlogs.
            if let Some(clusters) = evidence.clusters.get(name).filter(|clusters| !clusters.is_empty()) {
                record.set(CLUSTERS, clusters);
            }
            format!(
                "the policies, permissions and replication clusters of the namespace {name:?}; set them \
                 again. Clients cannot register schemas in it until you set `{auto_update}`"
            )
        }
        (Kind::Topic, _) => {
            let loss = format!(
                "the partition count, policies, replication clusters and properties of the topic {name:?}; set \
                 them again"
            );
            match evidence.last_partitions.get(name).map(|last| last.saturating_add(1)) {
                // Otherwise a client would create a plain topic of that name.
                Some(count) => {
                    record.set(PARTITIONS, count);
                    format!(
                        "{loss}. It now has the {count} partitions that the store shows; \
                         raise that number if it had more"
                    )
                }
                None => format!("{loss}. If it was partitioned, create it again before clients connect"),
            }
        }
        (Kind::Tenant, _) => {
            format!("the administrators and allowed clusters of the tenant {name:?}; set them again")
        }
        (Kind::Cluster, _) => format!("the address and token of the cluster {name:?}; create it again"),
        (Kind::Server, "configuration") => "the dynamic settings; set them again".to_owned(),
        (Kind::Server, "deleted") => {
            "the deletion of the tenant \"public\" or the namespace \"public/default\"; delete it again"
                .to_owned()
        }
        // The server rebuilds the others.
        (Kind::Server, _) => return None,
    })
}
