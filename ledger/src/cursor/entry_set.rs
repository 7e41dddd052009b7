//! A set of entry IDs, optimised for insertions near its maximum.

use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

/// The maximum size of the window, in 64-bit words.
const MAX_WINDOW_WORDS: u32 = 1024;

/// A set of entry IDs within one ledger.
///
/// The highest IDs are in a plain bitset, the *window*, where insertion is cheap in any order. Lower IDs are
/// in a [roaring bitmap](https://roaringbitmap.org).
///
/// # Memory
/// The window takes up to 8 KiB in addition to the bitmap.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntrySet {
    /// The entries before the window.
    bitmap: RoaringBitmap,
    /// The start of the window, as an entry ID divided by 64.
    first_word: u32,
    window: Vec<u64>,
    /// The number of bits set in `window`.
    window_count: u64,
}

impl EntrySet {
    pub(crate) fn len(&self) -> u64 {
        self.bitmap.len() + self.window_count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.window_count == 0 && self.bitmap.is_empty()
    }

    /// Adds an entry. Returns `false` if it was already present.
    ///
    /// `min_hint` is the lowest entry that is expected later, and is used to place a new window.
    #[inline]
    pub(crate) fn insert(&mut self, entry: u32, min_hint: u32) -> bool {
        let word = entry / u64::BITS;
        if self.window.is_empty() {
            let after_bitmap = self.bitmap.max().map_or(0, |last| last / u64::BITS + 1);
            self.first_word =
                (min_hint / u64::BITS).max(word.saturating_sub(MAX_WINDOW_WORDS / 2)).max(after_bitmap);
        }

        let Some(mut index) = word.checked_sub(self.first_word) else {
            return self.bitmap.insert(entry);
        };
        if index >= MAX_WINDOW_WORDS {
            // Free half of the window, so that spills are rare.
            self.spill_to_bitmap((index - MAX_WINDOW_WORDS / 2).min(self.window_words()));
            if self.window.is_empty() {
                self.first_word = word;
            }
            index = word - self.first_word;
        }

        let index = index as usize;
        if index >= self.window.len() {
            self.window.resize(index + 1, 0);
        }

        let bit = 1 << (entry % u64::BITS);
        let is_new = self.window[index] & bit == 0;
        self.window[index] |= bit;
        self.window_count += u64::from(is_new);
        is_new
    }

    /// Adds entries as [`insert`](Self::insert) does, and returns the number that were not yet present.
    #[inline]
    pub(crate) fn insert_all(&mut self, mut entries: impl Iterator<Item = u32>, min_hint: u32) -> u64 {
        let mut added = 0;
        loop {
            // Set bits directly until an entry is outside the window, which `insert` may then move or grow.
            let first_word = self.first_word;
            let window = self.window.as_mut_slice();
            let mut in_window = 0;
            let outside = entries.find(|entry| {
                let index = (entry / u64::BITS).wrapping_sub(first_word);
                let Some(word) = window.get_mut(index as usize) else { return true };
                let bit = 1 << (entry % u64::BITS);
                in_window += u64::from(*word & bit == 0);
                *word |= bit;
                false
            });

            self.window_count += in_window;
            added += in_window;
            let Some(entry) = outside else { return added };
            added += u64::from(self.insert(entry, min_hint));
        }
    }

    /// Returns the length of the window in words.
    fn window_words(&self) -> u32 {
        u32::try_from(self.window.len()).unwrap_or(MAX_WINDOW_WORDS)
    }

    /// Returns the first entry ID that the window covers.
    fn window_start(&self) -> u32 {
        // Saturates once the word that contains `u32::MAX` has been spilled.
        self.first_word.saturating_mul(u64::BITS)
    }

    /// Moves the first `words` words of the window into the bitmap.
    fn spill_to_bitmap(&mut self, words: u32) {
        let bytes: Vec<u8> = self.window.drain(..words as usize).flat_map(u64::to_le_bytes).collect();
        if !bytes.is_empty() {
            let spilled = RoaringBitmap::from_lsb0_bytes(self.window_start(), &bytes);
            self.window_count -= spilled.len();
            self.bitmap |= spilled;
            self.first_word += words;
        }
    }

    /// Moves the whole window into the bitmap and returns the bitmap, which the caller may modify.
    pub(crate) fn flush_to_bitmap(&mut self) -> &mut RoaringBitmap {
        self.spill_to_bitmap(self.window_words());
        &mut self.bitmap
    }

    /// Removes all entries before `end`, and returns the number removed.
    pub(crate) fn remove_before(&mut self, end: u32) -> u64 {
        let from_bitmap = if self.bitmap.is_empty() { 0 } else { self.bitmap.remove_range(..end) };

        let word = end / u64::BITS;
        let previous_count = self.window_count;
        let words = word.saturating_sub(self.first_word).min(self.window_words());
        for removed in self.window.drain(..words as usize) {
            self.window_count -= u64::from(removed.count_ones());
            self.first_word += 1;
        }

        if self.first_word == word
            && let Some(first) = self.window.first_mut()
        {
            let removed = *first & !(!0 << (end % u64::BITS));
            self.window_count -= u64::from(removed.count_ones());
            *first ^= removed;
        }
        from_bitmap + previous_count - self.window_count
    }

