//! Staging the files of the log: reusing the intact copies, and fetching and verifying the others.

use std::path::Path;
use std::{fs, io};

use folio_log::unstable::{has_records, verify_records};

use super::{Backup, verification_error};
use crate::storage::backup::destination::{Destination, OUTDATED_FILE};
use crate::storage::backup::extent::extend_digest;
use crate::storage::backup::inventory::Inventory;
use crate::storage::backup::protocol::{CHUNK_BYTES, Request, SourceFile, chunk_digest, is_zeros};
use crate::storage::backup::{BackupError, Progress};
use crate::storage::layer::{Directory, Mode, RealDirectory, RealFile, StoreFile};
use crate::storage::redb::{Extent, FileExtent};

/// The bytes that are written, read or verified between two pauses. A commit of the store may wait for one such step.
const STEP_BYTES: usize = 128 << 10;
/// The bytes that an unthrottled backup hands to the disk at once. With fewer, each read of the store waits for a write.
const WRITEBACK_BYTES: u64 = 8 * CHUNK_BYTES as u64;

impl Backup<'_, '_> {
    /// Stages `files`, and returns their extent.
    pub(super) fn copy_log(&mut self, files: &[SourceFile]) -> Result<Extent, BackupError> {
        let staging = self.destination.staging.clone();
        let interrupted = Inventory::read(&staging).map_err(BackupError::at(&staging))?;
        let mut extent = Extent::new();

        let mut missing = Vec::new();
        for (index, file) in files.iter().enumerate() {
            match self.reuse_file(file, &interrupted)? {
                Some(digest) => self.record_file(file, digest, &mut extent)?,
                None => missing.push((index, file)),
            }
            self.report.total_bytes += file.used_bytes;
            (self.progress)(Progress::Reusing { done_files: index + 1, total_files: files.len() });
            self.session.pace()?;
        }

        let total_bytes: u64 = missing.iter().map(|(_, file)| file.used_bytes).sum();
        let mut done_bytes = 0_u64;
        self.make_room(&missing, total_bytes)?;
        for (index, file) in missing {
            self.destination.check_space(total_bytes - done_bytes)?;
            let progress_at = |bytes| Progress::Log { done_bytes: done_bytes + bytes, total_bytes };
            let digest = self.copy_file(index, file, progress_at)?;
            self.record_file(file, digest, &mut extent)?;
            done_bytes += file.used_bytes;
        }

        self.segment = Vec::new();
        Ok(extent)
    }

    /// Removes the unfinished and outdated copies of the `missing` files, unless there is space for `bytes` beside them.
    ///
    /// These copies only save fetching some chunks again, so they must not be the reason for a refusal.
    fn make_room(&mut self, missing: &[(usize, &SourceFile)], bytes: u64) -> Result<(), BackupError> {
        if self.destination.check_space(bytes).is_ok() {
            return Ok(());
        }

        for name in missing.iter().map(|(_, file)| file.name.as_str()).chain([OUTDATED_FILE]) {
            self.destination.unstage(name).map_err(BackupError::at(&self.destination.staging))?;
            self.session.pace()?;
        }
        Ok(())
    }

    fn record_file(
        &mut self,
        file: &SourceFile,
        digest: u64,
        extent: &mut Extent,
    ) -> Result<(), BackupError> {
        let staging = &self.destination.staging;
        extent.insert(file.name.clone(), FileExtent { size: file.size, used_bytes: file.used_bytes, digest });
        self.inventory.add(staging, file, digest).map_err(BackupError::at(staging))
    }

