//! Passes each operation of loom's atomics through [`probe`], with its caller's location.
//!
//! These methods take precedence over those that the atomics dereference to.

use super::{
    AtomicBool, AtomicI32, AtomicI64, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize,
    Ordering, probe,
};

/// Defines operations that take an operand and return the previous value.
macro_rules! read_modify_write {
    ($value:ty: $($method:ident),*) => {$(
        #[doc = concat!("Calls loom's `", stringify!($method), "`.")]
        #[track_caller]
        pub fn $method(&self, operand: $value, order: Ordering) -> $value {
            let [order] = probe([order]);
            self.0.$method(operand, order)
        }
    )*};
}

/// Defines the operations of every atomic type.
macro_rules! common {
    ($value:ty) => {
        /// Calls loom's `load`.
        #[track_caller]
        pub fn load(&self, order: Ordering) -> $value {
            let [order] = probe([order]);
            self.0.load(order)
        }

        /// Calls loom's `store`.
        #[track_caller]
        pub fn store(&self, value: $value, order: Ordering) {
            let [order] = probe([order]);
            self.0.store(value, order);
        }

        /// Calls loom's `compare_exchange`.
        ///
        /// # Errors
        /// Returns the loaded value if it differs from `current`.
        #[track_caller]
        pub fn compare_exchange(
            &self,
            current: $value,
            new: $value,
            success: Ordering,
            failure: Ordering,
        ) -> Result<$value, $value> {
            let [success, failure] = probe([success, failure]);
            self.0.compare_exchange(current, new, success, failure)
        }

        read_modify_write!($value: swap);
    };
}

macro_rules! integers {
    ($($name:ident: $value:ty),*) => {$(
        impl $name {
            common!($value);
            read_modify_write!($value: fetch_and, fetch_nand, fetch_or, fetch_xor);
            read_modify_write!($value: fetch_add, fetch_sub, fetch_max, fetch_min);
        }
    )*};
}

integers!(AtomicI32: i32, AtomicI64: i64);
integers!(AtomicU8: u8, AtomicU16: u16, AtomicU32: u32, AtomicU64: u64, AtomicUsize: usize);

impl AtomicBool {
    common!(bool);
    read_modify_write!(bool: fetch_and, fetch_nand, fetch_or, fetch_xor);
}

impl<T> AtomicPtr<T> {
    common!(*mut T);
}
