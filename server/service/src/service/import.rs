//! Converts what a single server stores differently from a cluster. docs/internals/formats.md lists the differences.

use bytes::Bytes;
use folio_broker::TransactionCoordinator;
use folio_ledger::{ImportConversion, Properties};

use super::fields::is_valid;
use crate::catalog::{SalvagedRecords, import as catalog};
use crate::schema::import as schema;

/// The conversion of `folio import`.
pub struct ToCluster;

impl ImportConversion for ToCluster {
    fn defaults(&self) -> Vec<(String, Bytes)> {
        let (key, record) = schema::default_record();

        let mut values = vec![catalog::default_head()];
        values.extend(catalog::record_value(&key, &record));
        values
    }

    fn check_value(&self, key: &str, value: &[u8]) -> Result<bool, String> {
        catalog::check_value(key, value, is_valid)
    }

    fn is_topic(&self, name: &str) -> bool {
        !SalvagedRecords::is_reserved(name)
    }

    fn is_replaced(&self, name: &str) -> bool {
        catalog::is_marker(name) || schema::topic_of(name).is_some()
    }

    fn replace(
        &self,
        name: &str,
        id: u64,
        properties: Properties,
        entries: &[Bytes],
    ) -> Result<Vec<(String, Bytes)>, String> {
        if let Some(topic) = schema::topic_of(name) {
            return schema::convert(topic, id, &properties, entries);
        }

        if !entries.is_empty() {
            return Err(format!("{name:?} has entries, but its name is reserved for the server's settings"));
        }
        catalog::convert_marker(name, properties, is_valid).map(Vec::from_iter)
    }

    fn adjust_cursor(&self, properties: &mut Properties) {
        TransactionCoordinator::prepare_import(properties);
    }
}
