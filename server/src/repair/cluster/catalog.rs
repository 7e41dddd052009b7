//! Replaces the damaged records of a cluster's catalogue, on which brokers refuse to start.

use std::collections::BTreeMap;

use folio_ledger::{LedgerFactory, RepairReport, StoredLedger, wait};
use folio_service::catalog::{RawCatalog, SalvagedRecords};
use folio_service::error::Error;
use folio_service::service::is_valid_field;
use folio_service::util::concurrently;

use super::stores::{DAMAGED_SETTINGS, store_error};
use crate::repair::records::{Evidence, depends_on_any, replace_lost};

/// Holds the `ledgers` that depend on damaged records, replaces those records, and adds both to `report`.
pub(super) fn repair_catalog(
    factory: &LedgerFactory,
    ledgers: &[StoredLedger],
    report: &mut RepairReport,
) -> Result<(), Error> {
    let store = &*factory.parts().metadata;
    let stored = RawCatalog::read(store).map_err(store_error)?;
    let mut values = stored.records().clone();
    // A cluster's log has no markers of the records.
    let mut records = SalvagedRecords::new(&mut BTreeMap::new(), &mut values, is_valid_field);

    // Hold the topics first. Once the records are replaced, brokers can start and apply the default policies.
    let affected: Vec<_> = ledgers
        .iter()
        .filter(|ledger| {
            ledger.error.is_none() && depends_on_any(&ledger.name, &ledger.properties, &records.lost)
        })
        .map(|ledger| ledger.name.clone())
        .collect();
    let holds = affected.iter().map(|name| factory.hold(name, DAMAGED_SETTINGS)).collect();
    wait(concurrently(holds)).map_err(store_error)?;

    for names in [&mut report.held, &mut report.rescued] {
        names.extend_from_slice(&affected);
        names.sort();
        names.dedup();
    }

    let properties = ledgers.iter().map(|ledger| (ledger.name.as_str(), &ledger.properties)).collect();
    report.other_losses.extend(replace_lost(&mut records, &Evidence::new(&properties)));
    stored.write(store, &values).map_err(store_error)
}
