//! The IDs of stored entries.

use std::fmt;

use folio_wire::message;
use folio_wire::protocol::command;

/// The ID of an entry within its topic or partition. It is displayed as `ledger:entry`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct MessageId {
    /// The ledger ID.
    pub ledger: i64,
    /// The entry ID within the ledger.
    pub entry: i64,
}

impl MessageId {
    /// Creates an ID from its parts.
    pub fn new(ledger: i64, entry: i64) -> Self {
        Self { ledger, entry }
    }

    pub(crate) fn to_wire(self) -> command::MessageId {
        message!(command::MessageId { ledger: self.ledger, entry: self.entry })
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.ledger, self.entry)
    }
}
