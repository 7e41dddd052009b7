//! Finds the position from which a subscription receives all messages that were published since a time.
//!
//! Publish times come from the producers' clocks, so they need not ascend, and a binary search could skip any number of
//! messages. The search therefore reads forward. It starts after the entries that the broker's own clock shows to be
//! older, and earlier if the last of those entries show that a producer's clock was ahead.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{ManagedCursor, Position, ReadBounds, ReadError, ask};
use folio_sync::Arc;
use folio_sync::time::{Clock, Instant};
use folio_wire::Entry;

use crate::error::CompactionError;
use crate::publish_time;
use crate::snapshot::{Snapshot, SnapshotReader, Snapshots};

/// The time by which any producer's clock is expected to be ahead of the broker's.
const MIN_LEAD_MS: u64 = 5_000;
/// The number of entries before the start of a search that are checked for a greater lead.
const CHECKED_ENTRIES: i64 = 100;
/// An entry that is older than an earlier one by more than this has a wrong time, and may be as recent as the next.
const MAX_LAG_MS: u64 = 1_000;
/// The time after which a search ends where it is, so that the client gets a response before its own timeout.
const TIME_LIMIT: Duration = Duration::from_secs(10);
const READ_BYTES: u64 = 1 << 20;

/// The state of a search, which visits the entries in order.
#[derive(Clone, Copy)]
struct Search<'a> {
    time_ms: u64,
    clock: &'a dyn Clock,
    deadline: Instant,
    /// The last entry that the broker has stored before `time_ms`, if any is known.
    last_older: Option<Position>,
    /// A time since which the broker has stored the entries after `last_older`, or 0.
    stored_since_ms: u64,
    /// The latest publish time of the visited entries.
    latest_ms: u64,
    /// The first entry after the last one that is known to be older than `time_ms`.
    first_wanted: Option<Position>,
    is_finished: bool,
}

impl Search<'_> {
    /// Visits an encoded entry. Does nothing if the search is finished.
    fn visit(&mut self, position: Position, entry: &[u8]) {
        if self.is_finished {
            return;
        }

        let published_ms = publish_time::of(entry);
        let is_older = match published_ms {
            Some(published_ms) if published_ms >= self.time_ms => return self.finish_at(position),
            Some(published_ms) if self.is_plausible(entry, published_ms) => true,
            _ => Some(position) <= self.last_older,
        };

        self.latest_ms = self.latest_ms.max(published_ms.unwrap_or(0));
        self.first_wanted = if is_older { None } else { self.first_wanted.or(Some(position)) };
    }

    /// Returns `true` unless the earlier entries, or the broker's clock, show that `published_ms` is too early.
    fn is_plausible(&self, entry: &[u8], published_ms: u64) -> bool {
        // A copy from another cluster can be stored any time after it was published.
        let is_copy =
            || Entry::parse_trusted(entry).is_ok_and(|entry| entry.metadata.replicated_from.is_some());

        let max_ms = published_ms.saturating_add(MAX_LAG_MS);
        max_ms >= self.latest_ms && (max_ms >= self.stored_since_ms || is_copy())
    }

    fn finish_at(&mut self, position: Position) {
        self.first_wanted.get_or_insert(position);
        self.is_finished = true;
    }

    /// Finishes the search at `next`, which it has yet to visit, if it has reached its time limit.
    fn check_deadline(&mut self, next: Position) {
        if !self.is_finished && Some(next) > self.last_older && self.clock.now() >= self.deadline {
            tracing::warn!(position = %next, "a search by time has reached its limit, and includes earlier messages");
            self.finish_at(next);
        }
    }

    /// Visits the records of `snapshot` before `end`.
    async fn read_snapshot(
        mut self,
        snapshot: &Arc<Snapshot>,
        end: Position,
    ) -> Result<Self, CompactionError> {
        let mut reader = SnapshotReader::new(snapshot);
        while !self.is_finished && reader.fill(READ_BYTES).await? {
            if let Some(next) = reader.records.front() {
                self.check_deadline(next.position.min(end));
            }
            for record in reader.records.drain(..) {
                if record.position >= end {
                    return Ok(self);
                }
                self.visit(record.position, &record.entry);
            }
        }
        Ok(self)
    }

    /// Visits the records of the current snapshot before `end`, unless the snapshot is damaged.
    async fn read_current(self, snapshots: &Arc<Snapshots>, end: Position) -> Result<Self, ReadError> {
        loop {
            let (snapshot, replacements) = match Snapshots::current(snapshots).await {
                Ok((Some(snapshot), replacements)) => (snapshot, replacements),
                // A damaged snapshot fails compacted reads, but must not affect other subscriptions.
                Ok((None, _)) | Err(CompactionError::Damaged) => return Ok(self),
                Err(error) => return Err(error.into()),
            };

            match self.read_snapshot(&snapshot, end).await {
                Ok(advanced) => return Ok(advanced),
                // A compaction has replaced the snapshot during the search.
                Err(error)
                    if snapshots.recover(&snapshot, &error) && snapshots.replacements() != replacements => {}
                Err(
                    CompactionError::Damaged
                    | CompactionError::Read(ReadError::Storage(StoreError::Damaged(_))),
                ) => return Ok(self),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Visits the entries of `cursor` up to the current end of the log, and returns the result of the search.
    async fn read_log(mut self, cursor: &ManagedCursor) -> Result<Position, ReadError> {
        let end = cursor.log_end();
        let bounds = ReadBounds { max_bytes: READ_BYTES, ..usize::MAX.into() };

        while !self.is_finished && cursor.unread() > 0 && cursor.position() < end {
            let entries = ask(|done| cursor.read(bounds, Vec::new(), |read| done.complete(read))).await?;
            for entry in entries {
                self.visit(entry.position, &entry.payload);
            }
            self.check_deadline(cursor.position());
        }
        Ok(self.first_wanted.unwrap_or_else(|| cursor.position()))
    }
}

/// Returns the position of the first entry, in the log or the snapshot, that may have been published since `time_ms`.
///
/// `cursor` can be any cursor of the log, and is not moved.
pub(crate) async fn find_time(
    cursor: &ManagedCursor,
    snapshots: Option<Arc<Snapshots>>,
    clock: &dyn Clock,
    time_ms: u64,
) -> Result<Position, ReadError> {
    let deadline = clock.now() + TIME_LIMIT;
    let last_older_with =
        |lead_ms: u64| (lead_ms < time_ms).then(|| cursor.last_stored_by(time_ms - lead_ms)).flatten();
    let mut lead_ms = MIN_LEAD_MS;

    loop {
        let last_older = last_older_with(lead_ms);
        let start = last_older.map_or(Position::EARLIEST, |last| Position {
            entry: (last.entry - CHECKED_ENTRIES).max(0),
            ..last
        });
        // This cursor retains the log, so no entry can move to the snapshot after that has been read.
        let reader = cursor.sibling(start);

        let mut search = Search {
            time_ms,
            clock,
            deadline,
            last_older,
            stored_since_ms: cursor.later_stored_since(time_ms.saturating_sub(lead_ms)),
            latest_ms: 0,
            first_wanted: None,
            is_finished: false,
        };
        if let Some(snapshots) = snapshots.as_ref().filter(|_| last_older.is_none()) {
            search = search.read_current(snapshots, reader.position()).await?;
        }

        let found = search.read_log(&reader).await?;
        if Some(found) > last_older {
            return Ok(found);
        }

        // A producer's clock was further ahead, so the search must start earlier.
        while last_older_with(lead_ms) >= last_older {
            lead_ms = lead_ms.saturating_mul(2);
        }
    }
}
