//! A cursor's acknowledgements and the state machine that persists them.
//!
//! A durable cursor outlives its handles. Its [`AckState`] stays in memory while the managed ledger is open,
//! and is persisted in the metadata store.
//!
//! # Protocol
//! An acknowledgement takes effect in memory immediately. The ledger writer persists it later, from a
//! snapshot of the cursor's whole state. The phases are:
//!
//! - `Idle`: everything is persisted. A thread that changes the state sets `Queued`.
//! - `Queued`: a write has been requested. The writer takes a snapshot and sets `Writing`.
//! - `Writing`: a write is in flight. When it succeeds or fails, the writer sets `Queued` if there are
//!   changes that must not wait, and otherwise `Throttled` (or `Idle`, if no delay applies).
//! - `Throttled`: writes are paused. When the timer fires, the writer sets `Queued` if the state is dirty,
//!   and otherwise `Idle`. An urgent request, such as a flush, sets `Queued` immediately.
//!
//! A waiter is completed by the first write that includes its changes. A reset writes the new state first and
//! applies it in memory once that succeeds. Acknowledgements are rejected in between.
//!
//! # Limits
//! A snapshot clones the individual acknowledgements under the lock. With millions of gaps, that blocks
//! acknowledgements for up to a few milliseconds.

use folio_log::storage::callback::Done;
use folio_sync::atomic::{AtomicI64, Ordering};
use folio_sync::{Arc, Counter, Mutex, MutexGuard};

use super::acks::Acks;
use super::error::CursorError;
use super::journal::Journaled;
use super::record::cursor_key;
use crate::encoding::Properties;
use crate::managed::LedgerSpan;

/// How far the first unacknowledged entry advances between cache evictions.
const EVICT_INTERVAL_ENTRIES: i64 = 1024;

/// Whether a cursor's acknowledgements have been persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistStatus {
    /// Some changes are only in memory. A durable cursor persists them with its next write.
    InMemory,
    /// The cursor is persisted, except for acknowledgements that exceed the size limit.
    ///
    /// The limit is [`max_cursor_bytes`](crate::LedgerOptions::max_cursor_bytes). The affected entries are
    /// redelivered after a restart. The first unacknowledged position and the properties are always
    /// persisted.
    Partly {
        /// The number of entries whose acknowledgements were not persisted. The highest positions are omitted
        /// first.
        left_out: u64,
    },
    /// All acknowledgements are persisted in the metadata store.
    Persisted,
}

/// A cursor's acknowledgements and properties, with bounds that can be read without locking.
pub(crate) struct AckState {
    /// The offset of the first unacknowledged entry.
    first_unacked: AtomicI64,
    /// No entry at or after this offset is acknowledged.
    acked_end: AtomicI64,
    /// The offset from which a durable cursor prevents trimming, regardless of its in-memory
    /// acknowledgements.
    ///
    /// This is the persisted first unacknowledged entry, or the target of a pending reset if that is lower.
    /// It is `i64::MAX` for a non-durable cursor.
    pinned_from: AtomicI64,
    inner: Mutex<AckStateInner>,
}

pub(crate) struct AckStateInner {
    pub(crate) acks: Acks,
    /// The value of `first_unacked` that triggers the next cache eviction.
    evict_at: i64,
    /// The ledger of the most recent individual acknowledgement, cached to avoid a lookup.
    pub(super) span: Arc<LedgerSpan>,
    pub(crate) properties: Arc<Properties>,
    /// The properties set by `mark_delete_with`.
    pub(crate) mark_properties: Arc<Properties>,
    /// `None` for a non-durable cursor.
    pub(crate) persist: Option<Box<PersistState>>,
}

