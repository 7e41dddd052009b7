//! Finds the position from which a subscription receives all messages that were published since a time.
//!
//! Publish times come from the producers' clocks, so they need not ascend, and a binary search could skip any number of
//! messages. The search therefore reads forward. It starts after the entries that the broker's own clock shows to be
//! older, and earlier if the last of those entries show that a producer's clock was ahead.
//!
//! A producer's clock can also be behind. An entry is *late* if the broker's clock shows that it was stored well after
//! its publish time. The time of storing then counts instead. If the broker cannot tell whether that was before the
//! sought time, it includes the entry, unless a later one is known to be older.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{ManagedCursor, Position, ReadBounds, ReadError, ask};
use folio_sync::Arc;
use folio_sync::time::{Clock, Instant};
use folio_wire::Entry;

use crate::error::CompactionError;
use crate::publish_time;
use crate::snapshot::{Snapshot, SnapshotReader, Snapshots};
use crate::util::time::unix_millis;

/// The time by which any producer's clock is expected to be ahead of the broker's.
const MIN_LEAD_MS: u64 = 5_000;
/// The number of entries before the start of a search that are checked for a greater lead.
const CHECKED_ENTRIES: i64 = 100;
/// The time after its publish time from which an entry is late.
///
/// Each entry is stored a little after it is published. A seek to a message's own publish time would otherwise also
/// return the earlier messages that were in flight at that time.
const IN_FLIGHT_MS: u64 = 1_000;
/// The time after which a search ends where it is, so that the client gets a response before its own timeout.
const TIME_LIMIT: Duration = Duration::from_secs(10);
const READ_BYTES: u64 = 1 << 20;

/// The state of a search, which visits the entries in order.
#[derive(Clone, Copy)]
struct Search<'a> {
    time_ms: u64,
    cursor: &'a ManagedCursor,
    clock: &'a dyn Clock,
    /// The broker's time at the start. A later time of storing is from a clock that has been corrected since.
    now_ms: u64,
    deadline: Instant,
    /// The last entry that the broker has stored before `time_ms`, if any is known.
    last_stored_before: Option<Position>,
    /// The same, for a time that is earlier by the lead that producers' clocks are expected to have.
    last_older: Option<Position>,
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
        if published_ms >= Some(self.time_ms) {
            return self.finish_at(position);
        }
        if Some(position) <= self.last_stored_before {
            self.first_wanted = None;
            return;
        }

        let stored_since_ms =
            Some(self.cursor.stored_since(position)).filter(|time| *time <= self.now_ms).unwrap_or(0);
        let is_late = published_ms.is_none_or(|time| time.saturating_add(IN_FLIGHT_MS) < stored_since_ms);
        // A copy from another cluster can be stored any time after it was published.
        let is_copy =
            || Entry::parse_trusted(entry).is_ok_and(|entry| entry.metadata.replicated_from.is_some());

        if !is_late {
            self.first_wanted = None;
        } else if !is_copy() {
            self.first_wanted.get_or_insert(position);
            self.is_finished = stored_since_ms >= self.time_ms;
        }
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
            cursor,
            clock,
            now_ms: unix_millis(clock),
            deadline,
            last_stored_before: last_older_with(1),
            last_older,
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
