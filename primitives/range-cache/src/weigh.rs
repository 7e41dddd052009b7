//! The weight of cached values.

use folio_sync::Arc;

/// A value with a weight that counts towards the cache's budget, usually its size in bytes.
///
/// The cache calls [`weight`](Self::weight) once, before inserting the value, and stores the result. The
/// method should be cheap. If it panics, the value is not inserted.
///
/// The implementations in this crate count bytes. A `Vec` or a `String` weighs its capacity. `Bytes` weighs its length,
/// so copy a slice that would keep a larger buffer alive. A `Box` or an `Arc` weighs as much as its value.
///
/// # Examples
/// ```
/// use std::sync::Arc;
///
/// use folio_range_cache::Weigh;
///
/// assert_eq!(Arc::new(vec![0_u8; 100]).weight(), 100);
/// assert_eq!(bytes::Bytes::from_static(b"four").weight(), 4);
/// ```
pub trait Weigh {
    /// Returns the weight, in the same unit as the budget. The weight may be 0.
    fn weight(&self) -> u64;

    /// Returns `true` if the weight is in bytes, so that the cache's own memory counts against the budget too.
    ///
    /// The default is `false`, which suits any other unit, such as entries. The result should be the same for all
    /// values of a type, because a budget counts bytes from the first such insert on.
    fn counts_bytes(&self) -> bool {
        false
    }
}

/// Computes the weight of a cache's values, which then need not implement [`Weigh`].
///
/// Every `Fn(&V) -> u64` is a weigher. Pass one to [`with_weigher`](crate::RangeCache::with_weigher). It is
/// called once per insert, before the cache is modified. If it panics, the value is not inserted.
pub trait Weigher<V> {
    /// Returns the weight of `value`, in the same unit as the budget. The weight may be 0.
    fn weigh(&self, value: &V) -> u64;

    /// Returns `true` if the weight of `value` is in bytes, like [`Weigh::counts_bytes`].
    ///
    /// For a closure, call [`RangeCache::in_bytes`](crate::RangeCache::in_bytes) instead.
    fn counts_bytes(&self, _value: &V) -> bool {
        false
    }
}

impl<V, F: Fn(&V) -> u64> Weigher<V> for F {
    #[inline]
    fn weigh(&self, value: &V) -> u64 {
        self(value)
    }
}

/// The default [`Weigher`], which calls the value's own [`Weigh::weight`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct SelfWeigher;

impl<V: Weigh> Weigher<V> for SelfWeigher {
    #[inline]
    fn weigh(&self, value: &V) -> u64 {
        value.weight()
    }

    #[inline]
    fn counts_bytes(&self, value: &V) -> bool {
        value.counts_bytes()
    }
}

/// Implements [`Weigh`] for a type whose `$method` returns its bytes.
macro_rules! weigh_in_bytes {
    ($(#[$attribute:meta])* $type:ty, $method:ident) => {
        $(#[$attribute])*
        impl Weigh for $type {
            #[inline]
            fn weight(&self) -> u64 {
                self.$method() as u64
            }

            #[inline]
            fn counts_bytes(&self) -> bool {
                true
            }
        }
    };
}

weigh_in_bytes!([u8], len);
weigh_in_bytes!(str, len);
weigh_in_bytes!(Vec<u8>, capacity);
weigh_in_bytes!(String, capacity);
weigh_in_bytes!(
    #[cfg(feature = "bytes")]
    #[cfg_attr(docsrs, doc(cfg(feature = "bytes")))]
    bytes::Bytes,
    len
);

impl<T: Weigh + ?Sized> Weigh for Box<T> {
    #[inline]
    fn weight(&self) -> u64 {
        (**self).weight()
    }

    #[inline]
    fn counts_bytes(&self) -> bool {
        (**self).counts_bytes()
    }
}

impl<T: Weigh + ?Sized> Weigh for Arc<T> {
    #[inline]
    fn weight(&self) -> u64 {
        (**self).weight()
    }

    #[inline]
    fn counts_bytes(&self) -> bool {
        (**self).counts_bytes()
    }
}
