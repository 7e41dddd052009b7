//! The stored mark of a log, or of a store, that may lack confirmed changes.

use super::format::{HEAD_FILE, file_name};
use crate::storage::Damage;

/// Why changes may be missing. The discriminant is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Synced records are unreadable.
    Records = 1,
    /// The newest value fails its checksum.
    Value = 2,
    NewestSegment = 3,
    Head = 4,
    /// The log was unreadable in format 1.
    Migration = 5,
    /// A salvage has removed entries, but has failed before it could report them.
    Salvage = 6,
}

impl Cause {
    pub(crate) const ALL: [Self; 6] =
        [Self::Records, Self::Value, Self::NewestSegment, Self::Head, Self::Migration, Self::Salvage];
}

/// Snapshots retain a loss until a salvage reports it, because the damaged file itself may be reused before that.
#[derive(Clone, Copy)]
pub(crate) struct Loss {
    pub(crate) cause: Cause,
    /// The number of the damaged segment, if the cause has one.
    pub(crate) number: u64,
    pub(crate) offset: u64,
}

impl Loss {
    pub(crate) fn without_segment(cause: Cause) -> Self {
        Self { cause, number: 0, offset: 0 }
    }

    pub(crate) fn to_damage(self) -> Damage {
        let segment = file_name(self.number);
        let (file, what) = match self.cause {
            Cause::Records => (&*segment, "synced changes are corrupt or missing"),
            Cause::Value => (&*segment, "its value fails its checksum"),
            Cause::NewestSegment => (&*segment, "the newest file is missing, or has a corrupt start"),
            Cause::Head => (HEAD_FILE, "the record of the last sync is corrupt or missing"),
            Cause::Migration => ("", "records of format 1 were corrupt or missing"),
            Cause::Salvage => ("", "an unfinished salvage has found damaged entries"),
        };
        Damage { offset: self.offset, ..Damage::new(file, what) }
    }
}
