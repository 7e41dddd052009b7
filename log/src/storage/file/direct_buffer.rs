//! The aligned memory from which direct writes are made.
//!
//! The disk reads this memory itself, and needs a descriptor for each physically separate page. The buffer is therefore
//! one huge page where the system allows that, which makes large writes faster.
#![allow(clippy::disallowed_types, reason = "the mutex of `folio_sync` cannot be a static")]

use std::io::{self, IoSlice};
use std::sync::Mutex;

use memmap2::MmapMut;

use crate::storage::layer::StoreFile;

/// The usual size of a huge page, and so of the largest direct write.
const BUFFER_BYTES: usize = 2 << 20;

static PREPARED: Mutex<Option<DirectBuffer>> = Mutex::new(None);

/// Allocates the buffer for the first store that writes directly. A process calls this before it turns huge pages off.
pub fn prepare_direct_writes() {
    if let (Ok(mut buffer), Ok(mut prepared)) = (DirectBuffer::map(), PREPARED.lock()) {
        // The first write decides the size of the page.
        buffer.aligned()[0] = 1;
        *prepared = Some(buffer);
    }
}

pub(super) struct DirectBuffer(MmapMut);

impl DirectBuffer {
    pub(super) fn new() -> io::Result<Self> {
        let prepared = PREPARED.lock().ok().and_then(|mut prepared| prepared.take());
        prepared.map_or_else(Self::map, Ok)
    }

    fn map() -> io::Result<Self> {
        // Twice the size contains an aligned range. The rest is never touched, so it takes no memory.
        let map = MmapMut::map_anon(2 * BUFFER_BYTES)?;
        #[cfg(target_os = "linux")]
        let _only_a_hint = map.advise(memmap2::Advice::HugePage);
        Ok(Self(map))
    }

    fn aligned(&mut self) -> &mut [u8] {
        let address = self.0.as_ptr().addr();
        &mut self.0[address.next_multiple_of(BUFFER_BYTES) - address..][..BUFFER_BYTES]
    }

    /// Copies `slices`, which must add up to whole blocks, and writes them to `file` at `offset`.
    pub(super) fn write(
        &mut self,
        file: &impl StoreFile,
        mut offset: u64,
        slices: &[IoSlice<'_>],
    ) -> io::Result<()> {
        let buffer = self.aligned();
        let mut filled = 0;

        for slice in slices {
            let mut rest = &slice[..];
            while !rest.is_empty() {
                if filled == BUFFER_BYTES {
                    file.write_at(offset, buffer)?;
                    offset += BUFFER_BYTES as u64;
                    filled = 0;
                }

                let count = rest.len().min(BUFFER_BYTES - filled);
                buffer[filled..filled + count].copy_from_slice(&rest[..count]);
                filled += count;
                rest = &rest[count..];
            }
        }
        file.write_at(offset, &buffer[..filled])
    }
}
