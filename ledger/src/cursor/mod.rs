//! Cursors: where one reader of a ledger is, and what it has done with.

mod ack_state;
mod acks;
mod delete;
mod entry_set;
mod error;
mod find;
mod read;
mod record;
mod replay;
mod scan;
mod snapshot;
mod wait;

use std::fmt;

use bytes::Bytes;
use folio_cache::{ActiveCursor, ReadEntry};
use folio_sync::atomic::{AtomicI64, Ordering};
use folio_sync::{Arc, Job, Mutex};

use crate::managed::{CursorRegistry, LedgerCore, LedgerSpan, LedgerState};
use crate::position::{Entry, Position};
use crate::tail::{Tail, Wait};

pub(crate) use self::ack_state::{AckState, AckStateInner, PersistPhase, PersistState};
pub(crate) use self::acks::Acks;
pub(crate) use self::record::{
    CursorHead, VERSION, check_properties, cursor_fence_key, cursor_key, cursor_key_prefix, parse_cursor_key,
    restore_acks,
};
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::record::{count_acks, renumber_acks};
pub(crate) use self::snapshot::CursorSnapshot;
use self::wait::WaitSlot;

pub use self::ack_state::PersistStatus;
pub use self::error::CursorError;
pub use self::read::ReadBounds;
pub use self::record::{MAX_CURSOR_NAME_BYTES, MAX_PROPERTIES_BYTES};
pub use self::replay::Replayed;
pub use self::scan::{ScanError, ScanOptions, ScanOutcome};

/// Hears that entries came.
pub(crate) type Listener = dyn Fn() + Send + Sync;

/// What the ledger knows of who reads by a cursor. Entries are numbered by their offsets.
pub(crate) struct CursorCore {
    pub(crate) tail: Tail,
    listener: Arc<Listener>,
    /// The offset of the next entry to read; written by one read at a time, and by whoever moves it, under the reader's lock.
    read_offset: AtomicI64,
    pub(crate) ack_state: Arc<AckState>,
    reader: Mutex<ReaderState>,
    /// Locked for a look only.
    wait_slot: Mutex<WaitSlot>,
}

/// What a reader has from one read to the next.
struct ReaderState {
    /// How many readers still come to an entry, this one among them.
    active: ActiveCursor,
    /// Room for the next read.
    spare_buffer: Vec<ReadEntry<Bytes>>,
    /// The ledger that was read last.
    span: Arc<LedgerSpan>,
    /// How often the place was changed otherwise than by reading: a read that began before that leaves it.
    seek_generation: u32,
    /// It is deleted: nothing is read by it any more.
    is_closed: bool,
}

impl CursorCore {
    /// The offset of the next entry to read, which is not before the first that is not deleted.
    #[inline]
    fn read_offset(&self) -> i64 {
        // Relaxed: a number.
        self.read_offset.load(Ordering::Relaxed).max(self.ack_state.first_unacked())
    }

    /// The offset of the next entry that is not deleted.
    #[inline]
    fn next_unacked(&self) -> i64 {
        let next = self.read_offset();
        if self.ack_state.acked_end() <= next { next } else { self.ack_state.lock().acks.next_unacked(next) }
    }

    /// How many confirmed entries are not read yet.
    pub(crate) fn unread(&self) -> u64 {
        u64::try_from(self.tail.confirmed() - self.read_offset()).unwrap_or(0)
    }

    /// Whether there is more to read; if not, the reader is told when there is.
    fn wait(&self) -> Wait {
        loop {
            let wait = self.tail.wait(self.next_unacked());
            // Whoever moves it meanwhile sees the wish, or has moved it before that was left, which is seen here.
            if wait != Wait::Waiting || !self.has_more() || !self.tail.take_waiter() {
                return wait;
            }
        }
    }

    /// Whether there is something to read now.
    fn has_more(&self) -> bool {
        self.next_unacked() < self.tail.confirmed()
    }

