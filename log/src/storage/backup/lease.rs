//! The lifetime of a snapshot, which the log, the metadata store and the backup share.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::time::Instant;

/// How long a snapshot lasts without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a snapshot has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEnd {
    Released,
    Expired,
    DiskFull,
    MetadataFailed,
    TooManyChanges,
}

impl fmt::Display for LeaseEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Released => write!(
                f,
                "the store no longer has this backup's snapshot, for example because it was restarted"
            ),
            Self::Expired => write!(f, "the store ended the backup, which had made no request for a minute"),
            Self::DiskFull => write!(
                f,
                "the store ended the backup, because its disk is full and it needs the space of the snapshot"
            ),
            Self::MetadataFailed => write!(
                f,
                "the store ended the backup, because it could not write or read its metadata, as on a full disk"
            ),
            Self::TooManyChanges => write!(
                f,
                "the store ended the backup, because too much metadata changed meanwhile; repeat it under less load"
            ),
        }
    }
}

impl Error for LeaseEnd {}

/// The right to read a snapshot.
///
/// A store ends the lease before it reuses anything, so a read is valid if the lease is still active after it.
#[derive(Debug, Default)]
pub struct Lease(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The time of the first check for expiry since the last renewal.
    idle_since: Option<Instant>,
    end: Option<LeaseEnd>,
}

impl Lease {
    pub fn is_active(&self) -> bool {
        self.0.lock().end.is_none()
    }

    /// Restarts the timeout. Fails if the lease has ended.
    pub fn renew(&self) -> Result<(), LeaseEnd> {
        let mut state = self.0.lock();
        state.idle_since = None;
        state.end.map_or(Ok(()), Err)
    }

    pub fn expire_if_idle(&self, now: Instant) {
        let mut state = self.0.lock();
        if now.since(*state.idle_since.get_or_insert(now)) >= IDLE_TIMEOUT {
            state.end.get_or_insert(LeaseEnd::Expired);
        }
    }

    /// Ends the lease. Only the first reason is recorded.
    pub fn end(&self, reason: LeaseEnd) {
        self.0.lock().end.get_or_insert(reason);
    }
}
