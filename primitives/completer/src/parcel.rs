//! Carries a queued completion to an executor.

use folio_sync::{Arc, Job, Mutex, RejectReason, Rejected, step, unwind};

use crate::completer::Shared;
use crate::completion::Completion;
use crate::depth::Level;

/// The number of attempts on threads at the depth limit after which a completion is rejected.
const MAX_ATTEMPTS: u8 = 16;

/// Shared storage for a queued completion, which only one thread can take.
///
/// The lock is held only to move the value out. No user code runs under it.
struct Slot<C>(Arc<Mutex<Option<C>>>);

impl<C> Slot<C> {
    fn take(&self) -> Option<C> {
        let mut slot = self.0.lock();
        slot.take()
    }
}

impl<C> Clone for Slot<C> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// A queued completion. Dropping the parcel rejects the completion if it is still in the slot.
struct Parcel<C: Completion> {
    slot: Slot<C>,
    shared: Arc<Shared>,
    attempts: u8,
}

/// Wraps `completion` in a job and passes the job to `submit`.
///
/// # Errors
/// Returns the completion unchanged if `submit` rejects the job.
pub(crate) fn send<C: Completion>(
    completion: C,
    shared: &Arc<Shared>,
    submit: impl FnOnce(Job) -> Result<(), Rejected<Job>>,
) -> Result<(), Rejected<C>> {
    let parcel = Parcel {
        slot: Slot(Arc::new(Mutex::new(Some(completion)))),
        shared: Arc::clone(shared),
        attempts: 0,
    };
    parcel.hand_over(submit)
}

impl<C: Completion> Parcel<C> {
    fn hand_over(self, submit: impl FnOnce(Job) -> Result<(), Rejected<Job>>) -> Result<(), Rejected<C>> {
        // The job is opaque, so a second handle is the only way to recover the completion from a rejection.
        let slot = self.slot.clone();
        let job = Job::new(move || self.land());
        let Err(Rejected { value: job, reason }) = step!("completer.submit", submit(job)) else {
            return Ok(());
        };

        // Take the completion first, so that dropping the job does not call `refused` on it.
        let taken = step!("completer.take_back", slot.take());
        drop(job);

        match taken {
            Some(completion) => Err(Rejected::new(completion, reason)),
            // The executor reported a rejection but ran the job anyway, so the completion is already
            // finished.
            None => Ok(()),
        }
    }

    /// Runs the completion if this thread is below the depth limit, and requeues it otherwise.
    fn land(self) {
        let Some(level) = Level::enter(self.shared.limit()) else { return self.land_at_limit() };
        if let Some(completion) = step!("completer.take", self.slot.take()) {
            self.shared.run(level, completion);
        }
    }

    /// Requeues the completion on the serial executor. Rejects it if that fails or the attempts have run out.
    fn land_at_limit(mut self) {
        let shared = Arc::clone(&self.shared);
        shared.count_landed_at_limit();
        self.attempts += 1;

        if self.attempts >= MAX_ATTEMPTS {
            if let Some(completion) = self.slot.take() {
                shared.refuse(completion, RejectReason::Refused);
            }
            return;
        }

        match unwind::catch(|| self.hand_over(|job| shared.submit_to_serial(job))) {
            Ok(Ok(())) => {}
            Ok(Err(rejected)) => shared.refuse(rejected.value, rejected.reason),
            Err(payload) => shared.report(payload),
        }
    }
}

impl<C: Completion> Drop for Parcel<C> {
    fn drop(&mut self) {
        if let Some(completion) = self.slot.take() {
            self.shared.refuse(completion, RejectReason::Closed);
        }
    }
}
