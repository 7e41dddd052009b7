//! The head: a lower bound on the end of the synced records.
//!
//! Without it, a store that has lost its newest segment or its last records would look like an older, sound store.
//! It has a file of its own, so that one fault cannot take both the records and the proof of them.
//!
//! The file has two pages, each of which starts with eight 64-bit fields and their checksum: the magic number, the
//! format, a revision, and the fields of [`Head`]. The intact page with the higher revision counts. Writes go to
//! one page until it is synced, and then to the other, so that a power loss cannot tear both.

use std::io;

use super::{HEAD_FILE, MAGIC, OLDEST_VERSION, PAGE_BYTES, VERSION, decode_fields, encode_fields};
use crate::log::files::{AnyDirectory, AnyFile, read_padded};
use crate::storage::OpenError;
use crate::storage::layer::{Directory, Mode, StoreFile};

const FIELD_COUNT: usize = 8;

#[derive(Clone, Copy)]
pub(crate) struct Head {
    /// The file number of the newest segment.
    pub(crate) number: u64,
    pub(crate) sequence: u64,
    pub(crate) salt: u64,
    /// The offset up to which that segment is synced.
    pub(crate) synced: u64,
    /// Whether the store was closed there, so that no record follows.
    pub(crate) is_closed: bool,
}

#[derive(Default)]
pub(crate) struct HeadFile {
    /// `None` until the first [`persist`](Self::persist).
    file: Option<AnyFile>,
    revision: u64,
    /// The page that may be overwritten: 0 or 1.
    page: u64,
}

impl HeadFile {
    /// Reads the head, which is `None` if the file is missing or both its pages are damaged.
    pub(crate) fn read(directory: &AnyDirectory) -> Result<(Self, Option<Head>), OpenError> {
        let mut head_file = Self::default();
        let mut head = None;
        let file = match directory.open(HEAD_FILE, Mode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((head_file, head)),
            opened => opened?,
        };

        for page in 0..2 {
            let mut bytes = [0; 8 * (FIELD_COUNT + 1)];
            read_padded(&file, page * PAGE_BYTES, &mut bytes)?;
            let Some([MAGIC, format, revision, number, sequence, salt, synced, is_closed]) =
                decode_fields(&bytes)
            else {
                continue;
            };

            let found = u32::try_from(format).unwrap_or(u32::MAX);
            if !(OLDEST_VERSION..=VERSION).contains(&found) {
                return Err(OpenError::Format { path: String::new(), found, supported: VERSION });
            }
            if revision > head_file.revision {
                head_file = Self { file: None, revision, page: 1 - page };
                head = Some(Head { number, sequence, salt, synced, is_closed: is_closed != 0 });
            }
        }
        Ok((head_file, head))
    }

    /// Writes `head` without a sync. It then survives the end of the process, but not a power loss.
    pub(crate) fn note(&mut self, head: Head) -> io::Result<()> {
        let Head { number, sequence, salt, synced, is_closed } = head;
        self.revision += 1;
        let fields: [_; FIELD_COUNT] =
            [MAGIC, VERSION.into(), self.revision, number, sequence, salt, synced, is_closed.into()];

        self.file().write_at(self.page * PAGE_BYTES, &encode_fields(&fields))
    }

    /// Writes and syncs `head`, and creates the file if necessary.
    pub(crate) fn persist(&mut self, directory: &AnyDirectory, head: Head) -> io::Result<()> {
        if self.file.is_none() {
            self.file = Some(self.open(directory)?);
        }

        self.note(head)?;
        self.file().sync()?;
        self.page = 1 - self.page;
        Ok(())
    }

    fn file(&self) -> &AnyFile {
        self.file.as_ref().expect("the head is persisted before the first commit")
    }

    fn open(&self, directory: &AnyDirectory) -> io::Result<AnyFile> {
        if self.revision == 0 {
            let file = directory.open(HEAD_FILE, Mode::Create)?;
            file.preallocate(2 * PAGE_BYTES)?;
            directory.sync()?;
            return Ok(file);
        }

        // A killed process may have left the newer page unsynced, and the older one is about to be overwritten.
        let file = directory.open(HEAD_FILE, Mode::Write)?;
        file.sync()?;
        Ok(file)
    }
}
