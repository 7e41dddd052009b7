//! The head: the identity of the newest segment, and a lower bound on the end of its synced records.
//!
//! Without it, a store that has lost its newest segment or its last records would look like an older, sound store.
//! It has a file of its own, so that one fault cannot take both the records and the proof of them.
//!
//! The file has two pages, each of which starts with eight 64-bit fields and their checksum: the magic number, the
//! format, a revision, and the fields of [`Head`]. The intact page with the higher revision counts. Writes go to
//! one page until it is synced, and then to the other, so that a power loss cannot tear both.

use std::io;

use super::{HEAD_FILE, MAGIC, OLDEST_VERSION, PAGE_BYTES, VERSION, decode_fields, encode_fields};
use crate::storage::layer::removal::check_not_removed;
use crate::storage::layer::{Directory, Mode, StoreFile};
use crate::storage::{OpenError, StoreError};
use crate::wal::files::{AnyDirectory, AnyFile, read_padded};

pub(crate) const FILE_BYTES: u64 = 2 * PAGE_BYTES;
const FIELD_COUNT: usize = 8;

/// What may follow the synced records. The discriminant is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Records of which only the last may be unsynced, and then has not succeeded.
    Open = 0,
    /// Nothing.
    Closed = 1,
    /// Any number of unsynced records, whose changes may have succeeded.
    Unsynced = 2,
}

#[derive(Clone, Copy)]
pub(crate) struct Head {
    pub(crate) format: u32,
    /// The file number of the newest segment.
    pub(crate) number: u64,
    pub(crate) sequence: u64,
    pub(crate) salt: u64,
    /// The offset up to which that segment is synced.
    pub(crate) synced: u64,
    pub(crate) state: State,
}

impl Head {
    /// Returns `true` if the store was closed with fewer records than those up to the offset `end`.
    ///
    /// In formats 2 and 3, a close could still add records that moved entries.
    pub(crate) fn ends_before(self, end: u64) -> bool {
        self.format > 3 && self.state == State::Closed && self.synced < end
    }
}

#[derive(Default)]
pub(crate) struct HeadFile {
    /// Whether a page was unreadable when the file was read. It may have had a newer head.
    pub(crate) has_damaged_page: bool,
    /// `None` until the first write.
    file: Option<AnyFile>,
    /// The highest revision, or 0 if the file has no intact page.
    revision: u64,
    /// The page that may be overwritten: 0 or 1.
    page: u64,
    /// The head with that revision and on that page, if it was read or its write has failed. The disk may lack it.
    unconfirmed: Option<Head>,
    /// The salt of the segment that the synced head names, or 0.
    named_salt: u64,
}

impl HeadFile {
    /// Reads the head, which is `None` if the file is missing or both its pages are damaged.
    pub(crate) fn read(directory: &AnyDirectory) -> Result<(Self, Option<Head>), OpenError> {
        let mut head_file = Self::default();
        let file = match directory.open(HEAD_FILE, Mode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((head_file, None)),
            opened => opened?,
        };

        for page in 0..2 {
            let mut bytes = [0; 8 * (FIELD_COUNT + 1)];
            read_padded(&file, page * PAGE_BYTES, &mut bytes)?;
            let Some([MAGIC, format, revision, number, sequence, salt, synced, state]) =
                decode_fields(&bytes)
            else {
                head_file.has_damaged_page = true;
                continue;
            };

            let format = u32::try_from(format).unwrap_or(u32::MAX);
            if !(OLDEST_VERSION..=VERSION).contains(&format) {
                return Err(OpenError::Format { path: String::new(), found: format, supported: VERSION });
            }
            let state = match state {
                0 => State::Open,
                1 => State::Closed,
                _ => State::Unsynced,
            };

            if revision > head_file.revision {
                let unconfirmed = Some(Head { format, number, sequence, salt, synced, state });
                head_file = Self { revision, page, unconfirmed, ..head_file };
            }
        }

        let head = head_file.unconfirmed;
        Ok((head_file, head))
    }

    /// Returns `true` if the head is known to name the segment with this salt, even after a power loss.
    pub(crate) fn names(&self, salt: u64) -> bool {
        self.unconfirmed.is_none() && self.named_salt == salt
    }

    /// Fails if the file was removed or replaced since its first write.
    pub(crate) fn check_not_removed(&self) -> Result<(), StoreError> {
        self.file.as_ref().map_or(Ok(()), check_not_removed)
    }

    /// Writes `head` without a sync. It then survives the end of the process, but not a power loss.
    pub(crate) fn note(&mut self, head: Head) -> io::Result<()> {
        debug_assert!(self.names(head.salt), "only a synced head can name another segment");
        self.revision += 1;
        self.write(head)
    }

    /// Writes and syncs `head`, and creates the file if necessary.
    pub(crate) fn persist(&mut self, directory: &AnyDirectory, head: Head) -> io::Result<()> {
        // The other page is about to be overwritten, so it must not be the only one that the disk has.
        self.confirm(directory)?;
        self.open(directory)?;

        self.revision += 1;
        self.unconfirmed = Some(head);
        self.confirm(directory)?;

        // If this page is damaged, the other one should not name an older segment. The head is valid without the copy.
        let _copied = self.note(head);
        Ok(())
    }

    /// Makes the newest head durable without changing it. Returns the salt of the segment that it names, or 0.
    ///
    /// It is written again, because after a failed sync its page can count as clean although the disk lacks it.
    pub(crate) fn confirm(&mut self, directory: &AnyDirectory) -> io::Result<u64> {
        if let Some(head) = self.unconfirmed {
            self.open(directory)?;
            self.write(head)?;
            self.file().sync()?;

            self.page = 1 - self.page;
            self.unconfirmed = None;
            self.named_salt = head.salt;
        }
        Ok(self.named_salt)
    }

    fn write(&self, head: Head) -> io::Result<()> {
        let Head { format, number, sequence, salt, synced, state } = head;
        let fields: [_; FIELD_COUNT] =
            [MAGIC, format.into(), self.revision, number, sequence, salt, synced, state as u64];

        self.file().write_at(self.page * PAGE_BYTES, &encode_fields(&fields))
    }

    fn file(&self) -> &AnyFile {
        self.file.as_ref().expect("the file is opened before its first write")
    }

    fn open(&mut self, directory: &AnyDirectory) -> io::Result<()> {
        if self.file.is_some() {
            return Ok(());
        }
        if self.revision > 0 {
            self.file = Some(directory.open(HEAD_FILE, Mode::Write)?);
            return Ok(());
        }

        let file = directory.open(HEAD_FILE, Mode::Create)?;
        file.preallocate(FILE_BYTES)?;
        directory.sync()?;
        self.file = Some(file);
        Ok(())
    }
}
