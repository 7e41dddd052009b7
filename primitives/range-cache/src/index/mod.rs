//! A lock-free index from `(ledger, page number)` to pages, with ordered range walks.
//!
//! # Guarantees
//! *Progress.* All operations are lock-free: a thread retries a step only because another thread completed
//! one. A stalled reader blocks no other thread and holds at most two pages. An inserter that finds a sealed
//! page or node unlinks it instead of waiting for the thread that sealed it.
//!
//! *Read cost.* Holding a page takes two read-modify-writes (RMWs), both on the word that points to the page.
//! No other page shares that word.
//!
//! *Order.* A walk visits the pages of its range in order, each at most once. It visits every page that stays
//! linked for the whole walk. A lookup misses only if the page was absent at some point during the call.
//!
//! *Memory.* A page is freed once it is unlinked and no longer held. Nodes are pooled, and freed only with
//! the last index that shares them. The pools grow to the peak number of nodes in use, plus about a quarter.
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
//! the child releases it. A linked page therefore keeps its leaf and all heads above it linked, so a thread that
//! keeps a page open can enter its leaf without a search.
//!
//! A node word holds the child's generation as well as its pool number, so entering or unlinking through a
//! stale word fails. Readers do not enter nodes. Node memory stays valid as long as the index, so a reader
//! can safely traverse a node that has been reused. If it then finds no page, or a page of another key or index,
//! it reports a miss. This is correct because the node must have been empty at some point during the call.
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
//! - Index IDs wrap after 2^32 indexes have shared a pool. A lookup through a reused leaf could then find the page of
//!   a much older index.
//! - A walk that spans more than two ledgers scans all heads.
//! - The first three levels have 65,536 paths. With more heads than that, a scan of one ledger visits about
//!   one in 4,096 of them.

use folio_sync::atomic::{AtomicPtr, AtomicU64, Ordering, fence};
use folio_sync::{Arc, step};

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
mod shared;
#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;

pub(crate) use linked::{Counted, Linked, Owned};
pub(crate) use open::Opened;
pub(crate) use search::Direction;
pub(crate) use shared::{NODE_BYTES, SharedNodes, Usage};

use crate::range::{PageKey, Span};
use crate::size::HINT_BITS;
use aligned::AlignedBox;
use key::Path;
use node::{Closed, Node, NodeRef, ROOT, WORDS};
use pool::Pool;

/// The result of [`Index::link`].
pub(crate) enum Link<'a, T> {
    /// The page was linked. Contains the caller's reference to it.
    Linked(Owned<T>),
    /// A page with this key is already linked. Contains that page and the caller's unused one.
    Found(Counted<'a, T>, AlignedBox<Linked<T>>),
}

/// The pool number of a leaf, which may have been reused since.
#[derive(Clone, Copy)]
pub(crate) struct Leaf(u32);

/// The pages of all ledgers of a cache.
pub(crate) struct Index<T> {
    /// The first level of the trie. Each word is 0 or points to a head.
    root: [AtomicU64; WORDS],
    nodes: Arc<SharedNodes>,
    /// Distinguishes the pages of this index from those of the others that share `nodes`.
    id: u32,
    /// The leaves to try first. See [`hint`].
    hints: [AtomicPtr<Node>; 1 << HINT_BITS],
    /// Marks the index as the owner of the pages that its page words point to.
    pages: std::marker::PhantomData<Box<Linked<T>>>,
}

impl<T> Index<T> {
    pub(crate) fn new(nodes: Arc<SharedNodes>) -> Self {
        Self {
            root: std::array::from_fn(|_| AtomicU64::new(0)),
            id: nodes.new_index_id(),
            nodes,
            hints: std::array::from_fn(|_| AtomicPtr::new(std::ptr::null_mut())),
            pages: std::marker::PhantomData,
        }
    }

    /// Returns the number of bytes allocated for nodes, including unused ones and those of other indexes.
    pub(crate) fn bytes(&self) -> usize {
        self.nodes.heads.bytes() + self.nodes.leaves.bytes()
    }

    /// Returns what this index and the others that share its nodes have linked.
    #[inline]
    pub(crate) fn usage(&self) -> Usage {
        self.nodes.usage()
    }

    /// Counts overflow pages that the caller has appended to a page in which it has a reservation.
    #[inline]
    pub(crate) fn count_overflow_pages(&self, pages: u32) {
        if pages != 0 {
            self.nodes.count_pages(pages.into());
        }
    }

    /// Returns an unlinked node to its pool.
    fn free_node(&self, pool: &Pool<Node>, node: NodeRef) {
        Node::put(pool, node);
        self.nodes.count_nodes(-1);
    }

