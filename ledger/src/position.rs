//! Entries and their positions.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use folio_cache::{InFlight, ReadEntry};

/// The location of an entry: a ledger ID and an entry ID, compared in that order.
///
/// Entry IDs start at 0 in each ledger and have no gaps. Ledger IDs increase with gaps, because all managed
/// ledgers of a store share one sequence and each process reserves 1,000 IDs at a time. For example, `0:4`
/// may be followed by `1000:0` after a restart.
///
/// ```
/// use folio_ledger::Position;
///
/// let first = Position { ledger: 3, entry: 0 };
/// assert!(first < first.next());
/// assert_eq!(first.to_string(), "3:0");
/// assert_eq!("3:0".parse(), Ok(first));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The ledger ID.
    pub ledger: i64,
    /// The entry ID, or -1 for the position before the ledger's first entry.
    pub entry: i64,
}

impl Position {
    /// The position before all entries.
    pub const EARLIEST: Self = Self { ledger: -1, entry: -1 };
    /// The position after all entries.
    pub const LATEST: Self = Self { ledger: i64::MAX, entry: i64::MAX };

    /// Returns the next position in the same ledger.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { ledger: self.ledger, entry: self.entry.saturating_add(1) }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.ledger, self.entry)
    }
}

impl FromStr for Position {
    type Err = ParsePositionError;

    /// Parses the `ledger:entry` form that `Display` writes. Surrounding whitespace is ignored.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = |id: &str| id.parse().ok().filter(|id| *id >= -1);
        let parsed = text.trim().split_once(':').and_then(|(ledger, entry)| id(ledger).zip(id(entry)));
        parsed.map(|(ledger, entry)| Self { ledger, entry }).ok_or_else(|| {
            // The text may be arbitrarily long.
            ParsePositionError { text: text.chars().take(64).collect() }
        })
    }
}

/// The error returned when a string is not a [`Position`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid position {text:?}: expected `ledger:entry`, two 64-bit integers of at least -1")]
pub struct ParsePositionError {
    text: String,
}

/// An entry returned by a read.
///
/// The bytes of a read that needs storage count as in flight until the last of its entries is dropped. All
/// managed ledgers of a [`CacheManager`](crate::CacheManager) share one limit on these bytes, 64 MiB by
/// default. At the limit, their storage reads wait, for up to 60 seconds by default, and then fail with
/// [`ReadError::Busy`](crate::ReadError::Busy). [Detach](Self::detach) entries that you hold for a long time.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The position of the entry.
    pub position: Position,
    /// The appended bytes, which are shared rather than copied.
    pub payload: Bytes,
    in_flight: InFlight,
}

impl Entry {
    /// Creates an entry that does not count as in flight, for example to test a consumer.
    pub fn new(position: Position, payload: Bytes) -> Self {
        Self { position, payload, in_flight: InFlight::default() }
    }

    /// Returns `true` if the entry counts as in flight. One that was found in the cache does not.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.has_permit()
    }

    /// Returns the same entry, no longer counted as in flight.
    ///
    /// The payload is not copied. The caller is responsible for limiting the memory of detached entries.
    ///
    /// ```
    /// # use folio_ledger::{Entry, Position};
    /// # let entries = vec![Entry::new(Position { ledger: 0, entry: 0 }, "a".into())];
    /// let detached: Vec<Entry> = entries.into_iter().map(Entry::detach).collect();
    /// ```
    #[must_use]
    pub fn detach(self) -> Self {
        Self::new(self.position, self.payload)
    }
}

impl From<ReadEntry<Bytes>> for Entry {
    #[inline]
    fn from(read: ReadEntry<Bytes>) -> Self {
        let ((ledger, entry), payload, in_flight) = read.into_parts();
        Self { position: Position { ledger, entry }, payload, in_flight }
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (self.position, &self.payload) == (other.position, &other.payload)
    }
}

impl Eq for Entry {}
