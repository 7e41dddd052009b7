//! Tables: immutable files that map sorted keys to values or deletions.
//!
//! A table is a B-tree of [blocks](super::block), written from the leaves up. An item of an inner block has the
//! last key of a child, and the child's offset and length as varints. The manifest holds the root's.

use std::io::ErrorKind;

use folio_sync::Arc;

use super::block::{Block, BlockBuilder, BlockId};
use super::output::{Output, OutputFile};
use super::reader::ArchiveReader;
use crate::encoding::{put_varint, read_varint};
use crate::storage::error::StoreError;
use crate::storage::file::files::read_error;
use crate::storage::file::replay::segment_damage;
use crate::storage::file::segment::{FileKind, Segment};
use crate::storage::layer::random_id;

#[derive(Clone)]
pub(super) struct Table {
    pub(super) file: Arc<Segment>,
    /// A random number, which the checksums of the blocks cover.
    pub(super) id: u64,
    /// The number of items, including deletions.
    pub(super) items: u64,
    /// The number of blocks on a path from the root to a leaf.
    pub(super) depth: usize,
    pub(super) root: BlockExtent,
}

#[derive(Clone, Copy)]
pub(super) struct BlockExtent {
    offset: u64,
    length: usize,
}

impl BlockExtent {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, self.length as u64);
    }

    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        let offset = read_varint(input)?;
        let length = u32::try_from(read_varint(input)?).ok()? as usize;
        Some(Self { offset, length })
    }
}

/// Writes a table from items in key order.
pub(super) struct TableBuilder<'a> {
    file: OutputFile<'a>,
    id: u64,
    items: u64,
    /// The unfinished block of each level, starting with the leaf.
    levels: Vec<BlockBuilder>,
}

impl<'a> TableBuilder<'a> {
    pub(super) fn new(output: &'a Output<'a>) -> Result<Self, StoreError> {
        let file = output.create(FileKind::Table)?;
        Ok(Self { file, id: random_id(), items: 0, levels: vec![BlockBuilder::default()] })
    }

    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        self.items += 1;
        self.levels[0].push(key, value);

        let mut level = 0;
        while self.levels[level].is_full() {
            self.finish_child(level)?;
            level += 1;
        }
        Ok(())
    }

    /// Writes the remaining blocks, and syncs the file.
    pub(super) fn finish(mut self) -> Result<Table, StoreError> {
        let depth = self.levels.len();
        for level in 0..depth - 1 {
            if !self.levels[level].is_empty() {
                self.finish_child(level)?;
            }
        }

        let root = self.write_block(depth - 1)?;
        Ok(Table { file: self.file.finish()?, id: self.id, items: self.items, depth, root })
    }

    /// Writes the block of a level, and adds it to its parent.
    fn finish_child(&mut self, level: usize) -> Result<(), StoreError> {
        let mut extent = Vec::new();
        self.write_block(level)?.encode(&mut extent);

        let child = std::mem::take(&mut self.levels[level]);
        if level + 1 == self.levels.len() {
            self.levels.push(BlockBuilder::default());
        }
        self.levels[level + 1].push(&child.last_key, Some(&extent));
        Ok(())
    }

    fn write_block(&mut self, level: usize) -> Result<BlockExtent, StoreError> {
        let offset = self.file.length();
        let block = self.levels[level].finish(BlockId { table: self.id, offset });
        self.file.append(block)?;
        Ok(BlockExtent { offset, length: block.len() })
    }
}

/// A position in a table.
pub(super) struct TableCursor<'a> {
    reader: ArchiveReader<'a>,
    table: &'a Table,
    /// The blocks from the root to the current leaf, each with the current index. Empty after the last item.
    path: Vec<(Arc<Block>, usize)>,
}

/// Whether a block that is read from the disk enters the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Seek,
    /// A long scan would displace the blocks that seeks need.
    Scan,
}

impl<'a> TableCursor<'a> {
    /// Returns a cursor at the first item whose key is at least `key`.
    pub(super) fn seek(reader: ArchiveReader<'a>, table: &'a Table, key: &[u8]) -> Result<Self, StoreError> {
        let mut cursor = Self { reader, table, path: Vec::with_capacity(table.depth) };
        let root = cursor.load(table.root, Access::Seek)?;
        let index = root.search(key);
        if root.key(index).is_some() {
            cursor.path.push((root, index));
            cursor.descend(key, Access::Seek)?;
        }
        Ok(cursor)
    }

    /// Returns the current key, or `None` after the last item.
    pub(super) fn key(&self) -> Option<&[u8]> {
        self.path.last().and_then(|(block, index)| block.key(*index))
    }

    /// Returns the current value, or `None` for a deletion.
    pub(super) fn value(&self) -> Option<&[u8]> {
        self.path.last().and_then(|(block, index)| block.value(*index))
    }

    pub(super) fn advance(&mut self) -> Result<(), StoreError> {
        while let Some((block, index)) = self.path.last_mut() {
            *index += 1;
            if block.key(*index).is_some() {
                return self.descend(&[], Access::Scan);
            }
            self.path.pop();
        }
        Ok(())
    }

    /// Extends the path down to the first item whose key is at least `key`.
    fn descend(&mut self, key: &[u8], access: Access) -> Result<(), StoreError> {
        while self.path.len() < self.table.depth {
            let extent = self.value().and_then(|mut value| BlockExtent::decode(&mut value));
            let child =
                self.load(extent.ok_or_else(|| self.damage(0, "invalid block reference"))?, access)?;
            let index = child.search(key);
            self.path.push((child, index));
        }
        Ok(())
    }

    fn load(
        &self,
        BlockExtent { offset, length }: BlockExtent,
        access: Access,
    ) -> Result<Arc<Block>, StoreError> {
        let id = BlockId { table: self.table.id, offset };
        let cache = &self.reader.archive.cache;
        if let Some(block) = cache.get(id) {
            return Ok(block);
        }

        let mut encoded = vec![0; length];
        self.reader.files.read_at(&self.table.file, offset, &mut encoded).map_err(|error| {
            match error.kind() {
                ErrorKind::UnexpectedEof => self.damage(offset, "unexpected end of file"),
                ErrorKind::NotFound => self.damage(0, "missing file"),
                _ => read_error(&self.table.file.name, &error),
            }
        })?;

        let block =
            Arc::new(Block::decode(&encoded, id).ok_or_else(|| self.damage(offset, "checksum mismatch"))?);
        if access == Access::Seek {
            cache.insert(id, &block);
        }
        Ok(block)
    }

    fn damage(&self, offset: u64, what: &'static str) -> StoreError {
        StoreError::Damaged(segment_damage(&self.table.file, offset, what))
    }
}
