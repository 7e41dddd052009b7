//! `Arc` for each backend, and helpers for creating an `Arc<dyn Trait>` under loom.

#[cfg(loom)]
pub use loom::sync::Arc;
/// A reference-counted pointer: `std::sync::Arc`, or `loom::sync::Arc` under loom.
///
/// Loom's version has no `Weak`, no const constructor and no coercion to `Arc<dyn Trait>`. Use
/// [`arc_dyn!`](crate::arc_dyn) to create trait objects.
#[cfg(not(any(loom, tsan)))]
pub use std::sync::Arc;
#[doc(hidden)]
#[cfg(not(any(loom, tsan)))]
pub use std::sync::Weak;
#[cfg(tsan)]
pub use visible::{Arc, Weak};

/// Converts a uniquely owned `std::sync::Arc` into this crate's [`Arc`].
///
/// # Panics
/// Under loom, panics if `arc` is not the only reference.
#[doc(hidden)]
#[cfg_attr(loom, track_caller)]
#[cfg_attr(not(loom), inline)]
pub fn arc_from_std<T: ?Sized>(arc: crate::__private::StdArc<T>) -> Arc<T> {
    #[cfg(any(loom, tsan))]
    {
        Arc::from_std(arc)
    }
    #[cfg(not(any(loom, tsan)))]
    {
        arc
    }
}

/// An `Arc` whose synchronization is visible to `ThreadSanitizer`.
///
/// The standard `Arc` synchronizes its final drop with a fence, which the sanitizer does not model.
#[cfg(tsan)]
mod visible {
    use std::fmt;
    use std::mem::ManuallyDrop;
    use std::ops::Deref;

    use crate::__private::StdArc;
    use crate::atomic::{AtomicUsize, Ordering};

    /// A standard `Arc` with an external reference count.
    pub struct Arc<T: ?Sized> {
        /// Every clone holds a bitwise copy of the same standard `Arc`, whose own count stays at 1.
        value: ManuallyDrop<StdArc<T>>,
        /// The strong count. It is leaked, which is acceptable in this test-only build.
        owners: &'static AtomicUsize,
    }

    impl<T> Arc<T> {
        /// Allocates a reference-counted value.
        pub fn new(value: T) -> Self {
            Self::from_std(StdArc::new(value))
        }
    }

    impl<T: ?Sized> Arc<T> {
        pub(super) fn from_std(value: StdArc<T>) -> Self {
            let owners = Box::leak(Box::new(AtomicUsize::new(1)));
            Self { value: ManuallyDrop::new(value), owners }
        }

        /// Returns `true` if both pointers refer to the same allocation.
        pub fn ptr_eq(this: &Self, other: &Self) -> bool {
            StdArc::ptr_eq(&this.value, &other.value)
        }

        /// Creates a weak pointer to the allocation.
        pub fn downgrade(this: &Self) -> Weak<T> {
            Weak { value: ManuallyDrop::new(StdArc::downgrade(&this.value)), owners: this.owners }
        }

        /// Returns a raw pointer to the value.
        pub fn as_ptr(this: &Self) -> *const T {
            StdArc::as_ptr(&this.value)
        }

        /// Returns the number of strong references.
        pub fn strong_count(this: &Self) -> usize {
            // Relaxed: the count is informational and publishes no data.
            this.owners.load(Ordering::Relaxed)
        }
    }

    /// A weak pointer. The inner pointer is leaked, because its final drop also uses a fence.
    pub struct Weak<T: ?Sized> {
        value: ManuallyDrop<std::sync::Weak<T>>,
        owners: &'static AtomicUsize,
    }

    impl<T: ?Sized> Weak<T> {
        /// Returns a strong reference, or `None` if the value has been dropped.
        pub fn upgrade(&self) -> Option<Arc<T>> {
            // Acquire: makes earlier accesses to the value visible. Relaxed on failure: either the value has
            // been dropped or the update is retried.
            let one_more = |owners: usize| (owners > 0).then_some(owners + 1);
            self.owners.try_update(Ordering::Acquire, Ordering::Relaxed, one_more).ok()?;
            // The increment above keeps the standard `Arc` alive.
            let value = self.value.upgrade()?;
            // SAFETY: this makes another bitwise copy of the shared standard `Arc`. Dropping `value` restores
            // its own count to 1.
            let copy = unsafe { std::ptr::read(&raw const value) };
            Some(Arc { value: ManuallyDrop::new(copy), owners: self.owners })
        }
    }

    impl<T: ?Sized> fmt::Debug for Weak<T> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("(Weak)")
        }
    }

    impl<T: ?Sized> Clone for Arc<T> {
        fn clone(&self) -> Self {
            // Relaxed: the increment publishes no data, and `self` keeps the count above 0.
            self.owners.fetch_add(1, Ordering::Relaxed);
            // SAFETY: all bitwise copies represent one strong reference, and only the last one drops it.
            let value = unsafe { std::ptr::read(&raw const self.value) };
            Self { value, owners: self.owners }
        }
    }

    impl<T: ?Sized> Drop for Arc<T> {
        fn drop(&mut self) {
            // Release: orders this owner's accesses before the value is dropped.
            if self.owners.fetch_sub(1, Ordering::Release) == 1 {
                // Acquire: pairs with every other owner's Release. This is a load because the sanitizer does
                // not model fences.
                self.owners.load(Ordering::Acquire);
                // SAFETY: this is the last owner, so the inner `Arc` is dropped exactly once.
                unsafe { ManuallyDrop::drop(&mut self.value) };
            }
        }
    }

    impl<T: ?Sized> Deref for Arc<T> {
        type Target = T;

        fn deref(&self) -> &T {
            &self.value
        }
    }

    impl<T> From<T> for Arc<T> {
        fn from(value: T) -> Self {
            Self::new(value)
        }
    }

    impl<T: Default> Default for Arc<T> {
        fn default() -> Self {
            Self::new(T::default())
        }
    }

    impl<T: fmt::Debug + ?Sized> fmt::Debug for Arc<T> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            (**self).fmt(f)
        }
    }
}

/// Creates an `Arc<dyn Trait>` from a value: `arc_dyn!(value => dyn Trait)`.
///
/// ```
/// use folio_sync::{Arc, arc_dyn};
///
/// let value: Arc<dyn std::fmt::Debug + Send + Sync> = arc_dyn!(7 => dyn std::fmt::Debug + Send + Sync);
/// assert_eq!(format!("{value:?}"), "7");
/// ```
#[macro_export]
macro_rules! arc_dyn {
    ($value:expr => $object:ty) => {{
        #[allow(clippy::disallowed_types, reason = "immediately converted to `folio_sync::Arc`")]
        let arc: $crate::__private::StdArc<$object> = $crate::__private::StdArc::new($value);
        $crate::arc_from_std(arc)
    }};
}
