//! A lock-free index from `(ledger, page number)` to pages, with ordered range walks.
//!
//! # Guarantees
//! *Progress.* All operations are lock-free: a thread retries a step only because another thread completed
//! one. A stalled reader blocks no other thread and holds at most one page. An inserter that finds a sealed
//! page or node unlinks it instead of waiting for the thread that sealed it.
//!
//! *Read cost.* Holding a page takes two read-modify-writes (RMWs), both on the word that points to the page.
//! No other page shares that word.
//!
//! *Order.* A walk visits the pages of its range in order, each at most once. It visits every page that stays
//! linked for the whole walk. A lookup misses only if the page was absent at some point during the call.
//!
//! *Memory.* A page is freed once it is unlinked and no longer held. Nodes are pooled, and freed only with
//! the index. The pools grow to the peak number of nodes in use, plus about a quarter.
//!
//! # Structure
//! The index is a tree of nodes, each with 64 atomic child words. A word of 0 is empty.
//!
//! - A *leaf* covers 4,096 consecutive entry IDs. Its *page words* point to pages.
//! - A *head* covers a *region* of 131,072 consecutive entry IDs. Its first 32 *node words* point to the
//!   region's leaves, and the other 32 to the heads of other regions.
//! - The *root* is an array of node words that point to heads.
//!
//! The heads form a hash trie. A hash of `(ledger, region)` selects one word at each level, and a search
//! stops at the region's head or at the first empty word. A missing head is linked at that empty word, so a
//! region has at most one head.
//!
//! The regions of a ledger are assigned to 16 *lanes* in turn. On the first three levels, the hash covers
//! only the ledger and the lane. A scan of one ledger therefore follows 16 paths, and visits few other heads.
//!
//! # Node protocol
//! A node's `life` word holds a *generation*, a `SEALED` bit, and a count of linked children plus
//! *reservations*. A thread *enters* a node by adding a reservation, and *leaves* by releasing it. A node
//! cycles through three states:
//!
//! 1. **Pooled to linked.** A thread that has entered the parent takes a node from the pool, initializes it
//!    with one reservation, and installs it in an empty word of the parent by compare-and-set (CAS).
//! 2. **Linked to sealed.** The thread that brings the count to zero sets `SEALED` by CAS. The CAS fails if
//!    another thread holds a new reservation or the generation has changed. A sealed node cannot be entered.
//! 3. **Sealed to pooled.** The sealing thread, and any thread that fails to enter the sealed node, tries to
//!    clear the parent's word by CAS. The winner increments the generation and returns the node to the pool.
//!
//! Linking a child transfers the caller's reservation in the parent to the child, and the thread that unlinks
//! the child releases it. A linked page therefore keeps its leaf and all heads above it linked.
//!
//! A node word holds the child's generation as well as its pool number, so entering or unlinking through a
//! stale word fails. Readers do not enter nodes. Node memory stays valid as long as the index, so a reader
//! can safely traverse a node that has been reused. If it then finds no page, or a page with another key, it
//! reports a miss. This is correct because the node must have been empty at some point during the call.
//!
//! # Page protocol
//! Pages use split reference counting. A page word holds the page's address and a *reader count*, and the
//! page has a reference count, `refs`.
//!
//! 1. A reader increments the reader count by CAS, provided that the word points to a page. If the count had
//!    reached `MOST_COUNTED`, the reader immediately exchanges its count for a reference in `refs`.
//! 2. The thread that unlinks the page clears the word. With a single `fetch_sub`, it then transfers the
//!    reader count to `refs` and releases the index's own references.
//! 3. A reader that has finished decrements the reader count if the word still points to its page, and
//!    decrements `refs` otherwise.
//! 4. The thread that brings `refs` to zero frees the page.
//!
//! # Memory ordering
//! Page words and `refs`:
//!
//! - Linking (`Release`) pairs with incrementing the reader count (`Acquire`), so a reader sees an
//!   initialized page.
//! - Decrementing the reader count (`Release`) pairs with unlinking (`AcqRel`), so a reader's accesses happen
//!   before the page is freed.
//! - Decrementing `refs` (`Release`) pairs with the `Acquire` load by the thread that reaches zero, for the
//!   same reason.
//! - Unlinking also pairs with the fences of an [edge search](crate::edge), so a search that misses the page
//!   sees the inserts that preceded its removals.
//!
//! Node words and `life`:
//!
//! - Linking (`AcqRel`) pairs with every load of the node word (`Acquire`), so the loading thread sees an
//!   initialized node.
//! - Unlinking (`AcqRel`) pairs with the same loads, so a search that misses the node sees the inserts that
//!   preceded the removals below it.
//! - Leaving and sealing (`AcqRel`) pair with each other and with the load in `Node::enter`, so reads of a
//!   node's location happen before the next generation overwrites it.
//! - The stores that start and end a generation (`Release`) pair with the load and the failed CAS in
//!   `Node::enter` (`Acquire`). A thread that sees a newer generation also sees that the parent's word has
//!   changed, so it cannot retry on the stale word forever.
//!
//! Node pools:
//!
//! - The CAS of `free` in `Pool::put` (`Release`) pairs with the load and the failed CAS in `Pool::take`
//!   (`Acquire`), so a node's next user sees the previous user's writes.
//! - Installing a chunk (`Release`) pairs with the load in `Pool::get` (`Acquire`), so the chunk's nodes are
//!   initialized before they are accessed.
//!
//! Some orderings of node words, `life` and `free` are stronger than these pairs need. The repository's
//! `ci/atomics/range-cache.toml` lists them, with the operation that provides each edge.
//!
//! # Limits
//! - Page addresses must fit in 48 bits, apart from a tag in the top byte.
//! - Fewer than 8,192 threads may be exchanging their count in one page word for a reference at once.
//! - Generations wrap. A stale node word can match again if a thread holds it while the node is reused 2^32
//!   times.
//! - A walk that spans more than two ledgers scans all heads.
//! - The first three levels have 65,536 paths. With more heads than that, a scan of one ledger visits about
//!   one in 4,096 of them.

