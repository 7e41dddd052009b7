//! The format of an object: a header, a table and slices of entries.
//!
//! The header is [`MAGIC`], then the table's length and its CRC-32C as little-endian 32-bit integers. The
//! table is a protobuf message. A slice is a sequence of entries, each preceded by its length as a varint.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::names::{ObjectName, span_of};
use super::scratch::Scratch;

const MAGIC: [u8; 4] = *b"FOC1";
const HEADER_BYTES: usize = 12;

/// The size at which a new slice begins. A slice is the unit that is read, checked and cached.
pub(super) const SLICE_BYTES: usize = 1 << 20;

/// The size of the first request for an object. A small object is then read, and cached, as a whole.
pub(super) const START_BYTES: usize = 256 << 10;

/// The entries of a ledger up to some object.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Extent {
    #[prost(int64, tag = "1")]
    pub(super) entries: i64,
    #[prost(uint64, tag = "2")]
    pub(super) payload_bytes: u64,
    /// The object with the first entry. 0 if there is none.
    #[prost(uint64, tag = "3")]
    pub(super) first_object: u64,
    /// The object with the last entry. 0 if there is none.
    #[prost(uint64, tag = "4")]
    pub(super) last_object: u64,
}

impl Extent {
    /// Adds entries that are stored in `object`.
    pub(super) const fn extend(&mut self, object: u64, entries: i64, payload_bytes: u64) {
        if self.entries == 0 {
            self.first_object = object;
        }
        self.entries += entries;
        self.payload_bytes += payload_bytes;
        self.last_object = object;
    }

    /// Returns the spans from the first entry to the last.
    pub(super) const fn spans(&self) -> Range<u64> {
        if self.entries == 0 { 0..0 } else { span_of(self.first_object)..span_of(self.last_object) + 1 }
    }
}

/// The location of consecutive entries of one ledger.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Slice {
    #[prost(int64, tag = "1")]
    pub(super) first: i64,
    #[prost(int64, tag = "2")]
    pub(super) entries: i64,
    /// The data object that holds the slice, or `None` for the object that holds the table.
    #[prost(uint64, optional, tag = "3")]
    pub(super) object: Option<u64>,
    /// From the start of the object. In a stored table it is from the table's end if `object` is `None`.
    #[prost(uint64, tag = "4")]
    pub(super) offset: u64,
    #[prost(uint64, tag = "5")]
    pub(super) length: u64,
    #[prost(fixed32, tag = "6")]
    pub(super) checksum: u32,
}

impl Slice {
    /// Returns the ID of the entry after the slice.
    pub(super) const fn end(&self) -> i64 {
        self.first.saturating_add(self.entries)
    }

    pub(super) const fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.length)
    }

    /// Returns the object that holds this slice of a loaded table of `span`.
    pub(super) fn source(&self, span: u64) -> ObjectName {
        self.object.map_or(ObjectName::Pack(span), ObjectName::Data)
    }

    pub(super) fn matches(&self, stored: &[u8]) -> bool {
        stored.len() as u64 == self.length && crc32c::crc32c(stored) == self.checksum
    }

    /// Returns a copy of the slice if it is intact in `contents`, the part of its object from `offset` on.
    pub(super) fn copy_from(&self, contents: &[u8], offset: u64) -> Option<Vec<u8>> {
        let [from, to] =
            [self.offset, self.range().end].map(|at| usize::try_from(at.checked_sub(offset)?).ok());
        contents.get(from?..to?).filter(|stored| self.matches(stored)).map(<[u8]>::to_vec)
    }

    /// Returns the entries, or `None` if `stored` is not this slice.
    pub(super) fn split(&self, mut stored: Bytes) -> Option<Vec<Bytes>> {
        if !self.matches(&stored) {
            return None;
        }
        let mut entries = Vec::with_capacity(usize::try_from(self.entries).ok()?.min(stored.len()));
        while !stored.is_empty() {
            let length = usize::try_from(decode_varint(&mut stored).ok()?).ok()?;
            entries.push((length <= stored.len()).then(|| stored.split_to(length))?);
        }
        (i64::try_from(entries.len()) == Ok(self.entries)).then_some(entries)
    }
}

/// The part of a ledger's row that a repair needs in order to restore it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Origin {
    #[prost(int64, tag = "1")]
    pub(super) ledger: i64,
    #[prost(string, tag = "2")]
    pub(super) group: String,
    #[prost(uint64, tag = "3")]
    pub(super) epoch: u64,
}

