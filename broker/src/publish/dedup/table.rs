//! The sequence IDs of each producer name, and the snapshot shard that stores them.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::{Entry, MAX_PROPERTIES_BYTES, Properties};
use folio_sync::Arc;
use folio_sync::time::Instant;

use super::batch::BatchSummary;
use super::sequences::{Detail, Sequences};
use crate::publish::chunk::Chunk;
use crate::publish::registry::is_generated_name;
use crate::util::stamp::Stamp;

/// Snapshot bytes reserved for each producer, in addition to the length of its name.
const NAME_OVERHEAD_BYTES: usize = 26;
/// Follows a name in the snapshot key of its [`Detail`]. A broker that does not know the value reads it as a name
/// without a sequence ID. Under another suffix, that broker would take the value for damage.
pub(super) const DETAIL_SUFFIX: &str = "#chunks";
/// Snapshot bytes reserved for a [`Detail`], in addition to the length of the name.
const DETAIL_OVERHEAD_BYTES: usize = DETAIL_SUFFIX.len() + 69;
/// Precedes the sequence ID of a recently used name in a snapshot. The value still parses as a number.
const RECENT_MARK: &str = "+";

/// The estimated memory of a name in the table and in its shard's cursor, without the text in each.
const NAME_BYTES: u64 = 384;
/// The estimated memory of the cursor of a shard, without its names.
const SHARD_BYTES: u64 = 4 << 10;

struct ProducerRecord {
    sequences: Arc<Sequences>,
    /// The time at which maintenance first found no producer with this name.
    idle_since: Option<Instant>,
    /// The value of [`SequenceTable::uses`] when the name was last seen in use.
    last_use: u64,
    /// The shard that stores the name. It never changes, so a partly written snapshot cannot lose the name.
    shard: usize,
    /// Likewise for its [`Detail`], while it has one.
    detail_shard: Option<usize>,
}

impl ProducerRecord {
    /// Returns `true` if a producer is using this name.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.sequences) > 1
    }
}

/// Reserves `bytes` in the first shard that has space for them, and returns that shard.
fn reserve(shard_bytes: &mut Vec<usize>, bytes: usize) -> usize {
    let shard =
        shard_bytes.iter().position(|used| used + bytes <= MAX_PROPERTIES_BYTES).unwrap_or_else(|| {
            shard_bytes.push(0);
            shard_bytes.len() - 1
        });
    shard_bytes[shard] += bytes;
    shard
}

#[derive(Default)]
pub(super) struct SequenceTable {
    by_name: BTreeMap<String, ProducerRecord>,
    /// The bytes reserved in each shard.
    shard_bytes: Vec<usize>,
    /// Counts the uses of names, to order them by recency.
    uses: u64,
    /// The removed names that a crash would bring back, each with the number of the first snapshot without it.
    ///
    /// A producer with such a name must continue its sequence IDs. If it started again from 0, its new
    /// messages would be duplicates after that crash.
    removed: BTreeMap<String, (Arc<Sequences>, u64)>,
    /// The number of the next snapshot.
    next_snapshot: u64,
    /// No removed name waits for a snapshot with a lower number.
    forgotten_below: u64,
}

impl SequenceTable {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Returns the estimated memory that evicting all names would free.
    pub(super) fn tracked_bytes(&self) -> u64 {
        let text_bytes = self.shard_bytes.iter().sum::<usize>() as u64;
        NAME_BYTES * self.len() as u64 + 2 * text_bytes
    }

    /// Returns the estimated memory of the table and its cursors. The estimate for a topic includes the main cursor.
    pub(super) fn estimated_bytes(&self) -> u64 {
        let further_shards = self.shard_bytes.len().saturating_sub(1) as u64;
        self.tracked_bytes() + NAME_BYTES * self.removed.len() as u64 + SHARD_BYTES * further_shards
    }