    /// Reads on from another place; a reader that waits is told if there is more to read there.
    pub(crate) fn seek_to(core: &Arc<Self>, ledger: &LedgerCore, next: i64, position: Position) {
        let mut reader = core.reader.lock();
        reader.seek_generation = reader.seek_generation.wrapping_add(1);
        // Relaxed: a number; the look at the wish publishes it.
        core.read_offset.store(next, Ordering::Relaxed);
        reader.active.advance_to((position.ledger, position.entry));
        drop(reader);
        if core.tail.has_waiter() {
            let told = Arc::clone(core);
            let tell = move || {
                if told.has_more() && told.tail.take_waiter() {
                    Self::notify_reader(&told);
                }
            };
            // Without a worker nobody is told of anything.
            let _taken = ledger.worker.submit(Job::new(tell));
        }
    }

    /// Nothing is read by it any more; whether its reader is to be told.
    pub(crate) fn close(&self) -> bool {
        self.reader.lock().is_closed = true;
        self.tail.close()
    }
}

/// A place in a ledger, and the entries before and after it that are done with.
///
/// [`ManagedLedger::cursor`](crate::ManagedLedger::cursor) makes one that lives as long as this; [`open_cursor`](crate::ManagedLedger::open_cursor) one with a name that outlives the
/// process: what it has deleted is kept, and is not read again. Positions are half open: what is *before* one is deleted or read, it itself is not.
///
/// One read at a time is the caller's duty: the place moves as a read has its entries, before it completes. Deleting is for any thread, and changes memory at once;
/// [`kept`](Self::kept) and [`flush`](Self::flush) tell when that would outlive a crash. After one, entries may come again that were deleted and not kept; none is missed.
///
/// # Memory
/// Two bytes for a deleted entry behind the first that is not, or a bit for each entry between them, whichever is less; up to twice as much while it grows.
///
/// # Following the tail
/// Read while there is [more](Wait::More), go away while [waiting](Wait::Waiting), begin again when the listener is called, until the ledger is
/// [closed](Wait::Closed). Here a thread of its own does so, which the listener wakes; [`read_or_wait`](Self::read_or_wait) does it with one call.
///
/// ```
/// use std::sync::mpsc;
///
/// use bytes::Bytes;
/// use folio_executor::OrderedExecutor;
/// use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
/// use folio_ledger::{
///     CacheOptions, Callbacks, FactoryParts, LedgerFactory, LedgerOptions, ManagedCursor, Position, Wait, ask, wait,
/// };
///
/// fn follow(cursor: &ManagedCursor, woken: &mpsc::Receiver<()>) -> Vec<Bytes> {
///     let (mut all, mut buffer) = (Vec::new(), Vec::new());
///     loop {
///         match cursor.wait() {
///             Wait::More => {
///                 let read = ask(|done| cursor.read(100, buffer, |read| done.complete(read)));
///                 buffer = wait(read).expect("memory does not fail");
///                 all.extend(buffer.drain(..).map(|entry| entry.payload));
///                 // What is read and done with need not be kept.
///                 cursor.mark_delete(cursor.position()).expect("it has been read");
///             }
///             Wait::Waiting => woken.recv().expect("the listener has the other end"),
///             _ => return all,
///         }
///     }
/// }
///
/// let pool = OrderedExecutor::builder().threads(1).build()?;
/// let (log, metadata) = (MemoryStorage::new(), MemoryMetadata::new());
/// let parts = FactoryParts::ordered(&pool, log, metadata, CacheOptions::default())?;
/// let factory = LedgerFactory::new(LedgerOptions::default(), parts)?;
/// let ledger = wait(ask(|done| factory.open("orders", Callbacks, done)))?;
/// let (wake, woken) = mpsc::channel();
/// let cursor = ledger.cursor(Position::EARLIEST, move || wake.send(()).unwrap_or_default());
/// let reader = std::thread::spawn(move || follow(&cursor, &woken));
/// for n in 0..1_000 {
///     ledger.append(Bytes::from(n.to_string()), |result, _| assert!(result.is_ok()));
/// }
/// ledger.finish();
/// let all = reader.join().expect("it does not panic");
/// assert!(all.into_iter().eq((0..1_000).map(|n| Bytes::from(n.to_string()))));
/// # drop((ledger, factory));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct ManagedCursor {
    ledger: Arc<LedgerCore>,
    core: Arc<CursorCore>,
}

