//! The sequence IDs of each producer name, and the snapshot shard that stores them.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::{Entry, MAX_PROPERTIES_BYTES, Properties};
use folio_sync::Arc;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Instant;

use crate::publish::registry::is_generated_name;
use crate::util::stamp::Stamp;

/// Snapshot bytes reserved for each producer, in addition to the length of its name.
const NAME_OVERHEAD_BYTES: usize = 26;

/// The highest pushed and stored sequence IDs of one producer name, each plus 1, or 0 if there is none.
#[derive(Debug)]
pub(crate) struct Sequences {
    pushed: AtomicU64,
    stored: AtomicU64,
}

/// The result of checking a sequence ID for duplication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupStatus {
    New,
    Duplicate,
    Unknown,
}

// Relaxed throughout: only one producer at a time uses a name, nothing is in flight during a reset, and the
// next producer is admitted under a lock.
impl Sequences {
    fn new(next: u64) -> Self {
        Self { pushed: AtomicU64::new(next), stored: AtomicU64::new(next) }
    }

    /// Returns the status of an entry, and records the entry as pushed if it is new.
    ///
    /// `sequence` is its lowest sequence ID, and `next` is its highest plus 1.
    #[inline]
    pub(crate) fn check_and_advance(&self, sequence: u64, next: u64) -> DedupStatus {
        if sequence >= self.pushed.load(Ordering::Relaxed) {
            self.pushed.store(next, Ordering::Relaxed);
            DedupStatus::New
        } else if sequence < self.stored.load(Ordering::Relaxed) {
            DedupStatus::Duplicate
        } else {
            DedupStatus::Unknown
        }
    }

    /// Returns the highest sequence ID that was pushed to the ledger, if any.
    pub(crate) fn last(&self) -> Option<u64> {
        self.pushed.load(Ordering::Relaxed).checked_sub(1)
    }

    pub(super) fn record_stored(&self, next: u64) {
        self.stored.store(next.max(self.stored.load(Ordering::Relaxed)), Ordering::Relaxed);
    }
}

struct ProducerRecord {
    sequences: Arc<Sequences>,
    /// The time at which maintenance first found no producer with this name.
    idle_since: Option<Instant>,
    /// The value of [`SequenceTable::uses`] when the name was last seen in use.
    last_use: u64,
    /// The shard that stores the name. It never changes, so a partly written snapshot cannot lose the name.
    shard: usize,
}

impl ProducerRecord {
    /// Returns `true` if a producer is using this name.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.sequences) > 1
    }
}

#[derive(Default)]
pub(super) struct SequenceTable {
    by_name: BTreeMap<String, ProducerRecord>,
    /// The bytes reserved in each shard.
    shard_bytes: Vec<usize>,
    /// Counts the uses of names, to order them by recency.
    uses: u64,
}

impl SequenceTable {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Adds the names that `shard` has stored. Shards must be loaded in order.
    pub(super) fn load(&mut self, shard: usize, snapshot: &Properties) {
        self.shard_bytes.resize(shard + 1, 0);
        for (name, next) in snapshot {
            let next = next.parse().unwrap_or(0);
            // A name that was removed and added again can be in two shards. The higher ID is the newer one.
            if let Some(record) = self.by_name.get(name) {
                if record.sequences.stored.load(Ordering::Relaxed) >= next {
                    continue;
                }
                self.shard_bytes[record.shard] -= name.len() + NAME_OVERHEAD_BYTES;
            }
            self.insert(name, next, shard);
        }
    }

    fn insert(&mut self, name: &str, next: u64, shard: usize) -> Arc<Sequences> {
        self.shard_bytes[shard] += name.len() + NAME_OVERHEAD_BYTES;
        let sequences = Arc::new(Sequences::new(next));
        let record = ProducerRecord {
            sequences: Arc::clone(&sequences),
            idle_since: None,
            last_use: self.uses,
            shard,
        };
        self.by_name.insert(name.to_owned(), record);
        sequences
    }

    /// Returns the sequence IDs of a known name, and marks it as used.
    fn touch(&mut self, name: &str) -> Option<Arc<Sequences>> {
        self.uses += 1;
        let record = self.by_name.get_mut(name)?;
        (record.idle_since, record.last_use) = (None, self.uses);
        Some(Arc::clone(&record.sequences))
    }

    /// Adds a new name to the first shard that has space for it.
    fn add(&mut self, name: &str) -> Arc<Sequences> {
        let has_space = |bytes: &usize| bytes + name.len() + NAME_OVERHEAD_BYTES <= MAX_PROPERTIES_BYTES;
        let shard = self.shard_bytes.iter().position(has_space).unwrap_or_else(|| {
            self.shard_bytes.push(0);
            self.shard_bytes.len() - 1
        });
        self.insert(name, 0, shard)
    }

