//! The memory in which objects are built.
//!
//! An object's table precedes its slices, but is known only after them. The slices are therefore written after some
//! free space, so that a large object needs no second copy. Its memory is reused after the upload, because the page
//! faults of a new allocation cost more than filling it.

use std::sync::Arc;

use bytes::Bytes;
use folio_sync::Mutex;

use super::table::START_BYTES;

/// The free space before the slices. It fits the table of about a thousand ledgers.
const HEAD_ROOM: usize = 64 << 10;

/// The number of unused buffers that are kept. Under a steady load, one upload ends for each that starts.
const MAX_SPARES: usize = 2;

type Spares = Mutex<Vec<Vec<u8>>>;

/// A buffer for the slices of one object after another.
#[derive(Default)]
pub(super) struct Scratch {
    buffer: Vec<u8>,
    spares: Arc<Spares>,
}

impl Scratch {
    /// Starts an object without slices.
    pub(super) fn reset(&mut self) {
        if self.buffer.capacity() == 0 {
            self.buffer = self.spares.lock().pop().unwrap_or_default();
        }
        self.buffer.resize(HEAD_ROOM, 0);
    }

    pub(super) fn slices(&self) -> &[u8] {
        &self.buffer[HEAD_ROOM..]
    }

    /// Returns the buffer to which slices are appended.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Returns the object that consists of `head` and the slices.
    pub(super) fn finish(&mut self, head: &[u8]) -> Bytes {
        // A small object may be cached, and must not keep a large buffer alive.
        if self.slices().len() <= START_BYTES || head.len() > HEAD_ROOM {
            return [head, self.slices()].concat().into();
        }

        let start = HEAD_ROOM - head.len();
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer[start..HEAD_ROOM].copy_from_slice(head);
        Bytes::from_owner(Lent { buffer, spares: Arc::clone(&self.spares) }).slice(start..)
    }
}

/// The buffer of a large object, which becomes a spare when the object is dropped.
struct Lent {
    buffer: Vec<u8>,
    spares: Arc<Spares>,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let mut spares = self.spares.lock();
        if spares.len() < MAX_SPARES {
            spares.push(std::mem::take(&mut self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(scratch: &mut Scratch, head: &[u8], slices: &[u8]) -> Bytes {
        scratch.reset();
        scratch.output().extend_from_slice(slices);
        scratch.finish(head)
    }

    #[test]
    fn objects_of_any_size_stay_intact_while_later_ones_are_built() {
        let mut scratch = Scratch::default();
        let mut built = Vec::new();
        for head_bytes in [12, HEAD_ROOM, HEAD_ROOM + 1] {
            for slice_bytes in [START_BYTES + 1, 0, START_BYTES, 3 * START_BYTES] {
                let number = u8::try_from(built.len()).expect("there are few objects");
                let head = vec![number; head_bytes];
                let slices = vec![!number; slice_bytes];

                // The next object gets this one's buffer as a spare.
                drop(build(&mut scratch, &[0xAA; 100], &vec![0xBB; 2 * START_BYTES]));
                built.push((build(&mut scratch, &head, &slices), [head, slices].concat()));
            }
        }
        assert!(built.iter().all(|(object, expected)| object == expected));
    }

    #[test]
    fn few_buffers_are_kept_and_the_next_object_uses_one() {
        let mut scratch = Scratch::default();
        let slices = vec![7; 2 * START_BYTES];
        let objects: Vec<_> = (0..5).map(|_| build(&mut scratch, b"head", &slices)).collect();
        assert_eq!(scratch.spares.lock().len(), 0);

        drop(objects);
        assert_eq!(scratch.spares.lock().len(), MAX_SPARES);
        let _next = build(&mut scratch, b"head", &slices);
        assert_eq!(scratch.spares.lock().len(), MAX_SPARES - 1);
    }
}
