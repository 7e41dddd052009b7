//! Collects the measurements of a group.

use std::collections::BTreeMap;

use super::{Block, Group, Metric, Sample, Spread};

/// Identifies a case within a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The block's name.
    pub block: String,
    /// The case's name.
    pub case: String,
}

impl Key {
    /// Creates a key from a block name and a case name.
    pub fn new(block: impl Into<String>, case: impl Into<String>) -> Self {
        Self { block: block.into(), case: case.into() }
    }
}

/// The per-round measurements of every case in a group.
#[derive(Debug)]
pub struct Report {
    /// Indexed by block, then by case, in the group's order.
    keys: Vec<Vec<Key>>,
    /// One value per round: allocation metrics from the counting rounds, all others from the timed rounds.
    values: BTreeMap<(Key, Metric), Vec<f64>>,
}

impl Report {
    /// Creates an empty report for `group`.
    pub fn new(group: &Group) -> Self {
        let keys =
            |block: &Block| block.cases.iter().map(|case| Key::new(&block.name, case.name())).collect();
        Self { keys: group.blocks.iter().map(keys).collect(), values: BTreeMap::new() }
    }

    /// Records one trial of the case at the indexes `block` and `case`.
    ///
    /// Records only the allocation metrics if `counted` is set, and only the other metrics otherwise.
    pub fn add(&mut self, block: usize, case: usize, sample: &Sample, counted: bool) {
        for (metric, value) in sample.iter() {
            if metric.is_counted() == counted {
                self.values.entry((self.keys[block][case].clone(), metric)).or_default().push(value);
            }
        }
    }

    /// Returns the keys of all cases, in the group's order.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.iter().flatten()
    }

    /// Returns a case's per-round values, which are empty if it did not run or does not report `metric`.
    pub fn values(&self, key: &Key, metric: Metric) -> &[f64] {
        self.values.get(&(key.clone(), metric)).map_or(&[], Vec::as_slice)
    }

    /// Returns the median and range of a case's values, or `None` if there are none.
    pub fn spread(&self, key: &Key, metric: Metric) -> Option<Spread> {
        Spread::of(self.values(key, metric))
    }
}
