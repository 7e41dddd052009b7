//! Repairs a data directory, and limits what the loss of a setting can lead to.

mod cluster;
mod listing;
mod losses;
mod records;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

use folio_broker::{StoredSnapshots, TransactionCoordinator};
use folio_ledger::storage::{Change, FileStorage, RedbMetadata, StoreError};
use folio_ledger::unstable::IDENTITY_KEY;
use folio_ledger::{LedgerFactory, RepairError, RepairReport, SalvagedLedger, repair_and_finish, wait};
use folio_service::catalog::{Key, SalvagedRecords, SalvagedValues};
use folio_service::names::TopicName;
use folio_service::replication::pause;
use folio_service::schema::lost;
use folio_service::service::is_valid_field;
use folio_service::topics::partitions::PARTITIONS;
use serde_json::Value;

pub use self::cluster::repair_topics;
use self::listing::Listing;
use self::losses::{
    LOST_TRANSACTIONS, describe_lost_blocks, describe_lost_transactions, lost_schemas, lost_snapshot,
};
use self::records::{Evidence, depends_on_any, replace_lost, topic_name};

type Ledgers = BTreeMap<String, SalvagedLedger>;

/// Copies everything intact from the data directory `source` to a new one, as `folio repair` does.
///
/// In addition to [`folio_ledger::repair()`], it describes lost settings in the report, and holds each topic
/// that may have lost a policy: its messages are not deleted, expired or evicted until they are
/// [released](folio_ledger::release_rescued). This also suits the store of an embedded broker.
///
/// If the store has settings of a server, the copy has the current metadata format, which earlier releases refuse.
/// A server on the copy contacts no remote cluster until `folio admin brokers resume-replication` is run.
///
/// # Errors
/// Fails like [`folio_ledger::repair()`].
pub fn repair(
    source: impl AsRef<Path>,
    into: impl AsRef<Path>,
    mut progress: impl FnMut(u64),
) -> Result<RepairReport, RepairError> {
    repair_directory(source.as_ref(), into.as_ref(), false, &mut progress)
}

