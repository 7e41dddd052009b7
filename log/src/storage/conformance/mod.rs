//! The conformance test suite for [`LogStorage`](super::LogStorage), and a way to wait for a request.
//!
//! ```
//! use folio_log::storage::layer::SimDirectory;
//! use folio_log::storage::{FileOptions, FileStorage, conformance};
//!
//! let options = FileOptions { segment_bytes: 32 * 1024, ..FileOptions::default() };
//! conformance::log_store(&|| FileStorage::open(SimDirectory::new(), options.clone()).unwrap().0);
//! ```

mod log;

use std::fmt;
use std::time::Duration;

use folio_sync::thread::{self, Thread};
use folio_sync::time::{Clock, SystemClock};
use folio_sync::{Arc, Mutex};

pub use log::log_store;

use super::{Done, StoreError};

/// The maximum time to wait for a request to complete.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(60);

/// A handle to the result of a storage request that may still be in flight.
#[derive(Debug)]
pub struct Answer<T>(Arc<Mutex<ResultSlot<T>>>);

#[derive(Debug)]
struct ResultSlot<T> {
    results: Vec<Result<T, StoreError>>,
    waiter: Option<Thread>,
}

impl<T> Answer<T> {
    /// Blocks until the request completes and returns its result.
    ///
    /// # Errors
    /// Returns the store's error if the request failed.
    ///
    /// # Panics
    /// Panics if the request does not complete within a minute, or has completed more than once.
    pub fn wait(self) -> Result<T, StoreError> {
        let clock = SystemClock::new();
        let deadline = clock.now() + COMPLETION_TIMEOUT;
        loop {
            let mut slot = self.0.lock();
            if let Some(result) = slot.results.pop() {
                assert!(slot.results.is_empty(), "the request completed more than once");
                return result;
            }
            slot.waiter = Some(thread::current());
            drop(slot);
            assert!(clock.now() < deadline, "the request did not complete within a minute");
            thread::park_timeout(COMPLETION_TIMEOUT);
        }
    }

    /// Takes the result without blocking, or returns `None` if none is available.
    pub fn now(&self) -> Option<Result<T, StoreError>> {
        self.0.lock().results.pop()
    }
}

/// Starts a request by passing a completion callback to `call`, and returns a handle to the result.
pub fn ask<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> Answer<T> {
    let slot = Arc::new(Mutex::new(ResultSlot { results: Vec::new(), waiter: None }));
    let callback_slot = Arc::clone(&slot);
    call(Done::new(move |result| {
        let mut slot = callback_slot.lock();
        slot.results.push(result);
        let waiter = slot.waiter.take();
        drop(slot);
        if let Some(waiter) = waiter {
            waiter.unpark();
        }
    }));
    Answer(slot)
}

/// Runs a request and returns its value. Panics if the request fails.
#[doc(hidden)]
#[track_caller]
pub fn get<T: Send + fmt::Debug + 'static>(call: impl FnOnce(Done<T>)) -> T {
    match ask(call).wait() {
        Ok(value) => value,
        Err(error) => panic!("the request failed: {error}"),
    }
}

/// Runs a request and returns its error. Panics if the request succeeds.
#[doc(hidden)]
#[track_caller]
pub fn refused<T: Send + fmt::Debug + 'static>(call: impl FnOnce(Done<T>)) -> StoreError {
    match ask(call).wait() {
        Ok(value) => panic!("expected an error, but the request returned {value:?}"),
        Err(error) => error,
    }
}
