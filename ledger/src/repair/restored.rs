//! Turning a copy of a backup into a store: verifying it, and skipping the ledger IDs that were used since the backup.
//!
//! Clients and remote clusters still hold positions from after the backup. If a new entry got such a position, a late
//! acknowledgement would remove it unread. A backup can be restored many times, so the first new ID depends on the time:
//!
//! | Bits | Contents |
//! |---|---|
//! | 36 to 52 | The *period*: the time since 2026, in units of 2²⁴ ms. IDs thus stay exact in JavaScript. |
//! | 28 to 35 | The *slot*: the period modulo 64, or else the slot after that of the backup's next ID if that is higher |
//! | 0 to 27 | The time within the period, at 16,000 IDs per second |
//!
//! Pulsar Functions makes a sequence ID of the lowest 36 bits, which must rise, and stay below 2³⁵ as long as possible.
//! The slot depends on the backup only where that requires it, because readers need a later restore to have higher IDs.

use std::io;
use std::path::Path;

use bytes::Bytes;
use folio_log::storage::ask;
use folio_log::unstable::{LOCK_FILE, random_id};
use folio_log::wait;
use folio_sync::time::SystemClock;

use crate::inspect::CheckedStore;
use crate::managed::{NEXT_LEDGER_KEY, wall_millis};
use crate::storage::backup::extent::{self, RESTORING_FILE};
use crate::storage::layer::{Directory, Hold, RealDirectory, RealLock};
use crate::storage::{
    BackupMarks, Change, Cut, Damage, Expected, METADATA_FILE, MetadataStore, OpenError, RESTORED_KEY,
    RedbMetadata, RedbOptions,
};

/// The key in the metadata store that marks a copy whose original may still be in use. The application removes it.
pub const COPIED_KEY: &str = "copied";
/// The key under which the application records the identity of the store's files, to recognize a plain copy of them.
///
/// A restore removes it, because [`COPIED_KEY`] then says whether the original may be in use.
pub const IDENTITY_KEY: &str = "store-identity";

/// The start of 2026, in Unix milliseconds.
const ORIGIN_MS: u64 = 1_767_225_600_000;
const PERIOD_MS: i64 = 1 << 24;
const IDS_PER_MS: i64 = 16;
/// The number of IDs that the time within a period selects from.
const SLOT_IDS: i64 = PERIOD_MS * IDS_PER_MS;
const PERIOD_IDS: i64 = 1 << 36;
/// Half of the slots below 2³⁵. The others are for stores that are restored again.
const TIMED_SLOTS: i64 = 64;
/// The number of IDs that are skipped even if the clock is behind.
const MIN_SKIPPED_IDS: i64 = 1 << 24;

/// Returns the first ledger ID of a store that is restored now, from a backup whose next ID was `next`.
pub(super) fn first_id_after_restore(next: i64) -> i64 {
    first_id_at(next, wall_millis(&SystemClock::new()))
}

fn first_id_at(next: i64, unix_ms: u64) -> i64 {
    let ms = unix_ms.saturating_sub(ORIGIN_MS).cast_signed();
    let period = ms / PERIOD_MS;
    let offset = ms % PERIOD_MS * IDS_PER_MS;

    // The backup is of a store that was restored earlier in this period.
    if next / PERIOD_IDS == period && period > 0 && next % SLOT_IDS < offset {
        return next - next % SLOT_IDS + offset;
    }

    let slot = ((next % PERIOD_IDS + MIN_SKIPPED_IDS) / SLOT_IDS + 1).max(period % TIMED_SLOTS);
    period.max(next / PERIOD_IDS).saturating_mul(PERIOD_IDS).saturating_add(slot * SLOT_IDS + offset)
}

/// Keeps writers out of `directory`. Returns `None` if it has no usable lock file, and thus no writer.
pub(super) fn lock_for_reading(directory: &Path) -> Result<Option<RealLock>, OpenError> {
    match RealDirectory::new(directory).lock(LOCK_FILE, Hold::Shared) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::Locked { path: directory.display().to_string() })
        }
        locked => Ok(locked.ok()),
    }
}

/// If `directory` is a backup that was never used, verifies it and [adopts](adopt) it.
///
/// This must precede the recovery of the log, which would truncate an incomplete copy.
pub(crate) fn adopt_if_backup(directory: &Path, is_read_only: bool) -> Result<(), OpenError> {
    let refuse = |reason: String| {
        OpenError::from(io::Error::new(io::ErrorKind::InvalidData, reason)).with_path(directory.display())
    };
    if directory.join(RESTORING_FILE).exists() {
        return Err(refuse("it is an unfinished restore; run `folio restore` again".to_owned()));
    }

    let _lock = lock_for_reading(directory)?;
    let marks = BackupMarks::read(directory)?;
    if !marks.is_unused_backup() {
        // Damage can make a backup look used.
        return if marks.extent.is_some() { RedbMetadata::verify(directory) } else { Ok(()) };
    }

    let mut next_logged = 0;
    let findings = check_copy(directory, &marks, &mut |percent| {
        if percent >= next_logged {
            tracing::info!(percent, "verifying the restored backup");
            next_logged = percent + 10;
        }
    })?;
    if !findings.faults.is_empty() {
        return Err(refuse(format!(
            "{}; restore the backup again with `folio restore`, or copy what is intact with `folio repair`",
            findings.faults.join("; ")
        )));
    }

    if is_read_only { Ok(()) } else { adopt(directory, &marks, false) }
}