/// The persistence state of a durable cursor.
pub(crate) struct PersistState {
    pub(crate) name: String,
    pub(crate) phase: PersistPhase,
    /// Whether there are changes that are neither persisted nor part of the in-flight write.
    pub(crate) is_dirty: bool,
    /// Callbacks to complete when the next write finishes.
    pub(crate) next_write_waiters: Vec<Done<PersistStatus, CursorError>>,
    /// Callbacks to complete when the in-flight write finishes.
    pub(crate) in_flight_waiters: Vec<Done<PersistStatus, CursorError>>,
    pub(crate) pending_reset: Option<PendingReset>,
    /// If set, all further changes are rejected with this error.
    pub(crate) close_reason: Option<CursorError>,
    /// Callbacks to complete when the cursor itself has been deleted.
    pub(crate) delete_waiters: Vec<Done<(), CursorError>>,
    /// Whether a handle to the cursor is open.
    pub(crate) is_open: bool,
    /// The metadata store's version of the head value, if known.
    pub(crate) version: Option<u64>,
    /// The revision of the last attempted write.
    pub(crate) revision: u64,
    /// The highest piece number that may exist in the metadata store.
    pub(crate) pieces: usize,
    /// The number of acknowledgements that did not fit into the last write.
    pub(crate) unpersisted_acks: u64,
    /// The layout of the stored cursor, if it has a journal and the last write has succeeded.
    pub(crate) journaled: Option<Box<Journaled>>,
    /// The ID of the throttle timer, or 0 if there is none.
    pub(crate) throttle_id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PersistPhase {
    Idle,
    Queued,
    Writing,
    Throttled,
}

/// A reset that takes effect once it has been persisted.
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
            journaled: None,
            throttle_id: 0,
        }
    }

    /// Returns every metadata key that the cursor may occupy. `id` identifies the managed ledger.
    pub(crate) fn keys(&self, id: u64) -> impl Iterator<Item = String> {
        (0..=self.pieces).map(move |piece| cursor_key(id, &self.name, piece))
    }

    /// Rejects further changes and returns the waiters that the caller must notify.
    ///
    /// If the cursor is already closed, its original reason is retained.
    pub(crate) fn close(&mut self, reason: CursorError) -> AbortedWaiters {
        let reason = self.close_reason.get_or_insert(reason).clone();
        let mut waiters = std::mem::take(&mut self.in_flight_waiters);
        waiters.append(&mut self.next_write_waiters);
        AbortedWaiters { waiters, reset: self.pending_reset.take(), reason }
    }

    /// Records how many acknowledgements did not fit into a write, and adjusts the ledger-wide `gauge`.
    ///
    /// Logs a warning when the number rises from 0.
    pub(crate) fn set_unpersisted_acks(&mut self, unpersisted: u64, gauge: &Counter) {
        #[cfg(not(any(loom, shuttle)))]
        if unpersisted > 0 && self.unpersisted_acks == 0 {
            tracing::warn!(
                cursor = self.name,
                left_out = unpersisted,
                "cursor state exceeds `max_cursor_bytes`; some acknowledged entries will be redelivered \
                 after a restart"
            );
        }

        // The addition wraps, so it can also decrease the gauge.
        gauge.add(unpersisted.wrapping_sub(self.unpersisted_acks));
        self.unpersisted_acks = unpersisted;
    }

    /// Returns the status of the last successful write.
    pub(crate) fn last_write_status(&self) -> PersistStatus {
        match self.unpersisted_acks {
            0 => PersistStatus::Persisted,
            left_out => PersistStatus::Partly { left_out },
        }
    }

    /// Returns an error if the cursor is closed or is being reset.
    pub(super) fn check_writable(&self) -> Result<(), CursorError> {
        match &self.close_reason {
            Some(reason) => Err(reason.clone()),
            None if self.pending_reset.is_some() => Err(CursorError::Resetting),
            None => Ok(()),
        }
    }

    /// Requests the persistence status of all changes so far, and returns an immediate or deferred reply.
    ///
    /// An `urgent` request bypasses throttling. Any other request reports `InMemory` instead of waiting for a
    /// throttled write.
    pub(super) fn request_status(
        &mut self,
        urgent: bool,
        is_throttling_enabled: bool,
        done: Done<PersistStatus, CursorError>,
    ) -> Reply<PersistStatus> {
        if let Some(reason) = &self.close_reason {
            return Reply::Ready(done, Err(reason.clone()));
        }

        match self.phase {
            PersistPhase::Writing if !self.is_dirty => self.in_flight_waiters.push(done),
            _ if !self.is_dirty => return Reply::Ready(done, Ok(self.last_write_status())),
            PersistPhase::Writing | PersistPhase::Throttled if is_throttling_enabled && !urgent => {
                return Reply::Ready(done, Ok(PersistStatus::InMemory));
            }
            _ => self.next_write_waiters.push(done),
        }
        Reply::Deferred { wake_writer: self.queue_write(urgent) }
    }

    /// Records an unpersisted change. Returns `true` if the caller must wake the writer.
    pub(super) fn mark_dirty(&mut self) -> bool {
        self.is_dirty = true;
        self.queue_write(false)
    }

    /// Queues a write if the cursor is idle, or if it is throttled and the write is `urgent`.
    ///
    /// Returns `true` if the caller must wake the writer.
    pub(crate) fn queue_write(&mut self, urgent: bool) -> bool {
        let should_queue =
            self.phase == PersistPhase::Idle || urgent && self.phase == PersistPhase::Throttled;
        if should_queue {
            self.phase = PersistPhase::Queued;
        }
        should_queue
    }
}

