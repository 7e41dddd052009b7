//! A list of one producer's items, which takes one slot of the [queue](super) however many items it has.
//!
//! # Guarantees
//! * **Progress.** A push with credit is wait-free, and writes only the lane. The consumer never waits for it, and
//!   retries a seal only if the producer has pushed or withdrawn.
//! * **Order.** A lane's items are consumed in the order of their pushes. A flush covers each push that returned
//!   before it.
//! * **Fairness.** After `share` items, a lane yields to the rest of the queue, unless that is flushed or closed.
//! * **Memory.** An idle lane retains the block of its last item, and no credit.
//!
//! # Protocol
//! One [word] holds the number of published items, the flag `IDLE`, and the *credit*: capacity that the producer
//! has acquired for its next items. Unless `IDLE` is set, exactly one *visit* by the consumer has yet to begin: the
//! queue has a slot for it, or the producer is about to claim one.
//!
//! 1. **Publish.** The producer writes an item and swaps the word, with one more item, less credit and no `IDLE`.
//! 2. **Enqueue.** If the word was `IDLE`, the producer pushes the lane to the queue.
//! 3. **Retract.** If the word was `IDLE`, the consumer has reclaimed the old credit. If the item relied on that
//!    credit, or the queue refuses the lane, the producer takes the item back and restores `IDLE`. No visit can have
//!    counted the item, because none was due.
//! 4. **Requeue.** The consumer begins a visit by reading the word. If more than `share` items wait, it pushes the
//!    lane to the queue again, and takes `share` of them. That push fails while a flush is pending, because the flush
//!    would not cover the new slot.
//! 5. **Seal.** Otherwise the consumer sets `IDLE`. It takes all items that the word counted, and reclaims the credit.
//!    Unless the requeue has failed, it seals with a compare-and-set, and decides again if the word has changed.
//! 6. **Withdraw.** A producer clears credit that is too small for its item. It owns that credit unless `IDLE` was set.
//!
//! The credit's *grant* is in a second word. The producer stores it before it publishes the credit. The producer's next
//! withdrawal and the consumer's next seal each swap it for 0, so exactly one of them gets it.
//!
//! The lane's slot stays at the head of the queue until the visit's last item is taken, which can be in a later turn.
//!
//! # Orderings
//! * Publish (swap, Release) pairs with the start of a visit (load, failed compare-and-set or `fetch_or`, Acquire). It
//!   publishes the item, the link to its block, the grant and the acquisition of the credit.
//! * Retract (store) is Relaxed, because the producer publishes again before the next visit.
//! * Withdraw (`fetch_and`) is Relaxed. It publishes nothing, and continues the release sequence.
//! * The queue's turn orders all accesses to the reader.
//!
//! # Limits
//! A queue's lanes together hold about 2^28 items at most. A consumer that stalls after a seal can take the grant of
//! the lane's next credit, which then does not count against the limit on credit.

mod list;
mod word;
mod writer;

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicU16, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

use list::Cursor;
pub(crate) use word::Credit;
use word::{IDLE, Word};
pub(crate) use writer::Writer;

/// The part of a lane that its producer shares with the consumer. See the [module documentation](self).
pub(crate) struct Lane<T> {
    state: CachePadded<State>,
    reader: UnsafeCell<Reader<T>>,
    /// The number of items after which the lane yields.
    share: u32,
}

// SAFETY: items move between threads but are never shared, so `T: Send` is sufficient. Only the holder of the
// queue's turn accesses `reader`.
unsafe impl<T: Send> Sync for Lane<T> {}

/// What both sides write.
struct State {
    word: AtomicU64,
    grant: AtomicU16,
}

struct Reader<T> {
    cursor: Cursor<T>,
    /// The wrapping number of items in all visits that have begun.
    visited: u32,
    /// The number of items that the current visit has yet to take, or 0 between visits.
    left: u32,
    /// The credit that the current visit has reclaimed.
    reclaimed: Credit,
}

/// An item that the consumer has taken from a lane.
pub(super) struct Taken<T> {
    pub(super) item: T,
    pub(super) weight: u64,
    /// If the visit has ended, the credit that it has reclaimed.
    pub(super) visit_end: Option<Credit>,
}

impl<T> Lane<T> {
    /// Returns `true` if a visit has begun, and has items left.
    ///
    /// # Safety
    /// The caller must hold the queue's turn.
    #[inline]
    pub(super) unsafe fn is_visited(&self) -> bool {
        // SAFETY: the turn gives exclusive access to the reader.
        self.reader.with(|reader| unsafe { &*reader }.left != 0)
    }