impl ManagedCursor {
    /// Reads from the first entry on that these marks have not deleted; the ledger's cursors are locked, and so many entries confirmed.
    pub(crate) fn attach(
        ledger: &Arc<LedgerCore>,
        cursors: &mut CursorRegistry,
        marks: Arc<AckState>,
        confirmed: i64,
        more: Arc<Listener>,
    ) -> Self {
        let first = marks.first_unacked();
        let segment = ledger.span_at(first);
        let position = segment.position(first);
        let active = ledger.active_cursors.add((position.ledger, position.entry));
        let core = Arc::new(CursorCore {
            tail: Tail::new(confirmed),
            listener: more,
            read_offset: AtomicI64::new(first),
            ack_state: marks,
            reader: Mutex::new(ReaderState {
                active,
                spare_buffer: Vec::new(),
                span: segment,
                seek_generation: 0,
                is_closed: false,
            }),
            wait_slot: Mutex::new(WaitSlot::default()),
        });
        cursors.add(&core);
        Self { ledger: Arc::clone(ledger), core }
    }

    /// Looks at entries without reading them: each that is not deleted, in order, until `see` says no.
    ///
    /// It begins where the options say, and comes to the last entry that is confirmed when it gets there. The place of the cursor stays, and what is looked at does not count as
    /// read: a cursor that is there for scans alone keeps its entries until it is dropped. `done` hears how it ended. Both are called where reads complete; they must not block. A scan of cached entries goes on in the call that brings them, nested
    /// as deeply as other completions may be.
    pub fn scan(
        &self,
        options: ScanOptions,
        see: impl FnMut(&Entry) -> bool + Send + 'static,
        done: impl FnOnce(Result<ScanOutcome, ScanError>) + Send + 'static,
    ) {
        scan::start_scan(&self.ledger, &self.core, options, see, done);
    }

    /// Whether there is more to read; if not, the listener is called once when there is.
    pub fn wait(&self) -> Wait {
        self.core.wait()
    }

    /// The state of its ledger at this moment: whoever finds [nothing more](Wait::Closed) learns from it why.
    pub fn ledger_state(&self) -> LedgerState {
        self.ledger.state()
    }

    /// The position of the next entry to read, which is not before the first that is not deleted.
    pub fn position(&self) -> Position {
        self.ledger.position_of(self.core.read_offset())
    }

    /// Reads from this position on, or from the first entry that is not deleted if that is later. A read that is on its way has what it has, and leaves the place as it is.
    pub fn seek(&self, position: Position) {
        let segments = self.ledger.spans.lock();
        let next = segments.offset_at_or_after(position).min(self.core.tail.confirmed());
        let position = segments.span_at(next).position(next);
        drop(segments);
        CursorCore::seek_to(&self.core, &self.ledger, next, position);
    }

    /// Reads from the first entry on that is not deleted.
    pub fn rewind(&self) {
        self.seek(Position::EARLIEST);
    }

    /// How many confirmed entries are not read yet, deleted ones among them.
    pub fn unread(&self) -> u64 {
        self.core.unread()
    }

    /// How many deleted entries the last write had no room for: after a restart they come again.
    pub fn unpersisted_acks(&self) -> u64 {
        self.core.ack_state.unpersisted_acks()
    }

    /// How many confirmed entries are not deleted: exactly, under a short lock.
    pub fn backlog(&self) -> u64 {
        self.core.ack_state.lock().backlog(self.core.tail.confirmed())
    }
}

impl Drop for ManagedCursor {
    fn drop(&mut self) {
        // First: a read that finds nothing left does not wait any more.
        let _told_below = self.core.close();
        self.fail_waiting_read();
        self.release_durable();
        self.ledger.unregister_cursor(&self.core);
    }
}

impl fmt::Debug for ManagedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedCursor")
            .field("position", &self.position())
            .field("mark_deleted", &self.first_unacked())
            .field("backlog", &self.backlog())
            .finish_non_exhaustive()
    }
}
