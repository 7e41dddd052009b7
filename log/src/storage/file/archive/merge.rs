//! Reading several tables as one, and merging a job's changes into them.

use std::collections::BTreeMap;

use super::output::Output;
use super::reader::ArchiveReader;
use super::table::{Table, TableBuilder, TableCursor};
use crate::storage::error::StoreError;

/// A table is merged with the newer ones unless it has more than this many times their items. The number of
/// tables, and the number of times that an item is rewritten, thus grow with the logarithm of the total.
const SIZE_RATIO: u64 = 2;

/// New values by key. `None` is a deletion.
pub(super) type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A position in the union of several tables. For each key, it has the item of the newest table.
pub(super) struct MergedCursor<'a> {
    /// Newest first.
    cursors: Vec<TableCursor<'a>>,
    /// The index of the cursor with the current item, or `None` after the last item.
    current: Option<usize>,
}

impl<'a> MergedCursor<'a> {
    pub(super) fn seek(
        reader: ArchiveReader<'a>,
        tables: &'a [Table],
        key: &[u8],
    ) -> Result<Self, StoreError> {
        let cursors = tables.iter().map(|table| TableCursor::seek(reader, table, key));
        let mut merged = Self { cursors: cursors.collect::<Result<_, _>>()?, current: None };
        merged.select_current();
        Ok(merged)
    }

    /// Returns the current key and its value, which is `None` for a deletion.
    pub(super) fn item(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let cursor = &self.cursors[self.current?];
        Some((cursor.key()?, cursor.value()))
    }

    pub(super) fn advance(&mut self) -> Result<(), StoreError> {
        let Some(current) = self.current else { return Ok(()) };
        for older in current + 1..self.cursors.len() {
            if self.cursors[older].key() == self.cursors[current].key() {
                self.cursors[older].advance()?;
            }
        }

        self.cursors[current].advance()?;
        self.select_current();
        Ok(())
    }

    fn select_current(&mut self) {
        let keys = self.cursors.iter().enumerate().filter_map(|(index, cursor)| Some((cursor.key()?, index)));
        self.current = keys.min().map(|(_, index)| index);
    }
}

/// Writes `changes` and up to `max_bytes` of the newest tables as one table. Returns the new list of tables.
pub(super) fn apply_changes(
    base: ArchiveReader<'_>,
    changes: &Changes,
    max_bytes: u64,
    output: &Output<'_>,
) -> Result<Vec<Table>, StoreError> {
    let tables = &base.archive.tables;
    if changes.is_empty() {
        return Ok(tables.clone());
    }
    let (merged, older) = tables.split_at(count_mergeable(tables, changes.len() as u64, max_bytes));

    let mut builder = TableBuilder::new(output)?;
    let mut push = |key: &[u8], value: Option<&[u8]>| {
        // A deletion is needed only to hide an item of an older table.
        if value.is_none() && older.is_empty() { Ok(()) } else { builder.push(key, value) }
    };

    let mut changes = changes.iter().peekable();
    let mut stored = MergedCursor::seek(base, merged, &[])?;
    while let Some((key, value)) = stored.item() {
        let mut is_replaced = false;
        while let Some((changed, new_value)) = changes.next_if(|(changed, _)| changed.as_slice() <= key) {
            push(changed, new_value.as_deref())?;
            is_replaced = changed == key;
        }
        if !is_replaced {
            push(key, value)?;
        }
        stored.advance()?;
    }
    for (key, value) in changes {
        push(key, value.as_deref())?;
    }

    Ok([builder.finish()?].into_iter().chain(older.iter().cloned()).collect())
}

/// Returns how many of the newest tables are merged with `items` new ones.
fn count_mergeable(tables: &[Table], mut items: u64, max_bytes: u64) -> usize {
    let mut bytes = 0;
    for (count, table) in tables.iter().enumerate() {
        bytes += table.file.size;
        if table.items > SIZE_RATIO * items || bytes > max_bytes {
            return count;
        }
        items += table.items;
    }
    tables.len()
}