/// The reply to a request: either ready to deliver, or deferred until a write finishes.
#[must_use]
pub(super) enum Reply<T> {
    Ready(Done<T, CursorError>, Result<T, CursorError>),
    Deferred { wake_writer: bool },
}

/// The callbacks that were pending when a cursor was closed.
#[must_use]
pub(crate) struct AbortedWaiters {
    waiters: Vec<Done<PersistStatus, CursorError>>,
    reset: Option<PendingReset>,
    reason: CursorError,
}

impl AbortedWaiters {
    /// Fails every callback with the close reason. Must be called with no lock held.
    pub(crate) fn notify(self) {
        for done in self.waiters {
            done.complete(Err(self.reason.clone()));
        }
        if let Some(reset) = self.reset {
            reset.done.complete(Err(self.reason));
        }
    }
}

/// Work that the caller of [`AckState::update`] performs after the lock is released.
#[derive(Clone, Copy, Default)]
pub(super) struct AckEffects {
    /// Whether to ask the writer to persist the cursor.
    pub(super) persist: bool,
    /// Whether to evict cached entries that no cursor needs.
    pub(super) evict: bool,
    /// The first unacknowledged offset before and after the update.
    pub(super) mark_move: (i64, i64),
}

impl AckStateInner {
    /// Returns the number of unacknowledged entries before offset `confirmed`.
    ///
    /// The caller must load `confirmed` under the lock, so that it covers every acknowledged entry.
    pub(crate) fn backlog(&self, confirmed: i64) -> u64 {
        u64::try_from(confirmed - self.acks.first_unacked())
            .unwrap_or(0)
            .saturating_sub(self.acks.individual_count())
    }
}

impl AckState {
    pub(crate) fn new(acks: Acks, span: Arc<LedgerSpan>, persist: Option<PersistState>) -> Self {
        let first = acks.first_unacked();
        Self {
            first_unacked: AtomicI64::new(first),
            acked_end: AtomicI64::new(acks.acked_end()),
            pinned_from: AtomicI64::new(if persist.is_some() { first } else { i64::MAX }),
            inner: Mutex::new(AckStateInner {
                acks,
                evict_at: first.saturating_add(EVICT_INTERVAL_ENTRIES),
                span,
                properties: Arc::default(),
                mark_properties: Arc::default(),
                persist: persist.map(Box::new),
            }),
        }
    }

    /// Returns the offset of the first unacknowledged entry.
    #[inline]
    pub(crate) fn first_unacked(&self) -> i64 {
        // Relaxed: the offset publishes no other data. Entries trimmed on the basis of it are already
        // acknowledged, whichever thread stored it.
        self.first_unacked.load(Ordering::Relaxed)
    }

