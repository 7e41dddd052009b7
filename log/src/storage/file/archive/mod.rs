//! The archive: the older part of a store, whose ledger table and index are on disk instead of in memory.
//!
//! # Files
//!
//! A [manifest] names the files of one version of the archive:
//!
//! - *Tables* are immutable [sorted maps](table). Together they hold the [rows](schema) of the ledgers, groups
//!   and runs. A newer table overrides the older ones.
//! - *Sorted segments* hold entries that were [rewritten in ledger order](sorted).
//! - *Adopted segments* are segments of the log whose runs were long enough to be left in place.
//!
//! # Protocol
//!
//! A [job] derives the next version from the current one, and writes only new files. Once they are durable,
//! the writer thread appends a `Checkpoint` record that names the new manifest. Only after that record is
//! synced does it free the replaced files. A crash thus leaves one complete version, and files that the next
//! open removes.
//!
//! Segments are archived oldest first. A segment up to [`Archive::last_generation`] is therefore either
//! adopted or free, and recovery never takes its records for live ones.
//!
//! A reader uses one version without a lock. If it fails because a file has been removed, it starts again
//! with the current version.
//!
//! # Why not redb
//!
//! The archive must report a damaged block when it is read, because a ledger that merely seemed to be absent
//! would be lost silently. redb verifies its checksums only by reading the whole file.

mod block;
mod job;
mod manifest;
mod merge;
mod output;
mod policy;
mod reader;
mod rewrite;
mod schema;
mod sorted;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;

use folio_sync::Arc;

use self::block::BlockCache;
pub(super) use self::job::{Job, JobFailure, JobOutput, RecentSegment};
pub(super) use self::manifest::manifest_number;
pub(super) use self::output::JobControl;
pub(super) use self::policy::RewritePolicy;
pub(super) use self::reader::ArchiveReader;
pub(super) use self::sorted::creation_tag;
use self::table::Table;
use super::segment::Segment;
use crate::storage::error::Damage;
use crate::storage::layer::StoreFile;

/// The file operations of the archive. As a trait object, it lets the archive be compiled only once.
pub(super) trait ArchiveFiles {
    fn read_at(&self, file: &Segment, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    fn drop_cache(&self, file: &Segment);
    fn create(&self, file: &Segment) -> io::Result<Box<dyn NewFile>>;
    fn sync_directory(&self) -> io::Result<()>;
    fn discard(&self, file: &Segment);
}

/// Keeps a file open while it is written.
pub(super) trait NewFile {
    fn get(&self) -> &dyn StoreFile;
}

impl<F: StoreFile> NewFile for Arc<F> {
    fn get(&self) -> &dyn StoreFile {
        &**self
    }
}

/// One version of the archive. The default is the empty archive of a store without a checkpoint.
#[derive(Clone, Default)]
pub(super) struct Archive {
    /// Identifies the manifest in the log: its checksum in the upper half, and its number in the lower.
    pub(super) checkpoint: u64,
    /// The generation of the newest segment that has been archived.
    pub(super) last_generation: u64,
    /// The end of the log when the job started. Ledgers that were created later are not in the archive.
    pub(super) log_end: (u64, u64),
    /// Greater than the ID of every archived ledger, so that creating a ledger usually needs no lookup.
    pub(super) next_ledger: u64,
    /// The ID of the next segment that is archived.
    next_segment: u64,
    /// Newest first.
    tables: Vec<Table>,
    /// The segments that hold live entries, by ID.
    pub(super) segments: BTreeMap<u64, ArchivedSegment>,
    /// Whether one of the two copies in the manifest is damaged, which only an inspection reports.
    has_damaged_copy: bool,
    /// If the manifest is lost, the error of every lookup. Only a read-only store opens in that state.
    pub(super) unreadable: Option<Damage>,
    /// Shared by all versions.
    cache: Arc<BlockCache>,
}

/// A sorted or adopted segment.
#[derive(Clone)]
pub(super) struct ArchivedSegment {
    pub(super) file: Arc<Segment>,
    pub(super) generation: u64,
    /// The size of the live records.
    live_bytes: u64,
    /// The space that rewriting the segment would free.
    garbage_bytes: u64,
    /// The number of live runs.
    runs: u64,
    /// Whether merging the segment with its neighbours in the log would join many short runs.
    is_fragmented: bool,
}

impl Archive {
    pub(super) fn exists(&self) -> bool {
        self.checkpoint != 0
    }

    pub(super) fn set_cache_bytes(&self, bytes: usize) {
        self.cache.resize(bytes);
    }

    pub(super) fn reader<'a>(&'a self, files: &'a dyn ArchiveFiles) -> ArchiveReader<'a> {
        ArchiveReader { archive: self, files }
    }

    /// Returns the files of this version, including its manifest and the adopted segments.
    pub(super) fn files(&self) -> impl Iterator<Item = Arc<Segment>> {
        self.files_with_ids().map(|(file, _)| file)
    }

    /// Like [`files`](Self::files), with a number for each that tells it from other files that have had its name.
    pub(super) fn files_with_ids(&self) -> impl Iterator<Item = (Arc<Segment>, u64)> {
        let tables = self.tables.iter().map(|table| (Arc::clone(&table.file), table.id));
        let segments = self.segments.values().map(|segment| (Arc::clone(&segment.file), segment.generation));
        tables.chain(segments).chain(self.manifest_file().map(|file| (file, self.checkpoint)))
    }
}
