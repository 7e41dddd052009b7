//! Assembles frames from the reads of a socket.
//!
//! Many small frames arrive in one read, to a buffer that the connections of a thread share. A large frame is instead
//! read into an allocation of its own, which then becomes its entry without a copy.

use bytes::buf::Limit;
use bytes::{BufMut, Bytes};
use folio_wire::protocol::Frame;

use super::publish::PublishRun;
use super::{Connection, Phase, Violation};

/// The size from which a read of its own costs less than a copy of the frame.
pub(super) const MIN_LARGE_BYTES: usize = 32 << 10;
/// The field at the start of a frame that states its size.
const SIZE_FIELD_BYTES: usize = size_of::<u32>();

impl Connection {
    /// Returns the received and the total size of the incomplete frame, once its size is known.
    pub(crate) fn partial_frame(&self) -> Option<(usize, usize)> {
        Some((self.partial.len(), Frame::size(&self.partial, usize::MAX).ok()??))
    }

    /// Returns the buffer for the next read, unless the bytes should be passed to [`receive`](Self::receive).
    ///
    /// A read into it must be followed by [`receive_in_place`](Self::receive_in_place).
    pub(crate) fn own_buffer(&mut self) -> Option<Limit<&mut Vec<u8>>> {
        let end = match self.partial_frame() {
            _ if self.phase != Phase::Open => return None,
            // Including the size of the next frame saves a read.
            Some((_, size)) if size >= MIN_LARGE_BYTES => size + SIZE_FIELD_BYTES,
            None if self.was_last_frame_large => SIZE_FIELD_BYTES,
            _ => return None,
        };

        let missing = end - self.partial.len();
        self.partial.reserve_exact(missing);
        Some((&mut self.partial).limit(missing))
    }

    /// Handles the frame in the connection's own buffer, if it is complete.
    pub(crate) fn receive_in_place(&mut self) -> Result<(), Violation> {
        // The second round checks the size of the next frame, before anything is allocated for it.
        while let Some(size) = Frame::size(&self.partial, self.max_frame_bytes())?
            && size <= self.partial.len()
        {
            let next = self.partial.split_off(size);
            let frame = Bytes::from(std::mem::replace(&mut self.partial, next));
            self.receive_frames(&frame, PublishRun::of_frame(&frame))?;
        }
        Ok(())
    }

    /// Handles bytes from the client. After an error, the connection must be dropped.
    pub(crate) fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        while !self.partial.is_empty() && !bytes.is_empty() {
            let size = Frame::size(&self.partial, self.max_frame_bytes())?.unwrap_or(SIZE_FIELD_BYTES);
            let (head, rest) = bytes.split_at(bytes.len().min(size - self.partial.len()));
            self.partial.reserve_exact(size - self.partial.len());
            self.partial.extend_from_slice(head);
            bytes = rest;
            self.receive_in_place()?;
        }

        let rest = self.receive_frames(bytes, PublishRun::default())?;
        self.partial.extend_from_slice(rest);
        Ok(())
    }

    /// Handles the complete frames in `bytes`, and returns the bytes after them.
    fn receive_frames<'a>(
        &mut self,
        mut bytes: &'a [u8],
        mut run: PublishRun<'a>,
    ) -> Result<&'a [u8], Violation> {
        let result = loop {
            match Frame::split(bytes, self.max_frame_bytes()) {
                Ok(Some((frame, rest))) => match self.handle_frame(frame, &mut run) {
                    Ok(()) => bytes = rest,
                    // This frame and the following ones are for the other broker.
                    Err(_) if self.is_handed_over() => break Ok(bytes),
                    Err(violation) => break Err(violation),
                },
                Ok(None) => break Ok(bytes),
                Err(error) => break Err(error.into()),
            }
        };
        self.publish(&mut run);
        result
    }
}
