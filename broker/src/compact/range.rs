//! Decides which messages of a range of the log are *live*: the last of their key.
//!
//! The messages are numbered in order. A batch has a number for each index, and any other entry has one.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use folio_wire::Metadata;

use super::decode::{Decoded, decode};
use super::keys::KeyMap;
use crate::util::mask;

/// The number of incomplete chunked messages at which the oldest is dropped. Clients buffer far fewer.
const MAX_UNFINISHED: usize = 1_000;
/// An estimate of the memory that one chunk takes.
const CHUNK_BYTES: usize = 48;

/// The messages that one pass has scanned.
pub(super) struct Range {
    /// The number of the last message of each key. For a chunked message, this is its last chunk.
    pub(super) keys: KeyMap,
    /// The number of messages.
    pub(super) count: u32,
    /// A mask of the live messages.
    live: Vec<u64>,
    /// A mask of the first message of each entry.
    entry_starts: Vec<u64>,
    /// The chunks so far of each incomplete message, by a hash of its producer and its ID.
    assembling: HashMap<u64, Vec<u32>>,
    hasher: RandomState,
    /// The chunks of each live chunked message, by the number of its last chunk.
    chunked: HashMap<u32, Vec<u32>>,
    /// The number of chunks that have been added, for the estimate of memory.
    chunk_count: usize,
    /// The number of the last complete message, or the numbers of its chunks.
    last_message: Vec<u32>,
    /// The chunks whose messages are incomplete at the end of the range. Set by [`finish`](Self::finish).
    unfinished: BTreeSet<u32>,
    retains_keyless: bool,
}

impl Range {
    pub(super) fn new(retains_keyless: bool) -> Self {
        Self {
            keys: KeyMap::new(),
            count: 0,
            live: Vec::new(),
            entry_starts: Vec::new(),
            assembling: HashMap::new(),
            hasher: RandomState::new(),
            chunked: HashMap::new(),
            chunk_count: 0,
            last_message: Vec::new(),
            unfinished: BTreeSet::new(),
            retains_keyless,
        }
    }

    /// Returns an estimate of the memory in use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let mask_bytes = (self.live.capacity() + self.entry_starts.capacity()) * size_of::<u64>();
        self.keys.bytes() + mask_bytes + self.chunk_count * CHUNK_BYTES
    }

    /// Gives the next entry one number, which is not live.
    pub(super) fn skip(&mut self) {
        mask::insert(&mut self.entry_starts, self.count);
        self.count += 1;
    }

    /// Numbers the messages of the next entry, which replace the earlier messages of their keys.
    pub(super) fn add(&mut self, entry: &[u8]) {
        let first = self.count;
        self.skip();

        decode(entry, |decoded| match decoded {
            Decoded::Marker => {}
            Decoded::Single(message) => self.add_message(message.key, &[first]),
            Decoded::Chunk(message, metadata) => self.add_chunk(message.key, metadata, first),
            Decoded::Batch(messages, _) => {
                for (message, number) in messages.iter().zip(first..) {
                    self.count = number + 1;
                    if !message.compacted_out {
                        self.add_message(message.partition_key, &[number]);
                    }
                }
            }
            Decoded::Opaque => {
                // Its keys are unknown, so no later message can replace it.
                mask::insert(&mut self.live, first);
                self.last_message = vec![first];
            }
        });
    }

    /// Adds a complete message, which has several numbers if it is chunked.
    fn add_message(&mut self, key: Option<&[u8]>, numbers: &[u32]) {
        numbers.clone_into(&mut self.last_message);
        if key.is_none() && !self.retains_keyless {
            return;
        }

        let Some(&last) = numbers.last() else { return };
        for number in numbers {
            mask::insert(&mut self.live, *number);
        }

        let Some(key) = key else { return };
        if numbers.len() > 1 {
            self.chunked.insert(last, numbers.to_vec());
        }
        if self.keys.queue(key, last) {
            self.remove_replaced();
        }
    }

    /// Inserts the queued keys, and marks the messages that they replace as no longer live.
    fn remove_replaced(&mut self) {
        self.keys.flush(|previous| {
            mask::remove(&mut self.live, previous);
            if !self.chunked.is_empty() {
                for chunk in self.chunked.remove(&previous).unwrap_or_default() {
                    mask::remove(&mut self.live, chunk);
                }
            }
        });
    }

    /// Joins chunks as clients do: a first chunk starts the message again, and a repeated chunk is ignored.
    fn add_chunk(&mut self, key: Option<&[u8]>, metadata: &Metadata<'_>, number: u32) {
        let message = self.hasher.hash_one((metadata.producer_name, metadata.chunk_uuid));
        let index = metadata.chunk_id.unwrap_or(0) as usize;
        let earlier = self.assembling.remove(&message);
        let mut chunks = if index == 0 { Vec::new() } else { earlier.unwrap_or_default() };

        // A chunk is missing, so the message cannot be completed.
        if index > chunks.len() {
            return;
        }
        if index == chunks.len() {
            chunks.push(number);
            self.chunk_count += 1;
        }

        if chunks.len() >= metadata.chunks.unwrap_or(0) as usize {
            return self.add_message(key, &chunks);
        }

        if self.assembling.len() >= MAX_UNFINISHED
            && let Some((&oldest, _)) =
                self.assembling.iter().min_by_key(|(_, chunks)| chunks.last().copied())
        {
            self.assembling.remove(&oldest);
        }
        self.assembling.insert(message, chunks);
    }

    /// Ends the range. Its last message becomes live, because a consumer may be waiting for that message ID.
    pub(super) fn finish(&mut self) {
        self.remove_replaced();

        self.unfinished = self.assembling.drain().flat_map(|(_, chunks)| chunks).collect();
        for number in self.last_message.iter().chain(&self.unfinished) {
            mask::insert(&mut self.live, *number);
        }
        mask::insert(&mut self.entry_starts, self.count);
    }

    /// Returns `true` if the range has at least one complete message.
    pub(super) fn has_message(&self) -> bool {
        !self.last_message.is_empty()
    }

    pub(super) fn is_live(&self, number: u32) -> bool {
        mask::contains(&self.live, number)
    }

    pub(super) fn is_unfinished(&self, number: u32) -> bool {
        self.unfinished.contains(&number)
    }

    /// Returns the first number of the entry after the one that starts with `first`.
    pub(super) fn next_entry(&self, first: u32) -> u32 {
        (first + 1..self.count)
            .find(|number| mask::contains(&self.entry_starts, *number))
            .unwrap_or(self.count)
    }
}
