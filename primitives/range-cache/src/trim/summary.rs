//! The totals of the runs that were appended to a page, from which a sweep can evict it without reading its entries.
//!
//! An appender updates them between its claim and its publication. No other append runs in that time, so a load and a
//! store suffice. The publication orders both with the next appender and with a sweep, so they are `Relaxed`.
//!
//! Single inserts add nothing, because that would cost them more than it saves the sweep. The totals then end before
//! the first such entry.

use folio_sync::atomic::{AtomicU64, Ordering};

use crate::index::{halves, high, low};
use crate::page::Appending;

/// The number of low bits that hold the slot at which the totals end.
const END_BITS: u32 = 8;
const MAX_WEIGHT: u32 = u32::MAX >> END_BITS;

/// A page's [`Totals`], packed into one word.
#[derive(Default)]
pub(crate) struct Summary(AtomicU64);

/// Upper bounds on the entries that were appended to the slots before `end`.
struct Totals {
    end: u32,
    /// The total weight, including that of removed entries.
    weight: u64,
    /// The latest generation.
    generation: u64,
}

impl Summary {
    /// Adds a run of `weight` and `generation`, unless the totals miss an earlier append or would not fit.
    #[inline]
    pub(crate) fn add<T>(&self, run: &Appending<'_, T>, weight: u64, generation: u64) {
        let earlier = self.load();
        let weight = u32::try_from(earlier.weight.saturating_add(weight));
        let generation = u32::try_from(earlier.generation.max(generation));

        if earlier.end == run.earlier_end()
            && let (Ok(weight @ ..=MAX_WEIGHT), Ok(generation)) = (weight, generation)
        {
            // Relaxed: see the module documentation.
            self.0.store(halves(generation, weight << END_BITS | run.end()), Ordering::Relaxed);
        }
    }

    /// Returns `true` if the appended entries in `slots` are known to weigh less than `excess`, and to be all `due`.
    pub(super) fn is_within(&self, slots: u64, excess: u64, due: u64) -> bool {
        let totals = self.load();
        slots.unbounded_shr(totals.end) == 0 && totals.weight < excess && totals.generation <= due
    }

    #[inline]
    fn load(&self) -> Totals {
        // Relaxed: see the module documentation.
        let word = self.0.load(Ordering::Relaxed);
        Totals {
            end: low(word) & ((1 << END_BITS) - 1),
            weight: (low(word) >> END_BITS).into(),
            generation: high(word).into(),
        }
    }
}
