//! The blocks of a table, and their cache.
//!
//! A block is a sequence of items in key order, followed by a CRC-32C. An item consists of three varints and
//! two byte strings:
//!
//! | Field | Meaning |
//! |---|---|
//! | shared | the length of the prefix that the key shares with the previous one |
//! | unshared | the length of the rest of the key |
//! | length | the length of the value plus 1, or 0 for a deletion |
//! | key, value | the rest of the key, and the value |

use std::collections::HashMap;

use folio_sync::{Arc, Mutex};

use crate::encoding::{put_varint, read_varint};
use crate::storage::file::MemoryLimits;

/// The size at which a block is finished.
const BLOCK_BYTES: usize = 4096;

/// A block's place: the random ID of its table, and its offset there.
///
/// The checksum covers it, so that a block from another file or offset is recognized as damage.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct BlockId {
    pub(super) table: u64,
    pub(super) offset: u64,
}

impl BlockId {
    fn checksum(self, items: &[u8]) -> [u8; 4] {
        let place = [self.table.to_le_bytes(), self.offset.to_le_bytes()];
        crc32c::crc32c_append(crc32c::crc32c(place.as_flattened()), items).to_le_bytes()
    }
}

#[derive(Default)]
pub(super) struct BlockBuilder {
    bytes: Vec<u8>,
    pub(super) last_key: Vec<u8>,
}

impl BlockBuilder {
    /// Adds an item, whose key must be greater than the previous one. `None` is a deletion.
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        debug_assert!(*self.last_key < *key, "keys must ascend");
        let shared = key.iter().zip(&self.last_key).take_while(|(new, old)| new == old).count();

        put_varint(&mut self.bytes, shared as u64);
        put_varint(&mut self.bytes, (key.len() - shared) as u64);
        put_varint(&mut self.bytes, value.map_or(0, |value| value.len() as u64 + 1));
        self.bytes.extend_from_slice(&key[shared..]);
        self.bytes.extend_from_slice(value.unwrap_or_default());

        key.clone_into(&mut self.last_key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= BLOCK_BYTES
    }

    /// Appends the checksum, and returns the encoded block.
    pub(super) fn finish(&mut self, id: BlockId) -> &[u8] {
        let checksum = id.checksum(&self.bytes);
        self.bytes.extend(checksum);
        &self.bytes
    }
}

/// A verified block. Its keys are expanded, so that it can be searched by bisection.
pub(super) struct Block {
    bytes: Vec<u8>,
    items: Vec<Item>,
}

/// The offsets of a key, and of the value that follows it, in [`Block::bytes`].
struct Item {
    key_start: u32,
    value_start: u32,
    end: u32,
    is_deletion: bool,
}

impl Block {
    /// Returns `None` if the block is damaged.
    pub(super) fn decode(encoded: &[u8], id: BlockId) -> Option<Self> {
        let (mut input, checksum) = encoded.split_last_chunk::<4>()?;
        if *checksum != id.checksum(input) {
            return None;
        }

        let mut bytes = Vec::with_capacity(2 * input.len());
        let mut items = Vec::new();
        let mut previous_key = 0..0;
        while !input.is_empty() {
            let mut read_length = || usize::try_from(read_varint(&mut input)?).ok();
            let shared = read_length().filter(|&shared| shared <= previous_key.len())?;
            let unshared = read_length()?;
            let value_length = read_length()?.checked_sub(1);

            let key_start = bytes.len();
            bytes.extend_from_within(previous_key.start..previous_key.start + shared);
            bytes.extend_from_slice(input.split_off(..unshared)?);
            previous_key = key_start..bytes.len();
            bytes.extend_from_slice(input.split_off(..value_length.unwrap_or(0))?);

            items.push(Item {
                key_start: key_start.try_into().ok()?,
                value_start: previous_key.end.try_into().ok()?,
                end: bytes.len().try_into().ok()?,
                is_deletion: value_length.is_none(),
            });
        }
        Some(Self { bytes, items })
    }

    /// Returns the key at `index`, or `None` after the last item.
    pub(super) fn key(&self, index: usize) -> Option<&[u8]> {
        self.items.get(index).map(|item| self.key_of(item))
    }

    /// Returns the value at `index`, or `None` for a deletion.
    pub(super) fn value(&self, index: usize) -> Option<&[u8]> {
        let item = self.items.get(index).filter(|item| !item.is_deletion)?;
        Some(&self.bytes[item.value_start as usize..item.end as usize])
    }

    /// Returns the index of the first item whose key is at least `key`.
    pub(super) fn search(&self, key: &[u8]) -> usize {
        self.items.partition_point(|item| self.key_of(item) < key)
    }

    fn key_of(&self, item: &Item) -> &[u8] {
        &self.bytes[item.key_start as usize..item.value_start as usize]
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.capacity() + self.items.capacity() * size_of::<Item>()
    }
}

/// Recently used blocks, within a budget.
///
/// A block that is used enters the newer of two maps. When that map has half the budget, it replaces the older.
pub(super) struct BlockCache(Mutex<CachedBlocks>);

#[derive(Default)]
struct CachedBlocks {
    max_bytes: usize,
    newer: HashMap<BlockId, Arc<Block>>,
    newer_bytes: usize,
    older: HashMap<BlockId, Arc<Block>>,
}

impl Default for BlockCache {
    fn default() -> Self {
        let max_bytes = MemoryLimits::NO_TARGET.block_cache_bytes();
        Self(Mutex::new(CachedBlocks { max_bytes, ..CachedBlocks::default() }))
    }
}

impl BlockCache {
    /// Empties the cache, and sets its size.
    pub(super) fn resize(&self, max_bytes: usize) {
        *self.0.lock() = CachedBlocks { max_bytes, ..CachedBlocks::default() };
    }

    pub(super) fn get(&self, id: BlockId) -> Option<Arc<Block>> {
        let mut blocks = self.0.lock();
        if let Some(block) = blocks.newer.get(&id) {
            return Some(Arc::clone(block));
        }

        let block = blocks.older.remove(&id)?;
        drop(blocks);
        self.insert(id, &block);
        Some(block)
    }

    pub(super) fn insert(&self, id: BlockId, block: &Arc<Block>) {
        let mut blocks = self.0.lock();
        blocks.newer.insert(id, Arc::clone(block));
        blocks.newer_bytes += block.memory_bytes();

        if blocks.newer_bytes >= blocks.max_bytes / 2 {
            blocks.older = std::mem::take(&mut blocks.newer);
            blocks.newer_bytes = 0;
        }
    }
}
