//! The destination's side of a backup: staging the metadata and the log's files, and verifying them.

mod log;

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::{fs, io};

use folio_log::unstable::{has_records, peek_store_id, verify_log};

use super::destination::{BEING_READ, Destination, OUTDATED_FILE, list};
use super::inventory::{INVENTORY_FILE, Inventory, ORIGIN, STORE_ID};
use super::protocol::{Contents, Request, Values, digest, value_digest};
use super::session::{Exchange, Session};
use super::{BackupError, BackupReport, Pace, Progress, history};
use crate::storage::layer::{Directory, RealDirectory};
use crate::storage::redb::{BackupMarks, EarlierCopy, MetadataCopy};
use crate::storage::{METADATA_FILE, OpenError, RedbMetadata};

/// The space that a backup leaves free on its disk, in segments of the store.
const MARGIN_SEGMENTS: u64 = 4;

/// Backs up the store that `exchange` reaches to `directory`. Calls `progress` after each small step.
///
/// # Errors
/// See [`BackupError`].
pub fn back_up(
    directory: &Path,
    exchange: Exchange<'_>,
    progress: &mut dyn FnMut(Progress),
) -> Result<BackupReport, BackupError> {
    back_up_at(Pace::Throttled, directory, exchange, progress)
}

/// Like [`back_up`], at the given `pace`.
///
/// # Errors
/// See [`BackupError`].
pub fn back_up_at(
    pace: Pace,
    directory: &Path,
    exchange: Exchange<'_>,
    progress: &mut dyn FnMut(Progress),
) -> Result<BackupReport, BackupError> {
    // In this order, so that a source that refuses leaves no directory behind.
    let session = Session::connect(exchange, pace)?;
    let destination = Destination::open(directory)?;

    let earlier = Inventory::read(&destination.data).map_err(BackupError::at(&destination.data))?;
    let backup = Backup {
        session,
        destination,
        earlier,
        must_keep_earlier: false,
        inventory: Inventory::default(),
        segment: Vec::new(),
        report: BackupReport::default(),
        progress,
    };
    backup.run()
}

struct Backup<'a, 'b> {
    session: Session<'a>,
    destination: Destination,
    /// The files of the last backup.
    earlier: Inventory,
    /// Whether the last backup may have messages that the store lacks.
    must_keep_earlier: bool,
    /// The files of this backup so far.
    inventory: Inventory,
    /// The buffer in which segments are verified. It is reused, because faulting its pages in delays other processes.
    segment: Vec<u8>,
    report: BackupReport,
    progress: &'b mut dyn FnMut(Progress),
}

impl Backup<'_, '_> {
    fn run(mut self) -> Result<BackupReport, BackupError> {
        let has_earlier = !list(&self.destination.data)?.is_empty();
        let earlier_marks = self.read_earlier_marks()?;

        let contents = self.session.start(self.destination.id()?)?;
        if self.is_of_another_store(contents.store_id) {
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
        let metadata = self.copy_metadata(&contents)?;
        self.session.request(&Request::ReleaseMetadata, |_| Some(()))?;

        let marks = metadata.marks();
        let earlier_origin = self.earlier.0.get(ORIGIN).copied().unwrap_or(0);
        let is_outdated =
            earlier_marks.is_some_and(|earlier| history::is_in_past(&earlier, earlier_origin, &marks));
        self.inventory.0.insert(ORIGIN.to_owned(), history::origin(&marks));
        self.must_keep_earlier = has_earlier && !is_outdated;

        self.remove_outdated_files(&contents)?;
        let extent = self.copy_log(&contents.files)?;
        self.session.release();
        metadata.finish(&extent).map_err(BackupError::at(&self.destination.staging.join(METADATA_FILE)))?;

        (self.progress)(Progress::Verifying);
        self.verify()?;
        self.report.kept_backup = self.destination.commit(self.must_keep_earlier)?;

        if let Err(error) = self.remove_earlier_backup() {
            tracing::warn!(%error, "could not remove the earlier backup; the next backup tries again");
        }
        Ok(self.report)
    }

    fn is_of_another_store(&self, store_id: u64) -> bool {
        // The inventory has no checksum, so the log must confirm a difference.
        self.earlier.0.get(STORE_ID).is_some_and(|&id| id != 0 && id != store_id)
            && peek_store_id(RealDirectory::new(&self.destination.data)) != Some(store_id)
    }

    /// Returns the marks of the last backup, unless it has been used as a store, or damage makes that unknown.
    fn read_earlier_marks(&mut self) -> Result<Option<BackupMarks>, BackupError> {
        let data = self.destination.data.clone();
        let is_listed = list(&data)?.iter().all(|name| self.earlier.0.contains_key(name));
        let is_unchanged =
            self.digest_metadata(&data).is_ok_and(|found| self.earlier.0.get(METADATA_FILE) == Some(&found));
        if !is_listed || !is_unchanged {
            return Ok(None);
        }
        BackupMarks::read(&data).map(Some).map_err(|_| self.destination.refuse(BEING_READ))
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
    fn copy_metadata(&mut self, contents: &Contents) -> Result<MetadataCopy, BackupError> {
        let path = self.destination.staging.join(METADATA_FILE);
        let io_error = BackupError::at(&path);
        let file = self.destination.create(METADATA_FILE).map_err(io_error)?;
        let copy = MetadataCopy::create(file, &contents.metadata_fields).map_err(io_error)?;
        let mut earlier = EarlierCopy::open(&self.destination.data.join(METADATA_FILE))
            .or_else(|| EarlierCopy::open(&self.destination.staging.join(OUTDATED_FILE)));

        let size = |key: &String, stored: &Vec<u8>| (key.len() + stored.len()) as u64;
        let mut count = 0;
        let mut resume_after = Some(String::new());
        while let Some(after) = resume_after {
            let local = earlier.as_ref().map_or_default(|earlier| earlier.values_after(&after));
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
            if self.destination.check_space(bytes).is_err() {
                // The copy of an interrupted backup only saves fetching its values again.
                earlier = None;
                self.destination.unstage(OUTDATED_FILE).map_err(io_error)?;
                self.destination.check_space(bytes)?;
            }
            copy.insert(&values).map_err(io_error)?;
            self.report.total_bytes += bytes;

            count += values.len() as u64;
            (self.progress)(Progress::Metadata { values: count });
            self.session.pace()?;
            resume_after = response.resume_after;
        }
        Ok(copy)
    }

    /// Returns the digest that the inventory stores, which depends on the size of a chunk.
    fn digest_metadata(&mut self, directory: &Path) -> Result<u64, BackupError> {
        let mut sum = 0;
        self.read_back(directory, METADATA_FILE, u64::MAX, |chunk| sum = digest(sum, chunk))?;
        Ok(sum)
    }

    /// Checks that the staged store would open, and completes its inventory.
    fn verify(&mut self) -> Result<(), BackupError> {
        let staging = self.destination.staging.clone();
        let io_error = BackupError::at(&staging);

        let verified = verify_log(&staging).and_then(|()| RedbMetadata::verify(&staging));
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

fn verification_error(path: &Path, error: OpenError) -> BackupError {
    match error {
        OpenError::Damaged(mut damages) if !damages.is_empty() => {
            BackupError::Damaged(damages.swap_remove(0))
        }
        OpenError::Io { error, .. } => BackupError::at(path)(error),
        other => BackupError::at(path)(io::Error::other(other)),
    }
}
