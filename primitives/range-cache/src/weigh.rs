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
