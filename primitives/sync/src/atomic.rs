//! Atomic types and fences for the active backend (std, loom or shuttle).
//!
//! Under loom and shuttle, `test_util::spurious_every` makes `compare_exchange_weak` fail spuriously, as it
//! can on real hardware.

#[cfg(all(loom, feature = "test-util"))]
mod probed;

pub use std::sync::atomic::Ordering;

use std::fmt;
use std::ops::Deref;

#[cfg(loom)]
use loom::sync::atomic as raw;
#[cfg(shuttle)]
use shuttle::sync::atomic as raw;
#[cfg(not(any(loom, shuttle)))]
use std::sync::atomic as raw;

#[cfg(all(loom, feature = "test-util"))]
use crate::test_util::probe::probe;

/// Issues an atomic fence, like [`std::sync::atomic::fence`].
#[inline]
#[cfg_attr(loom, track_caller)]
pub fn fence(order: Ordering) {
    #[cfg(all(loom, feature = "test-util"))]
    let Some(order) = crate::test_util::probe::probe_fence(order) else { return };
    raw::fence(order);
}

/// Returns the orderings unchanged. Only loom models record or weaken operations.
#[cfg(any(shuttle, all(loom, not(feature = "test-util"))))]
fn probe<const N: usize>(orderings: [Ordering; N]) -> [Ordering; N] {
    orderings
}

/// Returns `true` if this `compare_exchange_weak` should fail spuriously.
#[cfg(any(loom, shuttle))]
fn fails_now() -> bool {
    #[cfg(feature = "test-util")]
    {
        crate::test_util::inject::fails_now()
    }
    #[cfg(not(feature = "test-util"))]
    {
        false
    }
}

macro_rules! switched {
    ($($name:ident $(<$param:ident>)? : $value:ty;)*) => {$(
        /// An atomic that dereferences to the std, loom or shuttle type of the same name.
        ///
        /// Under loom and shuttle, `compare_exchange_weak` supports injected spurious failures.
        #[repr(transparent)]
        pub struct $name $(<$param>)? (raw::$name $(<$param>)?);

        impl $(<$param>)? $name $(<$param>)? {
            /// Creates an atomic initialized to `value`.
            #[cfg(not(any(loom, shuttle)))]
            #[inline]
            pub const fn new(value: $value) -> Self {
                Self(raw::$name::new(value))
            }

            /// Creates an atomic initialized to `value`.
            #[cfg(any(loom, shuttle))]
            #[track_caller]
            pub fn new(value: $value) -> Self {
                Self(raw::$name::new(value))
            }

            /// Stores `new` if the value equals `current`, and returns the previous value.
            ///
            /// # Errors
            /// Returns the loaded value if it differs from `current` or a spurious failure was injected.
            #[cfg(any(loom, shuttle))]
            #[track_caller]
            pub fn compare_exchange_weak(
                &self,
                current: $value,
                new: $value,
                success: Ordering,
                failure: Ordering,
            ) -> Result<$value, $value> {
                let [success, failure] = probe([success, failure]);
                if fails_now() {
                    return Err(self.0.load(failure));
                }
                self.compare_exchange(current, new, success, failure)
            }

            /// Applies `f` in a `compare_exchange_weak` loop and returns the previous value.
            ///
            /// # Errors
            /// Returns the loaded value if `f` returned `None` for it.
            #[cfg(any(loom, shuttle))]
            #[track_caller]
            pub fn try_update(
                &self,
                success: Ordering,
                failure: Ordering,
                mut f: impl FnMut($value) -> Option<$value>,
            ) -> Result<$value, $value> {
                let [success, failure] = probe([success, failure]);
                let mut found = self.0.load(failure);
                while let Some(new) = f(found) {
                    match self.compare_exchange_weak(found, new, success, failure) {
                        Ok(before) => return Ok(before),
                        Err(now) => found = now,
                    }
                }
                Err(found)
            }
        }

        impl $(<$param>)? Default for $name $(<$param>)? {
            fn default() -> Self {
                Self(raw::$name::default())
            }
        }

        impl $(<$param>)? Deref for $name $(<$param>)? {
            type Target = raw::$name $(<$param>)?;

            #[inline]
            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        impl $(<$param>)? fmt::Debug for $name $(<$param>)? {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($name))
            }
        }
    )*};
}

switched! {
    AtomicBool: bool;
    AtomicI32: i32;
    AtomicI64: i64;
    AtomicU8: u8;
    AtomicU16: u16;
    AtomicU32: u32;
    AtomicU64: u64;
    AtomicUsize: usize;
    AtomicPtr<T>: *mut T;
}
