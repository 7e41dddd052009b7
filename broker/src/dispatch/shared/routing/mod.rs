//! The parts by which consumers share messages: plain state of one owner, which knows neither threads nor a dispatcher.
//!
//! An entry that was read is in one place at a time: *pending* with the consumer that has it, in a *lane* while it waits for one, or *delayed*. Consumers are known by their *seats*.

mod delayed;
mod dispatch_queue;
mod hash_selector;
mod key_router;
mod parser;
mod pending_acks;
mod round_robin;
mod unacked_hashes;

pub(crate) use self::delayed::DelayedEntries;
pub(crate) use self::dispatch_queue::{DispatchQueue, QueuedEntry};
pub(crate) use self::hash_selector::HashSelector;
pub(crate) use self::key_router::KeyRouter;
pub(crate) use self::parser::{RoutingMetadata, RoutingParser};
pub(crate) use self::pending_acks::PendingAcks;
pub(crate) use self::round_robin::PriorityRoundRobin;
pub(crate) use self::unacked_hashes::UnackedHashes;

/// A consumer, as long as it has joined.
pub(crate) type ConsumerIndex = u16;

/// How many consumers may share messages.
pub(crate) const MAX_SHARED_CONSUMERS: usize = 65_000;

/// How many values the hash of a key has; 0 stands for none.
pub(crate) const HASH_RANGE: usize = 1 << 16;

/// The hash of an entry that any consumer may receive. No key hashes to this value.
pub(crate) const NO_HASH: u16 = 0;

/// What is known of an entry while its payload may be elsewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryInfo {
    /// The hash by which it belongs to others; 0 if it does not matter who gets it.
    pub(crate) hash: u16,
    /// How many of its messages are not acknowledged.
    pub(crate) messages: u32,
    /// Bytes of payload.
    pub(crate) bytes: u32,
    /// How often it was to come again.
    pub(crate) redeliveries: u32,
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
