//! A page's reservation count and sealed bit.

use folio_sync::atomic::{AtomicU32, Ordering};
use folio_sync::step;

/// Set once the page is sealed. All later reservations fail.
const SEALED: u32 = 1 << 31;

/// Whether an operation sealed the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the caller that seals a page must make it unreachable"]
pub enum Fate {
    /// This call did not seal the page.
    Open,
    /// This call released the last slot or reservation and sealed the page, which accepts no more values.
    Sealed,
}

/// The error returned when a reservation fails because the page is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sealed;

/// The count of claimed slots plus unused reservations, and the `SEALED` bit.
///
/// A failed reservation stays in the count, so callers must test the bit rather than compare the whole word.
/// `Relaxed` is sufficient for the page: every update is a read-modify-write, which sees the previous one.
pub(super) struct Life(AtomicU32);

impl Life {
    /// Creates an unsealed count of `reserved` reservations.
    pub(super) fn new(reserved: u32) -> Self {
        Self(AtomicU32::new(reserved))
    }

    pub(super) fn reserve(&self, count: u32) -> Result<(), Sealed> {
        // Relaxed: see `Life`.
        let before = step!("page.reserve", self.0.fetch_add(count, Ordering::Relaxed));
        debug_assert!(before & !SEALED < SEALED - (1 << 20), "page reservation count is about to overflow");
        if before & SEALED == 0 { Ok(()) } else { Err(Sealed) }
    }

    pub(super) fn give_back(&self, count: u32) -> Fate {
        if count == 0 {
            return Fate::Open;
        }
        // Release: publishes the removals that emptied the page to the fence in `Core::unlink`.
        let before = step!("page.give_back", self.0.fetch_sub(count, Ordering::Release));
        debug_assert!(before & SEALED == 0 && before >= count, "released more reservations than were taken");
        if before != count {
            return Fate::Open;
        }
        // Relaxed: see `Life`. Several threads may bring the count to zero, but at most one seals. The CAS
        // fails if another thread holds a new reservation.
        match step!("page.seal", self.0.compare_exchange(0, SEALED, Ordering::Relaxed, Ordering::Relaxed)) {
            Ok(_) => Fate::Sealed,
            Err(_) => Fate::Open,
        }
    }

    pub(super) fn is_sealed(&self) -> bool {
        // Relaxed: the bit is never cleared, and implies only that reservations fail.
        self.0.load(Ordering::Relaxed) & SEALED != 0
    }
}
