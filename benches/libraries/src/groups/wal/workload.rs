//! The entries of a trial, and their assignment to writers and logs.
//!
//! A *stream* is the sequence of entries that one writer appends to one log. Writers that share a log have one
//! stream each, and a writer with several logs takes one entry from each of its streams in turn.

use std::ops::Range;

use crate::fixtures::Random;

pub(super) const ENTRY_BYTES: usize = 128;

/// The shape and size of a workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) writers: usize,
    pub(super) logs: usize,
    /// The timed appends of each stream in a full trial.
    pub(super) appends_per_stream: u64,
}

/// An entry and its destination.
pub(super) struct Append {
    pub(super) log: usize,
    pub(super) stream: usize,
    /// The entry's number in its stream, followed by random bytes.
    pub(super) payload: [u8; ENTRY_BYTES],
}

impl Workload {
    pub(super) fn streams(self) -> usize {
        self.writers.max(self.logs)
    }

    /// Returns the appends of each writer, for the entries with the given `numbers` in every stream.
    pub(super) fn appends(self, numbers: Range<u64>) -> Vec<Vec<Append>> {
        let mut random = Random::new(numbers.start);
        let mut writers: Vec<Vec<Append>> = (0..self.writers).map(|_| Vec::new()).collect();

        for number in numbers {
            for stream in 0..self.streams() {
                let payload = payload(number, &mut random);
                writers[stream % self.writers].push(Append { log: stream % self.logs, stream, payload });
            }
        }
        writers
    }
}

fn payload(number: u64, random: &mut Random) -> [u8; ENTRY_BYTES] {
    let mut payload = std::array::from_fn(|_| random.below(256).to_le_bytes()[0]);
    payload[..8].copy_from_slice(&number.to_le_bytes());
    payload
}

/// Returns the number that an entry has in its stream.
pub(super) fn number_of(payload: &[u8]) -> u64 {
    u64::from_le_bytes(*payload.first_chunk().expect("a payload starts with its number"))
}
