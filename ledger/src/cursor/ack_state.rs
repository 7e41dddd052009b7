//! What a cursor has deleted, and how far that is kept.
//!
//! A durable cursor outlives who reads by it: its marks are there as long as the managed ledger is open, and in the metadata store.
//!
//! # Protocol
//! What is deleted changes memory at once. That it is kept is the business of the managed ledger's owner, who writes all of it at once:
//!
//! | phase | what leads on | by whom |
//! |---|---|---|
//! | `Idle`: all is written | something changes: `Queued` | whoever changes it |
//! | `Queued`: the owner is asked to write | what there is then is being written: `Writing` | the owner |
//! | `Writing` | it is written, or is not: `Resting`; `Queued` again if there is no rest, and something has changed | the owner |
//! | `Resting`: nothing is written for a while | the time is over: `Queued` if something has changed, else `Idle`. Somebody wants it written now: `Queued` | the owner; whoever asks |
//!
//! Who waits to hear that something is kept is told with the first write that has it. A reset is a write of another state, which memory takes over once it is
//! written: until then nothing can be deleted.
//!
//! # Limits
//! What is deleted behind the mark is copied under the lock to be written: with millions of holes that takes a millisecond or some, in which nobody deletes.

use folio_sync::atomic::{AtomicI64, Ordering};
use folio_sync::{Arc, Counter, Mutex, MutexGuard};

use super::acks::Acks;
use super::error::CursorError;
use super::record::cursor_key;
use crate::done::Done;
use crate::encoding::Properties;
use crate::managed::LedgerSpan;

/// How many deleted entries it takes to drop them from the cache again.
const EVICT_INTERVAL_ENTRIES: i64 = 1024;

/// How far what was deleted is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistStatus {
    /// In memory, and with the next write, which is soon.
    InMemory,
    /// In the metadata store, but for what there is no [room](crate::LedgerOptions::max_cursor_bytes) for: these entries come again after a restart. The mark, and its
    /// properties, are kept.
    Partly {
        /// How many deleted entries that are, the farthest from the mark.
        left_out: u64,
    },
    /// In the metadata store.
    Persisted,
}

/// What a cursor has deleted.
pub(crate) struct AckState {
    /// The offset of the first entry that is not deleted.
    first_unacked: AtomicI64,
    /// None from here on is deleted.
    acked_end: AtomicI64,
    /// From here on a cursor with a name needs entries, whatever it has deleted since: what is written of it begins here, or a reset that is on its way goes back to here.
    pinned_from: AtomicI64,
    inner: Mutex<AckStateInner>,
}

pub(crate) struct AckStateInner {
    pub(crate) acks: Acks,
    /// Drops them from the cache again when the mark comes to here.
    evict_at: i64,
    /// The ledger of the last entry that was deleted.
    pub(super) span: Arc<LedgerSpan>,
    pub(crate) properties: Arc<Properties>,
    /// Of the mark.
    pub(crate) mark_properties: Arc<Properties>,
    /// Of a durable cursor.
    pub(crate) persist: Option<Box<PersistState>>,
}