/// Performs a repair. Not generic, so that it is compiled here instead of in each calling crate.
#[doc(hidden)]
pub fn repair_directory(
    source: &Path,
    into: &Path,
    resumes_replication: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<RepairReport, RepairError> {
    let mut losses = Vec::new();
    let mut transactional_topics = BTreeSet::new();
    let mut lost_transactions = Vec::new();
    let mut lost_versions = Vec::new();
    let may_lack_schema_counts = Cell::new(false);

    let adjust = |ledgers: &mut Ledgers, values: &mut SalvagedValues| {
        (transactional_topics, lost_transactions) = TransactionCoordinator::prepare_repair(ledgers, values);
        may_lack_schema_counts.set(ledgers.values().any(has_unreliable_properties));
        losses.extend(restore_compaction(ledgers));
        losses.extend(repair_catalog(ledgers, values));

        values.remove(IDENTITY_KEY);

        // A store without values has no remote clusters, and a value would raise its format.
        let Change { key, value, .. } = pause::set_paused(true);
        values.remove(&key);
        if !resumes_replication && !values.is_empty() {
            values.insert(key, value);
        }

        let is_incomplete = ledgers.values().any(|ledger| ledger.may_have_lost_properties);
        if is_incomplete {
            losses.push("possibly other settings, or recent changes to them; check all settings".to_owned());
        }

        // The properties that show which topics have used transactions may be lost with the transactions' state.
        let is_all_lost = !ledgers.is_empty() && ledgers.values().all(|ledger| ledger.has_lost_properties);
        if transactional_topics.is_empty() && (is_incomplete || is_all_lost) {
            losses.push(LOST_TRANSACTIONS.to_owned());
        }
    };
    let finish = |log, metadata| {
        if may_lack_schema_counts.get() {
            lost_versions = record_lost_schemas(log, metadata)?;
        }
        Ok(())
    };
    let mut report = repair_and_finish(source, into, progress, adjust, finish)?;

    report.other_losses.append(&mut losses);
    report.other_losses.append(&mut lost_versions);
    describe_lost_transactions(&mut report, &transactional_topics, &lost_transactions);
    describe_lost_blocks(&mut report);
    Ok(report)
}

/// Counts the last schema versions that messages of the repaired store name, if it lacks them. Describes them.
fn record_lost_schemas(log: FileStorage, metadata: RedbMetadata) -> Result<Vec<String>, StoreError> {
    let failed = |cause: &dyn Display| StoreError::Failed(format!("cannot count the lost schemas: {cause}"));
    let factory =
        LedgerFactory::builder().threads(1).with_stores(log, metadata).map_err(|cause| failed(&cause))?;
    let ledgers = wait(factory.list()).map_err(|cause| failed(&cause))?;
    let listing = Listing::new(&ledgers);

    let mut losses = Vec::new();
    for stored in &ledgers {
        let Some(name) = topic_name(&stored.name) else { continue };
        let snapshots = listing.snapshots_of(&stored.name);
        let snapshots: Vec<_> = snapshots.iter().map(|snapshot| &snapshot.ledger_ids[..]).collect();
        let count = lost::count_named(&factory, &stored.ledger_ids, &snapshots)?;
        if count == 0 {
            continue;
        }

        let versions = lost::record_on_server(&factory, &name, count).map_err(|cause| failed(&cause))?;
        if !versions.is_empty() {
            losses.push(lost_schemas(&name, &versions));
        }
    }

    wait(factory.close()).map_err(|cause| failed(&cause))?;
    Ok(losses)
}

fn has_unreliable_properties(ledger: &SalvagedLedger) -> bool {
    ledger.has_lost_properties || ledger.may_have_lost_properties
}

/// Holds the topics that may have lost a policy, and replaces the lost records. Returns a description of each record.
fn repair_catalog(ledgers: &mut Ledgers, values: &mut SalvagedValues) -> Vec<String> {
    let mut records = SalvagedRecords::new(ledgers, values, is_valid_field);
    discard_conflicting_records(ledgers, &mut records);

    for (name, ledger) in ledgers.iter_mut() {
        let is_topic = !SalvagedRecords::is_reserved(name);
        ledger.must_hold = is_topic
            && (has_unreliable_properties(ledger) || depends_on_any(name, &ledger.properties, &records.lost));
    }

    let properties = ledgers.iter().map(|(name, ledger)| (name.as_str(), &ledger.properties)).collect();
    replace_lost(&mut records, &Evidence::new(&properties))
}

/// Treats the record of a partitioned topic as lost if a topic without partitions is stored under its name.
///
/// Clients can have created that topic while the record was incomplete. The record would hide its messages.
fn discard_conflicting_records(ledgers: &Ledgers, records: &mut SalvagedRecords<'_>) {
    for name in ledgers.keys().filter_map(|stored| TopicName::from_stored(stored)) {
        let key = Key::topic(&name);
        let is_partitioned =
            records.get(&key).is_some_and(|record| record.get::<Value>(PARTITIONS).is_some());
        if is_partitioned {
            records.discard(key);
        }
    }
}

/// Lets each compacted topic serve what is intact of its snapshot. Describes the snapshots that are lost.
fn restore_compaction(ledgers: &mut Ledgers) -> Vec<String> {
    let snapshots = StoredSnapshots::new(ledgers.keys());

    let mut losses = Vec::new();
    for (name, ledger) in ledgers {
        if snapshots.is_missing(name, &ledger.properties) {
            losses.push(lost_snapshot(name));
        }

        let repaired =
            snapshots.repaired_properties(name, &ledger.properties, has_unreliable_properties(ledger));
        ledger.properties.extend(repaired);
    }
    losses
}
