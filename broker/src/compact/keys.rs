//! A compact map from keys to message numbers.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The number of hash tables. Each is small enough that rehashing it takes less time than a step of a run.
const SHARDS: usize = 64;
/// The number of insertions that are made together, so that their cache misses overlap.
const GROUP: usize = 32;
/// The size of the length that precedes each stored key.
const LENGTH_BYTES: usize = size_of::<u32>();

struct Slot {
    /// The offset of the key in [`Shard::keys`].
    offset: u32,
    value: u32,
}

#[derive(Default)]
struct Shard {
    table: HashTable<Slot>,
    /// The concatenated keys, each preceded by its length.
    keys: Vec<u8>,
}

impl Shard {
    fn bytes(&self) -> usize {
        self.table.allocation_size() + self.keys.capacity()
    }
}

fn key_at(keys: &[u8], offset: u32) -> &[u8] {
    let stored = keys[offset as usize..].split_first_chunk();
    stored.map_or(&[], |(length, rest)| &rest[..u32::from_le_bytes(*length) as usize])
}

/// An insertion that has not been made yet.
struct Queued {
    hash: u64,
    /// The end of the key in [`KeyMap::queued_keys`]. It starts where the previous key ends.
    key_end: usize,
    value: u32,
}

/// Maps each key to the number of its last message, without an allocation per key.
pub(super) struct KeyMap {
    shards: Vec<Shard>,
    hasher: RandomState,
    /// The memory that the shards have allocated.
    bytes: usize,
    queued: Vec<Queued>,
    queued_keys: Vec<u8>,
}

/// Returns the index of a key's shard.
///
/// It comes from the middle of the hash, because the tables use the lowest and the highest bits.
fn shard_of(hash: u64) -> usize {
    usize::from(hash.to_le_bytes()[5]) % SHARDS
}

impl KeyMap {
    pub(super) fn new() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            hasher: RandomState::new(),
            bytes: 0,
            queued: Vec::new(),
            queued_keys: Vec::new(),
        }
    }

    /// Returns the memory in use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.queued_keys.len()
    }

    /// Returns `true` if `key` is in the map. Queued insertions do not count until they are flushed.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let hash = self.hasher.hash_one(key);
        let Shard { table, keys } = &self.shards[shard_of(hash)];
        table.find(hash, |slot| key_at(keys, slot.offset) == key).is_some()
    }

    /// Queues an insertion. Returns `true` if it is time to [`flush`](Self::flush).
    pub(super) fn queue(&mut self, key: &[u8], value: u32) -> bool {
        self.queued_keys.extend_from_slice(key);
        self.queued.push(Queued { hash: self.hasher.hash_one(key), key_end: self.queued_keys.len(), value });
        self.queued.len() >= GROUP
    }

    /// Makes the queued insertions, and passes each value that they replace to `replaced`.
    pub(super) fn flush(&mut self, mut replaced: impl FnMut(u32)) {
        self.prefetch_queued();

        let mut queued = std::mem::take(&mut self.queued);
        let mut keys = std::mem::take(&mut self.queued_keys);
        let mut key_start = 0;
        for Queued { hash, key_end, value } in queued.drain(..) {
            if let Some(previous) = self.insert(hash, &keys[key_start..key_end], value) {
                replaced(previous);
            }
            key_start = key_end;
        }

        // The next group reuses both buffers.
        keys.clear();
        self.queued = queued;
        self.queued_keys = keys;
    }

    /// Loads the slots and the keys that the queued insertions will compare into the processor's cache.
    ///
    /// The two loops are short, so that the processor runs ahead and overlaps their cache misses.
    fn prefetch_queued(&self) {
        let mut offsets = [0; GROUP];
        for (offset, queued) in offsets.iter_mut().zip(&self.queued) {
            let table = &self.shards[shard_of(queued.hash)].table;
            *offset = table.find(queued.hash, |_| true).map_or(0, |slot| slot.offset);
        }

        let mut loaded = 0_u8;
        for (offset, queued) in offsets.iter().zip(&self.queued) {
            if let Some(byte) = self.shards[shard_of(queued.hash)].keys.get(*offset as usize) {
                loaded ^= byte;
            }
        }

        // The compiler would remove loads whose results are unused.
        std::hint::black_box(loaded);
    }

    /// Sets the value of `key`, and returns its previous value.
    fn insert(&mut self, hash: u64, key: &[u8], value: u32) -> Option<u32> {
        let shard = &mut self.shards[shard_of(hash)];
        let bytes_before = shard.bytes();
        let Shard { table, keys } = &mut *shard;

        let rehash = |slot: &Slot| self.hasher.hash_one(key_at(keys, slot.offset));
        let previous = match table.entry(hash, |slot| key_at(keys, slot.offset) == key, rehash) {
            Entry::Occupied(mut found) => Some(std::mem::replace(&mut found.get_mut().value, value)),
            Entry::Vacant(free) => {
                let offset = u32::try_from(keys.len()).expect("the memory for keys is less than 4 GiB");
                let length = u32::try_from(key.len()).expect("a key is smaller than 4 GiB");
                free.insert(Slot { offset, value });

                // Doubling would leave up to half of the memory unused.
                let needed = LENGTH_BYTES + key.len();
                if keys.capacity() - keys.len() < needed {
                    keys.reserve_exact(keys.len() / 4 + needed);
                }
                keys.extend_from_slice(&length.to_le_bytes());
                keys.extend_from_slice(key);
                None
            }
        };

        self.bytes += shard.bytes() - bytes_before;
        previous
    }
}