/// What a table says about one ledger.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Section {
    #[prost(uint64, tag = "1")]
    pub(super) tag: u64,
    /// All entries of the ledger up to and including the table's object or span.
    #[prost(message, required, tag = "2")]
    pub(super) extent: Extent,
    #[prost(message, repeated, tag = "3")]
    pub(super) slices: Vec<Slice>,
    /// Set if the section has slices. An earlier release sets it at most with the ledger's first entry.
    #[prost(message, optional, boxed, tag = "4")]
    pub(super) origin: Option<Box<Origin>>,
}

impl Section {
    pub(super) fn bytes(&self) -> u64 {
        self.slices.iter().map(|slice| slice.length).sum()
    }

    /// Appends the same ledger's section of a later object.
    pub(super) fn extend(&mut self, later: &Self) {
        (self.tag, self.extent) = (later.tag, later.extent);
        self.slices.extend(&later.slices);
        self.origin = self.origin.take().or_else(|| later.origin.clone());
    }
}

/// The table of a data object, an index or a pack.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Table {
    /// Sorted by tag.
    #[prost(message, repeated, tag = "1")]
    pub(super) sections: Vec<Section>,
    /// The number of data objects that the span was written with. 0 in a data object.
    #[prost(uint64, tag = "2")]
    pub(super) data_objects: u64,
    /// The sizes of the copies of the preceding data objects that follow the slices, newest first.
    #[prost(uint64, repeated, tag = "3")]
    pub(super) copies: Vec<u64>,
    /// A head that etcd had committed when the object was written, or 0 if that is not known.
    #[prost(uint64, tag = "4")]
    pub(super) committed: u64,
    /// The data objects that were missing or damaged when a repair packed the span.
    #[prost(uint64, repeated, tag = "5")]
    pub(super) unreadable: Vec<u64>,
    /// The writer's [registration](super::registration), or 0 if that is not known.
    #[prost(uint64, tag = "6")]
    pub(super) registration: u64,
}

impl Table {
    /// Returns the table of a span that consists of `tables`, in order.
    pub(super) fn merge(tables: &[impl Borrow<Self>], data_objects: u64) -> Self {
        let mut sections = BTreeMap::<_, Section>::new();
        for section in tables.iter().flat_map(|table| &table.borrow().sections) {
            sections.entry(section.tag).or_default().extend(section);
        }
        let registration = tables.iter().map(|table| table.borrow().registration).max().unwrap_or(0);
        Self { sections: sections.into_values().collect(), data_objects, registration, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.sections.iter().map(Section::bytes).sum()
    }

    /// Returns the copies that are in `start`, the first bytes of the loaded table's data object.
    pub(super) fn copies_in(&self, start: &[u8]) -> Vec<Bytes> {
        let slices_end = self.slices().last().and_then(|slice| usize::try_from(slice.range().end).ok());
        let mut rest = slices_end.and_then(|end| start.get(end..)).unwrap_or_default();
        let take =
            |bytes: &u64| Some(Bytes::copy_from_slice(rest.split_off(..usize::try_from(*bytes).ok()?)?));
        self.copies.iter().map_while(take).collect()
    }

    pub(super) fn section(&self, tag: u64) -> Option<&Section> {
        self.sections
            .binary_search_by_key(&tag, |section| section.tag)
            .ok()
            .map(|index| &self.sections[index])
    }

    pub(super) fn slices(&self) -> impl Iterator<Item = &Slice> {
        self.sections.iter().flat_map(|section| &section.slices)
    }

    /// Returns the size of the header and table of an object that starts with `start`.
    pub(super) fn stored_bytes(mut start: &[u8]) -> Option<u64> {
        (start.len() >= HEADER_BYTES && start.starts_with(&MAGIC)).then_some(())?;
        start.advance(MAGIC.len());
        Some(HEADER_BYTES as u64 + u64::from(start.get_u32_le()))
    }

    /// Loads the table of the object `name` from its first bytes. Returns `None` if they are damaged.
    pub(super) fn load(name: ObjectName, start: &[u8]) -> Option<Self> {
        let stored_bytes = Self::stored_bytes(start)?;
        let encoded = start.get(HEADER_BYTES..usize::try_from(stored_bytes).ok()?)?;
        (start[8..HEADER_BYTES] == crc32c::crc32c(encoded).to_le_bytes()).then_some(())?;
        Some(Self::decode(encoded).ok()?.locate(name, stored_bytes))
    }

    /// Makes the locations of the slices in the table's own object independent of the table.
    fn locate(mut self, name: ObjectName, stored_bytes: u64) -> Self {
        let slices = self.sections.iter_mut().flat_map(|section| &mut section.slices);
        for slice in slices.filter(|slice| slice.object.is_none()) {
            slice.offset = slice.offset.saturating_add(stored_bytes);
            slice.object = if let ObjectName::Data(object) = name { Some(object) } else { None };
        }
        self
    }

    /// Returns the header and table with which the object `name` starts, and the table as it would be loaded.
    pub(super) fn into_head(self, name: ObjectName) -> (Vec<u8>, Self) {
        let encoded = self.encode_to_vec();
        let mut head = Vec::with_capacity(HEADER_BYTES + encoded.len());
        head.put_slice(&MAGIC);
        head.put_u32_le(u32::try_from(encoded.len()).expect("the limits on a span keep its table small"));
        head.put_u32_le(crc32c::crc32c(&encoded));
        head.put_slice(&encoded);

        let table = self.locate(name, head.len() as u64);
        (head, table)
    }
}

/// Collects the sections and slices of a data object or a pack.
pub(super) struct ObjectBuilder<'a> {
    sections: Vec<Section>,
    scratch: &'a mut Scratch,
    committed: u64,
    unreadable: Vec<u64>,
    registration: u64,
}

