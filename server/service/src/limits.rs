//! The server's limits, and the counters that enforce them.

mod descriptors;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use folio_sync::Mutex;
use folio_wire::protocol::{FRAME_PADDING, MAX_MESSAGE_BYTES};

pub use self::descriptors::Descriptors;

/// The maximum size of a frame before the handshake. Larger frames count as buffered while they arrive.
pub const SMALL_FRAME_BYTES: usize = 64 << 10;
/// How far a producer's entry may exceed `max_message_bytes`. The rest of a frame's padding is for the command that
/// delivers it, and for the metadata that replication adds.
pub const ENTRY_PADDING: usize = FRAME_PADDING - (1 << 10);
/// The number of publishes without a response at which a connection of a single server stops reading.
pub(crate) const MAX_UNANSWERED: usize = 50_000;
/// A publish without a response counts once for each multiple of this size, and at least once.
pub const BYTES_PER_UNANSWERED: usize = 512;

/// Limits on what clients can make a server hold. All must be greater than 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The message size that the server announces, in bytes. At most 32 MiB. Defaults to 5 MiB.
    ///
    /// A frame that exceeds it by more than 10 KiB closes its connection.
    pub max_message_bytes: usize,
    /// The number of open connections at which new ones are refused. Defaults to 10,000.
    pub max_connections: usize,
    /// The maximum number of producers, across all connections. Defaults to 50,000.
    pub max_producers: usize,
    /// The maximum number of consumers and readers, across all connections. Defaults to 50,000.
    pub max_consumers: usize,
    /// The limit on each of four totals: large frames being received, messages being stored, output that
    /// clients have not read, and messages that the admin API is returning. Must exceed `max_message_bytes`
    /// by at least 10 KiB. Defaults to 64 MiB.
    ///
    /// At the first two limits, reading pauses. At the first and third, stalled connections are closed. At
    /// the last, requests wait.
    pub max_buffered_bytes: usize,
    /// The interval at which a silent client is pinged. Defaults to 30 seconds.
    ///
    /// The connection is closed if it stays silent for another interval.
    pub keep_alive: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_message_bytes: MAX_MESSAGE_BYTES,
            max_connections: 10_000,
            max_producers: 50_000,
            max_consumers: 50_000,
            max_buffered_bytes: 64 << 20,
            keep_alive: Duration::from_secs(30),
        }
    }
}

// These are not methods, because `Limits` is part of the stable API of `folio`.

/// Returns the size of the largest frame that a client may send.
pub const fn max_frame_bytes(limits: &Limits) -> usize {
    limits.max_message_bytes + FRAME_PADDING
}

/// Returns the size of the largest entry that the log must accept.
///
/// Replication and transactions add metadata to a message. The log also holds entries other than messages,
/// so the result does not shrink with a small `max_message_bytes`.
pub(crate) fn max_entry_bytes(limits: &Limits) -> usize {
    max_frame_bytes(limits).max(MAX_MESSAGE_BYTES) + SMALL_FRAME_BYTES
}

/// Returns a description of the first invalid limit.
pub fn validate(limits: &Limits) -> Result<(), &'static str> {
    if !(1..=32 << 20).contains(&limits.max_message_bytes) {
        Err("`max_message_bytes` must be between 1 and 32 MiB")
    } else if limits.max_connections == 0 || limits.max_producers == 0 || limits.max_consumers == 0 {
        Err("`max_connections`, `max_producers` and `max_consumers` must be greater than 0")
    } else if limits.max_buffered_bytes < max_frame_bytes(limits) {
        Err("`max_buffered_bytes` must exceed `max_message_bytes` by at least 10 KiB")
    } else if limits.keep_alive.is_zero() || limits.keep_alive > Duration::from_hours(24) {
        Err("`keep_alive` must be greater than 0 and at most a day")
    } else {
        Ok(())
    }
}

/// A total that connections add to. Each addition lasts until its [`Share`] is dropped.
///
/// All operations are `Relaxed`, because the total publishes no other data.
#[derive(Default)]
pub struct Total(Arc<AtomicUsize>);

/// One connection's part of a [`Total`].
pub struct Share {
    total: Arc<AtomicUsize>,
    amount: usize,
}

impl Total {
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub fn add(&self, amount: usize) -> Share {
        self.0.fetch_add(amount, Ordering::Relaxed);
        Share { total: Arc::clone(&self.0), amount }
    }

    /// Adds 1, unless the total has reached `max`.
    pub fn try_add_one(&self, max: usize) -> Option<Share> {
        let add = |total| (total < max).then_some(total + 1);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Share { total: Arc::clone(&self.0), amount: 1 })
    }
}

impl Share {
    /// Changes the amount. Does not touch the total if it is unchanged.
    pub fn set(&mut self, amount: usize) {
        let previous = std::mem::replace(&mut self.amount, amount);
        if amount != previous {
            // Both wrap, so this also subtracts.
            self.total.fetch_add(amount.wrapping_sub(previous), Ordering::Relaxed);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

/// The number of connections from each address that has any.
#[derive(Clone, Default)]
pub(crate) struct AddressCounts(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// Counts one connection in [`AddressCounts`] until it is dropped.
pub(crate) struct AddressShare {
    counts: AddressCounts,
    address: IpAddr,
}

impl AddressCounts {
    /// Adds a connection from `address`, unless that has `max`, which must be greater than 0.
    pub(crate) fn try_add_one(&self, address: IpAddr, max: usize) -> Option<AddressShare> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if *count >= max {
            return None;
        }

        *count += 1;
        Some(AddressShare { counts: self.clone(), address })
    }
}

impl Drop for AddressShare {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.counts.0.lock().entry(self.address) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
