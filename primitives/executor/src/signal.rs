//! A flag for which one owner can wait, and which any thread can raise without a lock.
//!
//! # Guarantees
//! If the owner's [`wait`](Signal::wait) succeeds, the next [`raise`](Signal::raise) returns its waiter. Every
//! operation is wait-free, and none runs user code while another thread depends on it.
//!
//! # Protocol
//! One word holds the flags `RAISED` and `ARMED`. A cell holds the waiter, and belongs to the owner unless `ARMED`
//! is set.
//!
//! 1. **Arm.** The owner writes the cell, and changes the word from 0 to `ARMED`. That fails if the signal has
//!    been raised.
//! 2. **Disarm.** To replace or remove its waiter, the owner first changes the word from `ARMED` back to 0.
//! 3. **Raise.** A thread sets `RAISED`. If the word was exactly `ARMED`, that thread takes the waiter.
//! 4. **Return.** It then clears `ARMED`, which returns the cell to the owner.
//! 5. **Lower.** The owner changes the word from `RAISED` to 0, and then checks the condition that it waits for.
//!
//! # Orderings
//! * Raise (`fetch_or`, Release) pairs with lower and with [`is_raised`](Signal::is_raised) (Acquire), which
//!   publishes the condition.
//! * Arm (compare-and-set, Release) pairs with raise (Acquire), which publishes the waiter.
//! * Return (`fetch_and`, Release) pairs with lower, so that the waiter is taken before the next one is written.
//! * Disarm is Relaxed, because no other thread has accessed the cell since the owner armed it.
//!
//! # Limits
//! The signal cannot be lowered between a raise and its return, so the owner must then try again.

#[cfg(all(test, loom))]
mod models;

use std::task::Waker;

use folio_sync::atomic::{AtomicU8, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

const RAISED: u8 = 1;
/// The cell holds a waiter for the next thread that raises the signal.
const ARMED: u8 = 2;

/// See the [module documentation](self).
pub(crate) struct Signal {
    word: AtomicU8,
    waiter: UnsafeCell<Option<Waker>>,
}

// SAFETY: `ARMED` gives one thread at a time access to the cell, and a waiter is `Send`.
unsafe impl Sync for Signal {}

impl Signal {
    pub(crate) fn new() -> Self {
        Self { word: AtomicU8::new(0), waiter: UnsafeCell::new(None) }
    }

    /// Raises the signal, and returns the waiter that the caller must wake.
    #[must_use]
    #[inline]
    pub(crate) fn raise(&self) -> Option<Waker> {
        // AcqRel: Release publishes the condition to the owner, and Acquire pairs with the Release in `wait`.
        if step!("signal.raise", self.word.fetch_or(RAISED, Ordering::AcqRel)) != ARMED {
            return None;
        }

        // SAFETY: this thread has raised an armed signal, so the cell is its own until it clears `ARMED`.
        let waiter = unsafe { self.replace_waiter(None) };
        // Release: orders the access to the cell before the owner's next one. Pairs with the Acquire in `lower`.
        step!("signal.return", self.word.fetch_and(!ARMED, Ordering::Release));
        waiter
    }

    /// Returns `true` if the signal is raised. What preceded the raise is then visible.
    #[inline]
    pub(crate) fn is_raised(&self) -> bool {
        // Acquire: pairs with the Release in `raise`.
        self.word.load(Ordering::Acquire) & RAISED != 0
    }

    /// Lowers a raised signal. Returns `false`, without effect, if another thread is still taking the waiter.
    #[inline]
    pub(crate) fn lower(&self) -> bool {
        // Acquire: pairs with both Releases in `raise`. Relaxed on failure: the caller only tries again.
        step!("signal.lower", self.word.compare_exchange(RAISED, 0, Ordering::Acquire, Ordering::Relaxed))
            .is_ok()
    }

    /// Stores the waiter for the next raise, in place of any earlier one. Returns `false` if the signal is raised.
    ///
    /// # Safety
    /// Only the owner may call this and [`lower`](Self::lower), and never concurrently.
    #[inline]
    pub(crate) unsafe fn wait(&self, waker: &Waker) -> bool {
        // Relaxed: only the owner sets `ARMED` or clears `RAISED`, and a raise that this misses fails a step below.
        let seen = self.word.load(Ordering::Relaxed);
        if seen & RAISED != 0 {
            return false;
        }

        let waiter = waker.clone();
        if seen == ARMED && !self.disarm() {
            return false;
        }

        // SAFETY: `ARMED` is clear, so the cell belongs to the owner.
        let _earlier = unsafe { self.replace_waiter(Some(waiter)) };
        // Release: publishes the waiter. Pairs with the Acquire in `raise`. Relaxed on failure: the caller then
        // calls `lower` or `is_raised`.
        let armed =
            step!("signal.arm", self.word.compare_exchange(0, ARMED, Ordering::Release, Ordering::Relaxed));
        if armed.is_err() {
            // SAFETY: `ARMED` is still clear.
            drop(unsafe { self.replace_waiter(None) });
        }
        armed.is_ok()
    }

    /// Removes and drops the waiter, unless a raise has taken it.
    ///
    /// # Safety
    /// As for [`wait`](Self::wait).
    pub(crate) unsafe fn cancel(&self) {
        if self.disarm() {
            // SAFETY: `ARMED` is clear, so the cell belongs to the owner.
            drop(unsafe { self.replace_waiter(None) });
        }
    }

    /// Returns the cell to the owner. Returns `false` if the signal is raised, or was not armed.
    fn disarm(&self) -> bool {
        // Relaxed: see the module documentation.
        step!("signal.disarm", self.word.compare_exchange(ARMED, 0, Ordering::Relaxed, Ordering::Relaxed))
            .is_ok()
    }

    /// # Safety
    /// The cell must belong to the caller.
    #[inline]
    unsafe fn replace_waiter(&self, waiter: Option<Waker>) -> Option<Waker> {
        // SAFETY: guaranteed by the caller.
        self.waiter.with_mut(|cell| unsafe { cell.replace(waiter) })
    }
}
