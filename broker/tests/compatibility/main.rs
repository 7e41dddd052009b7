//! Opens stores written by earlier releases and verifies their contents.
//!
//! `stores/<commit>.tar.gz` holds one store for each [`Shutdown`], written at that commit by
//! [`write::write_stores`]. Never regenerate an archive; add one for each new format version.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod archived;
mod compacted;
mod contents;
mod node;
mod upgrade;
mod verify;
mod write;

/// How the process that wrote a store ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    Closed,
    Killed,
    /// Killed after a ledger was removed from the metadata and before it was deleted from the log.
    KilledDuringTrim,
}

impl Shutdown {
    const ALL: [Self; 3] = [Self::Closed, Self::Killed, Self::KilledDuringTrim];

    /// Returns the store's directory name within an archive.
    fn directory(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Killed => "killed",
            Self::KilledDuringTrim => "killed-during-trim",
        }
    }
}
