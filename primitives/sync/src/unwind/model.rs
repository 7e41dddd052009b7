//! Fails a loom or shuttle execution in which an unexpected panic was caught.
//!
//! Resuming the panic would unwind through callers that rely on [`catch`](super::catch) returning. If one of
//! them is a destructor that runs during another panic, the process aborts. So the calling thread blocks
//! forever, and a new thread with nothing on its stack raises the failure.

use std::panic::{catch_unwind, resume_unwind};

#[cfg(loom)]
use loom::thread;
#[cfg(shuttle)]
use shuttle::thread;

use super::{Expected, Payload, message};

/// Part of the backend's panic message when no execution is running. Neither backend has a query for this.
const NO_EXECUTION: &str = if cfg!(loom) { "outside a Loom model" } else { "outside of a Shuttle test" };

/// Returns `payload` if the panic was expected or no execution is running. Otherwise never returns.
pub(super) fn fail_unless_expected(payload: Payload) -> Payload {
    if payload.is::<Expected>() {
        return payload;
    }
    let report = format!("unexpected panic in a model: {}", message(&*payload));
    match catch_unwind(|| drop(thread::spawn(move || panic!("{report}")))) {
        Ok(()) => loop {
            thread::park();
        },
        Err(error) if message(&*error).contains(NO_EXECUTION) => payload,
        // Loom has reached its thread limit, or has already found a deadlock.
        Err(_) => resume_unwind(payload),
    }
}
