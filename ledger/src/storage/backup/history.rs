//! The list of its backups that a store keeps, which tells whether a backup is in the store's past.
//!
//! Times and counters cannot tell that: a store that was set back to an older state soon overtakes the newer backup,
//! but still lacks its messages. A store therefore counts each backup in its metadata just before the snapshot, under a
//! random ID that is new for each *run*, from an open to a close. A backup is in the past of a store that has its count.

use bytes::{BufMut, Bytes};

use super::protocol::digest;
use crate::storage::redb::BackupMarks;

/// Only the runs with a backup count. The backup of a forgotten run is kept, like a newer one.
const MAX_RUNS: usize = 1_000;

/// Stored as two little-endian fields, after the earlier runs.
#[derive(Clone, Copy)]
struct Run {
    id: u64,
    backups: u64,
}

fn decode(history: &[u8]) -> Vec<Run> {
    let (fields, _) = history.as_chunks();
    let (pairs, _) = fields.as_chunks();
    pairs
        .iter()
        .map(|&[id, backups]| Run { id: u64::from_le_bytes(id), backups: u64::from_le_bytes(backups) })
        .collect()
}

/// Returns `history` with one more backup in the run `id`.
pub(super) fn add_backup(history: &[u8], id: u64) -> Bytes {
    let mut runs = decode(history);
    match runs.last_mut() {
        Some(last) if last.id == id => last.backups += 1,
        _ => runs.push(Run { id, backups: 1 }),
    }

    let mut encoded = Vec::new();
    for run in &runs[runs.len().saturating_sub(MAX_RUNS)..] {
        encoded.put_u64_le(run.id);
        encoded.put_u64_le(run.backups);
    }
    encoded.into()
}

/// Identifies the backup that a store was last restored from, or a backup itself. It is 0 if there is none.
pub(super) fn origin(marks: &BackupMarks) -> u64 {
    marks.restored.as_ref().map_or(0, |restored| digest(0, &restored.value))
}

/// Returns `true` if `store` has had everything that `backup` has, so that a new backup may replace that one.
///
/// `source_origin` is the [`origin`] of the store that `backup` was made of, or 0 if that is unknown.
pub(super) fn is_in_past(backup: &BackupMarks, source_origin: u64, store: &BackupMarks) -> bool {
    let runs =
        |marks: &BackupMarks| marks.history.as_ref().map_or(Vec::new(), |stored| decode(&stored.value));
    let has_count =
        |last: &Run| runs(store).iter().any(|run| run.id == last.id && run.backups >= last.backups);

    // A store of an earlier release, or with a full disk, has not counted the backup. A backup adds one version.
    let is_behind = store.last_version + 1 < backup.last_version;
    let is_from_other_backup = ![source_origin, origin(backup)].contains(&origin(store));

    runs(backup).last().is_none_or(has_count) && !is_behind && !is_from_other_backup
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_history_a_restore_from_another_backup_still_shows() {
        let marks = |restored: &'static str, last_version| BackupMarks {
            last_version,
            restored: Some(crate::storage::Versioned { version: 1, value: restored.into() }),
            ..BackupMarks::default()
        };
        let backup = marks("this backup", 10);
        let source_origin = origin(&marks("its origin", 0));

        let stores =
            [marks("its origin", 9), marks("this backup", 10), marks("its origin", 8), marks("older", 99)];
        assert_eq!(
            stores.map(|store| is_in_past(&backup, source_origin, &store)),
            [true, true, false, false]
        );
    }

    #[test]
    fn history_grows_with_the_runs_up_to_a_limit() {
        let mut history = Bytes::new();
        for id in (0..=MAX_RUNS as u64).chain([7; 3]) {
            history = add_backup(&history, id);
        }

        let runs = decode(&history);
        assert_eq!((runs.len(), runs[0].id, runs[MAX_RUNS - 1].backups), (MAX_RUNS, 2, 3));
    }
}
