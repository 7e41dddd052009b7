//! Finds and fills the gaps in a partially cached range.

use folio_sync::unwind::drop_all;

/// A maximal run of consecutive entries that are not cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) first: i64,
    pub(super) count: u32,
    /// The number of cached entries in the range before this gap.
    at: usize,
}

/// Returns the gaps in a range, given the IDs of its cached entries in ascending order.
pub(super) fn gaps(first: i64, count: u32, found: impl Iterator<Item = i64>) -> Vec<Gap> {
    let mut gaps = Vec::new();
    // `done` counts the IDs covered so far, and `at` counts the cached entries among them.
    let mut done = 0;
    let mut at = 0;
    let mut gap_to = |done: u32, to: u32, at: usize| {
        if to > done {
            gaps.push(Gap { first: first.saturating_add(done.into()), count: to - done, at });
        }
    };

    for entry in found {
        let offset = u32::try_from(entry.abs_diff(first)).expect("a cached entry should be within the range");
        gap_to(done, offset, at);
        done = offset + 1;
        at += 1;
    }
    gap_to(done, count, at);

    gaps
}

/// Merges the cached entries with the entries read for each gap, and returns them in order.
///
/// The result must be contiguous, so everything after the first missing entry is dropped.
pub(super) fn merge<T>(found: Vec<T>, gaps: &[Gap], parts: impl IntoIterator<Item = Vec<T>>) -> Vec<T> {
    let mut all = Vec::with_capacity(found.len() + gaps.len());
    let mut found = found.into_iter();
    let mut parts = gaps.iter().zip(parts);
    let mut before = 0;

    for (gap, mut part) in parts.by_ref() {
        all.extend(found.by_ref().take(gap.at - before));
        before = gap.at;

        if part.len() > gap.count as usize {
            drop_all(part.split_off(gap.count as usize));
        }

        let is_short = part.len() < gap.count as usize;
        all.extend(part);
        if is_short {
            drop_all(found);
            drop_all(parts.flat_map(|(_, part)| part));
            return all;
        }
    }

    all.extend(found);
    all
}
