//! Chooses the partition of each message.

use std::hash::{BuildHasher, RandomState};

use crate::websocket::producer_options::KeyHash;
use crate::websocket::{Draft, ProducerOptions, Routing};

pub(super) struct Router {
    routing: Routing,
    key_hash: KeyHash,
    /// The partition of the next message without a key, modulo the number of partitions.
    cursor: usize,
}

impl Router {
    /// Starts at a random partition, so that short-lived producers do not all use the same partition.
    pub(super) fn new(options: &ProducerOptions, partitions: u32) -> Self {
        let start = RandomState::new().hash_one(()) % u64::from(partitions);
        Self { routing: options.routing, key_hash: options.key_hash, cursor: start.try_into().unwrap_or(0) }
    }

    /// Returns the partition of the next message that has neither a key nor a sequence ID.
    pub(super) fn peek(&self, partitions: usize) -> usize {
        self.cursor % partitions
    }

    /// Returns the partition of `draft`. A key gets the partition that Pulsar's Java client chooses.
    pub(super) fn route(&mut self, draft: &Draft, partitions: usize) -> usize {
        if let Some(key) = &draft.key {
            return self.hash(key) as usize % partitions;
        }

        // Each partition deduplicates on its own, so a repeated message must reach the same partition.
        if let Some(sequence_id) = draft.sequence_id {
            return (sequence_id % partitions as u64).try_into().unwrap_or(0);
        }

        // The cursor of `Routing::Single` stays below the initial count, so new partitions do not move it.
        let index = self.peek(partitions);
        if self.routing == Routing::RoundRobin {
            self.cursor = index + 1;
        }
        index
    }

    fn hash(&self, key: &str) -> u32 {
        let hash = match self.key_hash {
            KeyHash::Murmur3 => murmur3::murmur3_32_of_slice(key.as_bytes(), 0),
            KeyHash::JavaString => {
                key.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
            }
        };

        // The Java client clears the sign bit.
        hash & 0x7fff_ffff
    }
}
