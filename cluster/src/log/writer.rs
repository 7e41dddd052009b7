//! The open ledgers of one writer, and the appends that it has not confirmed yet.

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::Bytes;
use folio_ledger::storage::{Append, Appended, Done, Durability, StoreError};
use folio_sync::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::names::WriterId;
use super::options::LogOptions;
use super::row::Fence;
use super::table::{Extent, Origin};

/// An accepted append.
pub(super) struct Pending {
    pub(super) tag: u64,
    pub(super) first: i64,
    /// Emptied once the entries have been copied into an object.
    pub(super) entries: Vec<Bytes>,
    /// The ledger's entries up to and including these. Set when the object is chosen.
    pub(super) extent: Extent,
    /// Set along with `extent`, for the ledger's first append in the object.
    pub(super) origin: Option<Box<Origin>>,
    payload_bytes: u64,
    /// The size that counts towards the limits.
    bytes: usize,
    accepted_at: Instant,
    done: Done<Appended>,
}

#[derive(Default)]
struct OpenLedger {
    ledger: i64,
    epoch: u64,
    /// Each object repeats it, because the earlier objects may be gone when a repair needs it.
    origin: Option<Box<Origin>>,
    /// The ID that the next append must start with.
    next_entry: i64,
    /// The entries that have been put into objects.
    flushed: Extent,
    confirmed: Extent,
    /// The number of appends that have not been completed.
    pending: usize,
    fence: Option<Fence>,
    is_closing: bool,
    /// Closes that wait for `pending` to reach 0.
    draining: Vec<oneshot::Sender<(u64, Extent)>>,
}

#[derive(Default)]
struct State {
    /// The tag of each ledger whose creation has succeeded.
    tags: HashMap<i64, u64>,
    /// By tag. Includes the ledgers that are being created, so that no fence is missed.
    ledgers: BTreeMap<u64, OpenLedger>,
    last_tag: u64,
    /// The appends that are not in an object yet.
    buffer: VecDeque<Pending>,
    buffered_bytes: usize,
    unconfirmed_bytes: usize,
    /// The number after that of the newest data object.
    flushed_objects: u64,
    /// The newest etcd revision at which a ledger was created, and its tag.
    last_creation: (i64, u64),
    /// The head up to which all fences are known.
    head: u64,
    /// The tags of the fences that the collector has not taken yet.
    fenced: Vec<u64>,
    is_stopped: bool,
}

impl State {
    fn remove(&mut self, tag: u64) {
        if let Some(removed) = self.ledgers.remove(&tag)
            && self.tags.get(&removed.ledger) == Some(&tag)
        {
            self.tags.remove(&removed.ledger);
        }
    }

    /// Wakes the closes of a ledger, and forgets it if it is fenced, once all its appends have completed.
    fn settle(&mut self, tag: u64) {
        let Some(ledger) = self.ledgers.get_mut(&tag).filter(|ledger| ledger.pending == 0) else { return };
        for close in ledger.draining.drain(..) {
            let _cancelled = close.send((tag, ledger.confirmed));
        }
        if ledger.fence.is_some() {
            self.remove(tag);
        }
    }

    /// Checks that the next append of a ledger can be accepted, and counts it.
    fn admit(&mut self, tag: u64, append: &Append, bytes: usize, limit: usize) -> Result<(), StoreError> {
        let ledger = self.ledgers.get_mut(&tag).ok_or(StoreError::NoSuchLedger(append.ledger))?;
        if ledger.is_closing {
            return Err(StoreError::LedgerClosed { last: ledger.next_entry - 1 });
        }
        if append.first != ledger.next_entry {
            return Err(StoreError::OutOfOrder { expected: ledger.next_entry });
        }
        if self.unconfirmed_bytes > 0 && self.unconfirmed_bytes.saturating_add(bytes) > limit {
            return Err(StoreError::Busy);
        }
        ledger.next_entry += count(&append.entries);
        ledger.pending += 1;
        self.buffered_bytes += bytes;
        self.unconfirmed_bytes += bytes;
        Ok(())
    }
}

fn count(entries: &[Bytes]) -> i64 {
    i64::try_from(entries.len()).expect("the size of a batch is limited")
}

/// One sequence of objects, and the ledgers that are written to it. Never calls a [`Done`] under its lock.
pub(super) struct Writer {
    pub(super) id: WriterId,
    pub(super) registration: u64,
    options: LogOptions,
    state: Mutex<State>,
    /// Notified when the time of the next flush may have changed.
    pub(super) wake: Notify,
}

