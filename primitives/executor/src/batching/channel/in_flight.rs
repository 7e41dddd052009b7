//! The batches that a channel's consumer holds, the flushes that wait for them, and the buffers that they leave.
//!
//! All three share one lock, which a batch takes once when it is received and once when it is dropped. Batches have
//! 64-bit IDs instead of the queue's tickets, because a consumer may hold one while the tickets wrap around.

use std::collections::BTreeSet;

use folio_sync::{Arc, Mutex, unwind};

use crate::batching::callbacks::{CallbackId, Callbacks};
use crate::batching::flush_list::{Done, HeldBatches};

/// The memory of dropped batches that a channel retains for the next ones.
const MAX_SPARE_BYTES: usize = 256 << 10;

/// Numbers a channel's batches in the order in which they are received.
pub(super) type BatchId = u64;

/// See the [module documentation](self).
pub(super) struct InFlight<T>(Mutex<State<T>>);

struct State<T> {
    next_id: BatchId,
    /// Set while the newest batch is live. It is not in `older`, so that one batch at a time needs no search.
    has_newest: bool,
    older: BTreeSet<BatchId>,
    /// Each flush waits for the batches before its ID.
    flushes: Callbacks<(BatchId, Done)>,
    spares: Vec<Vec<T>>,
    spare_bytes: usize,
}

impl<T> State<T> {
    /// Returns the ID of the oldest live batch, or else of the next one.
    fn oldest(&self) -> BatchId {
        self.older.first().copied().unwrap_or(self.next_id - u64::from(self.has_newest))
    }
}

fn bytes_of<T>(buffer: &Vec<T>) -> usize {
    size_of::<Vec<T>>() + buffer.capacity() * size_of::<T>()
}

impl<T> InFlight<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State {
            next_id: 0,
            has_newest: false,
            older: BTreeSet::new(),
            flushes: Callbacks::default(),
            spares: Vec::new(),
            spare_bytes: 0,
        }))
    }

    /// Records a batch that is about to be received. Returns its ID and an empty buffer.
    pub(super) fn add(&self) -> (BatchId, Vec<T>) {
        let state = &mut *self.0.lock();
        let id = state.next_id;
        state.next_id += 1;
        if std::mem::replace(&mut state.has_newest, true) {
            state.older.insert(id - 1);
        }

        let buffer = state.spares.pop().inspect(|buffer| state.spare_bytes -= bytes_of(buffer));
        (id, buffer.unwrap_or_default())
    }

    /// Records that a batch has been dropped, retains its empty buffer, and completes the flushes that it held up.
    fn remove(&self, id: BatchId, buffer: Vec<T>) {
        let mut state = self.0.lock();
        if id + 1 == state.next_id {
            state.has_newest = false;
        } else {
            state.older.remove(&id);
        }

        let spare_bytes = state.spare_bytes + bytes_of(&buffer);
        if spare_bytes <= MAX_SPARE_BYTES {
            state.spare_bytes = spare_bytes;
            state.spares.push(buffer);
        }
        if state.flushes.is_empty() {
            return;
        }

        let oldest = state.oldest();
        let ready: Vec<_> = std::iter::from_fn(|| state.flushes.pop_if(|(end, _)| *end <= oldest)).collect();
        drop(state);
        unwind::for_each_contained(ready, |(_, (_, done))| done());
    }
}

/// Where a batch returns when it is dropped.
pub(super) trait Origin<T>: Send + Sync {
    fn give_back(&self, id: BatchId, buffer: Vec<T>);
}

impl<T: Send> Origin<T> for Arc<InFlight<T>> {
    fn give_back(&self, id: BatchId, buffer: Vec<T>) {
        self.remove(id, buffer);
    }
}

impl<T: Send> HeldBatches for Arc<InFlight<T>> {
    fn wait(&self, id: CallbackId, done: Done) -> Result<(), Done> {
        let mut state = self.0.lock();
        let end = state.next_id;
        if state.oldest() == end {
            return Err(done);
        }

        state.flushes.insert(id, (end, done));
        Ok(())
    }

    fn cancel(&self, id: CallbackId) -> Option<Done> {
        self.0.lock().flushes.remove(id).map(|(_, done)| done)
    }
}
