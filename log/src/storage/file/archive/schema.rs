//! The keys and values in the archive's tables.
//!
//! | Key | Value |
//! |---|---|
//! | `G`, group | its epoch and its number of ledgers |
//! | `L`, ledger | an [`ArchivedLedger`] |
//! | `L`, ledger, the entry after a run | an [`ArchivedRun`] |
//! | `M`, group, byte 255, ledger | the ledger's epoch, number of entries and whether it is closed |
//! | `S`, segment, ledger, the entry after a run | empty; lists the runs of a segment for its rewrite |
//!
//! Integers are big-endian and 8 bytes long in keys, so that they sort numerically, and varints in values.

use crate::encoding::{put_string, put_varint, read_bool, read_string, read_varint, read_varint_i64};
use crate::storage::file::index::EntryRun;
use crate::storage::log::LedgerInfo;
use crate::storage::table::{LedgerGroup, LedgerRow};

pub(super) const GROUPS: &[u8] = b"G";
pub(super) const LEDGERS: &[u8] = b"L";

pub(super) fn group_key(group: &str) -> Vec<u8> {
    [GROUPS, group.as_bytes()].concat()
}

/// Returns the key of a ledger, which is also the prefix of the keys of its runs.
pub(super) fn ledger_key(ledger: i64) -> Vec<u8> {
    [LEDGERS, &ledger.to_be_bytes()].concat()
}

pub(super) fn run_key(ledger: i64, next_entry: i64) -> Vec<u8> {
    [LEDGERS, &ledger.to_be_bytes(), &next_entry.to_be_bytes()].concat()
}

pub(super) fn members_prefix(group: &str) -> Vec<u8> {
    // UTF-8 never contains the byte 255, so no other group's keys have this prefix.
    [b"M", group.as_bytes(), &[255]].concat()
}

pub(super) fn member_key(group: &str, ledger: i64) -> Vec<u8> {
    [members_prefix(group).as_slice(), &ledger.to_be_bytes()].concat()
}

pub(super) fn contents_prefix(segment: u64) -> Vec<u8> {
    [b"S".as_slice(), &segment.to_be_bytes()].concat()
}

pub(super) fn contents_key(segment: u64, ledger: i64, next_entry: i64) -> Vec<u8> {
    [contents_prefix(segment).as_slice(), &ledger.to_be_bytes(), &next_entry.to_be_bytes()].concat()
}

/// Reads the next integer of a key.
pub(super) fn read_id(key: &mut &[u8]) -> Option<i64> {
    key.split_off(..8)?.try_into().ok().map(i64::from_be_bytes)
}

/// A ledger's row, and the totals of its archived runs.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ArchivedLedger {
    pub(crate) row: LedgerRow,
    pub(crate) entries: i64,
    pub(crate) payload_bytes: u64,
}

impl ArchivedLedger {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = encode_member(&self.row);
        put_string(&mut out, &self.row.group);
        let (generation, offset) = self.row.created_at;
        for field in [generation, offset, self.entries.cast_unsigned(), self.payload_bytes] {
            put_varint(&mut out, field);
        }
        out
    }

    pub(super) fn decode(mut value: &[u8]) -> Option<Self> {
        let input = &mut value;
        let row = LedgerRow {
            epoch: read_varint(input)?,
            next_entry: read_varint_i64(input)?,
            closed: read_bool(input)?,
            group: read_string(input)?.into(),
            created_at: (read_varint(input)?, read_varint(input)?),
        };
        Some(Self { row, entries: read_varint_i64(input)?, payload_bytes: read_varint(input)? })
    }
}

/// A run, and the ID of the archived segment that holds it.
pub(super) struct ArchivedRun {
    pub(super) segment: u64,
    pub(super) run: EntryRun,
}

impl ArchivedRun {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.segment);
        self.run.encode_varints(&mut out);
        out
    }

    pub(super) fn decode(mut value: &[u8]) -> Option<Self> {
        Some(Self { segment: read_varint(&mut value)?, run: EntryRun::decode_varints(&mut value)? })
    }
}

/// Encodes the part of a row that a listing returns. With this copy, a listing reads only adjacent items.
pub(super) fn encode_member(row: &LedgerRow) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, row.epoch);
    put_varint(&mut out, row.next_entry.cast_unsigned());
    out.push(row.closed.into());
    out
}

pub(super) fn decode_member(ledger: i64, mut value: &[u8]) -> Option<LedgerInfo> {
    let input = &mut value;
    Some(LedgerInfo::new(ledger, read_varint(input)?, read_varint_i64(input)? - 1, read_bool(input)?))
}

pub(super) fn encode_group(group: &LedgerGroup) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, group.epoch);
    put_varint(&mut out, group.ledger_count());
    out
}

/// Decodes a group, of which no ledger is resident.
pub(super) fn decode_group(mut value: &[u8]) -> Option<LedgerGroup> {
    let epoch = read_varint(&mut value)?;
    Some(LedgerGroup { epoch, evicted: read_varint(&mut value)?, ..LedgerGroup::default() })
}
