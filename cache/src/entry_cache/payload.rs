//! Cacheable payloads and their lazily parsed metadata.

use std::fmt;

use folio_sync::{Arc, OnceLock};

use crate::Weigh;

/// A value that can be stored in an [`EntryCache`](super::EntryCache).
///
/// Its [weight](Weigh::weight) should be the memory it keeps alive, which for a slice is the whole underlying
/// buffer. So that the budget reflects the memory actually held, the cache stores a copy instead of the
/// original in any of these cases:
///
/// - [`copies`](super::EntryCacheOptions::copies) is set.
/// - Storage reports that the value [is a slice](crate::pending::Stored::sliced).
/// - The value weighs more than twice as much as a copy would.
///
/// ```
/// use bytes::Bytes;
/// use folio_cache::{Payload, Weigh};
///
/// /// A slice of a receive buffer that is `buffer` bytes long.
/// #[derive(Clone)]
/// struct Part {
///     bytes: Bytes,
///     buffer: u64,
/// }
///
/// impl Weigh for Part {
///     fn weight(&self) -> u64 {
///         self.buffer
///     }
/// }
///
/// impl Payload for Part {
///     fn copied_weight(&self) -> u64 {
///         self.bytes.len() as u64
///     }
///
///     fn copied(&self) -> Option<Self> {
///         Some(Self { bytes: self.bytes.copied()?, buffer: self.copied_weight() })
///     }
/// }
/// ```
pub trait Payload: Weigh + Clone + Send + Sync + 'static {
    /// Returns the weight that a copy would have. Defaults to the weight of `self`.
    fn copied_weight(&self) -> u64 {
        self.weight()
    }

    /// Returns a copy that keeps no shared buffer alive, or `None` if allocation fails.
    ///
    /// `None` is not an error: the entry is just not cached.
    fn copied(&self) -> Option<Self>;
}

#[cfg(feature = "bytes")]
#[cfg_attr(docsrs, doc(cfg(feature = "bytes")))]
impl Payload for bytes::Bytes {
    fn copied(&self) -> Option<Self> {
        let mut copy = Vec::new();
        copy.try_reserve_exact(self.len()).ok()?;
        copy.extend_from_slice(self);
        let copy = Self::from(copy);

        // The first clone allocates the shared reference count. Do it here so that readers do not allocate.
        drop(copy.clone());
        Some(copy)
    }
}

/// Metadata that is parsed from a payload of type `P`.
///
/// If parsing can fail, represent the failure in the implementing type. It is cached like any other result.
pub trait Metadata<P>: Send + Sync + Sized + 'static {
    /// Parses `payload` and returns its metadata.
    ///
    /// Called once for a [`Parsed`] entry and all its clones. Concurrent callers of [`Parsed::metadata`]
    /// block until it returns. If it panics, the next caller parses again.
    fn parse(payload: &P) -> Self;
}

/// A payload with metadata that is parsed on first use.
///
/// Clones share the payload and the metadata. A [copy](Payload::copied) parses its own metadata, so metadata
/// never outlives the payload it was parsed from.
///
/// ```
/// use bytes::Bytes;
/// use folio_cache::{Metadata, Parsed};
///
/// struct Length(usize);
///
/// impl Metadata<Bytes> for Length {
///     fn parse(payload: &Bytes) -> Self {
///         Self(payload.len())
///     }
/// }
///
/// let entry = Parsed::<_, Length>::new(Bytes::from_static(b"four"));
/// let reader = entry.clone();
/// assert!(reader.parsed().is_none(), "metadata is parsed on first use");
/// assert_eq!(reader.metadata().0, 4);
/// assert!(entry.parsed().is_some());
/// ```
pub struct Parsed<P, M>(Arc<Shared<P, M>>);

struct Shared<P, M> {
    payload: P,
    metadata: OnceLock<M>,
}

impl<P, M> Parsed<P, M> {
    /// Wraps `payload` without parsing it.
    pub fn new(payload: P) -> Self {
        Self(Arc::new(Shared { payload, metadata: OnceLock::new() }))
    }

    /// Returns the payload.
    pub fn payload(&self) -> &P {
        &self.0.payload
    }

    /// Returns the metadata, or `None` if it has not been parsed yet.
    pub fn parsed(&self) -> Option<&M> {
        self.0.metadata.get()
    }

    /// Returns the metadata, parsing it on first use.
    ///
    /// # Panics
    /// Panics if [`Metadata::parse`] panics.
    pub fn metadata(&self) -> &M
    where
        M: Metadata<P>,
    {
        self.0.metadata.get_or_init(|| M::parse(&self.0.payload))
    }
}

impl<P, M> Clone for Parsed<P, M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P: fmt::Debug, M> fmt::Debug for Parsed<P, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parsed")
            .field("payload", &self.0.payload)
            .field("is_parsed", &self.parsed().is_some())
            .finish_non_exhaustive()
    }
}

impl<P: Weigh, M> Weigh for Parsed<P, M> {
    fn weight(&self) -> u64 {
        self.0.payload.weight()
    }

    fn counts_bytes(&self) -> bool {
        self.0.payload.counts_bytes()
    }
}

impl<P: Payload, M: Metadata<P>> Payload for Parsed<P, M> {
    fn copied_weight(&self) -> u64 {
        self.0.payload.copied_weight()
    }

    fn copied(&self) -> Option<Self> {
        self.0.payload.copied().map(Self::new)
    }
}
