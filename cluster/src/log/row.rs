//! What etcd stores about a ledger.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{Damage, StoreError};
use prost::Message;
use prost::encoding::{self, DecodeContext};

use super::names::{WriterId, decode_head, group_prefix, ledger_key, span_of};
use super::table::Extent;
use crate::kv::{Compare, KeyValue, Op};

/// The field numbers that this release knows, and the number of [`Row::end`].
const ROW_FIELDS: RangeInclusive<u32> = 1..=9;
const EXTENT_FIELDS: RangeInclusive<u32> = 1..=4;
const END_FIELD: u32 = 9;

/// How the keys of a ledger's two [changes](Change) end.
const CLOSED: &str = ".closed";
const DELETED: &str = ".deleted";

/// The state of a ledger. It is stored under three keys, to be found by ID, by group and by writer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Row {
    #[prost(int64, tag = "1")]
    pub(super) ledger: i64,
    #[prost(string, tag = "2")]
    pub(super) group: String,
    #[prost(fixed64, tag = "3")]
    pub(super) writer: u64,
    /// Identifies the ledger in the writer's objects. Unlike a ledger ID, it is never reused.
    #[prost(uint64, tag = "4")]
    pub(super) tag: u64,
    #[prost(uint64, tag = "5")]
    pub(super) created_epoch: u64,
    /// The newest epoch in which the ledger was created or recovered.
    #[prost(uint64, tag = "6")]
    pub(super) epoch: u64,
    /// No object with a lower number has entries of the ledger.
    #[prost(uint64, tag = "7")]
    pub(super) start: u64,
    /// The writer's head when the ledger was fenced. Later objects are ignored.
    #[prost(uint64, optional, tag = "8")]
    pub(super) cut: Option<u64>,
    /// The entries of a closed ledger.
    #[prost(message, optional, tag = "9")]
    pub(super) end: Option<Extent>,
}

/// Tells a writer that its objects from `cut` on are ignored for one ledger.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Fence {
    #[prost(uint64, tag = "1")]
    pub(super) tag: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cut: u64,
    #[prost(uint64, tag = "3")]
    pub(super) epoch: u64,
    #[prost(uint64, tag = "4")]
    pub(super) pause_millis: u64,
}

impl Fence {
    /// Returns a fence for no ledger that asks the writer to delay its next commit, so that a cut can be stored.
    pub(super) fn pause(time: Duration) -> Self {
        Self { pause_millis: time.as_millis().try_into().unwrap_or(u64::MAX), ..Self::default() }
    }

    pub(super) fn put(self, writer: WriterId) -> Op {
        Op::Put(format!("{}{:016x}", writer.fences_prefix(), self.tag), self.encode_to_vec().into(), None)
    }
}

impl Row {
    pub(super) const fn writer(&self) -> WriterId {
        WriterId(self.writer)
    }

    /// Returns `true` if the ledger's writer can still add entries.
    pub(super) const fn is_growing(&self) -> bool {
        self.cut.is_none() && self.end.is_none()
    }

    /// Returns the spans that reading or recovering the ledger may need.
    pub(super) fn needed_spans(&self) -> Range<u64> {
        self.end.map_or(span_of(self.start)..u64::MAX, |end| end.spans())
    }

    pub(super) const fn check_epoch(&self, epoch: u64) -> Result<(), StoreError> {
        if self.epoch > epoch { Err(StoreError::Fenced { epoch: self.epoch }) } else { Ok(()) }
    }

    fn keys(&self) -> [String; 3] {
        [
            ledger_key(self.ledger),
            format!("{}{:016x}", group_prefix(&self.group), self.ledger),
            self.writer().row_key(self.tag),
        ]
    }

    /// Returns the writes of this row, followed by the [unknown fields](StoredRow::unknown) of the previous one.
    pub(super) fn put(&self, unknown: &[u8]) -> Vec<Op> {
        let value = Bytes::from([&self.encode_to_vec(), unknown].concat());
        self.keys().map(|key| Op::Put(key, value.clone(), None)).into()
    }