    /// Returns an offset at and after which no entry is acknowledged.
    #[inline]
    pub(crate) fn acked_end(&self) -> i64 {
        // Relaxed: the offset publishes no other data.
        self.acked_end.load(Ordering::Relaxed)
    }

    /// Returns the offset of the first entry that the cursor needs, either now or after crash recovery.
    pub(crate) fn first_needed(&self) -> i64 {
        // Relaxed: `pinned_from` is written and read under the cursor registry lock.
        self.first_unacked().min(self.pinned_from.load(Ordering::Relaxed))
    }

    /// Returns `true` if all entries before `end` are acknowledged, but some are pinned until the next write.
    pub(crate) fn blocks_trim_until_persisted(&self, end: i64) -> bool {
        // Relaxed: see `first_needed`.
        self.pinned_from.load(Ordering::Relaxed) < end && end <= self.first_unacked()
    }

    /// Prevents trimming from a reset's target onwards, until a write replaces the pin.
    ///
    /// The caller must hold the cursor registry lock.
    pub(crate) fn pin_from(&self, from: i64) {
        // Relaxed: see `first_needed`.
        self.pinned_from.fetch_min(from, Ordering::Relaxed);
    }

    /// Moves the pin to `from` after a successful write, and returns the previous `first_needed` offset.
    ///
    /// The caller must hold the cursor registry lock.
    pub(crate) fn replace_pin(&self, from: i64) -> i64 {
        let previous = self.first_needed();
        // Relaxed: see `first_needed`.
        self.pinned_from.store(from, Ordering::Relaxed);
        previous
    }

    /// Returns the number of acknowledgements that did not fit into the last write.
    pub(crate) fn unpersisted_acks(&self) -> u64 {
        self.lock().persist.as_ref().map_or(0, |persist| persist.unpersisted_acks)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, AckStateInner> {
        self.inner.lock()
    }

    /// Runs `change` under the lock, and returns its count together with the follow-up work.
    ///
    /// A count of 0 means that nothing changed. Fails if a durable cursor is closed or is being reset.
    pub(super) fn update(
        &self,
        change: impl FnOnce(&mut AckStateInner) -> Result<u64, CursorError>,
    ) -> Result<(u64, AckEffects), CursorError> {
        let mut inner = self.inner.lock();
        if let Some(persist) = &inner.persist {
            persist.check_writable()?;
        }

        let count = change(&mut inner)?;
        let effects = if count == 0 { AckEffects::default() } else { self.publish_update(&mut inner) };
        Ok((count, effects))
    }

    /// Copies the new bounds to the atomics, marks the cursor dirty and returns the follow-up work.
    fn publish_update(&self, inner: &mut AckStateInner) -> AckEffects {
        let previous = self.first_unacked();
        let first_unacked = inner.acks.first_unacked();
        // Relaxed: the offsets publish no other data. Storing them under the lock keeps them monotonic.
        self.first_unacked.store(first_unacked, Ordering::Relaxed);
        self.acked_end.store(inner.acks.acked_end(), Ordering::Relaxed);

        let evict = first_unacked >= inner.evict_at;
        if evict {
            inner.evict_at = first_unacked.saturating_add(EVICT_INTERVAL_ENTRIES);
        }

        let persist = inner.persist.as_deref_mut().is_some_and(PersistState::mark_dirty);
        AckEffects { persist, evict, mark_move: (previous, first_unacked) }
    }

    /// Replaces the acknowledgements, so that exactly the entries before `first` are acknowledged.
    pub(crate) fn reset_to(&self, inner: &mut AckStateInner, first: i64, span: Arc<LedgerSpan>) {
        inner.acks = Acks::new(first);
        inner.span = span;
        inner.evict_at = first.saturating_add(EVICT_INTERVAL_ENTRIES);

        // Relaxed: see `publish_update`. Only a reset can decrease these offsets.
        self.first_unacked.store(first, Ordering::Relaxed);
        self.acked_end.store(first, Ordering::Relaxed);
    }
}