/// What the check of a backup, or of a copy of a store, has found.
pub(super) struct CopyFindings {
    pub(super) faults: Vec<String>,
    /// An incomplete last write, which is no fault in the copy of a store that has crashed.
    pub(super) cut: Option<Cut>,
}

/// Reads the whole log and the metadata. Calls `progress` with the percentage done.
pub(super) fn check_copy(
    directory: &Path,
    marks: &BackupMarks,
    progress: &mut dyn FnMut(u64),
) -> Result<CopyFindings, OpenError> {
    progress(0);
    if let Some(recorded) = marks.valid_extent().filter(|recorded| !extent::is_exceeded(directory, recorded))
    {
        RedbMetadata::verify(directory)?;
        let damages = extent::compare(directory, recorded, progress)?;
        return Ok(CopyFindings { faults: damages.iter().map(Damage::to_string).collect(), cut: None });
    }

    // Only the metadata can now show that the log lacks entries, or that it is from a later time. Raising the next ID of
    // such older metadata would make a repair take the later ledgers for deleted ones.
    let inspection = CheckedStore::open(directory)?.findings;
    let damages = inspection.all_damages().filter(|damage| damage.file != RESTORING_FILE);
    let faults = damages.map(Damage::to_string).chain(inspection.mismatches.clone()).collect();
    Ok(CopyFindings { faults, cut: inspection.cut })
}

/// Makes a verified copy an ordinary store, whose new ledgers get IDs that were never used.
///
/// The store gets [`COPIED_KEY`] unless it `replaces_original`.
pub(super) fn adopt(directory: &Path, marks: &BackupMarks, replaces_original: bool) -> Result<(), OpenError> {
    let path = directory.join(METADATA_FILE);
    let failed = |error| OpenError::from(io::Error::other(error)).with_path(path.display());
    let put = |key: &str, value| Change { key: key.to_owned(), expected: Expected::Any, value: Some(value) };

    let metadata = RedbMetadata::open(&path, &RedbOptions::default())?;
    let stored = wait(ask(|done| metadata.get(NEXT_LEDGER_KEY, done))).map_err(failed)?;
    let next = stored.and_then(|stored| stored.value[..].try_into().ok()).map_or(0, i64::from_le_bytes);

    let copied = (!replaces_original).then(Bytes::new);
    let mut changes = vec![
        Change { key: COPIED_KEY.to_owned(), expected: Expected::Any, value: copied },
        Change { key: IDENTITY_KEY.to_owned(), expected: Expected::Any, value: None },
    ];

    // The ID goes last, because a store whose last change is to `RESTORED_KEY` counts as an unused backup.
    if !marks.is_unused_backup() {
        changes.push(put(RESTORED_KEY, random_id().to_string().into()));
    }
    changes.push(put(NEXT_LEDGER_KEY, Bytes::copy_from_slice(&first_id_after_restore(next).to_le_bytes())));
    wait(ask(|done| metadata.commit(changes, done))).map(drop).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn each_restore_of_a_backup_skips_what_the_last_one_can_have_used() {
        for unix_ms in (ORIGIN_MS..ORIGIN_MS + DAY_MS).step_by(1_000) {
            assert!(first_id_at(3_000, unix_ms + 1_000) >= first_id_at(3_000, unix_ms) + 16_000);
        }
    }

    #[test]
    fn going_back_to_a_backup_from_before_a_recent_restore_raises_the_ids() {
        let first_restore = ORIGIN_MS + 400 * DAY_MS;
        let newer_backup = first_id_at(3_000, first_restore) + 1_000;

        for now in [1_000, DAY_MS, 7 * DAY_MS].map(|delay| first_restore + delay) {
            assert!(first_id_at(newer_backup, now) > newer_backup + 10_000);
            assert!(first_id_at(3_000, now + 1_000) > first_id_at(newer_backup, now));
        }
    }

    #[test]
    fn ids_and_their_sequence_ids_rise_through_fifty_years_of_restores() {
        let mut next = 3_000;
        for restore in 0..50 {
            // Some restores run with a clock that is not set.
            let unix_ms = if restore % 10 == 5 { 0 } else { ORIGIN_MS + restore * 365 * DAY_MS };
            let first = first_id_at(next, unix_ms);

            assert!(first > next + MIN_SKIPPED_IDS && first < 1 << 53);
            assert!(first << 28 > (next + MIN_SKIPPED_IDS) << 28, "restore {restore}");
            next = first + 1_000_000;
        }
    }
}
