//! Which messages are there already: numbers of producers, kept with a place in the log.
//!
//! Of each producer's name two numbers are known: up to which its messages were given to the ledger, and up to which they are stored. A message is new if its number is above the first; it is
//! there already if it is not above the second; in between nobody knows yet.
//!
//! The second numbers are kept as properties of a durable cursor, whose mark is the place up to which they are complete. Whoever opens the topic next reads them, and the entries behind the mark.
//! Numbers that are kept may be ahead of the mark, never behind it: they are read after the place is.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::{
    Entry, MAX_PROPERTIES_BYTES, ManagedCursor, Position, Properties, ScanError, ScanOptions, ScanOutcome,
};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Arc, Counter, Mutex};

use crate::options::Deduplication;

/// How many bytes of names and numbers fit into what is kept with the mark of a cursor.
const MAX_SNAPSHOT_BYTES: usize = MAX_PROPERTIES_BYTES;
/// After so many entries for each name the numbers are kept at the earliest, so that each entry pays for little.
const MIN_ENTRIES_PER_NAME: u64 = 16;
/// What a name takes beside its own bytes.
const NAME_OVERHEAD_BYTES: usize = 26;

/// What is known of the messages of one name. Each number is one above the highest that there is, and 0 if there is none.
#[derive(Debug)]
pub(crate) struct Sequences {
    pushed: AtomicU64,
    stored: AtomicU64,
}

/// What a number says of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupStatus {
    New,
    Duplicate,
    Unknown,
}

// Relaxed, all of them: one producer at a time has a name, and nothing of it is on its way while the numbers are set back; who comes then is let in under a lock.
impl Sequences {
    fn new(next: u64) -> Self {
        Self { pushed: AtomicU64::new(next), stored: AtomicU64::new(next) }
    }

    /// Judges a message by the lowest of its numbers, `next` being one above the highest; one that is new is on its way from now on.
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

    /// The highest number that was given to the ledger.
    pub(crate) fn last(&self) -> Option<u64> {
        self.pushed.load(Ordering::Relaxed).checked_sub(1)
    }

    fn record_stored(&self, next: u64) {
        self.stored.store(next.max(self.stored.load(Ordering::Relaxed)), Ordering::Relaxed);
    }
}

struct ProducerRecord {
    sequences: Arc<Sequences>,
    /// Since when nobody has published by this name, as far as was looked.
    idle_since: Option<Instant>,
}

impl ProducerRecord {
    /// Whether a producer has this name.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.sequences) > 1
    }
}

#[derive(Default)]
struct SequenceTable {
    by_name: BTreeMap<String, ProducerRecord>,
    bytes: usize,
}

impl SequenceTable {
    fn add(&mut self, name: &str, next: u64) -> Arc<Sequences> {
        self.bytes += name.len() + NAME_OVERHEAD_BYTES;
        let sequences = Arc::new(Sequences::new(next));
        self.by_name
            .insert(name.to_owned(), ProducerRecord { sequences: Arc::clone(&sequences), idle_since: None });
        sequences
    }

    /// Forgets those that are not to stay.
    fn retain(&mut self, mut stays: impl FnMut(&mut ProducerRecord) -> bool) {
        let mut freed = 0;
        self.by_name.retain(|name, known| {
            let stays = stays(known);
            freed += if stays { 0 } else { name.len() + NAME_OVERHEAD_BYTES };
            stays
        });
        self.bytes -= freed;
    }

    /// Notes an entry that is stored; false if it cannot be read.
    fn replay(&mut self, entry: &Entry) -> bool {
        let Ok(entry) = folio_wire::Entry::parse_trusted(&entry.payload) else { return false };
        let metadata = entry.metadata;
        let is_last_part =
            metadata.chunks.is_none_or(|parts| metadata.chunk_id.is_none_or(|part| part + 1 >= parts));
        if metadata.marker_type.is_none() && is_last_part {
            let name = metadata.producer_name;
            let known = self.by_name.get(name).map(|known| Arc::clone(&known.sequences));
            known
                .unwrap_or_else(|| self.add(name, 0))
                .record_stored(metadata.last_sequence_id().saturating_add(1));
        }
        true
    }
}

/// The numbers of all producers of a topic.
pub(crate) struct Dedup {
    options: Deduplication,
    cursor: Arc<ManagedCursor>,
    /// Locked for a look, and while the numbers are kept.
    table: Mutex<SequenceTable>,
    /// After so many entries the numbers are kept: more if there are many names, so that keeping them costs little for each entry.
    snapshot_threshold: AtomicU64,
    /// Entries since; written where entries are told to be stored, which is one thread at a time.
    entries_since_snapshot: AtomicU64,
    /// Entries that could not be read as the topic was opened.
    pub(crate) unreadable: u64,
    /// Times that the numbers were not kept.
    pub(crate) failures: Counter,
}