impl<'a> ObjectBuilder<'a> {
    /// Creates a builder that uses `scratch` for the slices.
    pub(super) fn new(scratch: &'a mut Scratch) -> Self {
        scratch.reset();
        Self { sections: Vec::new(), scratch, committed: 0, unreadable: Vec::new(), registration: 0 }
    }

    /// Sets [`Table::committed`].
    pub(super) const fn committed(mut self, head: u64) -> Self {
        self.committed = head;
        self
    }

    /// Sets [`Table::unreadable`].
    pub(super) fn unreadable(mut self, objects: Vec<u64>) -> Self {
        self.unreadable = objects;
        self
    }

    /// Sets [`Table::registration`].
    pub(super) const fn registration(mut self, registration: u64) -> Self {
        self.registration = registration;
        self
    }

    /// Begins the section of the next greater tag.
    pub(super) fn section(&mut self, tag: u64, extent: Extent, origin: Option<Box<Origin>>) {
        self.sections.push(Section { tag, extent, slices: Vec::new(), origin });
    }

    /// Adds the section's next entry.
    pub(super) fn entry(&mut self, id: i64, payload: &[u8]) {
        self.count(id, 1, encoded_len_varint(payload.len() as u64) + payload.len());
        encode_varint(payload.len() as u64, self.scratch.output());
        self.scratch.output().put_slice(payload);
    }

    /// Adds the section's next entries from another object. Small slices are merged.
    pub(super) fn slice(&mut self, slice: &Slice, stored: &[u8]) {
        self.count(slice.first, slice.entries, stored.len());
        self.scratch.output().put_slice(stored);
    }

    fn count(&mut self, first: i64, entries: i64, bytes: usize) {
        let slices = &mut self.sections.last_mut().expect("a section has begun").slices;
        let offset = self.scratch.slices().len() as u64;
        let length = bytes as u64;
        match slices.last_mut() {
            // A repair can pack a ledger that has gaps.
            Some(last) if last.end() == first && last.length + length <= SLICE_BYTES as u64 => {
                last.entries += entries;
                last.length += length;
            }
            _ => slices.push(Slice { first, entries, object: None, offset, length, checksum: 0 }),
        }
    }

    /// Returns the object and its table. It gets copies of the last of `preceding` that fit in [`START_BYTES`].
    pub(super) fn finish(
        mut self,
        name: ObjectName,
        data_objects: u64,
        preceding: &[Bytes],
    ) -> (Bytes, Table) {
        let mut rest = self.scratch.slices();
        for slice in self.sections.iter_mut().flat_map(|section| &mut section.slices) {
            let stored;
            (stored, rest) = rest.split_at(usize::try_from(slice.length).expect("the slice is in memory"));
            slice.checksum = crc32c::crc32c(stored);
        }
        let mut table = Table {
            sections: self.sections,
            data_objects,
            copies: Vec::new(),
            committed: self.committed,
            unreadable: self.unreadable,
            registration: self.registration,
        };
        let table_bytes = HEADER_BYTES + table.encoded_len() + 4 * (preceding.len() + 1);
        for object in preceding.iter().rev() {
            if table_bytes + self.scratch.slices().len() + object.len() > START_BYTES {
                break;
            }
            table.copies.push(object.len() as u64);
            self.scratch.output().put_slice(object);
        }

        let (head, table) = table.into_head(name);
        (self.scratch.finish(&head), table)
    }
}
