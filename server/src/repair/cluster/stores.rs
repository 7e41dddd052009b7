//! Opens a cluster's managed ledgers and its catalogue without starting a server.

use std::fmt::Display;
use std::sync::Arc;

use folio_broker::Broker;
use folio_cluster::Cluster;
use folio_ledger::{HELD_PROPERTY, LedgerFactory, LedgerOptions, StoredLedger, wait};
use folio_service::catalog::{Catalog, Key};
use folio_service::error::Error;
use folio_service::service::is_valid_field;
use serde_json::Value;

/// The reason for holding a topic whose own metadata is current, but which depends on a damaged record.
pub(super) const DAMAGED_SETTINGS: &str = "damaged-settings";

pub(super) fn store_error(cause: impl Display) -> Error {
    folio_cluster::Error::Etcd(cause.to_string()).into()
}

pub(super) fn is_held(ledger: &StoredLedger) -> bool {
    ledger.properties.contains_key(HELD_PROPERTY)
}

/// Returns `true` if `ledger` is held because etcd was outdated, or lacked some entries of the bucket.
pub(super) fn may_be_outdated(ledger: &StoredLedger) -> bool {
    ledger.properties.get(HELD_PROPERTY).is_some_and(|reason| reason != DAMAGED_SETTINGS)
}

/// Runs `work` with a factory that trims nothing. The owner applies the real retention when it opens a topic again.
pub(super) fn with_factory<T>(
    cluster: &Cluster,
    work: impl FnOnce(&LedgerFactory) -> Result<T, Error>,
) -> Result<T, Error> {
    let options = LedgerOptions {
        retention_time: None,
        retention_bytes: None,
        create: false,
        ..LedgerOptions::default()
    };
    let builder = LedgerFactory::builder().options(options);
    let factory = builder.with_stores(cluster.log(), cluster.metadata()).map_err(store_error)?;

    let result = work(&factory);

    // Closing can fail only for a managed ledger that `work` has left open, after an error of its own.
    let _closed = wait(factory.close());
    result
}

/// Runs `work` with the loaded catalogue. Fails if a record is damaged.
pub(super) fn with_catalog(
    cluster: &Cluster,
    work: impl FnOnce(&Arc<Catalog>) -> Result<(), Error>,
) -> Result<(), Error> {
    let broker = Broker::builder().threads(1).with_stores(cluster.log(), cluster.metadata())?;
    let catalog = Arc::new(Catalog::new(Some(cluster), is_valid_field));
    wait(catalog.load(&broker))?;

    work(&catalog)?;
    Ok(wait(broker.close())?)
}

/// Stores one field of a record, or removes it if `value` is null.
pub(super) fn set_field(catalog: &Arc<Catalog>, key: &Key, field: &str, value: Value) -> Result<(), Error> {
    wait(catalog.set(key, field, value)).map_err(|refusal| store_error(refusal.message))
}