    /// Returns the page for `key`, if one is linked.
    #[inline]
    pub(crate) fn find(&self, key: PageKey) -> Option<Counted<'_, T>> {
        let head = self.head(key)?;
        let leaf = self.leaf(head, key.leaf_at())?;
        self.page(leaf, key)
    }

    /// Returns the page for `key` like [`find`](Self::find), and prefetches its header and `slot`.
    #[inline]
    pub(crate) fn find_to_read(&self, key: PageKey, slot: u32) -> Option<Counted<'_, T>> {
        let head = self.head(key)?;
        let leaf = self.leaf(head, key.leaf_at())?;
        Counted::enter_to_read(leaf.page_word(key.page_at()), slot).filter(|page| self.is_page(page, key))
    }

    /// Returns the page for `key` like [`find`](Self::find). It skips the search if `neighbour` has the same leaf.
    ///
    /// The caller must have a reservation in `neighbour`, which keeps that leaf linked.
    #[inline]
    pub(crate) fn find_near(&self, neighbour: Option<&Linked<T>>, key: PageKey) -> Option<Counted<'_, T>> {
        match neighbour {
            Some(page) if page.key.shares_leaf(key) => self.page(self.nodes.leaves.get(page.leaf), key),
            _ => self.find(key),
        }
    }

    /// Returns the page for `key` like [`find_to_read`](Self::find_to_read), if that is in `leaf`.
    #[inline]
    pub(crate) fn find_in_leaf(&self, leaf: Leaf, key: PageKey) -> Option<Counted<'_, T>> {
        Counted::enter_to_read(self.nodes.leaves.get(leaf.0).page_word(key.page_at()), 0)
            .filter(|page| self.is_page(page, key))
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
            let head = self.nodes.heads.get(head.number());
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
        Some(self.nodes.leaves.get(leaf.number()))
    }

    /// Returns the page for `key`, if it is linked in `leaf`.
    #[inline]
    fn page<'a>(&self, leaf: &'a Node, key: PageKey) -> Option<Counted<'a, T>> {
        Counted::enter(leaf.page_word(key.page_at())).filter(|page| self.is_page(page, key))
    }

    /// Checks a page that was found through a leaf, which may have been reused for other keys or by another index.
    #[inline]
    fn is_page(&self, page: &Linked<T>, key: PageKey) -> bool {
        page.key == key && page.index_id == self.id
    }

    /// Links `fresh`, or returns the existing page if one is already linked for its key.
    ///
    /// `neighbour` is as in [`find_near`](Self::find_near).
    pub(crate) fn link(
        &self,
        neighbour: Option<&Linked<T>>,
        mut fresh: AlignedBox<Linked<T>>,
    ) -> Link<'_, T> {
        let key = fresh.key;
        let leaf = match neighbour {
            Some(page) if page.key.shares_leaf(key) => {
                self.nodes.leaves.get(page.leaf).enter_again();
                page.leaf
            }
            _ => self.enter_leaf(key).number(),
        };

        let word = self.nodes.leaves.get(leaf).page_word(key.page_at());
        fresh.leaf = leaf;
        fresh.index_id = self.id;
        loop {
            match Linked::link(fresh, word) {
                // The reservation in the leaf passes to the page.
                Ok(owned) => {
                    self.nodes.count_pages(1);
                    return Link::Linked(owned);
                }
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
        // Acquire: pairs with the Release in `Life::give_back`, so unlinking publishes the removals by other
        // threads to a search that misses the page.
        fence(Ordering::Acquire);

        // If the page is already unlinked, the leaf may have been reused, but its word cannot point to this
        // page.
        let leaf = self.nodes.leaves.get(page.leaf);
        let unlinked = page.unlink(leaf.page_word(page.key.page_at()));
        if unlinked {
            // A sealed page gains no more overflow pages.
            self.nodes.count_pages(-1 - i64::from(page.page.overflow_pages()));
            self.leave_leaf(page.leaf);
        }
        unlinked
    }

    /// Returns the leaf for `key` with a reservation for the caller, linking any missing nodes.
    fn enter_leaf(&self, key: PageKey) -> NodeRef {
        let head = self.enter_head(key);
        let at = key.leaf_at();
        let word = &self.nodes.heads.get(head.number()).words[at];
        let unlink = |leaf| self.unlink_leaf(leaf, head.number(), at);
        loop {
            match enter_or_link(
                word,
                &self.nodes.leaves,
                head.number(),
                at,
                (key.ledger, key.region()),
                unlink,
            ) {
                Some(Entered::Linked(leaf)) => {
                    self.nodes.count_nodes(1);
                    self.set_hint(key, self.nodes.leaves.get(leaf.number()));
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
            match enter_or_link(word, &self.nodes.heads, parent, at, region, unlink) {
                // The reservation in the parent passes to the new head.
                Some(Entered::Linked(head)) => {
                    self.nodes.count_nodes(1);
                    return head;
                }
                Some(Entered::Found(head)) => {
                    // The child that was just entered keeps the parent linked.
                    self.leave_head(parent);
                    if self.nodes.heads.get(head.number()).key() == region {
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
        if parent == ROOT { &self.root[at] } else { &self.nodes.heads.get(parent).words[at] }
    }

    /// Releases one reservation in `leaf`, and unlinks the leaf if that seals it.
    fn leave_leaf(&self, number: u32) {
        let leaf = self.nodes.leaves.get(number);
        let (head, at) = leaf.place();
        // The location is read first, while the caller's reservation still prevents reuse.
        if let Some(sealed) = leaf.leave(number) {
            self.unlink_leaf(sealed, head, at);
        }
    }

    /// Unlinks a sealed leaf and returns it to the pool, unless another thread already unlinked it.
    fn unlink_leaf(&self, leaf: NodeRef, head: u32, at: usize) {
        if unlink_node(&self.nodes.heads.get(head).words[at], leaf) {
            self.free_node(&self.nodes.leaves, leaf);
            self.leave_head(head);
        }
    }

    /// Releases one reservation in a head. If that seals the head, unlinks it and repeats for its parent.
    fn leave_head(&self, mut number: u32) {
        while number != ROOT {
            let head = self.nodes.heads.get(number);
            let (parent, at) = head.place();
            let Some(sealed) = head.leave(number) else { return };
            if !unlink_node(self.head_word(parent, at), sealed) {
                return;
            }
            self.free_node(&self.nodes.heads, sealed);
            number = parent;
        }
    }

    /// Unlinks a sealed head and returns it to the pool, unless another thread already unlinked it.
    fn unlink_head(&self, head: NodeRef, parent: u32, at: usize) {
        if unlink_node(self.head_word(parent, at), head) {
            self.free_node(&self.nodes.heads, head);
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
        self.walk(Span::ALL, |page, _| {
            self.unlink(page);
        });
    }
}
