//! Reporting that the store refuses writes, for as long as it does.

use std::time::Duration;

use folio_sync::time::Instant;

use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// How long after a refusal the writer checks whether it still applies.
const PROBE_DELAY: Duration = Duration::from_secs(2);

/// The last write that was refused because of the state of the store.
pub(super) struct Refusal {
    /// The size of the refused entries.
    weight: usize,
    probe_at: Option<Instant>,
}

impl<D: Directory> LogWriter<D> {
    /// Reports the error of an append or a creation, unless it concerns only that request or its ledger.
    pub(super) fn note_refusal(&mut self, error: &StoreError, weight: usize) {
        if matches!(
            error,
            StoreError::Full | StoreError::TooManyFiles | StoreError::TooManyLedgers | StoreError::Dropped
        ) {
            self.refusal = Some(Refusal { weight, probe_at: None });
            self.shared.state.lock().refusal = Some(error.clone());
        }
    }

    /// Withdraws the report once there is space. Returns the time until the next call, if any.
    ///
    /// This cannot wait for a successful write, because a load balancer sends none to an unhealthy server.
    pub(super) fn probe_if_refusing(&mut self, now: Instant) -> Option<Duration> {
        let Refusal { weight, probe_at } = self.refusal.as_mut().filter(|_| self.failure.is_none())?;
        let probe_at = *probe_at.get_or_insert(now + PROBE_DELAY);
        if now < probe_at {
            return Some(probe_at.since(now));
        }

        let weight = *weight;
        let error = self.admit_entries(weight).and_then(|()| self.ensure_capacity_to_create()).err();
        self.refusal = error.is_some().then_some(Refusal { weight, probe_at: Some(now + PROBE_DELAY) });
        self.shared.state.lock().refusal = error;
        self.refusal.is_some().then_some(PROBE_DELAY)
    }
}
