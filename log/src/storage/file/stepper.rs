//! Driving a store without threads, for deterministic tests.

use std::fmt;
use std::time::Duration;

use folio_sync::time::Instant;

use super::archiver::JobEnd;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// Drives the writer of a store opened with [`open_stepped`](super::FileStorage::open_stepped), for tests.
pub struct Stepper<D: Directory>(pub(super) Option<LogWriter<D>>);

impl<D: Directory> Stepper<D> {
    /// Processes and completes all queued requests.
    pub fn step(&mut self) {
        let Some(writer) = &mut self.0 else { return };
        let mut requests = Vec::new();
        writer.shared().inbox.try_recv_all(&mut requests);
        writer.process_requests(&mut requests, || false);
        writer.remove_free_segments(1);
    }

    /// Runs one step of compaction without the usual delay. Returns `true` if it moved entries.
    pub fn compact(&mut self) -> bool {
        self.0.as_mut().is_some_and(LogWriter::compact_now)
    }

    /// Runs the next step of the background work that is due at `now`. Returns the time until the next, if any.
    ///
    /// A job of the archive writes its files in one call, and takes effect in a later one.
    pub fn maintain(&mut self, now: Instant) -> Option<Duration> {
        self.0.as_mut()?.maintain(now, 0)
    }

    /// Installs the pending job of the archive, or else starts one for the sealed segments, even if none is due.
    ///
    /// Returns `true` if it installed a job.
    pub fn archive(&mut self) -> bool {
        let Some(writer) = self.0.as_mut().filter(|writer| writer.failure.is_none()) else { return false };
        if writer.archiver.pending_job().is_some() {
            return matches!(writer.finish_job(), Ok(JobEnd::Installed));
        }

        // The next call tries again.
        let _started = writer.start_job(u64::MAX, true);
        false
    }

    /// Moves every ledger and entry to the archive.
    ///
    /// # Errors
    /// Fails if the store is read-only, full or damaged, or if an I/O operation fails.
    pub fn archive_all(&mut self) -> Result<(), StoreError> {
        let writer = self.0.as_mut().ok_or(StoreError::ReadOnly)?;
        writer.failure.clone().map_or(Ok(()), Err)?;

        let sealed = writer.active.generation;
        writer.roll()?;
        writer.archive_now(sealed)?;
        writer.roll()
    }

    /// Returns the number of ledgers, groups, tombstones and runs that the store has in memory.
    pub fn resident_items(&self) -> usize {
        let Some(LogWriter { table, shared, .. }) = &self.0 else { return 0 };
        let index = &shared.state.lock().index;
        let runs = index.segments.keys().flat_map(|&generation| index.segment_runs(generation)).count();
        table.ledgers.len() + table.groups.len() + table.tombstones.len() + runs
    }

    /// Processes the queued requests, then shuts the writer down cleanly, as dropping a normal store does.
    pub fn finish(mut self) {
        self.step();
        if let Some(writer) = &mut self.0 {
            writer.shutdown();
        }
    }
}

impl<D: Directory> fmt::Debug for Stepper<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stepper").finish_non_exhaustive()
    }
}
