//! The parts by which consumers share messages: plain state of one owner, which knows neither threads nor a dispatcher.
//!
//! An entry that was read is in one place at a time: *pending* with the consumer that has it, in a *lane* while it waits for one, or *delayed*. Consumers are known by their *seats*.

mod delayed;
mod holders;
mod keys;
mod lane;
mod owners;
mod pending;
mod rota;

pub(crate) use self::delayed::Delayed;
pub(crate) use self::holders::Holders;
pub(crate) use self::keys::{Found, Keys};
pub(crate) use self::lane::{Lane, Waiting};
pub(crate) use self::owners::Owners;
pub(crate) use self::pending::Pending;
pub(crate) use self::rota::Rota;

/// A consumer, as long as it has joined.
pub(crate) type Seat = u16;

/// How many consumers may share messages.
pub(crate) const MOST_SEATS: usize = 65_000;

/// How many values the hash of a key has; 0 stands for none.
pub(crate) const HASHES: usize = 1 << 16;

/// What is known of an entry while its payload may be elsewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Facts {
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
