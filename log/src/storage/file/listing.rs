//! Finding and classifying the files in a store's directory.

use std::collections::{BTreeSet, HashSet};
use std::io;

use folio_sync::Arc;

use super::archive::{Archive, manifest_number};
use super::ballast::BALLAST_FILE;
use super::files::SegmentFiles;
use super::options::OpenError;
use super::replay::segment_damage;
use super::segment::{self, FORMAT_VERSION, FileId, FileKind, Segment, SegmentHeader};
use crate::storage::backup::MARKER_FILE;
use crate::storage::error::Damage;
use crate::storage::layer::opening::{LOCK_FILE, is_ignored_file};
use crate::storage::layer::{Directory, StoreFile};

/// The files of a store's directory.
pub(super) struct Listing {
    pub(super) files: BTreeSet<FileId>,
    /// The intact manifests. A crash can leave others beside the current one.
    manifests: Vec<Archive>,
    /// The name of a file that does not belong to a store, if there is one.
    pub(super) foreign_file: Option<String>,
    /// Whether this is a backup's directory, whose store is one level down.
    pub(super) is_backup: bool,
}

/// A segment with a valid header.
pub(super) struct UsedSegment {
    pub(super) segment: Arc<Segment>,
    pub(super) generation: u64,
    pub(super) size: u32,
}

/// The segments of the log, classified by their headers.
#[derive(Default)]
pub(super) struct SegmentScan {
    /// The segments with a valid header, newest first.
    pub(super) used: Vec<UsedSegment>,
    /// The slots whose files exist but were never used.
    pub(super) unused_slots: Vec<u32>,
    pub(super) damages: Vec<Damage>,
}

/// Returns the slots of the segments that an archive has adopted.
pub(super) fn adopted_slots(archive: &Archive) -> HashSet<u32> {
    archive.files().filter(|file| file.kind == FileKind::Log).map(|file| file.slot).collect()
}

impl Listing {
    pub(super) fn read(directory: &impl Directory) -> io::Result<Self> {
        let mut listing =
            Self { files: BTreeSet::new(), manifests: Vec::new(), foreign_file: None, is_backup: false };
        for name in directory.list()? {
            // The metadata store may share the directory.
            let is_expected = [LOCK_FILE, BALLAST_FILE].contains(&name.as_str())
                || name.starts_with("index-")
                || name.starts_with("metadata");
            if let Some(id) = segment::parse_name(&name) {
                listing.files.insert(id);
            } else if !is_expected && !is_ignored_file(&name) {
                listing.is_backup |= name == MARKER_FILE;
                listing.foreign_file = Some(name);
            }
        }
        Ok(listing)
    }

    /// Reads the manifests. After an error, still reads the others.
    pub(super) fn read_manifests<D: Directory>(&mut self, files: &SegmentFiles<D>) -> io::Result<()> {
        let mut result = Ok(());
        for number in self.slots(FileKind::Manifest).collect::<Vec<_>>() {
            match files.read_whole(&FileKind::Manifest.name(number)) {
                Ok(bytes) => self.manifests.extend(Archive::decode(number, &bytes)),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Returns the numbers of the files of one kind, in order.
    pub(super) fn slots(&self, kind: FileKind) -> impl DoubleEndedIterator<Item = u32> {
        self.files.range((kind, 0)..=(kind, u32::MAX)).map(|&(_, slot)| slot)
    }

    /// Returns the sorted segments, tables and manifests.
    pub(super) fn archive_files(&self) -> impl Iterator<Item = Segment> {
        let files = self.files.iter().filter(|(kind, _)| *kind != FileKind::Log);
        files.map(|&(kind, slot)| Segment::with_kind(kind, slot, 0))
    }

    /// Returns the slots that every manifest has adopted. Only the log can tell which manifest is current.
    pub(super) fn slots_adopted_by_all(&self) -> HashSet<u32> {
        self.manifests.iter().map(adopted_slots).reduce(|all, slots| &all & &slots).unwrap_or_default()
    }

    /// Returns the version of the archive that a checkpoint refers to.
    pub(super) fn archive(&self, checkpoint: u64) -> Result<Archive, Damage> {
        if checkpoint == 0 {
            return Ok(Archive::default());
        }
        let name = FileKind::Manifest.name(manifest_number(checkpoint));
        let found = self.manifests.iter().find(|archive| archive.checkpoint == checkpoint);
        found.cloned().ok_or_else(|| Damage::new(name, "missing or corrupt contents"))
    }

    /// Returns the newest version of the archive, if it is newer than a checkpoint.
    pub(super) fn archive_after(&self, checkpoint: u64) -> Option<Archive> {
        self.manifests
            .last()
            .filter(|newest| manifest_number(newest.checkpoint) > manifest_number(checkpoint))
            .cloned()
    }

    pub(super) fn missing_files(&self, archive: &Archive) -> impl Iterator<Item = Damage> {
        let missing = archive.files().filter(|file| !self.files.contains(&file.id()));
        missing.map(|file| segment_damage(&file, 0, "missing file"))
    }

    /// Returns damage if the archive is newer than the log, whose newest segment has `generation`, or 0.
    ///
    /// The archive's files would otherwise be taken for the leftovers of a job, and be removed.
    pub(super) fn detect_missing_log(&self, generation: u64) -> Option<Damage> {
        let file = self.archive_files().last()?;
        let is_newer = generation == 0 || self.manifests.iter().any(|archive| archive.log_end.0 > generation);
        is_newer.then(|| segment_damage(&file, 0, "the newest segment is missing: there are later changes"))
    }

    /// Reads the headers of the log's segments, except those in the slots `skipped`.
    pub(super) fn scan_segments<D: Directory>(
        &self,
        files: &SegmentFiles<D>,
        skipped: &HashSet<u32>,
    ) -> Result<SegmentScan, OpenError> {
        let mut scan = SegmentScan::default();
        for slot in self.slots(FileKind::Log).filter(|slot| !skipped.contains(slot)) {
            let mut segment = Segment::new(slot, 0);
            let file = files.get_or_open(&segment)?;
            segment.size = file.size()?;

            match segment::read_header(&*file)? {
                SegmentHeader::Used { size, .. } if segment.size < size.into() => {
                    scan.damages.push(segment_damage(&segment, segment.size, "unexpected end of file"));
                }
                SegmentHeader::Used { generation, size } => {
                    scan.used.push(UsedSegment { segment: Arc::new(segment), generation, size });
                }
                SegmentHeader::Unused => scan.unused_slots.push(slot),
                SegmentHeader::UnsupportedVersion(found) => {
                    return Err(OpenError::Format { path: String::new(), found, supported: FORMAT_VERSION });
                }
                SegmentHeader::Damaged => {
                    scan.damages.push(segment_damage(&segment, 0, "corrupt segment header (both copies)"));
                }
            }
        }

        scan.used.sort_by_key(|used| std::cmp::Reverse(used.generation));
        for pair in scan.used.windows(2) {
            if pair[0].generation == pair[1].generation {
                scan.damages.push(segment_damage(&pair[1].segment, 0, "duplicate segment generation"));
            }
        }
        Ok(scan)
    }
}