    /// Takes the next item of the visit.
    ///
    /// # Safety
    /// The caller must hold the queue's turn, and the lane must be [visited](Self::is_visited).
    #[inline]
    pub(super) unsafe fn take(&self) -> Taken<T> {
        self.reader.with_mut(|reader| {
            // SAFETY: the turn gives exclusive access to the reader.
            let reader = unsafe { &mut *reader };
            reader.left -= 1;

            // SAFETY: the visit's items are published, and `left` counts those that have not been taken.
            let (item, weight) = unsafe { reader.cursor.pop() };
            Taken { item, weight, visit_end: (reader.left == 0).then_some(reader.reclaimed) }
        })
    }

    /// Returns the weight of the next item of the visit.
    ///
    /// # Safety
    /// As for [`take`](Self::take).
    pub(super) unsafe fn next_weight(&self) -> u64 {
        self.reader.with_mut(|reader| {
            // SAFETY: the turn gives exclusive access to the reader.
            let reader = unsafe { &mut *reader };
            // SAFETY: the visit has an item left, which is published.
            unsafe { reader.cursor.seek_item() }
        })
    }

    /// Begins a visit. `requeue` tries to push the lane to the queue, and returns whether it has.
    ///
    /// # Safety
    /// The caller must hold the queue's turn, the head slot must hold this lane, and it must not be visited.
    pub(super) unsafe fn begin_visit(&self, requeue: impl FnOnce() -> bool) {
        // SAFETY: the turn gives exclusive access to the reader.
        self.reader.with_mut(|reader| self.requeue_or_seal(unsafe { &mut *reader }, requeue));
    }

    fn requeue_or_seal(&self, reader: &mut Reader<T>, requeue: impl FnOnce() -> bool) {
        let sealed = match self.seal_within_share(reader.visited) {
            Some(sealed) => Some(sealed),
            None if requeue() => None,
            // Acquire: makes the counted items visible. Pairs with the Release in `Writer::publish`.
            None => Some(step!("lane.seal_all", Word(self.state.word.fetch_or(IDLE, Ordering::Acquire)))),
        };

        let (items, credit) = match sealed {
            Some(sealed) => (
                sealed.published_since(reader.visited),
                Credit { grant: self.take_grant(), ..sealed.credit() },
            ),
            None => (self.share, Credit::NONE),
        };
        assert!(items > 0, "a lane is queued only for an item");

        reader.visited = reader.visited.wrapping_add(items);
        reader.left = items;
        reader.reclaimed = credit;
    }

    /// Sets `IDLE` and returns the previous word, unless more than `share` items follow the first `visited`.
    fn seal_within_share(&self, visited: u32) -> Option<Word> {
        let word = &self.state.word;
        // Acquire: makes the counted items visible. Pairs with the Release in `Writer::publish`.
        let mut seen = step!("lane.visit", Word(word.load(Ordering::Acquire)));
        while seen.published_since(visited) <= self.share {
            // Relaxed: the word counts no item that has not been acquired. Acquire on failure: as for the load.
            match step!(
                "lane.seal",
                word.compare_exchange(seen.0, seen.0 | IDLE, Ordering::Relaxed, Ordering::Acquire)
            ) {
                Ok(_) => return Some(seen),
                Err(found) => seen = Word(found),
            }
        }
        None
    }

    /// Removes and returns the grant of the latest credit, or 0 if the other side has taken it.
    fn take_grant(&self) -> u16 {
        // Relaxed: the swap alone decides who returns the grant.
        step!("lane.take_grant", self.state.grant.swap(0, Ordering::Relaxed))
    }
}

impl<T> Drop for Lane<T> {
    fn drop(&mut self) {
        // Relaxed: `&mut self` means that all other accesses happened before.
        let word = Word(self.state.word.load(Ordering::Relaxed));
        let rest = self.reader.with_mut(|reader| {
            // SAFETY: `&mut self` gives exclusive access.
            let reader = unsafe { &mut *reader };
            let untaken = reader.left + word.published_since(reader.visited);

            // SAFETY: these items are published and have not been taken.
            let rest: Vec<_> = (0..untaken).map(|_| unsafe { reader.cursor.pop() }).collect();
            // SAFETY: the writer has been dropped, and the reader is not used again.
            unsafe { reader.cursor.free_blocks() };
            rest
        });

        // Drop the items last, so that a panicking destructor cannot leak blocks.
        drop(rest);
    }
}
