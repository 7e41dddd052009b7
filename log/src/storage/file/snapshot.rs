//! The snapshot of the resident ledger table, which is the first record of each segment.
//!
//! The payload holds the groups, then the ledgers, then the store ID if the log is paired.
//!
//! A table that refers to an archive has these 64-bit integers in place of the store ID:
//!
//! - 1 if the log is paired, or else 0; the store ID, or 0; the checkpoint; the number of evicted ledgers;
//! - for each group, twice its number of evicted ledgers, plus 1 if it overrides the archive;
//! - the tombstones, up to the end.

use super::codec::ByteReader;
use crate::storage::table::{LedgerGroup, LedgerRow, LedgerTable, MAX_GROUP_BYTES};

const GROUP_HEADER_BYTES: usize = 12;
const ROW_BYTES: usize = 48;
/// The name and size in bytes of each snapshot field.
///
/// The four slices are the group count, the header before each group's name, the ledger count, and a ledger
/// row.
#[cfg(test)]
pub(crate) const FIELDS: [&[(&str, usize)]; 4] = [
    &[("groups", 4)],
    &[("epoch of a group", 8), ("length of a name", 4)],
    &[("ledgers", 4)],
    &[
        ("ledger ID", 8),
        ("group", 4),
        ("closed", 4),
        ("epoch of a ledger", 8),
        ("next", 8),
        ("creation generation", 8),
        ("creation offset", 8),
    ],
];
/// The maximum number of bytes that a new ledger adds to the snapshot.
pub(crate) const MAX_BYTES_PER_LEDGER: usize = GROUP_HEADER_BYTES + MAX_GROUP_BYTES + ROW_BYTES + 8;

/// Returns the size of the snapshot of `table` in bytes, excluding the store ID.
pub(crate) fn encoded_len(table: &LedgerTable) -> usize {
    let archive_fields =
        if refers_to_archive(table) { 4 + table.groups.len() + table.tombstones.len() } else { 0 };
    rows_len(table) + 8 * archive_fields
}

fn refers_to_archive(table: &LedgerTable) -> bool {
    table.checkpoint != 0 || !table.tombstones.is_empty()
}

/// Returns the size of the groups and the ledgers in bytes.
pub(crate) fn rows_len(table: &LedgerTable) -> usize {
    8 + table.groups.len() * GROUP_HEADER_BYTES + table.group_name_bytes + table.ledgers.len() * ROW_BYTES
}

pub(crate) fn encode(table: &LedgerTable) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(encoded_len(table));
    let count = |count: usize| u32::try_from(count).expect("snapshot sizes fit in u32").to_le_bytes();
    bytes.extend(count(table.groups.len()));
    for (name, group) in &table.groups {
        bytes.extend(group.epoch.to_le_bytes());
        bytes.extend(count(name.len()));
        bytes.extend(name.as_bytes());
    }
    let names: Vec<_> = table.groups.keys().collect();
    bytes.extend(count(table.ledgers.len()));
    for (ledger, row) in &table.ledgers {
        let group = names.binary_search(&&row.group).expect("every ledger's group is in the table");
        bytes.extend(ledger.to_le_bytes());
        bytes.extend(count(group));
        bytes.extend(u32::from(row.closed).to_le_bytes());
        bytes.extend(row.epoch.to_le_bytes());
        bytes.extend(row.next_entry.to_le_bytes());
        bytes.extend(row.created_at.0.to_le_bytes());
        bytes.extend(row.created_at.1.to_le_bytes());
    }

    if refers_to_archive(table) {
        let head =
            [table.store_id.is_some().into(), table.store_id.unwrap_or(0), table.checkpoint, table.evicted];
        let groups =
            table.groups.values().map(|group| group.evicted << 1 | u64::from(group.overrides_archive));
        let tombstones = table.tombstones.iter().map(|ledger| ledger.cast_unsigned());
        bytes.extend(head.into_iter().chain(groups).chain(tombstones).flat_map(u64::to_le_bytes));
    } else {
        bytes.extend(table.store_id.into_iter().flat_map(u64::to_le_bytes));
    }
    bytes
}

pub(crate) fn decode(bytes: &[u8]) -> Option<LedgerTable> {
    let mut reader = ByteReader(bytes);
    let mut table = LedgerTable::default();
    let mut names = Vec::<Box<str>>::new();
    for _ in 0..reader.bounded_count(GROUP_HEADER_BYTES)? {
        let epoch = reader.u64()?;
        let length = reader.bounded_count(1)?;
        let name = Box::<str>::from(std::str::from_utf8(reader.bytes(length)?).ok()?);
        table.group_name_bytes += length;
        table.groups.insert(name.clone(), LedgerGroup { epoch, ..LedgerGroup::default() });
        names.push(name);
    }
    for _ in 0..reader.bounded_count(ROW_BYTES)? {
        let ledger = reader.i64()?;
        let group = names.get(usize::try_from(reader.u32()?).ok()?)?.clone();
        let closed = reader.u32()? != 0;
        let (epoch, next_entry) = (reader.u64()?, reader.i64()?);
        let created_at = (reader.u64()?, reader.u64()?);
        if ledger < 0 || next_entry < 0 {
            return None;
        }
        table.groups.get_mut(&group)?.add(ledger);
        table.ledgers.insert(ledger, LedgerRow { group, epoch, next_entry, closed, created_at });
    }

    if reader.0.len() > 8 {
        decode_archive_fields(&mut reader, &mut table)?;
    } else {
        table.store_id = reader.u64();
    }

    let is_consistent = reader.0.is_empty()
        && table.groups.len() == names.len()
        && table.groups.values().all(|group| group.ledger_count() > 0 || group.overrides_archive)
        && table.groups.values().map(|group| group.ledgers.len()).sum::<usize>() == table.ledgers.len();
    is_consistent.then_some(table)
}

fn decode_archive_fields(reader: &mut ByteReader<'_>, table: &mut LedgerTable) -> Option<()> {
    let is_paired = reader.u64()? != 0;
    table.store_id = is_paired.then_some(reader.u64()?);
    table.checkpoint = reader.u64()?;
    table.evicted = reader.u64().filter(|&evicted| evicted < 1 << 63)?;

    for group in table.groups.values_mut() {
        let field = reader.u64()?;
        group.evicted = field >> 1;
        group.overrides_archive = field & 1 != 0;
    }
    while !reader.0.is_empty() {
        table.tombstones.insert(reader.i64()?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;

    #[test]
    fn table_round_trips_and_truncated_input_is_rejected() {
        let mut table = LedgerTable::default();
        assert_eq!(decode(&encode(&table)), Some(table.clone()));
        for ledger in 0..50 {
            table.create(&format!("group {}", ledger % 7), ledger, 5, (3, 4));
            table.set_next_entry(ledger, ledger * 2);
        }
        table.recover(9, 11);
        table.close(10);
        table.delete(20);
        let bytes = encode(&table);
        assert_eq!(bytes.len(), encoded_len(&table));
        assert_eq!(decode(&bytes).as_ref(), Some(&table));
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length]), None);
        }
        for bit in (0..bytes.len() * 8).step_by(folio_test_support::quick_or_long(7, 1)) {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            // The record checksum detects corruption, so decoding only has to avoid panicking.
            let _ = decode(&flipped);
        }
    }
}
