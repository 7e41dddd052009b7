//! Records which topics and subscriptions were used between two checks for inactive ones.
//!
//! The names that exceed the memory limit go to a Bloom filter. It never misses a use, and a use that it reports
//! falsely only delays a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use folio_sync::Mutex;

/// An upper bound on the memory of a listed name, without its text.
const BYTES_PER_NAME: usize = 256;
/// With a million uses in a filter of this size, about one answer in 6,000 is false.
const MAX_FILTER_BYTES: usize = 4 << 20;
const BITS_PER_USE: u8 = 4;

/// What has happened to a topic.
#[derive(Clone, Copy, Hash)]
enum Use<'a> {
    /// Every other use implies this one.
    Any,
    Deletion,
    /// The durable subscription of this name was used or deleted.
    Subscription(&'a str),
}

/// The uses of one topic.
#[derive(Default)]
struct Uses {
    was_deleted: bool,
    subscriptions: BTreeSet<String>,
}

struct Filter {
    bits: Box<[u8]>,
    /// Differs between filters, so that a false answer does not recur.
    hasher: RandomState,
}

impl Filter {
    fn new(bytes: usize) -> Self {
        Self { bits: vec![0; bytes.clamp(1, MAX_FILTER_BYTES)].into(), hasher: RandomState::new() }
    }

    /// Returns the index of the byte, and the mask, of one of the bits that stand for a use.
    #[expect(clippy::cast_possible_truncation, reason = "any part of a hash will do")]
    fn locate(&self, topic: &str, kind: Use<'_>, bit: u8) -> (usize, u8) {
        let hash = self.hasher.hash_one((topic, kind, bit)) as usize;
        (hash / 8 % self.bits.len(), 1 << (hash % 8))
    }

    fn insert(&mut self, topic: &str, kind: Use<'_>) {
        for bit in 0..BITS_PER_USE {
            let (index, mask) = self.locate(topic, kind, bit);
            self.bits[index] |= mask;
        }
    }

    fn may_contain(&self, topic: &str, kind: Use<'_>) -> bool {
        let mut bits = (0..BITS_PER_USE).map(|bit| self.locate(topic, kind, bit));
        bits.all(|(index, mask)| self.bits[index] & mask != 0)
    }
}

/// The topics that were used, by stored name.
#[derive(Default)]
pub(crate) struct Used {
    listed: BTreeMap<String, Uses>,
    listed_bytes: usize,
    /// The limit on `listed`, and that on `overflow`.
    max_part_bytes: usize,
    overflow: Option<Filter>,
}

impl Used {
    /// Returns the topics that were used. That is all of them unless it [has overflowed](Self::has_overflowed).
    pub(crate) fn listed(&self) -> impl Iterator<Item = &str> {
        self.listed.keys().map(String::as_str)
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.overflow.is_some()
    }

    /// Returns `true` if `topic`, or else its durable `subscription`, may have been used or deleted.
    pub(crate) fn includes(&self, topic: &str, subscription: Option<&str>) -> bool {
        let has = |kind| {
            self.lists(topic, kind)
                || self.overflow.as_ref().is_some_and(|filter| filter.may_contain(topic, kind))
        };
        has(Use::Any) && subscription.is_none_or(|name| has(Use::Deletion) || has(Use::Subscription(name)))
    }

    fn lists(&self, topic: &str, kind: Use<'_>) -> bool {
        self.listed.get(topic).is_some_and(|uses| match kind {
            Use::Any => true,
            Use::Deletion => uses.was_deleted,
            Use::Subscription(name) => uses.subscriptions.contains(name),
        })
    }

    fn insert(&mut self, topic: &str, kind: Use<'_>) {
        if self.lists(topic, kind) {
            return;
        }

        let mut bytes = self.listed_bytes;
        if !self.listed.contains_key(topic) {
            bytes += BYTES_PER_NAME + topic.len();
        }
        if let Use::Subscription(name) = kind {
            bytes += BYTES_PER_NAME + name.len();
        }

        if bytes > self.max_part_bytes {
            let filter = self.overflow.get_or_insert_with(|| Filter::new(self.max_part_bytes));
            filter.insert(topic, Use::Any);
            filter.insert(topic, kind);
            return;
        }

        self.listed_bytes = bytes;
        let uses = self.listed.entry(topic.to_owned()).or_default();
        match kind {
            Use::Any => {}
            Use::Deletion => uses.was_deleted = true,
            Use::Subscription(name) => drop(uses.subscriptions.insert(name.to_owned())),
        }
    }
}

/// Holds `None`, and records nothing, while no policy deletes inactive topics or subscriptions.
#[derive(Default)]
pub struct Activity(Mutex<Option<Used>>);

impl Activity {
    /// Restarts the inactive time of `topic`, and of its `subscription`.
    pub fn record(&self, topic: &str, subscription: Option<&str>) {
        if let Some(used) = &mut *self.0.lock() {
            used.insert(topic, subscription.map_or(Use::Any, Use::Subscription));
        }
    }

    /// Keeps a new topic with the name `topic` from inheriting any inactive time.
    pub(crate) fn record_deletion(&self, topic: &str) {
        if let Some(used) = &mut *self.0.lock() {
            used.insert(topic, Use::Deletion);
        }
    }

    /// Returns `true` if `topic`, or else its `subscription`, may have been used since the last [`take`](Self::take).
    pub(crate) fn contains(&self, topic: &str, subscription: Option<&str>) -> bool {
        self.0.lock().as_ref().is_some_and(|used| used.includes(topic, subscription))
    }

    /// Returns what has been recorded since the last call, and starts a record that takes at most `max_bytes`.
    pub(crate) fn take(&self, max_bytes: usize) -> Used {
        let next = Used { max_part_bytes: max_bytes / 2, ..Used::default() };
        self.0.lock().replace(next).unwrap_or_default()
    }

    pub(crate) fn stop(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_beyond_the_limit_take_no_more_memory_and_are_not_missed() {
        const MAX_BYTES: usize = 128 << 10;
        let topics = || (0..5_000).map(|index| format!("topic-{index}"));
        let activity = Activity::default();
        activity.take(MAX_BYTES);

        topics().for_each(|topic| activity.record(&topic, Some("used")));
        activity.record("topic-0", Some("late"));
        activity.record_deletion("deleted");
        let used = activity.take(MAX_BYTES);

        let listed_bytes = 2 * BYTES_PER_NAME * used.listed().count();
        assert!(listed_bytes + used.overflow.as_ref().unwrap().bits.len() <= MAX_BYTES);
        assert!(topics().all(|topic| used.includes(&topic, None) && used.includes(&topic, Some("used"))));
        assert!(used.includes("topic-0", Some("late")) && used.includes("deleted", Some("any")));

        assert!(topics().filter(|topic| used.includes(topic, Some("idle"))).count() < 50);
        assert!(topics().filter(|topic| used.includes(&format!("other-{topic}"), None)).count() < 50);
        assert!(!activity.contains("topic-4999", None));
    }
}
