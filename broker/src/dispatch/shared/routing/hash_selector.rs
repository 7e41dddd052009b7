//! Maps the key hashes of a `Key_Shared` subscription to consumers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::ops::RangeInclusive;

use super::parser::ring_hash;
use super::split_ranges::SplitRanges;
use super::{ConsumerIndex, HASH_RANGE};

/// Number of points that each consumer has on the hash ring.
const RING_POINTS: u32 = 100;

/// Number of lookups after which building the table costs less than searching on.
const LOOKUPS_BEFORE_TABLE: usize = 128;

/// A point on the hash ring: the last hash that it covers, when its consumer joined, and that consumer.
///
/// If points collide, the consumer that joined first has the hash. The order of two points does not depend on any other point, so adding or removing a consumer never moves a
/// hash between two other consumers.
type RingPoint = (u16, u64, ConsumerIndex);

/// The hashes that are assigned to one consumer.
#[derive(Debug)]
enum Assignment {
    /// Ring points, derived from the consumer's name and its number among the consumers with that name.
    Ring { name: String, number: u32, points: Vec<RingPoint> },
    /// One of the [`SplitRanges`].
    Split,
    /// The hash ranges that the consumer requested.
    Sticky(Vec<RangeInclusive<u16>>),
}

/// Assigns hashes to consumers, by consistent hashing, by splitting ranges or by sticky ranges.
///
/// On the ring, a hash belongs to the consumer with the first point at or after it.
#[derive(Debug)]
pub(crate) struct HashSelector {
    /// For each hash, the owner's index plus 1, or 0 if it has no owner.
    ///
    /// It takes 128 KiB, so a ring or split ranges have it only while lookups are frequent. Otherwise it is empty.
    table: Vec<ConsumerIndex>,
    /// The number of lookups that were expected since the table was last freed.
    lookups: usize,
    ring: BTreeSet<RingPoint>,
    /// Set if ranges are split. The ring is then empty.
    split: Option<Box<SplitRanges>>,
    assignments: BTreeMap<ConsumerIndex, Assignment>,
    /// For each name, the numbers in use by the consumers with that name.
    names: HashMap<String, BTreeSet<u32>>,
    /// The number of consumers that have joined the ring.
    joins: u64,
}

impl HashSelector {
    pub(crate) fn new() -> Self {
        let (ring, assignments, names) = (BTreeSet::new(), BTreeMap::new(), HashMap::new());
        Self { table: Vec::new(), lookups: 0, ring, split: None, assignments, names, joins: 0 }
    }

    /// Returns the consumer that owns `hash`, if any.
    #[inline]
    pub(crate) fn owner(&self, hash: u16) -> Option<ConsumerIndex> {
        match self.table.get(usize::from(hash)) {
            Some(owner) => owner.checked_sub(1),
            None => self.split.as_ref().map_or_else(|| self.ring_owner(hash), |split| split.owner(hash)),
        }
    }

    #[cold]
    fn ring_owner(&self, hash: u16) -> Option<ConsumerIndex> {
        let point = self.ring.range((hash, 0, 0)..).next().or_else(|| self.ring.first());
        point.map(|(.., consumer)| *consumer)
    }

    /// Records that `count` hashes are about to be looked up, and builds the table once that pays.
    #[inline]
    pub(crate) fn expect_lookups(&mut self, count: usize) {
        if self.table.is_empty() {
            self.lookups += count;
            if self.lookups >= LOOKUPS_BEFORE_TABLE {
                self.build_table();
            }
        }
    }

    #[cold]
    fn build_table(&mut self) {
        self.table.reserve_exact(HASH_RANGE);
        for (end, consumer) in self.split.iter().flat_map(|split| split.iter()) {
            self.table.resize(HASH_RANGE.min(end + 1), consumer + 1);
        }
        for &(hash, _, consumer) in &self.ring {
            self.table.resize(usize::from(hash) + 1, consumer + 1);
        }
        self.table.resize(HASH_RANGE, self.ring.first().map_or(0, |(.., consumer)| consumer + 1));
    }

    /// Returns the size of the table and the ring.
    pub(crate) fn memory_bytes(&self) -> usize {
        // Each point is in a tree that is about half full, and in its consumer's assignment.
        size_of_val(&self.table[..]) + self.ring.len() * 3 * size_of::<RingPoint>()
    }

    /// Frees the table, unless sticky ranges need it.
    pub(crate) fn shrink(&mut self) {
        if !self.assignments.values().any(|assignment| matches!(assignment, Assignment::Sticky(_))) {
            (self.table, self.lookups) = (Vec::new(), 0);
        }
    }

