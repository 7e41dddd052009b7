//! The names of the log's keys in etcd and of its objects in the bucket.

use std::fmt;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use crate::kv::Op;

/// The object numbers in a span. The last one stands for the span's index.
pub(super) const SPAN_OBJECTS: u64 = 256;

pub(super) const HEADS: &str = "head/";
pub(crate) const ALIVE: &str = "alive/";
pub(super) const SEALED: &str = "sealed/";
pub(super) const RETIRED: &str = "retired/";
pub(super) const CHANGES: &str = "changes/";
pub(super) const LEDGERS: &str = crate::identity::ROWS;

/// The number of keys over which a writer's creations are spread, so that they can share a request to etcd.
const CREATED_KEYS: u64 = 64;

pub(super) const fn span_of(object: u64) -> u64 {
    object / SPAN_OBJECTS
}

pub(super) const fn first_object_of(span: u64) -> u64 {
    span * SPAN_OBJECTS
}

/// Returns the data object that may have a copy of `object`, because it is the last of the same 15.
pub(super) const fn carrier_of(object: u64) -> u64 {
    const GROUP: u64 = 15;
    object - object % SPAN_OBJECTS % GROUP + GROUP - 1
}

pub(super) fn parse_hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|number| format!("{number:016x}") == text)
}

/// Encodes a head so that etcd, which compares bytes, orders heads like numbers.
pub(super) fn encode_head(head: u64) -> Bytes {
    Bytes::copy_from_slice(&head.to_be_bytes())
}

pub(super) fn decode_head(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

pub(super) fn ledger_key(ledger: i64) -> String {
    format!("{LEDGERS}{ledger:016x}")
}

/// Returns the prefix of a group's rows. The length keeps it from being a prefix of another group's.
pub(super) fn group_prefix(group: &str) -> String {
    format!("group/{}/{group}/", group.len())
}

/// The random ID of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WriterId(pub(super) u64);

impl WriterId {
    pub(super) fn random() -> Self {
        // The standard library seeds its hashers from the operating system.
        Self(RandomState::new().hash_one(std::process::id()))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }

    pub(super) fn head_key(self) -> String {
        format!("{HEADS}{self}")
    }

    /// Returns the key that is written with the row of `tag`. Its revision shows whether etcd has lost that.
    pub(super) fn created_key(self, tag: u64) -> String {
        format!("created/{self}/{:02x}", tag % CREATED_KEYS)
    }

    /// Returns the deletions of the keys that a writer needs in order to go on.
    pub(super) fn deletions_of_running_state(self) -> Vec<Op> {
        vec![
            Op::Delete(self.head_key()),
            Op::DeletePrefix(format!("created/{self}")),
            Op::DeletePrefix(self.fences_prefix()),
        ]
    }

    pub(super) fn sealed_key(self) -> String {
        format!("{SEALED}{self}")
    }

    pub(super) fn mark_key(self) -> String {
        format!("collected/{self}")
    }

    pub(super) fn changes_prefix(self) -> String {
        format!("{CHANGES}{self}/")
    }

    pub(super) fn row_key(self, tag: u64) -> String {
        format!("{}{tag:016x}", self.rows_prefix())
    }

    pub(super) fn deleted_object(self) -> String {
        format!("{self}/deleted")
    }

    pub(super) fn tombstone_object(self) -> String {
        format!("{self}/retired")
    }

    pub(super) fn collected_object(self) -> String {
        format!("{self}/collected")
    }

    /// Returns the objects that tell a repair what has become of the writer's other objects.
    pub(super) fn record_objects(self) -> Vec<String> {
        vec![self.deleted_object(), self.collected_object(), self.tombstone_object()]
    }

    pub(super) fn alive_key(self) -> String {
        format!("{ALIVE}{self}")
    }

    pub(super) fn retired_key(self) -> String {
        format!("{RETIRED}{self}")
    }

    pub(super) fn rows_prefix(self) -> String {
        format!("writer/{self}/")
    }

    pub(super) fn fences_prefix(self) -> String {
        format!("fence/{self}/")
    }

    pub(super) fn data_folder(self) -> String {
        format!("{self}/data")
    }

    pub(super) fn spans_folder(self) -> String {
        format!("{self}/spans")
    }

    pub(super) fn object(self, name: ObjectName) -> String {
        match name {
            ObjectName::Data(object) => format!("{self}/data/{object:016x}"),
            ObjectName::Index(span) => format!("{self}/spans/{span:016x}.index"),
            ObjectName::Pack(span) => format!("{self}/spans/{span:016x}.pack"),
        }
    }
}

impl fmt::Display for WriterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// An object of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ObjectName {
    /// The appends of one flush, by object number.
    Data(u64),
    /// The locations of all slices of a span.
    Index(u64),
    /// The slices of a span that were still needed when it was collected, by ledger. It replaces the other two kinds.
    Pack(u64),
}

impl ObjectName {
    /// Parses the last part of an object's name.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.split_once('.') {
            None => parse_hex(text).map(Self::Data),
            Some((span, "index")) => parse_hex(span).map(Self::Index),
            Some((span, "pack")) => parse_hex(span).map(Self::Pack),
            Some(_) => None,
        }
    }

    pub(super) const fn span(self) -> u64 {
        match self {
            Self::Data(object) => span_of(object),
            Self::Index(span) | Self::Pack(span) => span,
        }
    }

    /// Returns `true` if the object is committed when its writer's head is `head`.
    pub(super) const fn is_below(self, head: u64) -> bool {
        match self {
            Self::Data(object) => object < head,
            Self::Index(span) | Self::Pack(span) => span < span_of(head),
        }
    }
}
