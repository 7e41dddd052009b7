//! The new files of a job, which are written at a pace that leaves the disk to appends.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::Duration;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::time::{Clock, Instant, SystemClock};
use folio_sync::{Arc, Mutex, thread};

use super::{ArchiveFiles, NewFile};
use crate::storage::error::StoreError;
use crate::storage::file::segment::{FileKind, Segment};
use crate::storage::layer::capacity_error;

/// How much a job reads or writes between two pauses.
pub(super) const STEP_BYTES: usize = 512 << 10;
/// The longest pause, which also bounds the delay of a cancellation.
const MAX_PAUSE: Duration = Duration::from_millis(20);

/// The state that the writer thread shares with its jobs.
pub(crate) struct JobControl {
    is_cancelled: AtomicBool,
    /// Whether entries were appended since the job's last step.
    has_appends: AtomicBool,
    /// The number of the newest file. A running store never reuses one, so a late removal cannot hit a new file.
    last_file: Mutex<u32>,
}

impl JobControl {
    pub(crate) fn new(last_file: u32) -> Self {
        Self {
            is_cancelled: AtomicBool::new(false),
            has_appends: AtomicBool::new(false),
            last_file: Mutex::new(last_file),
        }
    }

    /// Makes the current job, and all later ones, fail at their next step.
    pub(crate) fn cancel(&self) {
        // Relaxed: the flag publishes no data.
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Makes the job pause after its next step.
    pub(crate) fn note_appends(&self) {
        // Relaxed: the flag publishes no data.
        self.has_appends.store(true, Ordering::Relaxed);
    }
}

/// Creates and paces the files of one job.
pub(super) struct Output<'a> {
    files: &'a dyn ArchiveFiles,
    control: &'a JobControl,
    created: RefCell<Vec<Segment>>,
    clock: SystemClock,
    step_start: Cell<Instant>,
}

impl<'a> Output<'a> {
    pub(super) fn new(files: &'a dyn ArchiveFiles, control: &'a JobControl) -> Self {
        let clock = SystemClock::new();
        Self { files, control, created: RefCell::default(), step_start: Cell::new(clock.now()), clock }
    }

    pub(super) fn create(&self, kind: FileKind) -> Result<OutputFile<'_>, StoreError> {
        let mut last_file = self.control.last_file.lock();
        *last_file = last_file.checked_add(1).filter(|&number| number < u32::MAX).ok_or(
            StoreError::Invalid("the store has run out of file numbers; copy it with `folio repair`"),
        )?;
        let identity = Segment::with_kind(kind, *last_file, 0);
        drop(last_file);

        self.created.borrow_mut().push(Segment::with_kind(kind, identity.slot, 0));
        let file = self.files.create(&identity).map_err(|error| write_error(&identity.name, &error))?;
        Ok(OutputFile { output: self, identity, file, buffer: Vec::new() })
    }

    /// Ends a step. While entries are being appended, pauses for as long as the step took, and returns `true`.
    pub(super) fn pace(&self) -> Result<bool, StoreError> {
        // Relaxed: neither flag publishes data.
        if self.control.is_cancelled.load(Ordering::Relaxed) {
            return Err(StoreError::Shut);
        }
        let has_appends = self.control.has_appends.swap(false, Ordering::Relaxed);

        if has_appends {
            thread::sleep(self.clock.now().since(self.step_start.get()).min(MAX_PAUSE));
        }
        self.step_start.set(self.clock.now());
        Ok(has_appends)
    }

    /// Makes the names of the new files durable.
    pub(super) fn sync_names(&self) -> Result<(), StoreError> {
        self.files.sync_directory().map_err(|error| write_error("the directory", &error))
    }

    /// Removes the new files after a failure.
    pub(super) fn discard(&self) {
        for file in self.created.take() {
            self.files.discard(&file);
        }
    }
}

/// A file that is written from start to end.
pub(super) struct OutputFile<'a> {
    output: &'a Output<'a>,
    /// Its `size` counts the bytes before the buffer.
    identity: Segment,
    file: Box<dyn NewFile>,
    buffer: Vec<u8>,
}

impl OutputFile<'_> {
    pub(super) fn length(&self) -> u64 {
        self.identity.size + self.buffer.len() as u64
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.buffer.extend_from_slice(bytes);
        while self.buffer.len() >= STEP_BYTES {
            // Whole steps end at page boundaries, so no page is written twice.
            self.flush(STEP_BYTES)?;

            // A sync of the log would queue behind one large sync of this file.
            if self.output.pace()? {
                self.sync()?;
            }
        }
        Ok(())
    }

    /// Overwrites bytes that have been appended.
    pub(super) fn overwrite(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        self.flush(self.buffer.len())?;
        self.file.get().write_at(offset, bytes).map_err(|error| write_error(&self.identity.name, &error))
    }

    /// Makes the contents durable.
    pub(super) fn finish(mut self) -> Result<Arc<Segment>, StoreError> {
        self.flush(self.buffer.len())?;
        self.sync()?;
        Ok(Arc::new(self.identity))
    }

    fn flush(&mut self, length: usize) -> Result<(), StoreError> {
        if length > 0 {
            let written = self.file.get().write_at(self.identity.size, &self.buffer[..length]);
            written.map_err(|error| write_error(&self.identity.name, &error))?;
            self.identity.size += length as u64;
            self.buffer.drain(..length);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.file.get().sync().map_err(|error| write_error(&self.identity.name, &error))
    }
}

/// Converts an error of a new file. It fails only the job, because nothing refers to the file yet.
fn write_error(name: &str, error: &io::Error) -> StoreError {
    capacity_error(error).unwrap_or_else(|| StoreError::failed(&format!("could not write {name}"), error))
}
