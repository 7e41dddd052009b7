//! The destination's side of a backup: staging the metadata and the log's files, and verifying them.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::{fs, io};

use folio_log::unstable::{has_records, platform, verify_log, verify_records};

use super::destination::{Destination, list};
use super::inventory::{INVENTORY_FILE, Inventory, STORE_ID};
use super::protocol::{
    CHUNK_BYTES, Contents, Request, SourceFile, Values, chunk_digest, digest, is_zeros, value_digest,
};
use super::session::{Exchange, Session};
use super::{BackupError, BackupReport, Progress};
use crate::storage::layer::{Directory, Mode, RealDirectory, RealFile, StoreFile};
use crate::storage::redb::{EarlierCopy, MetadataCopy};
use crate::storage::{METADATA_FILE, OpenError};

/// The space that a backup leaves free on its disk, in segments of the store.
const MARGIN_SEGMENTS: u64 = 4;

/// The bytes that are written, read or verified between two pauses. A commit of the store may wait for one such step.
const STEP_BYTES: usize = 128 << 10;

/// Backs up the store that `exchange` reaches to `directory`. Calls `progress` after each small step.
///
/// # Errors
/// See [`BackupError`].
pub fn back_up(
    directory: &Path,
    exchange: Exchange<'_>,
    progress: &mut dyn FnMut(Progress),
) -> Result<BackupReport, BackupError> {
    // In this order, so that a source that refuses leaves no directory behind.
    let session = Session::connect(exchange)?;
    let destination = Destination::open(directory)?;

    let earlier = Inventory::read(&destination.data).map_err(BackupError::at(&destination.data))?;
    let inventory = Inventory::default();
    let report = BackupReport::default();
    Backup { session, destination, earlier, inventory, segment: Vec::new(), report, progress }.run()
}

struct Backup<'a, 'b> {
    session: Session<'a>,
    destination: Destination,
    /// The files of the last backup.
    earlier: Inventory,
    /// The files of this backup so far.
    inventory: Inventory,
    /// The buffer in which segments are verified. It is reused, because faulting its pages in delays other processes.
    segment: Vec<u8>,
    report: BackupReport,
    progress: &'b mut dyn FnMut(Progress),
}

impl Backup<'_, '_> {
    fn run(mut self) -> Result<BackupReport, BackupError> {
        self.check_earlier_backup()?;

        let contents = self.session.start(self.destination.id()?)?;
        if self.earlier.0.get(STORE_ID).is_some_and(|&id| id != 0 && id != contents.store_id) {
            let reason =
                "it has the backup of another store, or of this one before a repair; use a new directory";
            return Err(self.destination.refuse(reason));
        }
        self.inventory.0.insert(STORE_ID.to_owned(), contents.store_id);

        let segments = contents.files.iter().filter(|file| has_records(&file.name));
        self.destination.margin_bytes = MARGIN_SEGMENTS * segments.map(|file| file.size).max().unwrap_or(0);
        if self.destination.check_space(0).is_err() {
            self.remove_outdated_files(&contents)?;
        }

        // The metadata goes first, because the store holds old values in memory until then.
        self.copy_metadata(&contents)?;
        self.session.request(&Request::ReleaseMetadata, |_| Some(()))?;

        self.remove_outdated_files(&contents)?;
        self.copy_log(&contents.files)?;
        self.session.release();

        (self.progress)(Progress::Verifying);
        self.verify()?;
        self.destination.commit()?;

        if let Err(error) = self.remove_earlier_backup() {
            tracing::warn!(%error, "could not remove the earlier backup; the next backup tries again");
        }
        Ok(self.report)
    }

    /// Fails if the last backup has been used as a store. It may then have messages that exist nowhere else.
    fn check_earlier_backup(&mut self) -> Result<(), BackupError> {
        let data = self.destination.data.clone();
        for name in list(&data)? {
            let listed = self.earlier.0.get(&name).copied();
            if listed.is_none() || name == METADATA_FILE && listed != Some(self.digest_metadata(&data)?) {
                return Err(self.destination.refuse(format!(
                    "data/{name} has changed since the last backup, as when a server has run on it; move the \
                     directory `data` away, or delete it"
                )));
            }
        }
        Ok(())
    }

    /// Removes what an interrupted backup has staged, and the store no longer has.
    fn remove_outdated_files(&mut self, contents: &Contents) -> Result<(), BackupError> {
        let staging = RealDirectory::new(&self.destination.staging);
        let needed: HashSet<_> = contents.files.iter().map(|file| file.name.as_str()).collect();

        for name in list(staging.path())? {
            if name != METADATA_FILE && !needed.contains(name.as_str()) {
                staging.remove_gradually(&name).map_err(BackupError::at(staging.path()))?;
                self.session.pace()?;
            }
        }
        Ok(())
    }