impl Dedup {
    /// Reads the numbers that were kept, and the entries behind.
    pub(crate) fn recover(
        options: Deduplication,
        cursor: ManagedCursor,
        done: impl FnOnce(Result<Self, ScanError>) + Send + 'static,
    ) {
        let mut names = SequenceTable::default();
        for (name, next) in &*cursor.mark_properties() {
            names.add(name, next.parse().unwrap_or(0));
        }
        let found = Arc::new(Mutex::new((names, 0_u64)));
        let (seen, cursor) = (Arc::clone(&found), Arc::new(cursor));
        let see = move |entry: &Entry| {
            let (names, unreadable) = &mut *seen.lock();
            *unreadable += u64::from(!names.replay(entry));
            true
        };
        let kept = Arc::clone(&cursor);
        cursor.scan(ScanOptions::default(), see, move |scanned| {
            let (names, unreadable) = std::mem::take(&mut *found.lock());
            let dedup = Self {
                snapshot_threshold: AtomicU64::new(options.entries),
                options,
                cursor: kept,
                table: Mutex::new(names),
                entries_since_snapshot: AtomicU64::new(0),
                unreadable,
                failures: Counter::default(),
            };
            dedup.reset_to_stored();
            done(match scanned {
                Ok(ScanOutcome::Completed) => Ok(dedup),
                Ok(_) => Err(ScanError::new(None, None)),
                Err(error) => Err(error),
            });
        });
    }

    /// What is known of a name; none if there is no room for another one.
    pub(crate) fn sequences(&self, name: &str) -> Option<Arc<Sequences>> {
        let mut names = self.table.lock();
        if let Some(known) = names.by_name.get_mut(name) {
            known.idle_since = None;
            return Some(Arc::clone(&known.sequences));
        }
        let has_room = |names: &SequenceTable| {
            names.bytes + name.len() + NAME_OVERHEAD_BYTES <= MAX_SNAPSHOT_BYTES
                && names.by_name.len() < self.options.max_names
        };
        if !has_room(&names) {
            // Nothing is known by these.
            names.retain(|known| known.is_in_use() || known.sequences.last().is_some());
        }
        has_room(&names).then(|| names.add(name, 0))
    }

    /// An entry is stored, `next` being one above the highest of its numbers, or 0 if they do not count.
    pub(crate) fn record_stored(&self, sequences: &Sequences, next: u64, position: Position) {
        sequences.record_stored(next);
        let since = self.entries_since_snapshot.load(Ordering::Relaxed) + 1;
        self.entries_since_snapshot.store(since, Ordering::Relaxed);
        if since >= self.snapshot_threshold.load(Ordering::Relaxed) {
            self.snapshot(position.next());
        }
    }

    /// Keeps the numbers: all entries before this position have been noted.
    pub(crate) fn snapshot(&self, before: Position) {
        self.entries_since_snapshot.store(0, Ordering::Relaxed);
        let names = self.table.lock();
        let every = self.options.entries.max(MIN_ENTRIES_PER_NAME * names.by_name.len() as u64);
        self.snapshot_threshold.store(every, Ordering::Relaxed);
        let next = |known: &ProducerRecord| known.sequences.stored.load(Ordering::Relaxed);
        let stored = names.by_name.iter().filter(|(_, known)| next(known) > 0);
        let numbers: Properties =
            stored.map(|(name, known)| (name.clone(), next(known).to_string())).collect();
        drop(names);
        if self.cursor.mark_delete_with(before, numbers).is_err() {
            self.failures.add(1);
        }
    }

    /// Messages that were given to the ledger and are not stored are new when they come again; nothing is on its way.
    pub(crate) fn reset_to_stored(&self) {
        for known in self.table.lock().by_name.values() {
            let stored = known.sequences.stored.load(Ordering::Relaxed);
            known.sequences.pushed.store(stored, Ordering::Relaxed);
        }
    }

    /// Forgets names by which nobody has published for long.
    pub(crate) fn remove_inactive(&self, now: Instant) {
        let most: Duration = self.options.inactivity;
        self.table.lock().retain(|known| {
            if known.is_in_use() {
                known.idle_since = None;
                return true;
            }
            now.since(*known.idle_since.get_or_insert(now)) < most
        });
    }

    /// How often the numbers are kept, whether or not there are many entries.
    pub(crate) fn interval(&self) -> Duration {
        self.options.interval
    }
}
