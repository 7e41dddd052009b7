//! A test payload that detects memory errors under loom and shuttle.

use crate::cell::UnsafeCell;

/// A value whose lifetime is checked under loom and shuttle.
///
/// A leak, double drop or use after drop fails the model. Under loom, an unsynchronized access also fails it.
/// In other builds this is a plain wrapper, and detection is left to sanitizers.
///
/// ```
/// use folio_sync::test_util::Tracked;
///
/// # #[cfg(not(any(loom, shuttle)))]
/// assert_eq!(*Tracked::new(7).get(), 7);
/// ```
#[derive(Debug)]
pub struct Tracked<T> {
    /// Read by `get` and written by `drop`, so that loom reports a race between them.
    access: UnsafeCell<()>,
    /// This value's ID in the set of live values. A bitwise copy has the same ID.
    #[cfg(any(loom, shuttle))]
    id: u64,
    #[cfg(loom)]
    value: loom::alloc::Track<T>,
    #[cfg(not(loom))]
    value: T,
}

impl<T> Tracked<T> {
    /// Wraps `value` and starts tracking it.
    #[cfg_attr(loom, track_caller)]
    pub fn new(value: T) -> Self {
        #[cfg(loom)]
        let value = loom::alloc::Track::new(value);
        Self {
            access: UnsafeCell::new(()),
            #[cfg(any(loom, shuttle))]
            id: register::enter(),
            value,
        }
    }

    /// Returns a reference to the value.
    ///
    /// # Panics
    /// Under loom or shuttle, panics if the value was already dropped. Under loom, also panics if the read is
    /// not synchronized with the value's creation.
    #[cfg_attr(any(loom, shuttle), track_caller)]
    pub fn get(&self) -> &T {
        #[cfg(any(loom, shuttle))]
        register::assert_live(self.id);
        self.access.with(|_| ());
        #[cfg(loom)]
        {
            self.value.get_ref()
        }
        #[cfg(not(loom))]
        {
            &self.value
        }
    }
}

impl<T> Drop for Tracked<T> {
    #[cfg_attr(any(loom, shuttle), track_caller)]
    fn drop(&mut self) {
        // A second panic during unwinding would abort the process before the original failure is reported.
        if std::thread::panicking() {
            return;
        }
        #[cfg(any(loom, shuttle))]
        register::leave(self.id);
        self.access.with_mut(|_| ());
    }
}

// SAFETY: the cell contains only `()`, so it cannot cause a data race. The only shared data is `T: Sync`.
unsafe impl<T: Sync> Sync for Tracked<T> {}

/// The set of live `Tracked` values in the current execution.
#[cfg(any(loom, shuttle))]
pub(crate) mod register {
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    #[derive(Default)]
    struct Register {
        live: BTreeSet<u64>,
        /// IDs are never reused, so a value left by a failed execution cannot be mistaken for a later one.
        last_id: u64,
    }

    // Loom and shuttle run all threads of an execution on one OS thread, so they share this set.
    std::thread_local! {
        static REGISTER: RefCell<Register> = RefCell::default();
    }

    pub(super) fn enter() -> u64 {
        REGISTER.with_borrow_mut(|register| {
            register.last_id += 1;
            let id = register.last_id;
            register.live.insert(id);
            id
        })
    }

    #[track_caller]
    pub(super) fn assert_live(id: u64) {
        assert!(
            REGISTER.with_borrow(|register| register.live.contains(&id)),
            "tracked value used after its drop"
        );
    }

    #[track_caller]
    pub(super) fn leave(id: u64) {
        assert!(
            REGISTER.with_borrow_mut(|register| register.live.remove(&id)),
            "tracked value dropped twice"
        );
    }

    /// Clears any IDs left by a failed execution.
    pub(crate) fn reset() {
        REGISTER.with_borrow_mut(|register| register.live.clear());
    }

    /// Panics if a value outlived its execution. Only shuttle needs this, because loom detects leaks itself.
    #[cfg(shuttle)]
    pub(crate) fn assert_no_leak() {
        let live = REGISTER.with_borrow(|register| register.live.len());
        assert_eq!(live, 0, "tracked values leaked");
    }
}
