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
use super::record::key_of;
use crate::done::Done;
use crate::managed::{Properties, Segment};

/// How many deleted entries it takes to drop them from the cache again.
const UNCACHE_EVERY: i64 = 1024;

/// How far what was deleted is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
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
pub(crate) struct Marks {
    /// The offset of the first entry that is not deleted.
    first_left: AtomicI64,
    /// None from here on is deleted.
    end: AtomicI64,
    /// From here on a cursor with a name needs entries, whatever it has deleted since: what is written of it begins here, or a reset that is on its way goes back to here.
    held: AtomicI64,
    deleted: Mutex<Deleted>,
}

pub(crate) struct Deleted {
    pub(crate) acks: Acks,
    /// Drops them from the cache again when the mark comes to here.
    uncache_at: i64,
    /// The ledger of the last entry that was deleted.
    pub(super) segment: Arc<Segment>,
    pub(crate) properties: Arc<Properties>,
    /// Of the mark.
    pub(crate) mark_properties: Arc<Properties>,
    /// Of a durable cursor.
    pub(crate) keeping: Option<Box<Keeping>>,
}

/// How what is deleted is kept.
pub(crate) struct Keeping {
    pub(crate) name: String,
    pub(crate) phase: Phase,
    /// Something has changed that is not being written.
    pub(crate) is_changed: bool,
    /// Who waits for what is not being written.
    pub(crate) waiting: Vec<Done<Kept, CursorError>>,
    /// Who waits for what is.
    pub(crate) told: Vec<Done<Kept, CursorError>>,
    pub(crate) reset: Option<Reset>,
    /// Why nothing changes any more.
    pub(crate) ended: Option<CursorError>,
    /// Who waits for it to be gone.
    pub(crate) deleting: Vec<Done<(), CursorError>>,
    /// Whether somebody reads by it.
    pub(crate) is_open: bool,
    /// The version of the head, if it is known.
    pub(crate) version: Option<u64>,
    /// The number of the last change that was tried.
    pub(crate) change: u64,
    /// Up to which number there may be pieces.
    pub(crate) pieces: usize,
    /// Deleted entries that the last write had no room for.
    pub(crate) left_out: u64,
    /// The number of the timer of its rest.
    pub(crate) rest: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    Queued,
    Writing,
    Resting,
}

/// Going to another place, whatever was deleted.
pub(crate) struct Reset {
    pub(crate) to: i64,
    pub(crate) done: Done<(), CursorError>,
}

impl Keeping {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            phase: Phase::Idle,
            is_changed: false,
            waiting: Vec::new(),
            told: Vec::new(),
            reset: None,
            ended: None,
            deleting: Vec::new(),
            is_open: false,
            version: None,
            change: 0,
            pieces: 0,
            left_out: 0,
            rest: 0,
        }
    }

    /// The keys of all values that it may have.
    pub(crate) fn keys(&self, id: u64) -> impl Iterator<Item = String> {
        (0..=self.pieces).map(move |piece| key_of(id, &self.name, piece))
    }

    /// Nothing changes any more, for the first such reason; those that are to be told.
    pub(crate) fn end(&mut self, why: CursorError) -> Ended {
        let why = self.ended.get_or_insert(why).clone();
        let mut waiting = std::mem::take(&mut self.told);
        waiting.append(&mut self.waiting);
        Ended { waiting, reset: self.reset.take(), why }
    }

    /// Notes how many deleted entries a write had no room for, here and in the ledger's `count`, and logs when there begin to be some.
    pub(crate) fn note_left_out(&mut self, left_out: u64, count: &Counter) {
        #[cfg(not(any(loom, shuttle)))]
        if left_out > 0 && self.left_out == 0 {
            tracing::warn!(
                cursor = self.name,
                left_out,
                "a cursor has deleted more than is kept of it: the farthest of these entries come again after a restart"
            );
        }
        // It wraps, and so goes down, too.
        count.add(left_out.wrapping_sub(self.left_out));
        self.left_out = left_out;
    }

    /// How far what was written last is kept.
    pub(crate) fn written(&self) -> Kept {
        match self.left_out {
            0 => Kept::Persisted,
            left_out => Kept::Partly { left_out },
        }
    }

    /// Whether something can be deleted now.
    pub(super) fn may_change(&self) -> Result<(), CursorError> {
        match &self.ended {
            Some(why) => Err(why.clone()),
            None if self.reset.is_some() => Err(CursorError::Resetting),
            None => Ok(()),
        }
    }

    /// Who asks how far all is kept that has changed: told now, or by the owner, who may have to be asked for it. What is `urgent` waits for no rest.
    pub(super) fn tell(&mut self, urgent: bool, rests: bool, done: Done<Kept, CursorError>) -> Answer<Kept> {
        if let Some(why) = &self.ended {
            return Answer::Now(done, Err(why.clone()));
        }
        match self.phase {
            Phase::Writing if !self.is_changed => self.told.push(done),
            _ if !self.is_changed => return Answer::Now(done, Ok(self.written())),
            Phase::Writing | Phase::Resting if rests && !urgent => {
                return Answer::Now(done, Ok(Kept::InMemory));
            }
            _ => self.waiting.push(done),
        }
        Answer::Later { asks: self.queue(urgent) }
    }

    /// Notes that something has changed; whether the owner is to be asked to write it.
    pub(super) fn changed(&mut self) -> bool {
        self.is_changed = true;
        self.queue(false)
    }

    /// Has it written; whether the owner is to be asked for that. One that rests is disturbed only if it is `urgent`.
    pub(crate) fn queue(&mut self, urgent: bool) -> bool {
        let is_asked = self.phase == Phase::Idle || urgent && self.phase == Phase::Resting;
        if is_asked {
            self.phase = Phase::Queued;
        }
        is_asked
    }
}

