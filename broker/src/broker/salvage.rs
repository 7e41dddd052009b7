//! Prepares the state of transactions for a repair or an import.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folio_ledger::{FILLER_PROPERTY, Properties, SalvagedLedger};

use super::TransactionCoordinator;
use super::catalog::is_topic;
use crate::snapshot::filler;
use crate::topic::predate_journals;
use crate::transaction::{KEY_PREFIX, NEXT_ID_KEY, USED_PROPERTY};

impl TransactionCoordinator {
    /// Prepares a [repair](folio_ledger::repair_with_values) of a store, and returns the topics that may have used
    /// transactions. Their entries keep their positions, which open transactions refer to.
    ///
    /// Also returns the transactions whose records are lost. They count as aborted on the topics that have not
    /// applied their outcome.
    pub fn prepare_repair(
        ledgers: &mut BTreeMap<String, SalvagedLedger>,
        values: &BTreeMap<String, Option<Bytes>>,
    ) -> (BTreeSet<String>, Vec<u64>) {
        let store_has_transactions = values.contains_key(NEXT_ID_KEY);
        let mut topics = BTreeSet::new();

        for (name, ledger) in ledgers.iter_mut().filter(|(name, _)| is_topic(name)) {
            // A topic that has lost properties may have lost `USED_PROPERTY` too.
            let is_uncertain = ledger.has_lost_properties || ledger.may_have_lost_properties;
            if ledger.properties.contains_key(USED_PROPERTY) || (store_has_transactions && is_uncertain) {
                ledger.properties.insert(FILLER_PROPERTY.to_owned(), filler());
                topics.insert(name.clone());
            }
        }

        let lost_ids = values
            .iter()
            .filter(|(_, value)| value.is_none())
            .filter_map(|(key, _)| key.strip_prefix(KEY_PREFIX)?.parse().ok())
            .collect();
        (topics, lost_ids)
    }

    /// Prepares the properties of a cursor for stores on which brokers keep journals.
    ///
    /// A [recovery](Self::recover) could otherwise not tell that the topic lacks the commits after the import.
    #[doc(hidden)]
    pub fn prepare_import(cursor_properties: &mut Properties) {
        predate_journals(cursor_properties);
    }
}