    /// Writes a new metadata file, from the earlier copy's unchanged values and the store's other values.
    fn copy_metadata(&mut self, contents: &Contents) -> Result<(), BackupError> {
        let path = self.destination.staging.join(METADATA_FILE);
        let io_error = BackupError::at(&path);
        let earlier = EarlierCopy::open(&self.destination.data.join(METADATA_FILE))
            .or_else(|| EarlierCopy::open(&path));
        let file = self.destination.create(METADATA_FILE).map_err(io_error)?;
        let copy = file.try_clone().and_then(|file| MetadataCopy::create(file, &contents.metadata_fields));
        let copy = copy.map_err(io_error)?;

        let size = |key: &String, stored: &Vec<u8>| (key.len() + stored.len()) as u64;
        let mut count = 0;
        let mut resume_after = Some(String::new());
        while let Some(after) = resume_after {
            let local = earlier.as_ref().map(|earlier| earlier.values_after(&after)).unwrap_or_default();
            let known = local.iter().map(|(key, stored)| value_digest(key, stored)).collect();
            let response = self.session.request(&Request::Values { after, known }, |fields| {
                Values::decode(fields)
                    .filter(|values| values.unchanged.iter().all(|&index| index < local.len()))
            })?;
            self.report.copied_bytes +=
                response.changed.iter().map(|(key, stored)| size(key, stored)).sum::<u64>();

            let unchanged = response.unchanged.iter().map(|&index| local[index].clone());
            let values: BTreeMap<_, _> = unchanged.chain(response.changed).collect();
            let bytes: u64 = values.iter().map(|(key, stored)| size(key, stored)).sum();
            self.destination.check_space(bytes)?;
            copy.insert(&values).map_err(io_error)?;
            self.report.total_bytes += bytes;

            count += values.len() as u64;
            (self.progress)(Progress::Metadata { values: count });
            self.session.pace()?;
            resume_after = response.resume_after;
        }

        copy.mark_restored().map_err(io_error)?;

        // Closing the database writes to its file, and reports no error.
        drop(copy);
        platform::sync_all(&file).map_err(io_error)
    }

    fn copy_log(&mut self, files: &[SourceFile]) -> Result<(), BackupError> {
        let staging = self.destination.staging.clone();
        let io_error = BackupError::at(&staging);
        let interrupted = Inventory::read(&staging).map_err(io_error)?;

        let mut missing = Vec::new();
        for (index, file) in files.iter().enumerate() {
            // A staged link may belong to a backup that has been moved away, and on which a server now runs.
            let is_staged = interrupted.has_copy(&staging, file) && has_one_link(&staging.join(&file.name));
            if is_staged || self.try_link(file) {
                self.inventory.add(&staging, file).map_err(io_error)?;
            } else {
                missing.push((index, file));
            }
            self.report.total_bytes += file.used_bytes;
            self.session.pace()?;
        }

        let total_bytes: u64 = missing.iter().map(|(_, file)| file.used_bytes).sum();
        let mut done_bytes = 0_u64;
        for (index, file) in missing {
            self.destination.check_space(total_bytes - done_bytes)?;
            self.copy_file(index, file, |bytes| Progress::Log {
                done_bytes: done_bytes + bytes,
                total_bytes,
            })?;
            self.inventory.add(&staging, file).map_err(io_error)?;
            done_bytes += file.used_bytes;
        }
        self.segment = Vec::new();
        Ok(())
    }

    /// Stages the last backup's copy of `file`. Returns `false` if it is outdated, or there are no hard links.
    fn try_link(&self, file: &SourceFile) -> bool {
        let Destination { data, staging, .. } = &self.destination;
        self.earlier.has_copy(data, file)
            && self.destination.unstage(&file.name).is_ok()
            && fs::hard_link(data.join(&file.name), staging.join(&file.name)).is_ok()
    }

