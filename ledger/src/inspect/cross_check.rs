//! Checks that the metadata knows every ledger with entries, and that the log has every listed entry.

use std::collections::BTreeMap;
use std::io;

use folio_log::unstable::CheckedLog;

use super::metadata::CheckedMetadata;
use crate::error::Mismatch;
use crate::managed::{LedgerRecord, ListedLedger, Pairing};
use crate::storage::layer::RealDirectory;
use crate::storage::{Inspection, LedgerInfo, LedgerReport};

pub(super) fn cross_check(
    log: &CheckedLog<RealDirectory>,
    metadata: &CheckedMetadata,
    inspection: &mut Inspection,
) -> io::Result<()> {
    let pairing = metadata.pairing()?;
    if let Err(mismatch) = Pairing::compare(inspection.store_id, pairing) {
        // Damage to the log can hide its store ID.
        if inspection.store_id.is_some() || inspection.damages.is_empty() {
            inspection.mismatches.push(mismatch.to_string());
        }
        return Ok(());
    }

    let first_unknown = pairing.map_or(Ok(i64::MAX), |pairing| metadata.first_unknown_ledger(pairing))?;
    let mut newest_unknown = None;
    let mut unlisted = BTreeMap::new();
    log.visit_ledgers(&mut |LedgerReport { group, info, .. }| {
        if info.ledger >= first_unknown {
            newest_unknown = newest_unknown.take().max(Some((info.ledger, group.clone())));
        }
        if info.last >= 0 && !metadata.has_record(&group)? {
            unlisted.insert(info.ledger, group);
        }
        Ok(())
    })?;

    let mut missing = Vec::new();
    metadata.visit_parts(&mut |part| {
        for (name, record) in &part.records {
            let members = log.members(name)?;
            for info in members.iter().filter(|info| info.last >= 0 && !record.references(info.ledger)) {
                unlisted.insert(info.ledger, name.clone());
            }
            if !record.is_deleted {
                missing.extend(describe_missing(log, name, record, &members)?);
            }
        }
        Ok(())
    })?;

    for (ledger, name) in unlisted {
        inspection.unlisted.push(ledger);
        if pairing.is_some_and(|pairing| ledger >= pairing.unlisted_below) {
            inspection.mismatches.push(Mismatch::OlderMetadata { name, ledger }.to_string());
        }
    }
    if let Some((ledger, name)) = newest_unknown.filter(|_| inspection.mismatches.is_empty()) {
        inspection.mismatches.push(Mismatch::OlderMetadata { name, ledger }.to_string());
    }
    if inspection.metadata.as_ref().is_some_and(|report| report.values == 0)
        && !inspection.unlisted.is_empty()
    {
        inspection.mismatches.push(Mismatch::MissingMetadata.to_string());
    }
    inspection.mismatches.extend(missing);
    Ok(())
}

/// Describes each ledger of `record` that the log does not have in full. `members` are the log's ledgers of `name`.
fn describe_missing(
    log: &CheckedLog<RealDirectory>,
    name: &str,
    record: &LedgerRecord,
    members: &[LedgerInfo],
) -> io::Result<Vec<String>> {
    let mut descriptions = Vec::new();
    for &ListedLedger { ledger, entries, .. } in record.ledgers.iter() {
        let found = match members.binary_search_by_key(&ledger, |info| info.ledger) {
            Ok(index) => Some((name.into(), members[index])),
            Err(_) => log.find(ledger)?,
        };

        let problem = match found {
            None => "the log does not have it".to_owned(),
            Some((group, _)) if *group != *name => format!("in the log it belongs to {group:?}"),
            Some((_, info)) if info.last + 1 < entries => {
                format!("the log has only {} of its {entries} entries", info.last + 1)
            }
            Some(_) => continue,
        };
        descriptions.push(format!("the metadata lists ledger {ledger} of {name:?}, but {problem}"));
    }
    Ok(descriptions)
}
