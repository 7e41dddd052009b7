//! Scans of the heads, which list the linked regions of a range in order.

use std::ops::RangeInclusive;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::step;

use super::key::{FURTHER, LANE_LEVELS, Path};
use super::node::NodeRef;
use super::{Index, Node};
use crate::size::LANES;

/// A ledger ID and a region number.
pub(super) type Region = (i64, i64);

/// The number of regions that a list holds without allocating.
const INLINE: usize = 32;

/// A scan of at most this many ledgers follows their lanes instead of visiting all heads.
const FEW_LEDGERS: u64 = 2;

/// The regions that a scan has found within a range.
pub(super) struct Regions {
    range: RangeInclusive<Region>,
    len: usize,
    inline: [Region; INLINE],
    /// All regions, if there are more than `INLINE`.
    spilled: Vec<Region>,
}

impl Regions {
    fn add(&mut self, region: Region) {
        if !self.range.contains(&region) {
            return;
        }

        if self.len < INLINE {
            self.inline[self.len] = region;
        } else {
            if self.spilled.is_empty() {
                self.spilled.extend(self.inline);
            }
            self.spilled.push(region);
        }
        self.len += 1;
    }

    /// Returns the regions in ascending order, each once.
    pub(super) fn sorted(&mut self) -> impl DoubleEndedIterator<Item = Region> {
        let regions = if self.len <= INLINE { &mut self.inline[..self.len] } else { &mut self.spilled[..] };
        regions.sort_unstable();

        // A scan finds a region twice if lanes share its head, or if the region is linked again meanwhile.
        regions.chunk_by(PartialEq::eq).map(|copies| copies[0])
    }
}

impl<T> Index<T> {
    /// Lists the regions in `range`. The list includes every region that stays linked during the call.
    pub(super) fn regions(&self, range: RangeInclusive<Region>) -> Regions {
        let ledgers = range.start().0..=range.end().0;
        let mut found = Regions { range, len: 0, inline: [(0, 0); INLINE], spilled: Vec::new() };

        if ledgers.start().abs_diff(*ledgers.end()) < FEW_LEDGERS {
            for ledger in ledgers {
                (0..LANES).for_each(|lane| self.scan_lane(Path::to((ledger, lane)), &mut found));
            }
        } else {
            self.scan_below(&self.root, &mut found);
        }
        found
    }

    /// Adds the heads on the levels that all paths of `path`'s lane share, and all heads below those levels.
    fn scan_lane(&self, mut path: Path, found: &mut Regions) {
        let Some(mut head) = self.scan_word(&self.root[path.first()], found) else { return };
        for _ in 1..LANE_LEVELS {
            let Some(child) = self.scan_word(&head.words[path.next()], found) else { return };
            head = child;
        }
        self.scan_below(&head.words[FURTHER..], found);
    }

    /// Adds the heads that `words` point to, and their descendants.
    fn scan_below(&self, words: &[AtomicU64], found: &mut Regions) {
        for word in words {
            if let Some(head) = self.scan_word(word, found) {
                self.scan_below(&head.words[FURTHER..], found);
            }
        }
    }

    /// Adds and returns the head that `word` points to, if any.
    #[inline]
    fn scan_word(&self, word: &AtomicU64, found: &mut Regions) -> Option<&Node> {
        // Acquire: pairs with the CAS that linked the node, so the node is initialized.
        let head = NodeRef::of(step!("index.collect_node", word.load(Ordering::Acquire)))?;
        let head = self.nodes.heads.get(head.number());
        found.add(head.key());
        Some(head)
    }
}
