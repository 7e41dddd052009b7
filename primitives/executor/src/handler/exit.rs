//! Keeps the process from exiting while the thread of a dropped executor has tasks to run.

#![allow(
    clippy::disallowed_types,
    reason = "a model has no clock and no exit, and so never gets to the hook"
)]
#![cfg_attr(not(any(unix, windows)), allow(dead_code, reason = "other systems have no hook"))]

use std::sync::{Condvar, Mutex, Once, PoisonError};
use std::time::Duration;

use folio_sync::Arc;

use crate::failure::FinishError;
use crate::frame::Frame;
use crate::progress::DROPPED;
use crate::progress::consumer::Consumer;
use crate::progress::flush::Flush;

/// The longest time for which a drop waits for one batch. A handler may be waiting for the dropping thread.
const MAX_BATCH_WAIT: Duration = Duration::from_secs(1);

/// The number of executors for which the exit waits.
static UNFINISHED: Mutex<usize> = Mutex::new(0);
static FINISHED: Condvar = Condvar::new();
static HOOK: Once = Once::new();

unsafe extern "C" {
    safe fn atexit(callback: extern "C" fn()) -> std::ffi::c_int;
}

/// Waits until a finishing executor has dropped its handler. If its batches stop ending, leaves that to the exit.
pub(super) fn wait_now_or_at_exit(consumer: &Arc<Consumer>) {
    let mut finish = Flush::new(consumer, DROPPED);
    loop {
        // This returns at once inside the executor. A caller that needs the result calls `finish` itself.
        let count = consumer.progress.count();
        let has_timed_out = finish.wait_timeout(MAX_BATCH_WAIT) == Err(FinishError::TimedOut);
        if !has_timed_out || consumer.progress.count() == count {
            break;
        }
    }

    if !finish.is_done() && !cfg!(any(loom, shuttle)) {
        // This fails only without memory, or once the exit has begun.
        #[cfg(any(unix, windows))]
        HOOK.call_once(|| _ = atexit(wait_for_executors));

        *UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        consumer.call_at(DROPPED, || {
            *UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
            FINISHED.notify_all();
        });
    }
}

extern "C" fn wait_for_executors() {
    // A handler that calls `exit` could wait for itself.
    if !Frame::exists() {
        let unfinished = UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner);
        drop(FINISHED.wait_while(unfinished, |count| *count > 0));
    }
}
