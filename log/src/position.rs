//! The positions of entries in ledgers.

use std::error::Error;
use std::fmt;
use std::str::FromStr;

/// The location of an entry: a ledger ID and an entry ID, compared in that order.
///
/// Entry IDs start at 0 in each ledger and have no gaps. Ledger IDs increase with gaps, because all managed
/// ledgers of a store share one sequence and each process reserves 1,000 IDs at a time. For example, `0:4`
/// may be followed by `1000:0` after a restart.
///
/// ```
/// use folio_log::storage::Position;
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
    #[inline]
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsePositionError {
    text: String,
}

impl fmt::Display for ParsePositionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { text } = self;
        write!(f, "invalid position {text:?}: expected `ledger:entry`, two 64-bit integers of at least -1")
    }
}

impl Error for ParsePositionError {}

/// Serializes the `ledger:entry` form. Requires the `serde` feature.
#[cfg(feature = "serde")]
impl serde_core::Serialize for Position {
    fn serialize<S: serde_core::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Deserializes the `ledger:entry` form. Requires the `serde` feature.
#[cfg(feature = "serde")]
impl<'de> serde_core::Deserialize<'de> for Position {
    fn deserialize<D: serde_core::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl serde_core::de::Visitor<'_> for Visitor {
            type Value = Position;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a position in the form `ledger:entry`")
            }

            fn visit_str<E: serde_core::de::Error>(self, text: &str) -> Result<Position, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_str(Visitor)
    }
}
