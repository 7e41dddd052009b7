//! Pinning the log's files for a backup.
//!
//! Appends, compaction and archiving continue, but a pinned file that they free is neither reused nor removed until
//! the backup's lease ends. After a crash, the next open finds such a file to be free. On a full disk, the store ends
//! the lease rather than refuse writes.

use std::collections::HashSet;
use std::fmt;
use std::mem::take;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::Instant;

use super::archive::Archive;
use super::request::WriteRequest;
use super::segment::{FileId, FileKind, Segment, index_name};
use super::writer::LogWriter;
use super::{FileStorage, Shared};
use crate::storage::backup::{Lease, LeaseEnd};
use crate::storage::done::Done;
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, RealDirectory};

/// How often an idle writer checks whether the lease has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The log between two commits.
pub struct PinnedLog {
    pub store_id: Option<u64>,
    archive: Arc<Archive>,
    /// The sealed segments with live entries that are not archived, and their generations.
    recent: Vec<(u64, Arc<Segment>)>,
    active: PinnedFile,
}

impl fmt::Debug for PinnedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PinnedLog").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub struct PinnedFile {
    pub name: String,
    /// A random number that differs each time a file with this name is created or reused.
    pub generation: u64,
    /// For the active segment, the end of the log. Nothing before it changes.
    pub active_end: Option<u64>,
    /// Whether recovery can do without the file, which may then be missing.
    pub is_optional: bool,
}

impl PinnedFile {
    fn new(name: String, generation: u64) -> Self {
        Self { name, generation, active_end: None, is_optional: false }
    }
}

impl PinnedLog {
    /// Returns the files from which recovery rebuilds this state.
    pub fn files(&self) -> Vec<PinnedFile> {
        let archived = self.archive.files_with_ids().map(|(file, id)| PinnedFile::new(file.name.clone(), id));
        let mut files: Vec<_> = archived.collect();

        for (generation, segment) in &self.recent {
            files.push(PinnedFile::new(segment.name.clone(), *generation));
            files.push(PinnedFile {
                is_optional: true,
                ..PinnedFile::new(index_name(segment.slot), *generation)
            });
        }

        // The index that the active segment gets later would prove that a newer segment is missing.
        files.push(self.active.clone());
        files
    }
}

/// A handle with which a backup pins the log.
pub struct LogPinner(Arc<Shared<RealDirectory>>);

impl fmt::Debug for LogPinner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogPinner").finish_non_exhaustive()
    }
}

impl FileStorage {
    #[doc(hidden)]
    pub fn pinner(&self) -> LogPinner {
        LogPinner(Arc::clone(&self.shared))
    }
}

impl LogPinner {
    pub fn directory(&self) -> &RealDirectory {
        &self.0.files.directory
    }

    /// Pins the log until `lease` ends. The writer completes `done` before it makes any further change.
    pub fn pin(&self, lease: Arc<Lease>, done: Done<PinnedLog>) {
        self.0.submit(WriteRequest::Pin { lease, done });
    }
}

/// The writer's record of the pinned files. Dropping it ends the lease.
pub(super) struct BackupPin {
    lease: Arc<Lease>,
    files: HashSet<FileId>,
    /// The pinned files that the store no longer needs, with the generations of the log's segments.
    withheld: Vec<(u64, Arc<Segment>)>,
}

impl Drop for BackupPin {
    fn drop(&mut self) {
        self.lease.end(LeaseEnd::Released);
    }
}

impl<D: Directory> LogWriter<D> {
    pub(super) fn pin_for_backup(&mut self, lease: Arc<Lease>) -> Result<PinnedLog, StoreError> {
        self.commit()?;
        self.release_pin(LeaseEnd::Released);

        let state = self.shared.state.lock();
        let sealed = state.index.segments.range(..self.active.generation);
        let recent: Vec<_> =
            sealed.map(|(&generation, usage)| (generation, Arc::clone(&usage.segment))).collect();
        drop(state);

        let archive = Arc::clone(&self.archiver.current);
        let mut files: HashSet<_> = archive.files().map(|file| file.id()).collect();
        files.extend(recent.iter().map(|(_, segment)| segment.id()));
        files.insert(self.active.segment.id());
        self.backup_pin = Some(BackupPin { lease, files, withheld: Vec::new() });

        let active = PinnedFile {
            active_end: Some(self.active.write_offset.into()),
            ..PinnedFile::new(self.active.segment.name.clone(), self.active.generation)
        };
        Ok(PinnedLog { store_id: self.table.store_id, archive, recent, active })
    }

    /// Takes over a file that has become free if it is pinned. Returns `false` if the caller may dispose of it.
    pub(super) fn withhold_if_pinned(&mut self, generation: u64, file: &Arc<Segment>) -> bool {
        let Some(pin) = self.backup_pin.as_mut().filter(|pin| pin.files.contains(&file.id())) else {
            return false;
        };
        pin.withheld.push((generation, Arc::clone(file)));
        true
    }

    /// Ends a backup that withholds space, and frees that space. Returns `false` if there is none.
    pub(super) fn reclaim_pinned_space(&mut self) -> bool {
        let has_withheld = self.backup_pin.as_ref().is_some_and(|pin| !pin.withheld.is_empty());
        if has_withheld {
            tracing::warn!("ending a backup, because the disk is full");
            self.release_pin(LeaseEnd::DiskFull);
        }
        has_withheld
    }

    /// Releases the pin once its lease has ended. Returns the time until the next call, if any.
    pub(super) fn check_pin(&mut self, now: Instant) -> Option<Duration> {
        let lease = &self.backup_pin.as_ref()?.lease;
        lease.expire_if_idle(now);

        if !lease.is_active() {
            self.release_pin(LeaseEnd::Released);
        } else if self.is_short_of_space() || self.shared.state.lock().refusal == Some(StoreError::Full) {
            self.reclaim_pinned_space();
        }
        Some(POLL_INTERVAL)
    }

    pub(super) fn release_pin(&mut self, reason: LeaseEnd) {
        let Some(mut pin) = self.backup_pin.take() else { return };
        pin.lease.end(reason);

        for (generation, file) in take(&mut pin.withheld) {
            if file.kind == FileKind::Log {
                self.add_free_segment(generation, file);
            } else if reason == LeaseEnd::DiskFull {
                self.shared.files.remove(&file);
            } else {
                self.remove_file(file);
            }
        }
    }
}
