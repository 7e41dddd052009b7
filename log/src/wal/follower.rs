//! Following the tail of a log.

use std::collections::HashMap;
use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use folio_sync::Arc;

use super::error::LogError;
use super::handle::OpenLog;
use super::read::{LogEntry, Request};

/// The payload size at which [`Follower::next_entries`] stops.
const MAX_READ_BYTES: usize = 4 << 20;

/// A reader that returns the entries of a [`Log`](crate::Log) in order, and waits for new ones.
///
/// A follower does not delay truncations, but reports those that affect it. It keeps the store open.
///
/// ```
/// use folio_log::{Log, LogError, wait};
///
/// # let directory = tempfile::tempdir()?;
/// let log = Log::open(directory.path())?;
/// let mut follower = log.follow(0);
/// wait(log.append_all(["a", "b"]))?;
/// assert_eq!(wait(follower.next_entries(100))?.len(), 2);
///
/// wait(log.truncate_back(1))?;
/// wait(log.append("c"))?;
/// assert!(matches!(wait(follower.next_entries(100)), Err(LogError::Rewound { index: 1 })));
/// assert_eq!(wait(follower.next_entries(100))?[0].payload, "c");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Follower {
    log: Arc<OpenLog>,
    id: u64,
    next_index: u64,
}

/// The followers of a log.
#[derive(Default)]
pub(crate) struct Followers {
    next_id: u64,
    slots: HashMap<u64, Slot>,
}

#[derive(Default)]
struct Slot {
    waker: Option<Waker>,
    /// The lowest index to which the back of the log was truncated since the follower last looked.
    rewound_to: Option<u64>,
}

impl Followers {
    /// Records that the entries from `index` on were removed.
    pub(crate) fn rewind(&mut self, index: u64) {
        for slot in self.slots.values_mut() {
            slot.rewound_to = Some(slot.rewound_to.map_or(index, |earlier| earlier.min(index)));
        }
    }

    pub(crate) fn take_wakers(&mut self) -> Vec<Waker> {
        self.slots.values_mut().filter_map(|slot| slot.waker.take()).collect()
    }

    fn slot(&mut self, id: u64) -> &mut Slot {
        self.slots.get_mut(&id).expect("a follower has a slot until it is dropped")
    }
}

impl Follower {
    pub(crate) fn new(log: Arc<OpenLog>, index: u64) -> Self {
        let mut state = log.shared.state.lock();
        let id = state.followers.next_id;
        state.followers.next_id += 1;
        state.followers.slots.insert(id, Slot::default());
        drop(state);

        Self { log, id, next_index: index }
    }

    /// Returns the index of the next entry that the follower returns.
    pub fn next_index(&self) -> u64 {
        self.next_index
    }

    /// Waits for the next entry, and returns up to `max_entries` entries or about 4 MiB.
    ///
    /// The result is empty only if `max_entries` is 0.
    ///
    /// # Cancel safety
    /// This method is cancel-safe. If the future is dropped, the next call returns the same entries.
    ///
    /// # Errors
    /// The follower can be used after any error.
    ///
    /// - [`Rewound`](LogError::Rewound): entries before its next index were removed from the back of the log. It
    ///   continues with the entries that replace them.
    /// - [`Truncated`](LogError::Truncated): its next entries were removed from the front. It continues at the
    ///   log's first index.
    /// - [`Store`](LogError::Store): the next entries cannot be read, and the next call tries again. Or no more will
    ///   come, because the store has [failed](crate::storage::StoreError::Failed) or is
    ///   [closed](crate::storage::StoreError::Shut).
    pub async fn next_entries(&mut self, max_entries: usize) -> Result<Vec<LogEntry>, LogError> {
        if max_entries == 0 {
            return Ok(Vec::new());
        }

        loop {
            poll_fn(|context| self.poll_readable(context)).await?;
            let range = self.next_index..self.next_index.saturating_add(max_entries as u64);
            let read = Request::new(&range, MAX_READ_BYTES).read(&self.log).await;

            // After a truncation of the back, these entries may not follow those that were returned before.
            let is_rewound = self.log.shared.state.lock().followers.slot(self.id).rewound_to.is_some();
            match read {
                Ok(entries) if !is_rewound => {
                    self.next_index += entries.len() as u64;
                    return Ok(entries);
                }
                Ok(_) | Err(LogError::Truncated { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Completes once the log has the next entry, a truncation has moved the follower, or the store has stopped.
    fn poll_readable(&mut self, context: &Context<'_>) -> Poll<Result<(), LogError>> {
        // Cloning or dropping a waker runs arbitrary code, so do both outside the lock.
        let waker = context.waker().clone();
        let mut state = self.log.shared.state.lock();
        let indexes = state.contents.indexes.clone();
        let slot = state.followers.slot(self.id);

        if let Some(index) = slot.rewound_to.take()
            && index < self.next_index
        {
            self.next_index = index;
            return Poll::Ready(Err(LogError::Rewound { index }));
        }
        if self.next_index < indexes.start {
            let index = std::mem::replace(&mut self.next_index, indexes.start);
            return Poll::Ready(Err(LogError::Truncated { index, first: indexes.start }));
        }
        if self.next_index < indexes.end {
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = self.log.core().stopped.get() {
            return Poll::Ready(Err(error.clone().into()));
        }

        let previous = slot.waker.replace(waker);
        drop(state);
        drop(previous);
        Poll::Pending
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let slot = self.log.shared.state.lock().followers.slots.remove(&self.id);
        drop(slot);
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower")
            .field("log", &self.log.shared.name)
            .field("next_index", &self.next_index)
            .finish_non_exhaustive()
    }
}
