//! Finds positions by time, and resets a subscription to one.

use folio_ledger::storage::StoreError;
use folio_ledger::{CursorError, Done, ManagedCursor, Position, ReadError, ask};
use folio_sync::Arc;

use crate::dispatch::DispatchState;
use crate::error::CompactionError;
use crate::snapshot::{FILLER_MARKER, Record, SnapshotReader, Snapshots};

/// Returns `true` if the encoded `entry` was published at or after `publish_time_ms`.
///
/// An entry without a publish time matches, because a search would otherwise skip all entries before it.
fn is_published_since(entry: &[u8], publish_time_ms: u64) -> bool {
    !folio_wire::Entry::parse_trusted(entry).is_ok_and(|entry| {
        entry.metadata.publish_time_ms < publish_time_ms && entry.metadata.marker_type != Some(FILLER_MARKER)
    })
}

/// Returns the position of the first entry, in the log or the snapshot, with `publish_time_ms` or a later time.
pub(crate) async fn find_time(
    cursor: &ManagedCursor,
    snapshots: Option<Arc<Snapshots>>,
    publish_time_ms: u64,
) -> Result<Position, ReadError> {
    // The log goes first: whatever is trimmed from it in the meantime is then in the snapshot.
    let matches = move |entry: &folio_ledger::Entry| is_published_since(&entry.payload, publish_time_ms);
    let in_log = ask(|done| cursor.find(matches, |found| done.complete(found))).await?;
    let Some(snapshots) = snapshots else { return Ok(in_log) };

    loop {
        let (snapshot, replacements) = match Snapshots::current(&snapshots).await {
            Ok((Some(snapshot), replacements)) => (snapshot, replacements),
            // A damaged snapshot fails compacted reads, but must not affect other subscriptions.
            Ok((None, _)) | Err(CompactionError::Damaged) => return Ok(in_log),
            Err(error) => return Err(error.into()),
        };

        let matches = move |record: &Record| is_published_since(&record.entry, publish_time_ms);
        match SnapshotReader::find(&snapshot, matches).await {
            Ok(reader) => {
                return Ok(reader.records.front().map_or(in_log, |first| first.position.min(in_log)));
            }
            // A compaction has replaced the snapshot during the search.
            Err(error)
                if snapshots.recover(&snapshot, &error) && snapshots.replacements() != replacements => {}
            Err(
                CompactionError::Damaged | CompactionError::Read(ReadError::Storage(StoreError::Damaged(_))),
            ) => {
                return Ok(in_log);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Resets the cursor and the progress of compacted consumers, and completes `done` once both are persisted.
pub(super) fn reset(state: &Arc<DispatchState>, position: Position, done: Done<(), CursorError>) {
    if let Err(error) = state.before_seek(position) {
        return done.complete(Err(error));
    }

    let moved = Arc::clone(state);
    let on_reset = Done::new(move |result: Result<(), _>| {
        moved.date_advance();
        if result.is_ok() {
            moved.after_seek();
        }
        if result.is_ok() && moved.restart_progress(position) {
            moved.cursor.flush(Done::new(|flushed: Result<_, _>| done.complete(flushed.map(drop))));
        } else {
            done.complete(result);
        }
    });

    state.cursor.reset(position, on_reset);
}
