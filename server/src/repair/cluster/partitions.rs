//! Corrects the partition counts that would hide a restored topic or partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folio_ledger::{RepairReport, StoredLedger};
use folio_service::catalog::{Catalog, Key};
use folio_service::error::Error;
use folio_service::names::TopicName;
use folio_service::topics::partitions::PARTITIONS;
use serde_json::Value;

use super::stores::{may_be_outdated, set_field};

/// The held partitions of one topic.
#[derive(Default)]
struct StoredPartitions {
    /// One more than the highest index.
    count: u32,
    /// Whether a partition was created after etcd's state.
    has_new: bool,
}

/// Makes the catalogue's partition counts agree with the `ledgers` that may be outdated, and reports each change.
pub(super) fn restore_partitions(
    catalog: &Arc<Catalog>,
    ledgers: &[StoredLedger],
    report: &mut RepairReport,
) -> Result<(), Error> {
    debug_assert!(report.rebuilt.is_sorted());
    let is_new = |stored: &String| report.rebuilt.binary_search(stored).is_ok();
    let held: BTreeSet<_> =
        ledgers.iter().filter(|ledger| may_be_outdated(ledger)).map(|ledger| &ledger.name).collect();

    let mut topics = BTreeMap::<_, StoredPartitions>::new();
    for stored in &held {
        if let Some((parent, index)) = TopicName::from_stored(stored).and_then(|name| name.parent()) {
            let partitions = topics.entry(parent).or_default();
            partitions.count = partitions.count.max(index.saturating_add(1));
            partitions.has_new |= is_new(stored);
        }
    }

    for (name, StoredPartitions { count, has_new }) in topics {
        let key = Key::topic(&name);
        let recorded_count: u32 = catalog.get(&key, PARTITIONS).unwrap_or(0);

        // A count is stored before its partitions, so these topics are only named like partitions. But brokers on
        // an outdated etcd may have created the partitions of a forgotten topic again.
        if recorded_count == 0 && !has_new && !report.has_diverged {
            continue;
        }

        // If both kinds are stored, the topic was deleted and created again as the other kind. The kind that etcd
        // did not know is the successor. If etcd knew both, the record decides.
        let plain = name.stored();
        if held.contains(&plain) {
            let is_plain = !has_new && (recorded_count == 0 || is_new(&plain));
            if is_plain {
                set_field(catalog, &key, PARTITIONS, Value::Null)?;
                report.other_losses.push(lost_kind(&name, "plain", "partitioned"));
                continue;
            }
            report.other_losses.push(lost_kind(&name, "partitioned", "plain"));
        }

        // The count is never lowered, because a partition without messages need not be stored.
        if recorded_count < count {
            set_field(catalog, &key, PARTITIONS, count.into())?;
            report.other_losses.push(format!(
                "the partition count of {name}; it now has the {count} partitions that the bucket shows, so raise \
                 that number if it had more"
            ));
        }
    }
    Ok(())
}

fn lost_kind(name: &TopicName, chosen: &str, hidden: &str) -> String {
    format!("the kind of {name}; it is {chosen}, which hides a {hidden} topic of that name")
}
