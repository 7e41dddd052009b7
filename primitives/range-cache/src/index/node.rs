//! Index nodes and their life cycle. See the [parent module](super) for the protocol.

use folio_sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

use super::pool::{Pool, Pooled, halves, high, low};
use crate::range::PageKey;
use crate::size::NODE_BITS;

/// The number of child words in a node.
pub(super) const WORDS: usize = 1 << NODE_BITS;

/// The distance between the words of consecutive pages in a leaf. It is odd, so that each page has its own word.
const PAGE_STRIDE: usize = 17;

/// The bit of `Node::life` that marks the node as sealed.
const SEALED: u32 = 1 << 31;

/// The parent number of a head that is linked directly in the root. Node numbers start at 1.
pub(super) const ROOT: u32 = 0;

/// A reference to one generation of a node, as stored in its parent's word.
///
/// The upper half is the generation and the lower half is the pool number. The value is never 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeRef(pub(super) u64);

impl NodeRef {
    /// Decodes a node word. Returns `None` if the word is empty.
    #[inline]
    pub(super) fn of(word: u64) -> Option<Self> {
        (word != 0).then_some(Self(word))
    }

    /// Returns the node's number in its pool.
    #[inline]
    pub(super) fn number(self) -> u32 {
        low(self.0)
    }
}

/// The reason why a node could not be entered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Closed {
    /// The node's generation has changed since the reference was read.
    Stale,
    /// The node is empty and sealed, and must be unlinked.
    Sealed,
}

/// A leaf, whose children are pages, or a head, whose children are leaves and other heads.
pub(super) struct Node {
    /// The generation (bits 32 to 63), `SEALED`, and the count of children and reservations (bits 0 to 30).
    life: AtomicU64,
    /// The next node in the free list, while this node is pooled.
    next: AtomicU32,
    /// The parent's number, or `ROOT`. Written before the node is linked.
    parent: AtomicU32,
    /// The index of the parent's word that points to this node. Written before the node is linked.
    at: AtomicU32,
    /// With `region`, the key of a head. Both are written before the node is linked.
    ledger: AtomicI64,
    region: AtomicI64,
    /// A zero-sized marker that lets loom detect a race between `take` (a write) and `place` (a read).
    home: UnsafeCell<()>,
    /// The child words. All are 0 while the node is pooled.
    pub(super) words: [AtomicU64; WORDS],
}

// SAFETY: `home` contains only `()`, so it has no data to race on. All other fields are atomic.
unsafe impl Sync for Node {}

impl Default for Node {
    fn default() -> Self {
        Self {
            life: AtomicU64::new(0),
            next: AtomicU32::new(0),
            parent: AtomicU32::new(0),
            at: AtomicU32::new(0),
            ledger: AtomicI64::new(0),
            region: AtomicI64::new(0),
            home: UnsafeCell::new(()),
            words: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }
}

impl Pooled for Node {
    fn next(&self) -> &AtomicU32 {
        &self.next
    }
}

impl Node {
    /// Takes a node from `pool` and initializes it for word `at` of `parent`.
    ///
    /// The returned node is not linked yet, and has one reservation, which belongs to the caller.
    pub(super) fn take(pool: &Pool<Self>, parent: u32, at: usize, (ledger, region): (i64, i64)) -> NodeRef {
        let number = pool.take();
        let node = pool.get(number);
        // Relaxed: linking the node publishes these fields. A reader from an earlier generation may see any
        // mix of old and new values, and detects the reuse by checking the key of the page that it finds.
        let used = high(node.life.load(Ordering::Relaxed));
        node.home.with_mut(|_| ());
        node.parent.store(parent, Ordering::Relaxed);
        node.at.store(u32::try_from(at).expect("word indexes are less than 64"), Ordering::Relaxed);
        node.ledger.store(ledger, Ordering::Relaxed);
        node.region.store(region, Ordering::Relaxed);
        // Release: this store overwrites the one in `put`, so it must give `enter` the same guarantee.
        node.life.store(halves(used, 1), Ordering::Release);
        NodeRef(halves(used, number))
    }

    /// Increments a node's generation and returns it to `pool`.
    ///
    /// The node must be sealed and unlinked, or never have been linked.
    pub(super) fn put(pool: &Pool<Self>, node: NodeRef) {
        // Release: pairs with the Acquire in `enter`, so a thread that sees the new generation also sees the
        // unlink.
        pool.get(node.number()).life.store(halves(high(node.0).wrapping_add(1), 0), Ordering::Release);
        pool.put(node.number());
    }

