//! The operations that change a log, and their payloads.

use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;
use smallvec::SmallVec;

use super::format::segment::Location;
use super::format::to_u32;
use crate::storage::ENTRY_OVERHEAD;

/// The discriminant is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Append = 1,
    /// Stores existing entries again, so that their segment can be freed. Only formats 2 and 3 have this.
    Move = 2,
    TruncateFront = 3,
    TruncateBack = 4,
    SetValue = 5,
    Delete = 6,
}

impl Kind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Append, Self::Move, Self::TruncateFront, Self::TruncateBack, Self::SetValue, Self::Delete];

    pub(crate) fn is_removal(self) -> bool {
        matches!(self, Self::TruncateFront | Self::TruncateBack | Self::Delete)
    }
}

#[derive(Clone)]
pub(crate) struct Operation {
    pub(crate) kind: Kind,
    /// The index of the first entry, or of the truncation.
    pub(crate) index: u64,
    /// The entries, or the value.
    pub(crate) payloads: Arc<Payloads>,
}

impl Operation {
    pub(crate) fn new(kind: Kind, index: u64, payloads: Payloads) -> Self {
        Self { kind, index, payloads: Arc::new(payloads) }
    }

    pub(crate) fn entry_count(&self) -> u64 {
        if matches!(self.kind, Kind::Append | Kind::Move) { self.payloads.count() } else { 0 }
    }

    /// Returns the indexes of the entries that the operation stores.
    pub(crate) fn entry_indexes(&self) -> Range<u64> {
        self.index..self.index + self.entry_count()
    }

    /// Returns the indexes that a log has after the operation, if it had `before`.
    pub(crate) fn indexes_after(&self, before: &Range<u64>) -> Range<u64> {
        match self.kind {
            Kind::Append => before.start..self.entry_indexes().end,
            Kind::TruncateFront => before.start.max(self.index)..before.end.max(self.index),
            Kind::TruncateBack => before.start..self.index.clamp(before.start, before.end),
            Kind::Delete => 0..0,
            Kind::Move | Kind::SetValue => before.clone(),
        }
    }
}

/// The length and the checksum of a payload.
#[derive(Clone, Copy)]
pub(crate) struct Digest {
    pub(crate) length: u32,
    pub(crate) checksum: u32,
}

impl Digest {
    /// Stands for an entry that was already damaged in format 1. It fails its checksum when it is read.
    const LOST: Self = Self { length: 0, checksum: 1 };
}

pub(crate) type Digests = SmallVec<Digest, 2>;

/// Consecutive payloads in one buffer.
#[derive(Default)]
pub(crate) struct Payloads {
    pub(crate) bytes: Bytes,
    pub(crate) digests: Digests,
}

impl Payloads {
    pub(crate) fn copy_of(payloads: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let mut builder = PayloadsBuilder::default();
        for payload in payloads {
            builder.push(payload.as_ref());
        }
        builder.finish()
    }

    /// Returns one entry that cannot be read.
    pub(crate) fn lost() -> Self {
        Self { bytes: Bytes::new(), digests: Digests::from([Digest::LOST]) }
    }

    pub(crate) fn count(&self) -> u64 {
        self.digests.len() as u64
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.digests.iter().map(|digest| u64::from(digest.length)).sum()
    }

    /// Returns the bytes that the payloads count towards the limits on batches and on the queue.
    pub(crate) fn weight(&self) -> usize {
        self.bytes.len() + self.digests.len() * ENTRY_OVERHEAD
    }

    /// Returns the locations that the payloads have if the first is at `offset`.
    pub(crate) fn locations(&self, offset: u64) -> impl Iterator<Item = Location> {
        let mut next = to_u32(offset);
        self.digests.iter().map(move |&Digest { length, checksum }| {
            next += length;
            Location { offset: next - length, length, checksum }
        })
    }

    fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        self.locations(0).map(|Location { offset, length, .. }| offset as usize..(offset + length) as usize)
    }

    /// Returns the payloads after the first `skipped`, which share the buffer.
    pub(crate) fn slices(&self, skipped: usize) -> impl Iterator<Item = Bytes> {
        self.ranges().skip(skipped).map(|range| self.bytes.slice(range))
    }

    /// Returns `true` if `stored` starts with the bytes that the digests describe.
    pub(crate) fn are_intact_in(&self, stored: &[u8]) -> bool {
        // An empty payload has no bytes that could be torn, but may stand for a lost entry.
        let mut pairs = self.ranges().zip(&self.digests);
        pairs.all(|(range, digest)| range.is_empty() || crc32fast::hash(&stored[range]) == digest.checksum)
    }
}

#[derive(Default)]
pub(crate) struct PayloadsBuilder {
    bytes: Vec<u8>,
    digests: Digests,
}

impl PayloadsBuilder {
    /// Reserves space for `count` payloads of `length` bytes.
    pub(crate) fn reserve(&mut self, count: usize, length: usize) {
        self.bytes.reserve_exact(count * length);
        self.digests.reserve_exact(count);
    }

    pub(crate) fn push(&mut self, payload: &[u8]) {
        self.bytes.extend_from_slice(payload);
        self.digests
            .push(Digest { length: to_u32(payload.len() as u64), checksum: crc32fast::hash(payload) });
    }

    pub(crate) fn finish(self) -> Payloads {
        // The cache would retain any spare capacity without counting it.
        Payloads { bytes: self.bytes.into_boxed_slice().into(), digests: self.digests }
    }
}
