//! A cell that is written once.

use std::fmt;
use std::sync as raw;

/// A thread-safe cell that can be written only once, wrapping `std::sync::OnceLock`.
///
/// Loom and shuttle do not track this type, so a thread in a model must never block on another thread's
/// [`get_or_init`](Self::get_or_init).
///
/// ```
/// use folio_sync::OnceLock;
///
/// let title = OnceLock::new();
/// assert_eq!(title.get(), None);
/// assert_eq!(title.get_or_init(|| "Folio"), &"Folio");
/// assert_eq!(title.set("Quarto"), Err("Quarto"));
/// ```
pub struct OnceLock<T> {
    /// Exposes the synchronization to `ThreadSanitizer`, which does not instrument the standard library.
    #[cfg(tsan)]
    written: crate::atomic::AtomicBool,
    raw: raw::OnceLock<T>,
}

impl<T> OnceLock<T> {
    /// Creates an uninitialized cell.
    #[inline]
    pub const fn new() -> Self {
        Self {
            #[cfg(tsan)]
            written: crate::atomic::AtomicBool::new(false),
            raw: raw::OnceLock::new(),
        }
    }

    /// Returns the value, or `None` if the cell is uninitialized.
    #[inline]
    pub fn get(&self) -> Option<&T> {
        let value = self.raw.get()?;
        #[cfg(tsan)]
        self.found();
        Some(value)
    }

    /// Initializes the cell to `value`.
    ///
    /// # Errors
    /// Returns `value` if the cell is already initialized.
    #[inline]
    pub fn set(&self, value: T) -> Result<(), T> {
        self.raw.set(value)?;
        #[cfg(tsan)]
        self.wrote();
        Ok(())
    }

    /// Returns the value, initializing it with `make` if necessary.
    ///
    /// If several threads call this concurrently, one runs its `make` and the others block. `make` must not
    /// initialize the cell reentrantly.
    ///
    /// # Panics
    /// Panics if `make` panics. The cell then remains uninitialized.
    #[inline]
    pub fn get_or_init(&self, make: impl FnOnce() -> T) -> &T {
        #[cfg(not(tsan))]
        {
            self.raw.get_or_init(make)
        }
        #[cfg(tsan)]
        {
            let mut made = false;
            let value = self.raw.get_or_init(|| {
                let value = make();
                made = true;
                value
            });
            if made {
                self.wrote()
            } else {
                self.found()
            }
            value
        }
    }

    #[cfg(tsan)]
    fn wrote(&self) {
        // Release: publishes the value; pairs with the Acquire of `found`.
        self.written.store(true, crate::atomic::Ordering::Release);
    }

    /// Waits for the `written` flag, which the writer sets right after storing the value.
    #[cfg(tsan)]
    fn found(&self) {
        // Acquire: the value is visible; pairs with the Release of `wrote`.
        while !self.written.load(crate::atomic::Ordering::Acquire) {
            std::thread::yield_now();
        }
    }
}

impl<T> Default for OnceLock<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for OnceLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnceLock").finish_non_exhaustive()
    }
}