use std::fmt;

use folio_sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use folio_sync::step;

mod aligned;
#[cfg(all(test, not(any(loom, shuttle))))]
mod cost;
mod hint;
mod key;
mod linked;
#[cfg(all(test, loom))]
mod models;
mod node;
mod open;
mod pool;
mod regions;
mod search;
#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
mod walk;

pub(crate) use aligned::AlignedBox;
pub(crate) use key::PageKey;
pub(crate) use linked::{Counted, Linked, Owned};
pub(crate) use open::Opened;
pub(crate) use pool::{Pool, Pooled};
pub(crate) use search::Direction;

use crate::size::HINT_BITS;
use key::Path;
use node::{Closed, Node, NodeRef, ROOT, WORDS};
use pool::{high, low};

/// The result of [`Index::link`].
pub(crate) enum Link<'a, T> {
    /// The page was linked. Contains the caller's reference to it.
    Linked(Owned<T>),
    /// A page with this key is already linked. Contains that page and the caller's unused one.
    Found(Counted<'a, T>, AlignedBox<Linked<T>>),
}

/// The pages of all ledgers of a cache.
pub(crate) struct Index<T> {
    /// The first level of the trie. Each word is 0 or points to a head.
    root: [AtomicU64; WORDS],
    heads: Pool<Node>,
    leaves: Pool<Node>,
    /// The leaves to try first. See [`hint`].
    hints: [AtomicPtr<Node>; 1 << HINT_BITS],
    /// Marks the index as the owner of the pages that its page words point to.
    pages: std::marker::PhantomData<Box<Linked<T>>>,
}

impl<T> Index<T> {
    pub(crate) fn new() -> Self {
        Self {
            root: std::array::from_fn(|_| AtomicU64::new(0)),
            heads: Pool::new(),
            leaves: Pool::new(),
            hints: std::array::from_fn(|_| AtomicPtr::new(std::ptr::null_mut())),
            pages: std::marker::PhantomData,
        }
    }

    /// Returns the number of bytes allocated for nodes, including unused ones.
    pub(crate) fn bytes(&self) -> usize {
        self.heads.bytes() + self.leaves.bytes()
    }