    /// Returns the first run of consecutive entries at or after `from`.
    #[inline]
    pub(crate) fn next_run(&self, from: u32) -> Option<RangeInclusive<u32>> {
        let window_start = self.window_start();
        if !self.bitmap.is_empty()
            && let Some(run) = self.bitmap.range(from..).next_range()
        {
            // A run that ends just before the window may continue in it.
            let touches_window = run.end().checked_add(1) == Some(window_start);
            let window_run = if touches_window { self.next_window_run(window_start) } else { None };
            let last = window_run
                .filter(|window_run| *window_run.start() == window_start)
                .map_or(*run.end(), |window_run| *window_run.end());
            return Some(*run.start()..=last);
        }

        self.next_window_run(from.max(window_start))
    }

    /// Returns all runs of consecutive entries at or after `from`, in order.
    pub(crate) fn runs(&self, from: u32) -> impl Iterator<Item = RangeInclusive<u32>> {
        let next = |run: &RangeInclusive<u32>| self.next_run(run.end().checked_add(1)?);
        std::iter::successors(self.next_run(from), next)
    }

    /// Returns the first run of consecutive entries in the window at or after `from`.
    fn next_window_run(&self, from: u32) -> Option<RangeInclusive<u32>> {
        let first = self.find_bit(from, |word| word)?;
        // If no clear bit follows, the run extends to the end of the window.
        let last = self.find_bit(first, |word| !word).map(|end| end - 1);
        Some(
            first..=last.unwrap_or((self.first_word + self.window_words() - 1) * u64::BITS + (u64::BITS - 1)),
        )
    }

    /// Returns the first ID in the window at or after `from` whose bit is set after applying `transform`.
    #[inline]
    fn find_bit(&self, from: u32, transform: impl Fn(u64) -> u64) -> Option<u32> {
        let mut word = from / u64::BITS;
        let mut mask = !0 << (from % u64::BITS);
        while let Some(bits) = self.window.get(word.checked_sub(self.first_word)? as usize) {
            let found = transform(*bits) & mask;
            if found != 0 {
                return Some(word * u64::BITS + found.trailing_zeros());
            }
            word += 1;
            mask = !0;
        }
        None
    }
}

// Skipped under ThreadSanitizer: the tests are single-threaded, and it cannot see the lock on the state that
// `proptest` shares between tests.
#[cfg(all(test, not(any(loom, shuttle, tsan))))]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Near(u32),
        Far(u32),
        RemoveBefore(u32),
        Fold,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            200 => (0..300_u32).prop_map(Step::Near),
            4 => any::<u32>().prop_map(Step::Far),
            4 => (0..3_000_u32).prop_map(Step::RemoveBefore),
            1 => Just(Step::Fold),
        ];
        proptest::collection::vec(step, 1..600)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Covers entries both inside and outside the set's window.
        #[test]
        fn entry_set_matches_a_btree_set(
            steps in steps(),
            begin in prop_oneof![Just(0), any::<u32>()],
        ) {
            let mut entries = EntrySet::default();
            let mut model = BTreeSet::new();
            let mut next = begin;
            let mut min_hint = 0;
            for step in steps {
                match step {
                    Step::Near(ahead) => {
                        let entry = next.saturating_add(ahead);
                        next = next.saturating_add(40);
                        let several = [entry, entry.saturating_sub(ahead * ahead), entry];
                        let added = several.iter().filter(|entry| model.insert(**entry)).count();
                        prop_assert_eq!(entries.insert_all(several.into_iter(), min_hint), added as u64);
                    }
                    Step::Far(entry) => prop_assert_eq!(entries.insert(entry, min_hint), model.insert(entry)),
                    Step::RemoveBefore(distance) => {
                        let end = next.saturating_sub(distance);
                        let retained = model.split_off(&end);
                        prop_assert_eq!(entries.remove_before(end), model.len() as u64);
                        model = retained;
                        min_hint = end;
                    }
                    Step::Fold => {
                        prop_assert!(entries.flush_to_bitmap().iter().eq(model.iter().copied()));
                    }
                }
                prop_assert_eq!((entries.len(), entries.is_empty()), (model.len() as u64, model.is_empty()));
            }

            let runs: Vec<_> = entries.runs(0).collect();
            prop_assert!(runs.iter().cloned().flatten().eq(model.iter().copied()));
            prop_assert!(
                runs.windows(2).all(|next| next[0].end() + 1 < *next[1].start()),
                "adjacent runs must be merged"
            );
        }
    }
}
