//! Lets an application react to lost properties before the copy is written.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::plan::Plan;
use crate::encoding::Properties;

/// A managed ledger that [`repair_with`](crate::repair_with) is about to copy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SalvagedLedger {
    /// The properties that the copy gets.
    pub properties: Properties,
    /// Whether its metadata is lost, and with it any properties that it had.
    pub has_lost_properties: bool,
    /// Whether the metadata is outdated or incomplete, so that any managed ledger may have lost changes.
    pub may_have_lost_properties: bool,
    /// Set this to exempt all entries, even consumed and future ones, from trimming until they are
    /// [released](crate::release_rescued). For that long, the managed ledger has the property `folio.held`.
    pub must_hold: bool,
}

/// The callback of [`repair_with_values`](crate::repair_with_values).
pub(super) type Adjust<'a> =
    Box<dyn FnOnce(&mut BTreeMap<String, SalvagedLedger>, &mut BTreeMap<String, Option<Bytes>>) + 'a>;

impl Plan {
    /// Passes the managed ledgers and the other values to `adjust`, and adopts its changes to them.
    pub(super) fn adjust(&mut self, adjust: Adjust<'_>) {
        let salvaged = self.managed.iter().map(|(name, managed)| {
            let ledger = SalvagedLedger {
                properties: managed.record.properties.clone(),
                has_lost_properties: managed.record.id == 0,
                may_have_lost_properties: self.is_incomplete,
                must_hold: false,
            };
            (name.clone(), ledger)
        });
        let mut salvaged = salvaged.collect();
        adjust(&mut salvaged, &mut self.other_values);
        for (name, ledger) in salvaged {
            let Some(managed) = self.managed.get_mut(&name) else { continue };
            managed.record.properties = ledger.properties;
            if ledger.must_hold {
                managed.record.hold();
            }
        }
    }
}