    /// Returns the table that `shards` have stored.
    pub(super) fn load(shards: &[Arc<Properties>]) -> Self {
        let mut table = Self { shard_bytes: vec![0; shards.len()], ..Self::default() };
        let mut details = Vec::new();
        let mut recent = Vec::new();
        for (shard, snapshot) in shards.iter().enumerate() {
            for (key, value) in snapshot.iter() {
                if let Some((name, detail)) = key.strip_suffix(DETAIL_SUFFIX).zip(Detail::parse(value)) {
                    table.shard_bytes[shard] += name.len() + DETAIL_OVERHEAD_BYTES;
                    details.push((name, detail, shard));
                } else {
                    table.load_name(key, value.parse().unwrap_or(0), shard);
                    recent.extend(value.starts_with(RECENT_MARK).then_some(key));
                }
            }
        }
        for name in recent {
            table.touch(name);
        }
        for (name, detail, shard) in details {
            table.touch_or_add(name).restore_detail(detail);
            let previous = table.by_name.get_mut(name).and_then(|record| record.detail_shard.replace(shard));
            if let Some(previous) = previous {
                table.shard_bytes[previous] -= name.len() + DETAIL_OVERHEAD_BYTES;
            }
        }
        table
    }

    fn load_name(&mut self, name: &str, next: u64, shard: usize) {
        // A name that was removed and added again can be in two shards. If the lower ID is the newer one, its
        // entry is replayed.
        if let Some(record) = self.by_name.get(name) {
            if record.sequences.next_stored() >= next {
                return;
            }
            self.shard_bytes[record.shard] -= name.len() + NAME_OVERHEAD_BYTES;
        }
        self.shard_bytes[shard] += name.len() + NAME_OVERHEAD_BYTES;
        self.insert(name, Arc::new(Sequences::new(next)), shard);
    }

    fn insert(&mut self, name: &str, sequences: Arc<Sequences>, shard: usize) {
        let record =
            ProducerRecord { sequences, idle_since: None, last_use: self.uses, shard, detail_shard: None };
        self.by_name.insert(name.to_owned(), record);
    }

    /// Returns the sequence IDs of a known name, and marks it as used.
    pub(super) fn touch(&mut self, name: &str) -> Option<Arc<Sequences>> {
        self.uses += 1;
        let record = self.by_name.get_mut(name)?;
        (record.idle_since, record.last_use) = (None, self.uses);
        Some(Arc::clone(&record.sequences))
    }

    /// Adds a new name with the given sequence IDs.
    pub(super) fn adopt(&mut self, name: &str, sequences: Arc<Sequences>) {
        let shard = reserve(&mut self.shard_bytes, name.len() + NAME_OVERHEAD_BYTES);
        self.insert(name, sequences, shard);
    }