    /// Adds a consumer to the ring. Returns the consumers that lose hashes to it.
    pub(crate) fn add_to_ring(&mut self, consumer: ConsumerIndex, name: &str) -> BTreeSet<ConsumerIndex> {
        let numbers = self.names.entry(name.to_owned()).or_default();
        let next = numbers.last().map_or(0, |last| last + 1);
        // Many consumers may share a name, so search for a free number only if there is a gap.
        let is_free = |number: &u32| !numbers.contains(number);
        let has_free = u32::try_from(numbers.len()) != Ok(next);
        let number = if has_free { (0..next).find(is_free).unwrap_or(next) } else { next };
        numbers.insert(number);
        self.joins += 1;
        let mut text = String::new();
        let points = (0..RING_POINTS).map(|point| {
            text.clear();
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{name}\0{number}\0{point}");
            (ring_hash(text.as_bytes()), self.joins, consumer)
        });
        let points: Vec<_> = points.collect();
        let mut previous_owners = BTreeSet::new();
        for point in &points {
            let previous_owner = self.ring_owner(point.0);
            self.ring.insert(*point);
            if self.first_at(point.0) == Some(*point) {
                previous_owners.extend(previous_owner);
                for range in self.span(point.0) {
                    self.assign(&range, Some(consumer));
                }
            }
        }
        self.assignments.insert(consumer, Assignment::Ring { name: name.to_owned(), number, points });
        previous_owners.remove(&consumer);
        previous_owners
    }

    /// Gives a consumer half of the largest range. Returns the consumer that loses those hashes.
    pub(crate) fn add_split(&mut self, consumer: ConsumerIndex) -> Option<ConsumerIndex> {
        self.assignments.insert(consumer, Assignment::Split);
        self.change_split().add(consumer)
    }

    /// Returns the split ranges, and frees the table, which a change makes obsolete.
    fn change_split(&mut self) -> &mut SplitRanges {
        (self.table, self.lookups) = (Vec::new(), 0);
        self.split.get_or_insert_default()
    }

    /// Assigns `hashes` to a consumer. They must not have an owner.
    pub(crate) fn add_sticky(&mut self, consumer: ConsumerIndex, hashes: &[RangeInclusive<u16>]) {
        self.expect_lookups(LOOKUPS_BEFORE_TABLE);
        for range in hashes {
            self.assign(range, Some(consumer));
        }
        self.assignments.insert(consumer, Assignment::Sticky(hashes.to_vec()));
    }

    /// Removes a consumer. Its sticky hashes become unowned, and any others pass to its neighbours.
    pub(crate) fn remove(&mut self, consumer: ConsumerIndex) {
        match self.assignments.remove(&consumer) {
            Some(Assignment::Split) => self.change_split().remove(consumer),
            Some(Assignment::Sticky(hashes)) => {
                for range in hashes {
                    self.assign(&range, None);
                }
            }
            Some(Assignment::Ring { name, number, points }) => {
                if let Some(numbers) = self.names.get_mut(&name) {
                    numbers.remove(&number);
                    if numbers.is_empty() {
                        self.names.remove(&name);
                    }
                }
                for point in points {
                    let spans = self.span(point.0);
                    let was_first = self.first_at(point.0) == Some(point);
                    self.ring.remove(&point);
                    let successor = self.ring_owner(point.0);
                    for range in spans.into_iter().filter(|_| was_first) {
                        self.assign(&range, successor);
                    }
                }
            }
            None => {}
        }
    }

    fn first_at(&self, hash: u16) -> Option<RingPoint> {
        self.ring.range((hash, 0, 0)..).next().copied().filter(|point| point.0 == hash)
    }

    /// Returns the hashes that a point at `hash` covers: those after the previous point, up to `hash`.
    ///
    /// The second range is empty unless the span wraps around the end of the ring.
    fn span(&self, hash: u16) -> [RangeInclusive<u16>; 2] {
        #[expect(
            clippy::reversed_empty_ranges,
            reason = "a span that does not wrap has an empty second range"
        )]
        let empty = 1..=0;
        match (self.ring.range(..(hash, 0, 0)).next_back(), self.ring.last()) {
            (Some(before), _) => [before.0 + 1..=hash, empty],
            (None, Some(last)) if last.0 < u16::MAX => [0..=hash, last.0 + 1..=u16::MAX],
            _ => [0..=hash, empty],
        }
    }

    /// Records the owner of a range of hashes in the table, if there is one.
    fn assign(&mut self, hashes: &RangeInclusive<u16>, owner: Option<ConsumerIndex>) {
        if let Some(slots) = self.table.get_mut(usize::from(*hashes.start())..=usize::from(*hashes.end())) {
            slots.fill(owner.map_or(0, |consumer| consumer + 1));
        }
    }
}
