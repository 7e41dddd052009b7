//! What the file store shares with the backups of `folio-ledger`.

mod lease;

pub use self::lease::{Lease, LeaseEnd};

/// The file that identifies a backup's directory.
pub const MARKER_FILE: &str = "FOLIO-BACKUP";