    /// Stages an existing copy of `file` if it is current and intact, and returns its digest.
    fn reuse_file(&mut self, file: &SourceFile, interrupted: &Inventory) -> Result<Option<u64>, BackupError> {
        let staging = self.destination.staging.clone();

        // A staged link may belong to a backup that has been moved away, and on which a server now runs.
        let expected = if interrupted.has_copy(&staging, file) && has_one_link(&staging.join(&file.name)) {
            interrupted.digest_of(file)
        } else if self.try_link(file) {
            self.earlier.digest_of(file)
        } else {
            return Ok(None);
        };

        // A disk damages a file without changing its stamp.
        let checked = match expected {
            Some(_) => self.digest_copy(file, false),
            // An earlier release has recorded no digests, but records have checksums.
            None if has_records(&file.name) => {
                self.digest_copy(file, true).and_then(|digest| self.verify_segment(file).map(|()| digest))
            }
            None => return Ok(None),
        };
        match checked {
            Ok(digest) if expected.is_none_or(|expected| expected == digest) => Ok(Some(digest)),
            Ok(_) | Err(BackupError::Damaged(_) | BackupError::Io { .. }) => {
                tracing::warn!(file = file.name, "replacing a damaged file of the last backup");
                self.report.repaired_files += 1;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Stages the last backup's copy of `file`. Returns `false` if it is outdated, or there are no hard links.
    fn try_link(&self, file: &SourceFile) -> bool {
        let Destination { data, staging, .. } = &self.destination;

        // A server may be started on a kept backup, and would overwrite any shared file.
        !self.must_keep_earlier
            && self.earlier.has_copy(data, file)
            && self.destination.unstage(&file.name).is_ok()
            && fs::hard_link(data.join(&file.name), staging.join(&file.name)).is_ok()
    }

    /// Stages and verifies a file, and returns its digest. Fetches only the chunks that an earlier copy does not have.
    fn copy_file(
        &mut self,
        index: usize,
        file: &SourceFile,
        progress_at: impl Fn(u64) -> Progress,
    ) -> Result<u64, BackupError> {
        let Destination { data, staging, .. } = &self.destination;
        let path = staging.join(&file.name);
        let io_error = BackupError::at(&path);
        let copy = RealFile::new(self.destination.create(&file.name).map_err(io_error)?);
        let earlier = [self.open(staging, OUTDATED_FILE).ok(), self.open(data, &file.name).ok()];

        let is_segment = has_records(&file.name);
        let reads_back = self.session.is_throttled();
        self.prepare_segment_buffer(file);

        let mut chunk = Vec::new();
        let mut digest = 0;
        for offset in (0..file.used_bytes).step_by(CHUNK_BYTES) {
            chunk.resize(file.chunk_len(offset), 0);
            if !earlier.iter().flatten().any(|earlier| earlier.read_at(offset, &mut chunk).is_ok()) {
                chunk.fill(0);
            }
            self.update_chunk(index, offset, &mut chunk)?;
            digest = extend_digest(digest, &chunk);
            if is_segment && !reads_back {
                self.segment.extend_from_slice(&chunk);
            }
            self.session.pace()?;

            self.write_chunk(&copy, &path, offset, &chunk)?;
            (self.progress)(progress_at(offset + chunk.len() as u64));
        }

        copy.finish(file.size).map_err(io_error)?;
        copy.drop_cache();

        if reads_back && self.digest_copy(file, is_segment)? != digest {
            return Err(io_error(io::Error::other("the disk returns other data than was written")));
        }
        if is_segment {
            self.verify_segment(file)?;
        }
        Ok(digest)
    }

    fn write_chunk(
        &mut self,
        copy: &RealFile,
        path: &Path,
        offset: u64,
        chunk: &[u8],
    ) -> Result<(), BackupError> {
        let io_error = BackupError::at(path);
        if !self.session.is_throttled() && !is_zeros(chunk) {
            copy.write_at(offset, chunk).map_err(io_error)?;

            // The disk stores these chunks while the next are fetched.
            let end = offset + chunk.len() as u64;
            if end.is_multiple_of(WRITEBACK_BYTES) {
                copy.start_writeback(end - WRITEBACK_BYTES..end);
            }
            return Ok(());
        }

        // On a shared disk, a sync of the log would queue behind one large sync of this file.
        let steps = (offset..).step_by(STEP_BYTES).zip(chunk.chunks(STEP_BYTES));
        for (start, step) in steps.filter(|(_, step)| !is_zeros(step)) {
            copy.write_at(start, step).and_then(|()| copy.sync()).map_err(io_error)?;
            copy.drop_cache();
            self.session.pace()?;
        }
        Ok(())
    }

    fn prepare_segment_buffer(&mut self, file: &SourceFile) {
        self.segment.clear();
        if has_records(&file.name) {
            self.segment.reserve_exact(usize::try_from(file.used_bytes).unwrap_or(0));
        }
    }

    /// Returns the digest of the staged copy of `file`. If `fills_buffer`, also reads it into the segment buffer.
    fn digest_copy(&mut self, file: &SourceFile, fills_buffer: bool) -> Result<u64, BackupError> {
        let staging = self.destination.staging.clone();
        self.prepare_segment_buffer(file);
        let mut bytes = std::mem::take(&mut self.segment);

        let mut digest = 0;
        self.read_back(&staging, &file.name, file.used_bytes, |chunk| {
            digest = extend_digest(digest, chunk);
            if fills_buffer {
                bytes.extend_from_slice(chunk);
            }
        })?;
        self.segment = bytes;
        Ok(digest)
    }

    /// Checks the records of a staged segment, which must be in the segment buffer.
    fn verify_segment(&mut self, file: &SourceFile) -> Result<(), BackupError> {
        let path = self.destination.staging.join(&file.name);
        let copy = self.open(&self.destination.staging, &file.name).map_err(BackupError::at(&path))?;

        let mut paused_at = 0;
        let mut paced = Ok(());
        let verified = verify_records(&file.name, &copy, &self.segment, |end| {
            if end - paused_at >= STEP_BYTES && paced.is_ok() {
                paced = self.session.pace();
                paused_at = end;
            }
        });
        verified.map_err(|error| verification_error(&path, error)).and(paced)
    }

    /// Makes `chunk` equal to the snapshot's chunk at `offset`.
    fn update_chunk(&mut self, file: usize, offset: u64, chunk: &mut [u8]) -> Result<(), BackupError> {
        let reads_ahead = !self.session.is_throttled();
        let request = Request::Chunk { file, offset, known: chunk_digest(chunk), reads_ahead };
        self.report.copied_bytes += self.session.request(&request, |fetched| {
            if fetched.len() == chunk.len() {
                chunk.copy_from_slice(fetched);
            } else if !fetched.is_empty() {
                return None;
            }
            Some(fetched.len() as u64)
        })?;
        Ok(())
    }

    /// Passes up to `max_bytes` of a file to `visit`, in paced steps, and leaves none of it in the page cache.
    pub(super) fn read_back(
        &mut self,
        directory: &Path,
        name: &str,
        max_bytes: u64,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), BackupError> {
        let path = directory.join(name);
        let io_error = BackupError::at(&path);
        let file = self.open(directory, name).map_err(io_error)?;
        let end = file.size().map_err(io_error)?.min(max_bytes);

        let mut chunk = vec![0; CHUNK_BYTES];
        for offset in (0..end).step_by(CHUNK_BYTES) {
            chunk.truncate(usize::try_from(end - offset).unwrap_or(usize::MAX));
            for (start, step) in (offset..).step_by(STEP_BYTES).zip(chunk.chunks_mut(STEP_BYTES)) {
                file.read_at(start, step).map_err(io_error)?;
                self.session.pace()?;
            }
            file.drop_cached_range(offset..offset + CHUNK_BYTES as u64);
            visit(&chunk);
        }
        Ok(())
    }

    fn open(&self, directory: &Path, name: &str) -> io::Result<RealFile> {
        let file = RealDirectory::new(directory).open(name, Mode::Read)?;
        if self.session.is_throttled() {
            file.advise_single_pass();
        }
        Ok(file)
    }
}

/// Returns `true` if `path` is known to be the only name of a regular file.
#[cfg(unix)]
fn has_one_link(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;

    path.symlink_metadata().is_ok_and(|found| found.is_file() && found.nlink() == 1)
}

#[cfg(not(unix))]
fn has_one_link(_path: &Path) -> bool {
    false
}
