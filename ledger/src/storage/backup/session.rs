//! Sends the requests of one backup, and paces its work.

use std::time::Duration;

use folio_sync::thread;
use folio_sync::time::{Clock, Instant, SystemClock};

use super::protocol::{Contents, Request, seal, unseal};
use super::{BackupError, Pace};

/// The longest pause. A slower step has mostly waited for the network, or for a disk that is not the store's.
const MAX_PAUSE: Duration = Duration::from_millis(10);
/// How long local work may continue without a request that renews the lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// Passes a request to [`BackupSource::answer`](super::BackupSource::answer), and returns the result.
pub type Exchange<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Vec<u8>, BackupError>;

/// The use of a source. Dropping it releases the snapshot.
pub(super) struct Session<'a> {
    exchange: Exchange<'a>,
    pace: Pace,
    /// 0 while there is no snapshot.
    snapshot: u64,
    clock: SystemClock,
    requested_at: Instant,
    step_start: Instant,
}

impl<'a> Session<'a> {
    /// Fails if the source cannot be reached, or does not allow backups.
    pub(super) fn connect(exchange: Exchange<'a>, pace: Pace) -> Result<Self, BackupError> {
        let clock = SystemClock::new();
        let now = clock.now();
        let mut session = Self { exchange, pace, snapshot: 0, clock, requested_at: now, step_start: now };
        session.request(&Request::Ping, |_| Some(()))?;
        Ok(session)
    }

    pub(super) fn start(&mut self, destination: u64) -> Result<Contents, BackupError> {
        let contents = self.request(&Request::Start { destination }, Contents::decode)?;
        self.snapshot = contents.snapshot;
        Ok(contents)
    }

    pub(super) fn request<T>(
        &mut self,
        request: &Request,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, BackupError> {
        self.requested_at = self.clock.now();
        let response = (self.exchange)(&seal(|out| request.encode(self.snapshot, out)))?;
        unseal(&response).and_then(decode).ok_or_else(|| {
            BackupError::Source(
                "a response was damaged in transit, or is not from this release of Folio".to_owned(),
            )
        })
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.pace == Pace::Throttled
    }

    /// Ends a step. If throttled, pauses for as long as it took, because the store may share the disk and the CPUs.
    pub(super) fn pace(&mut self) -> Result<(), BackupError> {
        if self.is_throttled() {
            thread::sleep(self.clock.now().since(self.step_start).min(MAX_PAUSE));
        }
        self.step_start = self.clock.now();

        if self.snapshot != 0 && self.step_start.since(self.requested_at) >= RENEWAL_INTERVAL {
            self.request(&Request::Ping, |_| Some(()))?;
        }
        Ok(())
    }

    pub(super) fn release(&mut self) {
        if self.snapshot != 0 {
            // If this fails, the lease expires.
            drop(self.request(&Request::Release, |_| Some(())));
            self.snapshot = 0;
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