impl Writer {
    pub(super) fn new(id: WriterId, registration: u64, options: LogOptions) -> Self {
        Self { id, registration, options, state: Mutex::new(State::default()), wake: Notify::new() }
    }

    /// Returns the tag of a ledger that is about to be created, and the lowest object it can have entries in.
    pub(super) fn begin_create(&self, origin: Origin) -> (u64, u64) {
        let mut state = self.state.lock();
        state.last_tag += 1;
        let tag = state.last_tag;
        let Origin { ledger, epoch, .. } = origin;
        state.ledgers.insert(
            tag,
            OpenLedger { ledger, epoch, origin: Some(Box::new(origin)), ..OpenLedger::default() },
        );
        (tag, state.flushed_objects)
    }

    /// Starts to accept appends to a ledger that was created at `revision`, unless it is already fenced.
    pub(super) fn finish_create(&self, tag: u64, revision: i64) {
        let mut state = self.state.lock();
        state.last_creation = state.last_creation.max((revision, tag));
        if let Some(ledger) = state.ledgers.get(&tag).map(|open| open.ledger) {
            state.tags.insert(ledger, tag);
        }
    }

    /// Forgets a ledger that has no pending appends.
    pub(super) fn forget(&self, tag: u64) {
        self.state.lock().remove(tag);
    }

    /// Returns the newest revision at which a ledger was created, and its tag.
    pub(super) fn last_creation(&self) -> (i64, u64) {
        self.state.lock().last_creation
    }

    /// Accepts or refuses an append of `bytes`. Returns it if its ledger is not open here in its epoch.
    pub(super) fn append(
        &self,
        append: Append,
        bytes: usize,
        done: Done<Appended>,
    ) -> Option<(Append, Done<Appended>)> {
        let payload_bytes = append.entries.iter().map(|entry| entry.len() as u64).sum();
        let mut state = self.state.lock();
        let is_writable = |tag: &u64| {
            !state.is_stopped && state.ledgers.get(tag).is_some_and(|open| open.epoch == append.epoch)
        };
        let Some(tag) = state.tags.get(&append.ledger).copied().filter(is_writable) else {
            return Some((append, done));
        };
        if let Err(error) = state.admit(tag, &append, bytes, self.options.buffer_bytes) {
            drop(state);
            done.complete(Err(error));
            return None;
        }
        let (Append { first, entries, .. }, accepted_at) = (append, Instant::now());
        let extent = Extent::default();
        state.buffer.push_back(Pending {
            tag,
            first,
            entries,
            extent,
            origin: None,
            payload_bytes,
            bytes,
            accepted_at,
            done,
        });
        if state.buffer.len() == 1 || state.buffered_bytes >= self.options.object_bytes {
            self.wake.notify_one();
        }
        None
    }

    /// Returns when the buffer is due to be uploaded, or `None` if it is empty.
    ///
    /// That is no later than a flush interval after its oldest append, nor than `early_at`.
    pub(super) fn flush_at(&self, early_at: Option<Instant>) -> Option<Instant> {
        let state = self.state.lock();
        let oldest = state.buffer.front()?.accepted_at;
        let is_full = state.buffered_bytes >= self.options.object_bytes;

        let latest = if is_full { oldest } else { oldest + self.options.flush_interval };
        Some(early_at.map_or(latest, |early_at| early_at.min(latest)))
    }

    /// Takes the oldest appends for the data object `object`.
    pub(super) fn flush(&self, object: u64) -> Vec<Pending> {
        let state = &mut *self.state.lock();
        let (mut appends, mut bytes) = (Vec::new(), 0);
        while bytes < self.options.object_bytes
            && let Some(mut append) = state.buffer.pop_front()
        {
            if let Some(ledger) = state.ledgers.get_mut(&append.tag) {
                if ledger.flushed.entries == 0 || ledger.flushed.last_object < object {
                    append.origin.clone_from(&ledger.origin);
                }
                ledger.flushed.extend(object, count(&append.entries), append.payload_bytes);
                append.extent = ledger.flushed;
            }
            bytes += append.bytes;
            appends.push(append);
        }
        state.buffered_bytes -= bytes;
        state.flushed_objects = object + 1;
        appends
    }

