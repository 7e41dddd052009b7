//! Chooses the ID and the group of each ledger that a repair adds.
//!
//! A ledger keeps its ID if possible, because message IDs contain it.

use std::collections::BTreeMap;

use super::notes::copy_key;
use super::plan::{Addition, LOST_AND_FOUND, Plan};

/// The additions of a plan, by their final group and in the order in which to store them.
#[derive(Default)]
pub(super) struct Placement {
    /// The entries that are copied to `lost+found` topics.
    pub(super) salvages: BTreeMap<String, Vec<Addition>>,
    /// All other additions.
    pub(super) by_group: BTreeMap<String, Vec<Addition>>,
    /// Whether acknowledged entries get new IDs in their own group, because brokers have run on an outdated etcd.
    pub(super) has_diverged: bool,
    /// The greatest ID that a known or added ledger has.
    max_id: i64,
}

impl Placement {
    /// Takes the additions out of `plan`, and records their groups and IDs in it.
    pub(super) fn new(plan: &mut Plan) -> Self {
        for additions in plan.additions.values_mut() {
            additions
                .retain(|added| !added.is_copy() || !plan.finished_copies.contains(&copy_key(&added.row)));
        }

        let added_ids = plan.additions.values().flatten().map(|added| added.row.ledger);
        let max_id = added_ids.chain(plan.used_ids.last().copied()).max().unwrap_or(0);
        let mut placement = Self { max_id, ..Self::default() };

        for (group, mut additions) in std::mem::take(&mut plan.additions) {
            additions.sort_by_key(|added| added.row.ledger);
            for added in additions {
                if group == LOST_AND_FOUND {
                    placement.add_to_new_group(plan, added);
                } else {
                    placement.add_to_own_group(plan, added);
                }
            }
        }

        // If a copy of debris were stored first, a repetition would take its high ID for a divergence.
        for additions in placement.by_group.values_mut() {
            additions.sort_by_key(|added| added.row.ledger);
        }
        placement
    }

    fn allocate_id(&mut self) -> i64 {
        self.max_id += 1;
        self.max_id
    }

    fn add_to_own_group(&mut self, plan: &mut Plan, mut added: Addition) {
        // A topic's ledgers are read in the order of their IDs. Brokers that ran on the restored etcd may have
        // passed this ID in the same group, or used it again in another.
        let id = added.row.ledger;
        let last_id = plan.last_ids.get(&added.row.group).copied().unwrap_or(-1);
        if added.is_copy() || id <= last_id || plan.used_ids.contains(&id) {
            added.row.ledger = self.allocate_id();
            self.has_diverged |= !added.may_be_debris;
        } else {
            plan.used_ids.insert(id);
        }

        record_last_id(plan, &added);
        self.by_group.entry(added.row.group.clone()).or_default().push(added);
    }

    fn add_to_new_group(&mut self, plan: &mut Plan, mut added: Addition) {
        added.row.ledger = self.allocate_id();
        let name = format!("lost+found-{}", added.row.ledger);

        let source = match added.row.group.as_str() {
            "" => "an unknown topic".to_owned(),
            group => format!("{group:?}"),
        };
        plan.report
            .other_losses
            .push(format!("the place of some entries of {source}; they are now in {name:?}"));

        added.row.group.clone_from(&name);
        record_last_id(plan, &added);

        let stage = if added.is_copy() { &mut self.salvages } else { &mut self.by_group };
        stage.entry(name).or_default().push(added);
    }
}

/// Records the group of `added`, and that its later additions must follow this ledger.
fn record_last_id(plan: &mut Plan, added: &Addition) {
    let last_id = plan.last_ids.entry(added.row.group.clone()).or_insert(-1);

    // Entries that may never have been acknowledged must not cost the later ledgers their IDs.
    if !added.may_be_debris {
        *last_id = added.row.ledger;
    }
}