    /// Adds a reservation, which keeps the node linked. Fails if `node` is stale or sealed.
    pub(super) fn enter(&self, node: NodeRef) -> Result<(), Closed> {
        // Acquire: pairs with the Release stores in `put` and `take`. A thread that sees a newer generation
        // also sees that the parent's word has changed, so it does not retry with the same stale reference.
        let mut life = self.life.load(Ordering::Acquire);
        loop {
            if high(life) != high(node.0) {
                return Err(Closed::Stale);
            }
            if low(life) & SEALED != 0 {
                return Err(Closed::Sealed);
            }
            // AcqRel: makes earlier holders' updates to the child words visible. Acquire on failure: as
            // above.
            match step!(
                "index.enter",
                self.life.compare_exchange_weak(life, life + 1, Ordering::AcqRel, Ordering::Acquire)
            ) {
                Ok(_) => return Ok(()),
                Err(now) => life = now,
            }
        }
    }

    /// Adds a reservation to a node that one of the caller's children or reservations keeps linked.
    pub(super) fn enter_again(&self) {
        // Relaxed: only counts. The caller acquired the node when it first reached it.
        step!("index.enter_again", self.life.fetch_add(1, Ordering::Relaxed));
    }

    /// Releases a reservation held by the caller or by a child that it unlinked.
    ///
    /// Returns a reference to the node if this call sealed it. The caller must then unlink it.
    pub(super) fn leave(&self, number: u32) -> Option<NodeRef> {
        // AcqRel: as in `enter`.
        let before = step!("index.leave", self.life.fetch_sub(1, Ordering::AcqRel));
        debug_assert!(low(before) & !SEALED != 0, "node reservation count underflowed");
        if low(before) != 1 {
            return None;
        }
        let empty = before - 1;
        let sealed = empty | u64::from(SEALED);
        // AcqRel: as in `enter`. The CAS also compares the generation, because another thread may already
        // have sealed and recycled the node.
        step!("index.seal", self.life.compare_exchange(empty, sealed, Ordering::AcqRel, Ordering::Relaxed))
            .ok()
            .map(|_| NodeRef(halves(high(before), number)))
    }

    /// Returns the parent's number and the index of its word that points to this node.
    ///
    /// The result is valid only while the node has a reservation or a child.
    pub(super) fn place(&self) -> (u32, usize) {
        self.home.with(|_| ());
        // Relaxed: both fields were written before the link through which the caller reached the node, and
        // are not overwritten until the caller has left.
        (self.parent.load(Ordering::Relaxed), self.at.load(Ordering::Relaxed) as usize)
    }

    /// Returns the word of a leaf that points to its page number `at`.
    ///
    /// The words of consecutive pages are in different cache lines, because the readers of a log's newest full
    /// page would otherwise contend with the writer of the next.
    #[inline]
    pub(super) fn page_word(&self, at: usize) -> &AtomicU64 {
        &self.words[at * PAGE_STRIDE % WORDS]
    }

    /// Returns `true` if a leaf covers `key`, or did when it was last in use.
    #[inline]
    pub(super) fn covers(&self, key: PageKey) -> bool {
        // Relaxed: as in `key`.
        self.key() == (key.ledger, key.region()) && self.at.load(Ordering::Relaxed) as usize == key.leaf_at()
    }

    /// Returns the ledger and region of a head.
    ///
    /// If the node has been recycled, each value may come from a different generation.
    #[inline]
    pub(super) fn key(&self) -> (i64, i64) {
        // Relaxed: as in `place`. A stale reader detects reuse by checking the key of the page that it finds.
        (self.ledger.load(Ordering::Relaxed), self.region.load(Ordering::Relaxed))
    }
}

#[cfg(all(test, loom))]
impl Node {
    /// Returns the generation, the sealed flag, and the count of children and reservations.
    pub(super) fn state(&self) -> (u32, bool, u32) {
        // Relaxed: models call this only when no other thread is running.
        let life = self.life.load(Ordering::Relaxed);
        (high(life), low(life) & SEALED != 0, low(life) & !SEALED)
    }
}