    /// Returns the tag and the flushed entries of each non-empty ledger that is not known to have ended.
    pub(super) fn flushed(&self) -> Vec<(u64, Extent)> {
        let state = self.state.lock();
        let ledgers = state.ledgers.iter().filter(|(_, ledger)| ledger.flushed.entries > 0);
        ledgers.map(|(tag, ledger)| (*tag, ledger.flushed)).collect()
    }

    pub(super) fn fence(&self, fence: Fence) {
        let mut state = self.state.lock();
        if let Some(ledger) = state.ledgers.get_mut(&fence.tag) {
            ledger.fence = Some(fence);
        }
        state.fenced.push(fence.tag);
        state.settle(fence.tag);
    }

    /// Records a commit, after the fences that it has read.
    pub(super) fn committed(&self, head: u64) {
        self.state.lock().head = head;
    }

    /// Returns the head of the last commit.
    pub(super) fn head(&self) -> u64 {
        self.state.lock().head
    }

    /// Returns the head, and the tags that were cut before it and since the last call.
    pub(super) fn take_fenced(&self) -> (u64, Vec<u64>) {
        let mut state = self.state.lock();
        (state.head, std::mem::take(&mut state.fenced))
    }

    /// Completes the appends of a committed object. The fences that the commit has read must be known.
    pub(super) fn confirm(&self, appends: Vec<Pending>) {
        let mut state = self.state.lock();
        let mut results = Vec::with_capacity(appends.len());
        for Pending { tag, extent, bytes, done, .. } in appends {
            state.unconfirmed_bytes -= bytes;
            let result = state.ledgers.get_mut(&tag).map_or(Err(StoreError::Dropped), |ledger| match ledger
                .fence
                .filter(|fence| extent.last_object >= fence.cut)
            {
                Some(Fence { epoch, .. }) if epoch > ledger.epoch => Err(StoreError::Fenced { epoch }),
                Some(_) => Err(StoreError::LedgerClosed { last: ledger.confirmed.entries - 1 }),
                None => {
                    ledger.confirmed = extent;
                    Ok(Appended { last: extent.entries - 1, durability: Durability::Replicated })
                }
            });
            results.push((tag, done, result));
        }
        drop(state);
        // The ledgers stay known until now, so that no later append of theirs is answered first.
        let completed = results.into_iter().map(|(tag, done, result)| {
            done.complete(result);
            tag
        });
        let tags: Vec<_> = completed.collect();
        let mut state = self.state.lock();
        for tag in tags {
            if let Some(ledger) = state.ledgers.get_mut(&tag) {
                ledger.pending -= 1;
            }
            state.settle(tag);
        }
    }

    /// Refuses further appends to a ledger that is open here in `epoch`.
    ///
    /// The receiver gets the ledger's tag and entries once its earlier appends have completed.
    pub(super) fn begin_close(&self, ledger: i64, epoch: u64) -> Option<oneshot::Receiver<(u64, Extent)>> {
        let mut state = self.state.lock();
        let tag = *state.tags.get(&ledger)?;
        let open = state.ledgers.get_mut(&tag).filter(|open| open.epoch == epoch)?;
        let (sender, drained) = oneshot::channel();
        open.is_closing = true;
        open.draining.push(sender);
        state.settle(tag);
        Some(drained)
    }

    /// Returns the tags of the ledgers that are drained, but not known to be closed in etcd.
    pub(super) fn closing(&self) -> Vec<u64> {
        let state = self.state.lock();
        let drained = state.ledgers.iter().filter(|(_, ledger)| ledger.is_closing && ledger.pending == 0);
        drained.map(|(tag, _)| *tag).collect()
    }

    /// Returns the tag and the confirmed entries of a ledger that is open here.
    pub(super) fn confirmed(&self, ledger: i64) -> Option<(u64, Extent)> {
        let state = self.state.lock();
        let tag = *state.tags.get(&ledger)?;
        // A fenced ledger is known until its last append has completed, but it may already be deleted.
        Some((tag, state.ledgers.get(&tag).filter(|open| open.fence.is_none())?.confirmed))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state.lock().is_stopped
    }

    /// Forgets all ledgers, and completes the buffered appends with [`StoreError::Dropped`].
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.tags.clear();
        let dropped = (std::mem::take(&mut state.buffer), std::mem::take(&mut state.ledgers));
        drop(state);
        drop(dropped);
    }
}
