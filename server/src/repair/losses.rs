//! Describes what lost entries and metadata mean for compaction, transactions and schemas.

use std::collections::BTreeSet;
use std::ops::Range;

use folio_broker::StoredSnapshots;
use folio_ledger::RepairReport;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};

/// The loss to report if it is unknown which topics have used transactions.
pub(super) const LOST_TRANSACTIONS: &str = "possibly the state of transactions; topics that have used any may \
                                            deliver aborted or uncommitted messages";

pub(super) fn lost_snapshot(topic: &str) -> String {
    format!(
        "the compacted values of {topic:?}; its compacted reads fail until you delete its subscription \
         `{COMPACTION_SUBSCRIPTION}`"
    )
}

/// Adds a loss for each topic whose snapshot has lost entries.
pub(super) fn describe_lost_blocks(report: &mut RepairReport) {
    let topics: BTreeSet<_> =
        report.lost_entries.iter().filter_map(|(name, _)| StoredSnapshots::topic_of(name)).collect();

    for topic in topics {
        report.other_losses.push(format!(
            "compacted values of {topic:?}, of which each lost entry had many. If the topic retains all its messages, \
             delete its subscription `{COMPACTION_SUBSCRIPTION}` and compact it again"
        ));
    }
}

/// Adds a loss for each of the transactional `topics` that may have lost state, and for each `lost` transaction.
pub(super) fn describe_lost_transactions(report: &mut RepairReport, topics: &BTreeSet<String>, lost: &[u64]) {
    for topic in topics {
        // A topic keeps this state in cursors. It is rescued or held if those may be lost or outdated.
        if report.rescued.contains(topic) || report.held.contains(topic) {
            report.other_losses.push(format!(
                "possibly the state of the transactions of {topic:?}; it may deliver aborted or uncommitted messages"
            ));
        }
    }

    for id in lost {
        report.other_losses.push(format!(
            "the outcome of transaction {id}; the topics that have not applied it yet will abort it"
        ));
    }
}

/// Describes the loss of schema `versions` that the messages of the topic `name` may need.
pub(super) fn lost_schemas(name: &TopicName, versions: &Range<u64>) -> String {
    let topic = name.to_string();
    format!("the schema versions {} to {} of {topic:?}", versions.start, versions.end - 1)
}
