//! Records what a remote has acknowledged, which reveals a destination that has lost entries since.
//!
//! The cursor's position cannot reveal that, because it also passes the entries that are never sent.

use folio_ledger::{Position, Properties};

use crate::util::stamp::Stamp;

const FIRST_PROPERTY: &str = "first-confirmed";
const LAST_PROPERTY: &str = "last-confirmed";

/// The range of acknowledged entries, which is stored in the mark properties of the remote's cursor.
#[derive(Clone, Copy, Default)]
pub(super) struct Confirmed {
    /// The first entry of any stream. Earlier ones may predate the remote.
    pub(super) first: Option<Position>,
    /// The last entry of the current stream.
    pub(super) last: Option<Position>,
}

impl Confirmed {
    /// Reads the range for `stream`. A damaged position counts as missing.
    pub(super) fn decode(properties: &Properties, stream: u64) -> Self {
        let last = properties.get(LAST_PROPERTY).and_then(|text| Stamp::parse(text));
        Self {
            first: properties.get(FIRST_PROPERTY).and_then(|text| text.parse().ok()),
            last: last.filter(|stamp| stamp.stream == stream).map(|stamp| stamp.position),
        }
    }

    pub(super) fn encode(self, stream: u64) -> Properties {
        let mut properties = Properties::new();
        if let Some(position) = self.first {
            properties.insert(FIRST_PROPERTY.to_owned(), position.to_string());
        }
        if let Some(position) = self.last {
            properties.insert(LAST_PROPERTY.to_owned(), Stamp { stream, position }.to_string());
        }
        properties
    }

    /// Returns what a destination has lost, if its last position is `stored`.
    pub(super) fn loss(self, stored: Option<Position>) -> Option<Loss> {
        let last = self.last.filter(|last| stored < Some(*last))?;
        let first = stored.map(Position::next).or(self.first).unwrap_or(Position::EARLIEST);
        Some(Loss { stored, first, last })
    }
}

/// The entries that a destination has acknowledged, and no longer has.
#[derive(Clone, Copy)]
pub(super) struct Loss {
    /// The last entry that it still has.
    pub(super) stored: Option<Position>,
    pub(super) first: Position,
    pub(super) last: Position,
}