    /// Returns the sequence IDs of `name`, which is added if it is new.
    pub(super) fn touch_or_add(&mut self, name: &str) -> Arc<Sequences> {
        self.touch(name).unwrap_or_else(|| {
            let removed = self.removed.remove(name).map(|(sequences, _)| sequences);
            let sequences = removed.unwrap_or_else(|| Arc::new(Sequences::new(0)));
            self.adopt(name, Arc::clone(&sequences));
            sequences
        })
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Removes unused names that never published, and then, if the table is still full, the least recently
    /// used ones. Several go at a time, to amortize the scan.
    ///
    /// A generated name is needed only while its producer reconnects. If those fill a quarter of the table,
    /// they are therefore the only ones to go.
    pub(super) fn evict(&mut self, max_names: usize) {
        let uses = self.uses;
        self.retain(|_, record| {
            if record.is_in_use() {
                record.last_use = uses;
            }
            record.is_in_use()
                || record.sequences.last().is_some()
                || record.sequences.stored_detail(0).is_some()
        });
        let Some(excess) = self.len().checked_sub(max_names) else { return };
        let unused = self.by_name.iter().filter(|(_, record)| !record.is_in_use());
        let generated = unused.filter(|(name, _)| is_generated_name(name)).count();
        let is_generated_only = generated > excess.max(max_names / 4);
        let is_candidate = |name: &str, record: &ProducerRecord| {
            !record.is_in_use() && (!is_generated_only || is_generated_name(name))
        };
        let candidates = self.by_name.iter().filter(|(name, record)| is_candidate(name, record));
        let mut last_uses: Vec<_> = candidates.map(|(_, record)| record.last_use).collect();
        last_uses.sort_unstable();
        last_uses.truncate((last_uses.len() / if is_generated_only { 4 } else { 64 }).max(excess + 1));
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
                if let Some(shard) = record.detail_shard {
                    self.shard_bytes[shard] -= name.len() + DETAIL_OVERHEAD_BYTES;
                }
                if record.sequences.last().is_some() {
                    self.removed.insert(name.clone(), (Arc::clone(&record.sequences), self.next_snapshot));
                }
            }
            is_retained
        });
    }

    /// Drops the removed names that a snapshot with a number below `persisted` has omitted.
    pub(super) fn forget_removed(&mut self, persisted: u64) {
        if self.forgotten_below < persisted {
            self.forgotten_below = persisted;
            self.removed.retain(|_, (_, snapshot)| *snapshot >= persisted);
        }
    }

    pub(super) fn has_removed(&self) -> bool {
        !self.removed.is_empty()
    }

    /// Returns `true` if a name has been removed since the last snapshot began.
    pub(super) fn needs_snapshot(&self) -> bool {
        self.removed.values().any(|(_, snapshot)| *snapshot == self.next_snapshot)
    }

    /// Numbers a new snapshot, and returns the number if removed names are waiting for it to be persisted.
    pub(super) fn begin_snapshot(&mut self) -> Option<u64> {
        let number = self.next_snapshot;
        self.next_snapshot += 1;
        self.has_removed().then_some(number)
    }

    /// Records the sequence ID of a stored entry during recovery. Returns `false` if the entry is malformed.
    pub(super) fn replay(&mut self, entry: &Entry) -> bool {
        let Ok(parsed) = folio_wire::Entry::parse_trusted(&entry.payload) else { return false };
        let metadata = parsed.metadata;
        // No producer can connect with a longer name.
        let can_connect = metadata.producer_name.len() <= crate::error::MAX_PRODUCER_NAME_BYTES;
        // A replicated entry has the name and sequence ID of a producer of another topic.
        if metadata.marker_type.is_none() && can_connect && Stamp::of(&metadata).is_none() {
            let sequences = self.touch_or_add(metadata.producer_name);
            match Chunk::of(&metadata, &entry.payload).filter(|chunk| !chunk.is_last()) {
                Some(chunk) => sequences.replay_chunk(chunk),
                None => sequences.record_stored(metadata.last_sequence_id().saturating_add(1)),
            }
            if let Some(batch) = BatchSummary::of(&parsed) {
                sequences.restore_detail(Detail::Batch(batch));
            }
        }
        true
    }

    /// Returns what is stored under each name, by shard. There is always at least one shard.
    pub(super) fn snapshot(&mut self, max_names: usize, has_budget: bool) -> Vec<Properties> {
        // Only a budget makes a small table evict. Each producer uses its name twice: to open and to close.
        let marks_recent = has_budget || self.len() > max_names / 2;
        let recent_after = self.uses.saturating_sub(self.len() as u64 / 2);
        let mut shards = vec![Properties::new(); self.shard_bytes.len().max(1)];
        for (name, record) in &mut self.by_name {
            let next = record.sequences.next_stored();
            let detail_bytes = name.len() + DETAIL_OVERHEAD_BYTES;
            if next > 0 {
                // A name sorts after the name whose key it may equal, and so replaces that key.
                let is_recent = marks_recent && (record.is_in_use() || record.last_use > recent_after);
                // With 20 digits, the mark would exceed the bytes that are reserved.
                let mark = if is_recent && next.ilog10() < 19 { RECENT_MARK } else { "" };
                shards[record.shard].insert(name.clone(), format!("{mark}{next}"));
            }
            if let Some(detail) = record.sequences.stored_detail(next) {
                let shard =
                    *record.detail_shard.get_or_insert_with(|| reserve(&mut self.shard_bytes, detail_bytes));
                shards.resize(self.shard_bytes.len(), Properties::new());
                shards[shard].insert(format!("{name}{DETAIL_SUFFIX}"), detail.to_string());
            } else if let Some(shard) = record.detail_shard.take() {
                self.shard_bytes[shard] -= detail_bytes;
            }
        }
        shards
    }

    /// Forgets the entries that were pushed and not stored. No message may be in flight.
    pub(super) fn reset_to_stored(&self) {
        self.by_name.values().for_each(|record| record.sequences.reset_to_stored());
    }
}