/// Whether who asks is told now, or when something is written; then the owner may have to be asked for that.
#[must_use]
pub(super) enum Answer<T> {
    Now(Done<T, CursorError>, Result<T, CursorError>),
    Later { asks: bool },
}

/// Who is told that nothing changes any more.
#[must_use]
pub(crate) struct Ended {
    waiting: Vec<Done<Kept, CursorError>>,
    reset: Option<Reset>,
    why: CursorError,
}

impl Ended {
    /// Tells them; not under a lock.
    pub(crate) fn tell(self) {
        for done in self.waiting {
            done.tell(Err(self.why.clone()));
        }
        if let Some(reset) = self.reset {
            reset.done.tell(Err(self.why));
        }
    }
}

/// What a change asks for, once the lock is free.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted {
    /// The owner is to write it.
    pub(super) save: bool,
    /// What no cursor needs any more is to leave the cache.
    pub(super) uncache: bool,
    /// Where the mark was, and where it is.
    pub(super) moved: (i64, i64),
}

impl Deleted {
    /// How many of so many confirmed entries are left; the count is looked at under the lock, so that it has all that are deleted.
    pub(crate) fn backlog(&self, confirmed: i64) -> u64 {
        u64::try_from(confirmed - self.acks.first_left()).unwrap_or(0).saturating_sub(self.acks.ahead())
    }
}

impl Marks {
    pub(crate) fn new(acks: Acks, segment: Arc<Segment>, keeping: Option<Keeping>) -> Self {
        let first = acks.first_left();
        Self {
            first_left: AtomicI64::new(first),
            end: AtomicI64::new(acks.end()),
            held: AtomicI64::new(if keeping.is_some() { first } else { i64::MAX }),
            deleted: Mutex::new(Deleted {
                acks,
                uncache_at: first.saturating_add(UNCACHE_EVERY),
                segment,
                properties: Arc::default(),
                mark_properties: Arc::default(),
                keeping: keeping.map(Box::new),
            }),
        }
    }

    /// The offset of the first entry that is not deleted.
    #[inline]
    pub(crate) fn first_left(&self) -> i64 {
        // Relaxed: a number; what is trimmed by it was deleted before, whoever did that.
        self.first_left.load(Ordering::Relaxed)
    }

    /// The offset from which on no entry is deleted.
    #[inline]
    pub(crate) fn end(&self) -> i64 {
        // Relaxed: a number.
        self.end.load(Ordering::Relaxed)
    }

    /// The offset of the first entry that is needed: by whoever reads now, or by whoever finds after a crash what is written.
    pub(crate) fn needed(&self) -> i64 {
        // Relaxed: written and read under the lock of all cursors.
        self.first_left().min(self.held.load(Ordering::Relaxed))
    }

    /// Whether entries before this one are needed only until it is written that they are deleted.
    pub(crate) fn holds(&self, end: i64) -> bool {
        // Relaxed: as above.
        self.held.load(Ordering::Relaxed) < end && end <= self.first_left()
    }

    /// Holds what a reset goes back to, until something is written; under the lock of all cursors.
    pub(crate) fn hold(&self, from: i64) {
        // Relaxed: as where it is read.
        self.held.fetch_min(from, Ordering::Relaxed);
    }

    /// What is written begins here now: none before it is held any more; under the lock of all cursors. From where on entries were needed before.
    pub(crate) fn hold_written(&self, from: i64) -> i64 {
        let before = self.needed();
        // Relaxed: as where it is read.
        self.held.store(from, Ordering::Relaxed);
        before
    }

    /// How many deleted entries the last write had no room for.
    pub(crate) fn left_out(&self) -> u64 {
        self.lock().keeping.as_ref().map_or(0, |keeping| keeping.left_out)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Deleted> {
        self.deleted.lock()
    }

    /// Deletes something, if that can be now: how many entries, and what is to be done then.
    pub(super) fn change(
        &self,
        change: impl FnOnce(&mut Deleted) -> Result<u64, CursorError>,
    ) -> Result<(u64, Wanted), CursorError> {
        let mut deleted = self.deleted.lock();
        if let Some(keeping) = &deleted.keeping {
            keeping.may_change()?;
        }
        let count = change(&mut deleted)?;
        let wanted = if count == 0 { Wanted::default() } else { self.settle(&mut deleted) };
        Ok((count, wanted))
    }

    /// Publishes what was changed under the lock.
    fn settle(&self, deleted: &mut Deleted) -> Wanted {
        let (before, left) = (self.first_left(), deleted.acks.first_left());
        // Relaxed: numbers; under the lock, so that they never go back.
        self.first_left.store(left, Ordering::Relaxed);
        self.end.store(deleted.acks.end(), Ordering::Relaxed);
        let uncache = left >= deleted.uncache_at;
        if uncache {
            deleted.uncache_at = left.saturating_add(UNCACHE_EVERY);
        }
        let save = deleted.keeping.as_deref_mut().is_some_and(Keeping::changed);
        Wanted { save, uncache, moved: (before, left) }
    }

    /// Begins anew at another place.
    pub(crate) fn restart(&self, deleted: &mut Deleted, first: i64, segment: Arc<Segment>) {
        deleted.acks = Acks::new(first);
        deleted.segment = segment;
        deleted.uncache_at = first.saturating_add(UNCACHE_EVERY);
        // Relaxed: as in `settle`; only here it may go back.
        self.first_left.store(first, Ordering::Relaxed);
        self.end.store(first, Ordering::Relaxed);
    }
}