    /// Returns the sequence IDs for `name`, adding it if needed. Returns `None` if the table is full.
    pub(super) fn get_or_add(&mut self, name: &str, max_names: usize) -> Option<Arc<Sequences>> {
        self.touch(name).or_else(|| {
            if self.len() >= max_names {
                self.evict(max_names);
            }
            (self.len() < max_names).then(|| self.add(name))
        })
    }

    /// Removes unused names that never published, and then, if the table is still full, generated ones.
    ///
    /// A generated name is needed only while its producer reconnects, so the least recently used go first.
    /// A quarter of them goes at a time, to amortize the scan.
    pub(super) fn evict(&mut self, max_names: usize) {
        let uses = self.uses;
        self.retain(|_, record| {
            if record.is_in_use() {
                record.last_use = uses;
            }
            record.is_in_use() || record.sequences.last().is_some()
        });
        let Some(excess) = self.len().checked_sub(max_names) else { return };
        let is_candidate =
            |name: &str, record: &ProducerRecord| !record.is_in_use() && is_generated_name(name);
        let candidates = self.by_name.iter().filter(|(name, record)| is_candidate(name, record));
        let mut last_uses: Vec<_> = candidates.map(|(_, record)| record.last_use).collect();
        last_uses.sort_unstable();
        last_uses.truncate((last_uses.len() / 4).max(excess + 1));
        let Some(&newest) = last_uses.last() else { return };
        let mut ties = last_uses.iter().filter(|last_use| **last_use == newest).count();
        self.retain(|name, record| {
            if !is_candidate(name, record) || record.last_use > newest {
                return true;
            }
            let is_spared = record.last_use == newest && ties == 0;
            ties -= usize::from(record.last_use == newest && !is_spared);
            is_spared
        });
    }

    /// Removes the names that have had no producer for `inactivity`.
    pub(super) fn remove_inactive(&mut self, now: Instant, inactivity: Duration) {
        self.retain(|_, record| {
            if record.is_in_use() {
                record.idle_since = None;
                return true;
            }
            now.since(*record.idle_since.get_or_insert(now)) < inactivity
        });
    }

    /// Retains only the records for which `keep` returns `true`.
    fn retain(&mut self, mut keep: impl FnMut(&str, &mut ProducerRecord) -> bool) {
        self.by_name.retain(|name, record| {
            let is_retained = keep(name, record);
            if !is_retained {
                self.shard_bytes[record.shard] -= name.len() + NAME_OVERHEAD_BYTES;
            }
            is_retained
        });
    }

    /// Records the sequence ID of a stored entry during recovery. Returns `false` if the entry is malformed.
    pub(super) fn replay(&mut self, entry: &Entry) -> bool {
        let Ok(entry) = folio_wire::Entry::parse_trusted(&entry.payload) else { return false };
        let metadata = entry.metadata;
        let is_last_chunk = metadata
            .chunks
            .is_none_or(|chunks| metadata.chunk_id.is_none_or(|chunk_id| chunk_id + 1 >= chunks));
        // No producer can connect with a longer name.
        let can_connect = metadata.producer_name.len() <= crate::error::MAX_PRODUCER_NAME_BYTES;
        // A replicated entry has the name and sequence ID of a producer of another topic.
        if metadata.marker_type.is_none() && is_last_chunk && can_connect && Stamp::of(&metadata).is_none() {
            let name = metadata.producer_name;
            let sequences = self.touch(name).unwrap_or_else(|| self.add(name));
            sequences.record_stored(metadata.last_sequence_id().saturating_add(1));
        }
        true
    }

    /// Returns the stored sequence IDs by shard. There is always at least one shard.
    pub(super) fn snapshot(&self) -> Vec<Properties> {
        let mut shards = vec![Properties::new(); self.shard_bytes.len().max(1)];
        for (name, record) in &self.by_name {
            if let next @ 1.. = record.sequences.stored.load(Ordering::Relaxed) {
                shards[record.shard].insert(name.clone(), next.to_string());
            }
        }
        shards
    }

    /// Resets the pushed sequence IDs to the stored ones. No message may be in flight.
    pub(super) fn reset_to_stored(&self) {
        for record in self.by_name.values() {
            let stored = record.sequences.stored.load(Ordering::Relaxed);
            record.sequences.pushed.store(stored, Ordering::Relaxed);
        }
    }
}