/// How what is deleted is kept.
pub(crate) struct PersistState {
    pub(crate) name: String,
    pub(crate) phase: PersistPhase,
    /// Something has changed that is not being written.
    pub(crate) is_dirty: bool,
    /// Who waits for what is not being written.
    pub(crate) next_write_waiters: Vec<Done<PersistStatus, CursorError>>,
    /// Who waits for what is.
    pub(crate) in_flight_waiters: Vec<Done<PersistStatus, CursorError>>,
    pub(crate) pending_reset: Option<PendingReset>,
    /// Why nothing changes any more.
    pub(crate) close_reason: Option<CursorError>,
    /// Who waits for it to be gone.
    pub(crate) delete_waiters: Vec<Done<(), CursorError>>,
    /// Whether somebody reads by it.
    pub(crate) is_open: bool,
    /// The version of the head, if it is known.
    pub(crate) version: Option<u64>,
    /// The number of the last change that was tried.
    pub(crate) revision: u64,
    /// Up to which number there may be pieces.
    pub(crate) pieces: usize,
    /// Deleted entries that the last write had no room for.
    pub(crate) unpersisted_acks: u64,
    /// The number of the timer of its rest.
    pub(crate) throttle_id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PersistPhase {
    Idle,
    Queued,
    Writing,
    Throttled,
}

/// Going to another place, whatever was deleted.
pub(crate) struct PendingReset {
    pub(crate) target: i64,
    pub(crate) done: Done<(), CursorError>,
}

impl PersistState {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            phase: PersistPhase::Idle,
            is_dirty: false,
            next_write_waiters: Vec::new(),
            in_flight_waiters: Vec::new(),
            pending_reset: None,
            close_reason: None,
            delete_waiters: Vec::new(),
            is_open: false,
            version: None,
            revision: 0,
            pieces: 0,
            unpersisted_acks: 0,
            throttle_id: 0,
        }
    }

    /// The keys of all values that it may have.
    pub(crate) fn keys(&self, id: u64) -> impl Iterator<Item = String> {
        (0..=self.pieces).map(move |piece| cursor_key(id, &self.name, piece))
    }

    /// Nothing changes any more, for the first such reason; those that are to be told.
    pub(crate) fn close(&mut self, why: CursorError) -> AbortedWaiters {
        let why = self.close_reason.get_or_insert(why).clone();
        let mut waiting = std::mem::take(&mut self.in_flight_waiters);
        waiting.append(&mut self.next_write_waiters);
        AbortedWaiters { waiters: waiting, reset: self.pending_reset.take(), reason: why }
    }

    /// Notes how many deleted entries a write had no room for, here and in the ledger's `count`, and logs when there begin to be some.
    pub(crate) fn set_unpersisted_acks(&mut self, left_out: u64, count: &Counter) {
        #[cfg(not(any(loom, shuttle)))]
        if left_out > 0 && self.unpersisted_acks == 0 {
            tracing::warn!(
                cursor = self.name,
                left_out,
                "a cursor has deleted more than is kept of it: the farthest of these entries come again after a restart"
            );
        }
        // It wraps, and so goes down, too.
        count.add(left_out.wrapping_sub(self.unpersisted_acks));
        self.unpersisted_acks = left_out;
    }

    /// How far what was written last is kept.
    pub(crate) fn last_write_status(&self) -> PersistStatus {
        match self.unpersisted_acks {
            0 => PersistStatus::Persisted,
            left_out => PersistStatus::Partly { left_out },
        }
    }

    /// Whether something can be deleted now.
    pub(super) fn check_writable(&self) -> Result<(), CursorError> {
        match &self.close_reason {
            Some(why) => Err(why.clone()),
            None if self.pending_reset.is_some() => Err(CursorError::Resetting),
            None => Ok(()),
        }
    }

    /// Who asks how far all is kept that has changed: told now, or by the owner, who may have to be asked for it. What is `urgent` waits for no rest.
    pub(super) fn request_status(
        &mut self,
        urgent: bool,
        rests: bool,
        done: Done<PersistStatus, CursorError>,
    ) -> Reply<PersistStatus> {
        if let Some(why) = &self.close_reason {
            return Reply::Ready(done, Err(why.clone()));
        }
        match self.phase {
            PersistPhase::Writing if !self.is_dirty => self.in_flight_waiters.push(done),
            _ if !self.is_dirty => return Reply::Ready(done, Ok(self.last_write_status())),
            PersistPhase::Writing | PersistPhase::Throttled if rests && !urgent => {
                return Reply::Ready(done, Ok(PersistStatus::InMemory));
            }
            _ => self.next_write_waiters.push(done),
        }
        Reply::Deferred { wake_writer: self.queue_write(urgent) }
    }

    /// Notes that something has changed; whether the owner is to be asked to write it.
    pub(super) fn mark_dirty(&mut self) -> bool {
        self.is_dirty = true;
        self.queue_write(false)
    }

    /// Has it written; whether the owner is to be asked for that. One that rests is disturbed only if it is `urgent`.
    pub(crate) fn queue_write(&mut self, urgent: bool) -> bool {
        let is_asked = self.phase == PersistPhase::Idle || urgent && self.phase == PersistPhase::Throttled;
        if is_asked {
            self.phase = PersistPhase::Queued;
        }
        is_asked
    }
}

/// Whether who asks is told now, or when something is written; then the owner may have to be asked for that.
#[must_use]
pub(super) enum Reply<T> {
    Ready(Done<T, CursorError>, Result<T, CursorError>),
    Deferred { wake_writer: bool },
}

/// Who is told that nothing changes any more.
#[must_use]
pub(crate) struct AbortedWaiters {
    waiters: Vec<Done<PersistStatus, CursorError>>,
    reset: Option<PendingReset>,
    reason: CursorError,
}

impl AbortedWaiters {
    /// Tells them; not under a lock.
    pub(crate) fn notify(self) {
        for done in self.waiters {
            done.complete(Err(self.reason.clone()));
        }
        if let Some(reset) = self.reset {
            reset.done.complete(Err(self.reason));
        }
    }
}

/// What a change asks for, once the lock is free.
#[derive(Clone, Copy, Default)]
pub(super) struct AckEffects {
    /// The owner is to write it.
    pub(super) persist: bool,
    /// What no cursor needs any more is to leave the cache.
    pub(super) evict: bool,
    /// Where the mark was, and where it is.
    pub(super) mark_move: (i64, i64),
}

