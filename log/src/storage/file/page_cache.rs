//! Dropping written data from the operating system's cache, if no cursor is expected to read it.
//!
//! For a busy log, allocating new pages takes more CPU time than anything else in a write. Pages that are dropped soon
//! after their sync are reused while the processor still caches them, and do not displace the backlogs of other ledgers.
//!
//! This applies to the data that could not be [written directly](super::segment_output).

use std::ops::Range;

/// The amount of synced data about which one decision is made.
const STRETCH_BYTES: u32 = 1 << 20;

/// Returns `true` if so little of `bytes` may be read again that none of them are worth caching.
pub(super) fn is_mostly_uncached(uncached_bytes: usize, bytes: usize) -> bool {
    uncached_bytes >= bytes - bytes / 16
}

/// Decides which stretches of the active segment to drop.
#[derive(Default)]
pub(super) struct PageCache {
    /// The offset of the current stretch.
    start: u32,
    /// The size of the appends in it that need no caching.
    uncached_bytes: usize,
    /// The offset of the previous stretch, if that was dropped.
    previous_start: Option<u32>,
    /// Whether the segment has been written before. Overwriting cached pages allocates nothing.
    is_reused: bool,
}

impl PageCache {
    /// Starts over for the next segment.
    pub(super) fn reset(&mut self, is_reused: bool) {
        *self = Self { is_reused, ..Self::default() };
    }

    pub(super) fn on_uncached_append(&mut self, bytes: usize) {
        self.uncached_bytes = self.uncached_bytes.saturating_add(bytes);
    }

    /// Returns the range to drop, if any, now that the segment is synced up to `end`.
    pub(super) fn after_sync(&mut self, end: u32) -> Option<Range<u64>> {
        let bytes = end.checked_sub(self.start).filter(|bytes| *bytes >= STRETCH_BYTES)? as usize;
        let start = std::mem::replace(&mut self.start, end);
        let uncached_bytes = std::mem::take(&mut self.uncached_bytes);
        if self.is_reused || !is_mostly_uncached(uncached_bytes, bytes) {
            self.previous_start = None;
            return None;
        }

        // The system keeps the pages that are only partly in a range, so the previous stretch has left some.
        let from = self.previous_start.replace(start).unwrap_or(start);
        Some(from.into()..end.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Writes one stretch for each share, in sixteenths, of uncached appends. Returns the dropped ranges in MiB.
    fn dropped(cache: &mut PageCache, shares: &[u32]) -> Vec<Range<u64>> {
        let step = STRETCH_BYTES / 16;
        let steps = shares.iter().flat_map(|share| (0..16).map(move |index| index < *share));
        let ranges = steps.zip(1..).filter_map(|(is_uncached, count)| {
            cache.on_uncached_append(if is_uncached { step as usize } else { 0 });
            cache.after_sync(count * step)
        });
        ranges.map(|range| range.start / MIB..range.end / MIB).collect()
    }

    #[test]
    fn only_stretches_of_almost_only_uncached_appends_are_dropped() {
        let ranges = dropped(&mut PageCache::default(), &[16, 15, 16, 14, 0, 16]);
        assert_eq!(ranges, [0..1, 0..2, 1..3, 5..6]);
    }

    #[test]
    fn a_reused_segment_stays_cached() {
        let mut cache = PageCache::default();
        for (is_reused, count) in [(false, 2), (true, 0), (false, 2)] {
            cache.reset(is_reused);
            assert_eq!(dropped(&mut cache, &[16, 16]).len(), count);
        }
    }
}