    /// Stages and verifies a file. Fetches only the chunks that an earlier copy with its name does not have.
    fn copy_file(
        &mut self,
        index: usize,
        file: &SourceFile,
        progress_at: impl Fn(u64) -> Progress,
    ) -> Result<(), BackupError> {
        let staging = self.destination.staging.clone();
        let path = staging.join(&file.name);
        let io_error = BackupError::at(&path);
        let earlier = [&staging, &self.destination.data].map(|directory| open(directory, &file.name).ok());
        let copy = RealFile::new(self.destination.create(&file.name).map_err(io_error)?);

        let mut chunk = Vec::new();
        for offset in (0..file.used_bytes).step_by(CHUNK_BYTES) {
            chunk.resize(file.chunk_len(offset), 0);
            if !earlier.iter().flatten().any(|earlier| earlier.read_at(offset, &mut chunk).is_ok()) {
                chunk.fill(0);
            }
            self.update_chunk(index, offset, &mut chunk)?;
            self.session.pace()?;

            // On a shared disk, a sync of the log would queue behind one large sync of this file.
            let steps = (offset..).step_by(STEP_BYTES).zip(chunk.chunks(STEP_BYTES));
            for (start, step) in steps.filter(|(_, step)| !is_zeros(step)) {
                copy.write_at(start, step).and_then(|()| copy.sync()).map_err(io_error)?;
                copy.drop_cache();
                self.session.pace()?;
            }
            (self.progress)(progress_at(offset + chunk.len() as u64));
        }
        copy.finish(file.size).map_err(io_error)?;

        if has_records(&file.name) { self.verify_segment(file, &copy) } else { Ok(()) }
    }

    /// Reads the staged `copy` of a segment back from the disk, and checks its records.
    fn verify_segment(&mut self, file: &SourceFile, copy: &RealFile) -> Result<(), BackupError> {
        let staging = self.destination.staging.clone();
        let mut bytes = std::mem::take(&mut self.segment);
        bytes.clear();
        bytes.reserve_exact(usize::try_from(file.used_bytes).unwrap_or(0));
        self.read_back(&staging, &file.name, file.used_bytes, |chunk| bytes.extend_from_slice(chunk))?;

        let mut paused_at = 0;
        let mut paced = Ok(());
        let verified = verify_records(&file.name, copy, &bytes, |end| {
            if end - paused_at >= STEP_BYTES && paced.is_ok() {
                paced = self.session.pace();
                paused_at = end;
            }
        });
        self.segment = bytes;
        verified.map_err(|error| verification_error(&staging.join(&file.name), error)).and(paced)
    }

    /// Makes `chunk` equal to the snapshot's chunk at `offset`.
    fn update_chunk(&mut self, file: usize, offset: u64, chunk: &mut [u8]) -> Result<(), BackupError> {
        let request = Request::Chunk { file, offset, known: chunk_digest(chunk) };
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
    fn read_back(
        &mut self,
        directory: &Path,
        name: &str,
        max_bytes: u64,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), BackupError> {
        let path = directory.join(name);
        let io_error = BackupError::at(&path);
        let file = open(directory, name).map_err(io_error)?;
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

    /// Returns the digest that the inventory stores, which depends on [`CHUNK_BYTES`].
    fn digest_metadata(&mut self, directory: &Path) -> Result<u64, BackupError> {
        let mut sum = 0;
        self.read_back(directory, METADATA_FILE, u64::MAX, |chunk| sum = digest(sum, chunk))?;
        Ok(sum)
    }

    /// Checks that the staged store would open, and completes its inventory.
    fn verify(&mut self) -> Result<(), BackupError> {
        let staging = self.destination.staging.clone();
        let io_error = BackupError::at(&staging);

        let verified = verify_log(&staging).and_then(|()| MetadataCopy::verify(&staging.join(METADATA_FILE)));
        if let Err(error) = verified {
            // The next attempt must compare the staged files with the store's, instead of trusting them.
            self.destination.unstage(INVENTORY_FILE).map_err(io_error)?;
            return Err(verification_error(&staging, error));
        }

        let metadata = self.digest_metadata(&staging)?;
        self.inventory.0.insert(METADATA_FILE.to_owned(), metadata);
        self.inventory.write(&staging).map_err(io_error)
    }

    /// Removes the backup that the commit has moved to the staging directory, if there was one.
    fn remove_earlier_backup(&self) -> io::Result<()> {
        let staging = RealDirectory::new(&self.destination.staging);
        if !staging.path().exists() {
            return Ok(());
        }

        // Removing a file that the new backup shares frees no blocks, and so delays no sync.
        for name in staging.list()? {
            if self.earlier.0.get(&name) != self.inventory.0.get(&name) {
                staging.remove_gradually(&name)?;
            }
        }
        fs::remove_dir_all(staging.path())
    }
}

fn open(directory: &Path, name: &str) -> io::Result<RealFile> {
    RealDirectory::new(directory).open(name, Mode::Read).inspect(RealFile::advise_single_pass)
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

fn verification_error(path: &Path, error: OpenError) -> BackupError {
    match error {
        OpenError::Damaged(mut damages) if !damages.is_empty() => {
            BackupError::Damaged(damages.swap_remove(0))
        }
        OpenError::Io { error, .. } => BackupError::at(path)(error),
        other => BackupError::at(path)(io::Error::other(other)),
    }
}