    /// Like [`put`](Self::put), for a row that has just got its end.
    pub(super) fn close(&self, unknown: &[u8]) -> Vec<Op> {
        let mut operations = self.put(unknown);
        // No table names a ledger without entries.
        operations.extend(self.end.filter(|end| end.entries > 0).map(|_| self.change(CLOSED)));
        operations
    }

    /// Like [`put`](Self::put), but moves the row from its group to `group`.
    pub(super) fn move_to(&self, group: String, unknown: &[u8]) -> Vec<Op> {
        let [_, by_group, _] = self.keys();
        let mut operations = vec![Op::Delete(by_group)];
        operations.extend(Self { group, ..self.clone() }.put(unknown));
        operations
    }

    pub(super) fn delete(&self) -> Vec<Op> {
        self.keys().map(Op::Delete).into_iter().chain([self.change(DELETED)]).collect()
    }

    fn change(&self, suffix: &str) -> Op {
        let key = format!("{}{:016x}{suffix}", self.writer().changes_prefix(), self.tag);
        Op::Put(key, Self { group: String::new(), ..self.clone() }.encode_to_vec().into(), None)
    }
}

/// Tells the collector of a writer that one of its ledgers has been closed or deleted.
pub(super) struct Change {
    pub(super) key: String,
    /// The last state of the row, without its group.
    pub(super) row: Row,
    pub(super) is_deleted: bool,
}

impl Change {
    pub(super) fn decode(stored: &KeyValue) -> Result<Self, StoreError> {
        Ok(Self { key: stored.key.clone(), row: decode(stored)?, is_deleted: stored.key.ends_with(DELETED) })
    }
}

/// A row, and the revision at which it was last written.
#[derive(Clone, Debug)]
pub(super) struct StoredRow {
    pub(super) row: Row,
    pub(super) revision: i64,
    /// The encoded fields that a later release has added to the row or to its end.
    pub(super) unknown: Vec<u8>,
}

impl StoredRow {
    pub(super) fn decode(stored: &KeyValue) -> Result<Self, StoreError> {
        let unknown =
            unknown_fields(&stored.value).ok_or_else(|| damaged_key(&stored.key, "invalid value"))?;
        Ok(Self { row: decode(stored)?, revision: stored.revision, unknown })
    }

    pub(super) fn is_unchanged(&self) -> Compare {
        Compare::Revision(ledger_key(self.row.ledger), self.revision)
    }
}

/// Removes the first field from an encoded message, and returns its number and its encoding.
fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let start = *message;
    let (number, wire_type) = encoding::decode_key(message).ok()?;
    encoding::skip_field(wire_type, number, message, DecodeContext::default()).ok()?;
    Some((number, &start[..start.len() - message.len()]))
}

/// Returns the fields of an encoded row that decoding drops, or `None` if it is malformed.
///
/// Those of its end are wrapped in a further `end`, which protobuf merges with the first.
fn unknown_fields(mut row: &[u8]) -> Option<Vec<u8>> {
    let (mut unknown, mut unknown_in_end) = (Vec::new(), Vec::new());
    while !row.is_empty() {
        let (number, mut field) = take_field(&mut row)?;
        if !ROW_FIELDS.contains(&number) {
            unknown.extend(field);
        } else if number == END_FIELD {
            encoding::decode_key(&mut field).ok()?;
            prost::decode_length_delimiter(&mut field).ok()?;
            while !field.is_empty() {
                let (number, inner) = take_field(&mut field)?;
                if !EXTENT_FIELDS.contains(&number) {
                    unknown_in_end.extend(inner);
                }
            }
        }
    }
    if !unknown_in_end.is_empty() {
        encoding::bytes::encode(END_FIELD, &unknown_in_end, &mut unknown);
    }
    Some(unknown)
}

pub(super) fn decode<T: Message + Default>(stored: &KeyValue) -> Result<T, StoreError> {
    T::decode(&*stored.value).map_err(|_| damaged_key(&stored.key, "invalid value"))
}

pub(super) fn head_of(stored: &KeyValue) -> Result<u64, StoreError> {
    decode_head(&stored.value).ok_or_else(|| damaged_key(&stored.key, "invalid value"))
}

pub(super) fn damaged_key(key: &str, what: &'static str) -> StoreError {
    StoreError::Damaged(Damage::new(format!("the etcd key {key}"), what))
}