impl AckStateInner {
    /// How many of so many confirmed entries are left; the count is looked at under the lock, so that it has all that are deleted.
    pub(crate) fn backlog(&self, confirmed: i64) -> u64 {
        u64::try_from(confirmed - self.acks.first_unacked())
            .unwrap_or(0)
            .saturating_sub(self.acks.individual_count())
    }
}

impl AckState {
    pub(crate) fn new(acks: Acks, segment: Arc<LedgerSpan>, keeping: Option<PersistState>) -> Self {
        let first = acks.first_unacked();
        Self {
            first_unacked: AtomicI64::new(first),
            acked_end: AtomicI64::new(acks.acked_end()),
            pinned_from: AtomicI64::new(if keeping.is_some() { first } else { i64::MAX }),
            inner: Mutex::new(AckStateInner {
                acks,
                evict_at: first.saturating_add(EVICT_INTERVAL_ENTRIES),
                span: segment,
                properties: Arc::default(),
                mark_properties: Arc::default(),
                persist: keeping.map(Box::new),
            }),
        }
    }

    /// The offset of the first entry that is not deleted.
    #[inline]
    pub(crate) fn first_unacked(&self) -> i64 {
        // Relaxed: a number; what is trimmed by it was deleted before, whoever did that.
        self.first_unacked.load(Ordering::Relaxed)
    }

    /// The offset from which on no entry is deleted.
    #[inline]
    pub(crate) fn acked_end(&self) -> i64 {
        // Relaxed: a number.
        self.acked_end.load(Ordering::Relaxed)
    }

    /// The offset of the first entry that is needed: by whoever reads now, or by whoever finds after a crash what is written.
    pub(crate) fn first_needed(&self) -> i64 {
        // Relaxed: written and read under the lock of all cursors.
        self.first_unacked().min(self.pinned_from.load(Ordering::Relaxed))
    }

    /// Whether entries before this one are needed only until it is written that they are deleted.
    pub(crate) fn blocks_trim_until_persisted(&self, end: i64) -> bool {
        // Relaxed: as above.
        self.pinned_from.load(Ordering::Relaxed) < end && end <= self.first_unacked()
    }

    /// Holds what a reset goes back to, until something is written; under the lock of all cursors.
    pub(crate) fn pin_from(&self, from: i64) {
        // Relaxed: as where it is read.
        self.pinned_from.fetch_min(from, Ordering::Relaxed);
    }

    /// What is written begins here now: none before it is held any more; under the lock of all cursors. From where on entries were needed before.
    pub(crate) fn replace_pin(&self, from: i64) -> i64 {
        let before = self.first_needed();
        // Relaxed: as where it is read.
        self.pinned_from.store(from, Ordering::Relaxed);
        before
    }

    /// How many deleted entries the last write had no room for.
    pub(crate) fn unpersisted_acks(&self) -> u64 {
        self.lock().persist.as_ref().map_or(0, |keeping| keeping.unpersisted_acks)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, AckStateInner> {
        self.inner.lock()
    }

    /// Deletes something, if that can be now: how many entries, and what is to be done then.
    pub(super) fn update(
        &self,
        change: impl FnOnce(&mut AckStateInner) -> Result<u64, CursorError>,
    ) -> Result<(u64, AckEffects), CursorError> {
        let mut deleted = self.inner.lock();
        if let Some(keeping) = &deleted.persist {
            keeping.check_writable()?;
        }
        let count = change(&mut deleted)?;
        let wanted = if count == 0 { AckEffects::default() } else { self.publish_update(&mut deleted) };
        Ok((count, wanted))
    }

    /// Publishes what was changed under the lock.
    fn publish_update(&self, deleted: &mut AckStateInner) -> AckEffects {
        let (before, left) = (self.first_unacked(), deleted.acks.first_unacked());
        // Relaxed: numbers; under the lock, so that they never go back.
        self.first_unacked.store(left, Ordering::Relaxed);
        self.acked_end.store(deleted.acks.acked_end(), Ordering::Relaxed);
        let uncache = left >= deleted.evict_at;
        if uncache {
            deleted.evict_at = left.saturating_add(EVICT_INTERVAL_ENTRIES);
        }
        let save = deleted.persist.as_deref_mut().is_some_and(PersistState::mark_dirty);
        AckEffects { persist: save, evict: uncache, mark_move: (before, left) }
    }

    /// Begins anew at another place.
    pub(crate) fn reset_to(&self, deleted: &mut AckStateInner, first: i64, segment: Arc<LedgerSpan>) {
        deleted.acks = Acks::new(first);
        deleted.span = segment;
        deleted.evict_at = first.saturating_add(EVICT_INTERVAL_ENTRIES);
        // Relaxed: as in `settle`; only here it may go back.
        self.first_unacked.store(first, Ordering::Relaxed);
        self.acked_end.store(first, Ordering::Relaxed);
    }
}
