//! Writing records to the active segment, either through the page cache or directly.
//!
//! A direct write allocates no pages, which otherwise takes most of the CPU time of a large write. It needs whole
//! blocks, so it repeats the start of the log's last block, and pads its own last block with zeros. The repeated bytes
//! are unchanged, so no mix of old and new sectors can damage them. The page cache rewrites that block in the same way.
//!
//! After the first direct write, the other writes cover whole blocks too. The system would otherwise first have to
//! read the blocks that the direct writes have left uncached.

use std::io::{self, IoSlice};

use super::direct_buffer::DirectBuffer;
use super::roll::ActiveSegment;
use super::staged_records::StagedRecords;
use crate::storage::layer::{DIRECT_ALIGN, Directory, StoreFile};

static ZEROS: [u8; DIRECT_ALIGN] = [0; DIRECT_ALIGN];

/// The handle for direct writes to the active segment.
enum DirectFile<F> {
    Unopened,
    Open(F),
    /// The next segment tries again, because the cause may have been a lack of file descriptors.
    Refused,
}

impl<F> DirectFile<F> {
    fn refused(error: &io::Error) -> Self {
        tracing::debug!(%error, "cannot write this segment directly");
        Self::Refused
    }
}

pub(super) struct SegmentOutput<F> {
    direct: DirectFile<F>,
    has_written_directly: bool,
    /// The bytes between the last block boundary and the end of the log, if they are known.
    last_block: Option<Vec<u8>>,
    /// Allocated for the first direct write.
    buffer: Option<DirectBuffer>,
}

impl<F: StoreFile> SegmentOutput<F> {
    pub(super) fn new() -> Self {
        Self { direct: DirectFile::Unopened, has_written_directly: false, last_block: None, buffer: None }
    }

    /// Starts over for the next segment.
    pub(super) fn reset(&mut self) {
        self.direct = DirectFile::Unopened;
        self.last_block = None;
    }

    /// Writes `records` at the end of the log, without a sync. Returns `true` if they have bypassed the page cache.
    pub(super) fn write(
        &mut self,
        directory: &impl Directory<File = F>,
        active: &ActiveSegment<F>,
        records: &StagedRecords,
        prefers_direct: bool,
    ) -> io::Result<bool> {
        if prefers_direct && matches!(self.direct, DirectFile::Unopened) {
            let opened = self.open_direct(directory, &active.segment.name);
            self.direct = opened.map_or_else(|error| DirectFile::refused(&error), DirectFile::Open);
        }

        let end = active.write_offset as usize + records.len();
        let padded_end = end.next_multiple_of(DIRECT_ALIGN);
        let wants_blocks = self.has_written_directly || matches!(self.direct, DirectFile::Open(_));

        // Taking the block means that it is read again after a failed write, or after one that does not update it.
        let last_block = self.last_block.take();
        if wants_blocks
            && padded_end <= active.size as usize
            && let Some(last_block) = last_block.or_else(|| read_last_block(active).ok())
        {
            let mut slices = vec![IoSlice::new(&last_block)];
            slices.extend(records.slices());
            let next_block = last_bytes(&slices, end % DIRECT_ALIGN);
            slices.push(IoSlice::new(&ZEROS[..padded_end - end]));

            let start = u64::from(active.write_offset) - last_block.len() as u64;
            let is_direct = prefers_direct && self.try_write_directly(start, &slices)?;
            if !is_direct {
                active.file.write_vectored_at(start, &mut slices)?;
            }
            self.last_block = Some(next_block);
            return Ok(is_direct);
        }

        let offset = active.write_offset.into();
        match records.contiguous() {
            Some(bytes) => active.file.write_at(offset, bytes)?,
            None => active.file.write_vectored_at(offset, &mut records.slices().collect::<Vec<_>>())?,
        }
        Ok(false)
    }

    fn open_direct(&mut self, directory: &impl Directory<File = F>, name: &str) -> io::Result<F> {
        let file = directory.open_direct(name)?;
        if self.buffer.is_none() {
            self.buffer = Some(DirectBuffer::new()?);
        }
        Ok(file)
    }

    /// Returns `false` if the file system refuses the write. The caller must then repeat all of it.
    fn try_write_directly(&mut self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
        let (DirectFile::Open(file), Some(buffer)) = (&self.direct, &mut self.buffer) else {
            return Ok(false);
        };
        match buffer.write(file, offset, slices) {
            Ok(()) => {
                self.has_written_directly = true;
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.direct = DirectFile::refused(&error);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

fn read_last_block(active: &ActiveSegment<impl StoreFile>) -> io::Result<Vec<u8>> {
    let mut block = vec![0; active.write_offset as usize % DIRECT_ALIGN];
    active.file.read_at(u64::from(active.write_offset) - block.len() as u64, &mut block)?;
    Ok(block)
}

/// Returns the last `count` bytes of `slices`.
fn last_bytes(slices: &[IoSlice<'_>], count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    let mut missing = count;
    for slice in slices.iter().rev() {
        let taken = missing.min(slice.len());
        bytes[missing - taken..missing].copy_from_slice(&slice[slice.len() - taken..]);
        missing -= taken;
    }
    bytes
}
