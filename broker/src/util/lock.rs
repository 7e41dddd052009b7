//! A fair lock for futures that run [detached](folio_ledger::detach).

use std::collections::VecDeque;

use folio_ledger::{LedgerError, Promise};
use folio_sync::Mutex;

use super::serial::SerialQueue;

#[derive(Default)]
pub(crate) struct AsyncLock {
    /// The request that holds the lock, and then those that wait. Their tickets ascend.
    requests: Mutex<VecDeque<Request>>,
    /// A woken future is polled at once, and may wake the next one. This keeps those calls from nesting.
    wakes: SerialQueue,
}

struct Request {
    ticket: u64,
    /// `None` once the request holds the lock.
    grant: Option<Promise<(), LedgerError>>,
}

/// Removes its request when it is dropped, whether that holds the lock or still waits.
pub(crate) struct AsyncGuard<'a> {
    lock: &'a AsyncLock,
    ticket: u64,
}

impl AsyncLock {
    /// Waits for the lock. Dropping the future gives up its place, or the lock if that was already granted.
    pub(crate) async fn lock(&self) -> AsyncGuard<'_> {
        let (promise, granted) = Promise::new();
        let (guard, is_free) = self.enqueue(promise);
        if !is_free {
            let _granted = granted.await;
        }
        guard
    }

    /// Adds a request. Also returns `true` if it holds the lock already.
    fn enqueue(&self, grant: Promise<(), LedgerError>) -> (AsyncGuard<'_>, bool) {
        let mut requests = self.requests.lock();
        let is_free = requests.is_empty();
        let ticket = requests.back().map_or(0, |last| last.ticket + 1);
        requests.push_back(Request { ticket, grant: (!is_free).then_some(grant) });
        (AsyncGuard { lock: self, ticket }, is_free)
    }
}

impl Drop for AsyncGuard<'_> {
    fn drop(&mut self) {
        let mut requests = self.lock.requests.lock();
        let index = requests.partition_point(|request| request.ticket < self.ticket);
        let removed = requests.remove(index);

        // If a waiting request was removed, the first one already holds the lock, and has no promise.
        let next = requests.front_mut().and_then(|first| first.grant.take());
        if requests.is_empty() {
            // Most locks are rarely used.
            requests.shrink_to_fit();
        }
        drop((requests, removed));

        if let Some(next) = next {
            self.lock.wakes.run(move || next.complete(Ok(())));
        }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
