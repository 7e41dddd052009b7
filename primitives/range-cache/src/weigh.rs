//! The weight of cached values.

use folio_sync::Arc;

/// A value with a weight that counts towards the cache's budget, usually its size in bytes.
///
/// The cache calls [`weight`](Self::weight) once, before inserting the value, and stores the result. The
/// method should be cheap. If it panics, the value is not inserted.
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
}

/// Computes the weight of a cache's values, which then need not implement [`Weigh`].
///
/// Every `Fn(&V) -> u64` is a weigher. Pass one to [`with_weigher`](crate::RangeCache::with_weigher). It is
/// called once per insert, before the cache is modified. If it panics, the value is not inserted.
pub trait Weigher<V> {
    /// Returns the weight of `value`, in the same unit as the budget. The weight may be 0.
    fn weigh(&self, value: &V) -> u64;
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
}

impl Weigh for [u8] {
    #[inline]
    fn weight(&self) -> u64 {
        self.len() as u64
    }
}

impl Weigh for str {
    #[inline]
    fn weight(&self) -> u64 {
        self.len() as u64
    }
}

impl Weigh for Vec<u8> {
    #[inline]
    fn weight(&self) -> u64 {
        self.len() as u64
    }
}

impl Weigh for String {
    #[inline]
    fn weight(&self) -> u64 {
        self.len() as u64
    }
}

#[cfg(feature = "bytes")]
#[cfg_attr(docsrs, doc(cfg(feature = "bytes")))]
impl Weigh for bytes::Bytes {
    #[inline]
    fn weight(&self) -> u64 {
        self.len() as u64
    }
}

impl<T: Weigh + ?Sized> Weigh for Box<T> {
    #[inline]
    fn weight(&self) -> u64 {
        (**self).weight()
    }
}

impl<T: Weigh + ?Sized> Weigh for Arc<T> {
    #[inline]
    fn weight(&self) -> u64 {
        (**self).weight()
    }
}