    /// Returns the page for `key`, if one is linked.
    #[inline]
    pub(crate) fn find(&self, key: PageKey) -> Option<Counted<'_, T>> {
        let head = self.head(key)?;
        let leaf = self.leaf(head, key.leaf_at())?;
        Self::page(leaf, key)
    }

    /// Returns the page for `key` like [`find`](Self::find), and prefetches its header and `slot`.
    #[inline]
    pub(crate) fn find_to_read(&self, key: PageKey, slot: u32) -> Option<Counted<'_, T>> {
        let head = self.head(key)?;
        let leaf = self.leaf(head, key.leaf_at())?;
        Counted::enter_to_read(leaf.page_word(key.page_at()), slot).filter(|page| page.key == key)
    }

    /// Returns the page that is now linked at a [location](Linked::location), if any. The location 0 is empty.
    pub(crate) fn find_at(&self, location: u64) -> Option<Counted<'_, T>> {
        if location == 0 {
            return None;
        }
        Counted::enter(self.leaves.get(high(location)).page_word(low(location) as usize))
    }

    /// Returns the head of the region that contains `key`, if one is linked.
    #[inline]
    fn head(&self, key: PageKey) -> Option<&Node> {
        let region = (key.ledger, key.region());
        let mut path = Path::to(region);
        let mut word = &self.root[path.first()];
        loop {
            // Acquire: pairs with the CAS that linked the node, so the node is initialized.
            let head = NodeRef::of(step!("index.read_node", word.load(Ordering::Acquire)))?;
            let head = self.heads.get(head.number());
            if head.key() == region {
                return Some(head);
            }
            word = &head.words[path.next()];
        }
    }

    /// Returns the leaf that word `at` of `head` points to, if any.
    #[inline]
    fn leaf(&self, head: &Node, at: usize) -> Option<&Node> {
        // Acquire: as in `head`.
        let leaf = NodeRef::of(step!("index.read_node", head.words[at].load(Ordering::Acquire)))?;
        Some(self.leaves.get(leaf.number()))
    }

    /// Returns the page for `key`, if it is linked in `leaf`.
    #[inline]
    fn page(leaf: &Node, key: PageKey) -> Option<Counted<'_, T>> {
        // The leaf may have been reused and point to a page with a different key.
        Counted::enter(leaf.page_word(key.page_at())).filter(|page| page.key == key)
    }

    /// Links `fresh`, or returns the existing page if one is already linked for its key.
    pub(crate) fn link(&self, mut fresh: AlignedBox<Linked<T>>) -> Link<'_, T> {
        let key = fresh.key;
        let leaf = self.enter_leaf(key);
        let word = self.leaves.get(leaf.number()).page_word(key.page_at());
        fresh.leaf = leaf.number();
        loop {
            match Linked::link(fresh, word) {
                // The reservation in the leaf passes to the page.
                Ok(owned) => return Link::Linked(owned),
                Err(back) => fresh = back,
            }
            // No key check is needed: the reservation prevents the leaf from being reused.
            if let Some(found) = Counted::enter(word) {
                self.leave_leaf(leaf);
                return Link::Found(found, fresh);
            }
        }
    }

    /// Unlinks `page`. Returns `false` if it was already unlinked.
    ///
    /// The caller must hold the page. The page must be sealed, unless the index is being dropped.
    pub(crate) fn unlink(&self, page: &Linked<T>) -> bool {
        // If the page is already unlinked, the leaf may have been reused, but its word cannot point to this
        // page.
        let leaf = self.leaves.get(page.leaf);
        let unlinked = page.unlink(leaf.page_word(page.key.page_at()));
        if unlinked {
            self.leave_leaf_number(page.leaf);
        }
        unlinked
    }

    /// Returns the leaf for `key` with a reservation for the caller, linking any missing nodes.
    fn enter_leaf(&self, key: PageKey) -> NodeRef {
        let head = self.enter_head(key);
        let at = key.leaf_at();
        let word = &self.heads.get(head.number()).words[at];
        let unlink = |leaf| self.unlink_leaf(leaf, head.number(), at);
        loop {
            match enter_or_link(word, &self.leaves, head.number(), at, (key.ledger, key.region()), unlink) {
                Some(Entered::Linked(leaf)) => {
                    self.set_hint(key, self.leaves.get(leaf.number()));
                    return leaf;
                }
                Some(Entered::Found(leaf)) => {
                    self.leave_head(head.number());
                    return leaf;
                }
                None => {}
            }
        }
    }

    /// Returns the head for `key` with a reservation for the caller, linking it if it is missing.
    fn enter_head(&self, key: PageKey) -> NodeRef {
        let region = (key.ledger, key.region());
        let mut path = Path::to(region);
        // The head in which this thread holds a reservation (or the root), and the word to follow next.
        let (mut parent, mut at) = (ROOT, path.first());
        loop {
            let word = self.head_word(parent, at);
            let unlink = |head| self.unlink_head(head, parent, at);
            match enter_or_link(word, &self.heads, parent, at, region, unlink) {
                // The reservation in the parent passes to the new head.
                Some(Entered::Linked(head)) => return head,
                Some(Entered::Found(head)) => {
                    // The child that was just entered keeps the parent linked.
                    self.leave_head(parent);
                    if self.heads.get(head.number()).key() == region {
                        return head;
                    }
                    (parent, at) = (head.number(), path.next());
                }
                None => {}
            }
        }
    }

    /// Returns word `at` of the head `parent`, or of the root if `parent` is `ROOT`.
    fn head_word(&self, parent: u32, at: usize) -> &AtomicU64 {
        if parent == ROOT { &self.root[at] } else { &self.heads.get(parent).words[at] }
    }

    /// Releases one reservation in `leaf`, and unlinks the leaf if that seals it.
    fn leave_leaf(&self, leaf: NodeRef) {
        self.leave_leaf_number(leaf.number());
    }

    fn leave_leaf_number(&self, number: u32) {
        let leaf = self.leaves.get(number);
        let (head, at) = leaf.place();
        // The location is read first, while the caller's reservation still prevents reuse.
        if let Some(sealed) = leaf.leave(number) {
            self.unlink_leaf(sealed, head, at);
        }
    }

    /// Unlinks a sealed leaf and returns it to the pool, unless another thread already unlinked it.
    fn unlink_leaf(&self, leaf: NodeRef, head: u32, at: usize) {
        if unlink_node(&self.heads.get(head).words[at], leaf) {
            Node::put(&self.leaves, leaf);
            self.leave_head(head);
        }
    }

    /// Releases one reservation in a head. If that seals the head, unlinks it and repeats for its parent.
    fn leave_head(&self, mut number: u32) {
        while number != ROOT {
            let head = self.heads.get(number);
            let (parent, at) = head.place();
            let Some(sealed) = head.leave(number) else { return };
            if !unlink_node(self.head_word(parent, at), sealed) {
                return;
            }
            Node::put(&self.heads, sealed);
            number = parent;
        }
    }

    /// Unlinks a sealed head and returns it to the pool, unless another thread already unlinked it.
    fn unlink_head(&self, head: NodeRef, parent: u32, at: usize) {
        if unlink_node(self.head_word(parent, at), head) {
            Node::put(&self.heads, head);
            self.leave_head(parent);
        }
    }
}

