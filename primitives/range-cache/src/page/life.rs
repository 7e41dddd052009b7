//! A page's reservation count and sealed bit, and the state of its [appends](super::append).

use std::ops::Range;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::step;

use crate::bits::between;

/// Set once the page is sealed. All later reservations fail.
const SEALED: u64 = 1 << 31;

/// The bits that count claimed slots and unused reservations.
const COUNT: u64 = SEALED - 1;

/// The bits that hold the last slot of the latest append plus one, or 0 before the first append.
const END: u64 = 0x7F << END_SHIFT;
const END_SHIFT: u32 = 32;

/// Set once the page takes no more appends.
const CLOSED: u64 = 1 << 39;

/// The bits that hold the first slot of the latest append.
const START: u64 = 0x3F << START_SHIFT;
const START_SHIFT: u32 = 40;

/// Whether an operation sealed the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the caller that seals a page must make it unreachable"]
pub(crate) enum Fate {
    /// This call did not seal the page.
    Open,
    /// This call released the last slot or reservation and sealed the page, which accepts no more values.
    Sealed,
}

/// The error returned when a reservation fails because the page is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sealed;

/// Returns the slot after the latest append of the word `life`.
#[inline]
fn end(life: u64) -> u32 {
    ((life & END) >> END_SHIFT) as u32
}

/// Returns the mask of the slots of the latest append of the word `life`.
#[inline]
fn latest_slots(life: u64) -> u64 {
    let first = ((life & START) >> START_SHIFT) as u32;
    end(life).checked_sub(1).map_or(0, |last| between(first, last))
}

/// The count of claimed slots plus unused reservations, the `SEALED` bit, and the state of appends.
///
/// A failed reservation stays in the count, so callers must test the bit rather than compare the whole word.
/// `Relaxed` is sufficient for the count: every update is a read-modify-write, which sees the previous one.
pub(super) struct Life(AtomicU64);

impl Life {
    /// Creates an unsealed count of `reserved` reservations.
    pub(super) fn new(reserved: u32) -> Self {
        Self(AtomicU64::new(reserved.into()))
    }

    pub(super) fn reserve(&self, count: u32) -> Result<(), Sealed> {
        // Relaxed: see `Life`.
        let before = step!("page.reserve", self.0.fetch_add(count.into(), Ordering::Relaxed));
        debug_assert!(before & COUNT < SEALED - (1 << 20), "page reservation count is about to overflow");
        if before & SEALED == 0 { Ok(()) } else { Err(Sealed) }
    }

    pub(super) fn give_back(&self, count: u32) -> Fate {
        if count == 0 {
            return Fate::Open;
        }
        let count = u64::from(count);
        // Release: publishes the removals that emptied the page to the fence in `Core::unlink`.
        let before = step!("page.give_back", self.0.fetch_sub(count, Ordering::Release));
        debug_assert!(
            before & SEALED == 0 && before & COUNT >= count,
            "released more reservations than were taken"
        );
        if before & COUNT != count {
            return Fate::Open;
        }

        // Several threads may bring the count to zero, but at most one seals. None does if another thread has taken a
        // reservation meanwhile, because that thread will.
        let empty = before - count;
        // Relaxed: see `Life`.
        let sealed = step!(
            "page.seal",
            self.0.compare_exchange(empty, empty | SEALED, Ordering::Relaxed, Ordering::Relaxed)
        );
        if sealed.is_ok() { Fate::Sealed } else { Fate::Open }
    }

    pub(super) fn is_sealed(&self) -> bool {
        // Relaxed: the bit is never cleared, and implies only that reservations fail.
        self.0.load(Ordering::Relaxed) & SEALED != 0
    }

    /// Reserves `slots` and makes them the latest append, in one step.
    ///
    /// Returns `false` unless the page is open, and `follows` accepts the end of its latest append.
    #[inline]
    pub(super) fn append(&self, slots: Range<u32>, follows: impl Fn(u32) -> bool) -> bool {
        let added = u64::from(slots.start) << START_SHIFT
            | u64::from(slots.end) << END_SHIFT
            | u64::from(slots.end - slots.start);
        let claim = |life: u64| {
            let is_possible = life & (SEALED | CLOSED) == 0 && follows(end(life));
            is_possible.then(|| (life & !(START | END)) + added)
        };
        // AcqRel: publishes the earlier appends to the Acquire in `close`, and pairs with `latest_append` both ways.
        step!("page.claim_append", self.0.try_update(Ordering::AcqRel, Ordering::Relaxed, claim)).is_ok()
    }

    /// Makes all later appends fail. Returns the mask of the latest append's slots, which may be unpublished.
    #[inline]
    pub(super) fn close(&self) -> u64 {
        let close = |life: u64| (life & CLOSED == 0).then_some(life | CLOSED);
        // Acquire (both): pairs with the Release in `append`. If another thread has closed the page, only the
        // failure ordering applies.
        let (Ok(life) | Err(life)) =
            step!("page.close", self.0.try_update(Ordering::Acquire, Ordering::Acquire, close));
        latest_slots(life)
    }

    /// Returns the mask of the latest append's slots, which may be unpublished.
    pub(super) fn latest_append(&self) -> u64 {
        // AcqRel: acquires the earlier appends, and publishes the caller's writes to the later ones. A load could miss
        // an append that misses those writes.
        latest_slots(self.0.fetch_add(0, Ordering::AcqRel))
    }
}
