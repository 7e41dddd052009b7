//! The message properties that a topic adds to the replicated entries that it stores.

use std::fmt;

use folio_ledger::Position;
use folio_wire::Metadata;

/// Holds a [`Stamp`]. A copy of a copy has several, of which the last is the newest.
pub(crate) const SOURCE_PROPERTY: &str = "folio.source";
/// Holds `cluster/topic` for each topic that an entry was copied from as a shadow.
pub(crate) const SHADOW_PROPERTY: &str = "folio.shadow-of";

/// A stream and a position in its source topic, written as `stream:ledger:entry` with a hexadecimal stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) stream: u64,
    pub(crate) position: Position,
}

impl Stamp {
    /// Returns the newest stamp of a replicated entry, or `None` for any other entry.
    pub(crate) fn of(metadata: &Metadata<'_>) -> Option<Self> {
        metadata.replicated_from?;
        let stamps = metadata.properties.iter().filter(|(name, _)| *name == SOURCE_PROPERTY.as_bytes());
        Self::parse(std::str::from_utf8(stamps.last()?.1).ok()?)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (stream, position) = text.split_once(':')?;
        Some(Self { stream: u64::from_str_radix(stream, 16).ok()?, position: position.parse().ok()? })
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}:{}", self.stream, self.position)
    }
}