/// The node that [`enter_or_link`] entered.
enum Entered {
    /// An existing node. The caller holds a reservation in both the node and its parent.
    Found(NodeRef),
    /// A new node. The caller holds a reservation in it, and the one in the parent has passed to the node.
    Linked(NodeRef),
}

/// Enters the node that `word` points to, or links a new node if `word` is empty.
///
/// The caller must have entered `parent`. Returns `None` if the caller must retry, because another thread
/// linked a node first or the node was stale or sealed. A sealed node is passed to `unlink`.
fn enter_or_link(
    word: &AtomicU64,
    pool: &Pool<Node>,
    parent: u32,
    at: usize,
    region: (i64, i64),
    unlink: impl Fn(NodeRef),
) -> Option<Entered> {
    // Acquire: pairs with the CAS that linked the node, so the node is initialized.
    let Some(found) = NodeRef::of(word.load(Ordering::Acquire)) else {
        let fresh = Node::take(pool, parent, at, region);
        // AcqRel: publishes the initialized node to the Acquire loads of the word.
        let linked =
            step!("index.link_node", word.compare_exchange(0, fresh.0, Ordering::AcqRel, Ordering::Relaxed));
        if linked.is_err() {
            Node::put(pool, fresh);
            return None;
        }
        return Some(Entered::Linked(fresh));
    };
    match pool.get(found.number()).enter(found) {
        Ok(()) => Some(Entered::Found(found)),
        Err(Closed::Stale) => None,
        Err(Closed::Sealed) => {
            unlink(found);
            None
        }
    }
}

/// Clears `word` if it still points to the sealed `node`. Returns `true` if this call cleared it.
fn unlink_node(word: &AtomicU64, node: NodeRef) -> bool {
    // AcqRel: publishes the removals below the node to a search that finds the word empty.
    step!("index.unlink_node", word.compare_exchange(node.0, 0, Ordering::AcqRel, Ordering::Relaxed).is_ok())
}

impl<T> Drop for Index<T> {
    fn drop(&mut self) {
        // Access is exclusive here. Pages are still linked only if their entries were not removed first.
        self.drop_pages();
    }
}

impl<T> fmt::Debug for Index<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Index").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}
