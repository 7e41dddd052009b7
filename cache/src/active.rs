//! Tracks the read positions of a log's active cursors, to count how many have yet to read an entry.
//!
//! # Guarantees
//! *Consistency.* Counts are linearizable. Each cursor is counted once, at its latest position. A cursor that
//! moves concurrently is counted at either its old or its new position.
//!
//! *Progress.* Adding, moving and removing a cursor, and queries by position, briefly take one lock.
//! [`ActiveCursors::worth_caching`] takes no lock.
//!
//! *Cost.* Operations take expected logarithmic time in the number of distinct positions. This holds for any
//! order of calls, because the tree's priorities are independent of the positions.
//!
//! *Memory.* There is one node per distinct position, in a single allocation that stays at its peak size.
//! Nodes are reused, so moving a cursor allocates only if the number of distinct positions reaches a new
//! peak.
//!
//! # Protocol
//! The lock guards a search tree keyed by position. Cursors at the same position share a node, and each node
//! stores the number of cursors in its subtree. A move is a removal and an insertion in one critical section.
//! Moves are applied eagerly: a move is cheaper than the read that causes it, and deferring it would shift
//! the cost to queries, which run when entries are inserted.
//!
//! `worth_until` is the deadline until which new entries are worth caching. Adding a cursor sets it to
//! `u64::MAX`, and removing the last one sets it to the current time plus `linger`.
//!
//! # Orderings
//! `worth_until` and `len` are `Relaxed`. They publish no other data and are stored only under the lock.
//!
//! # Limits
//! At most 2^32 - 1 cursors are supported. The order of a query and a concurrent move is unspecified.

use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicU32, AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Mutex};

use crate::Position;

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
mod tree;

use tree::Tree;

/// The active cursors of one log, ordered by the position that each reads next.
///
/// Clones share the same set. See the [module documentation](self) for its guarantees.
///
/// ```
/// use std::time::Duration;
///
/// use folio_cache::ActiveCursors;
/// use folio_sync::arc_dyn;
/// use folio_sync::time::{Clock, SystemClock};
///
/// let clock = arc_dyn!(SystemClock::new() => dyn Clock);
/// let cursors = ActiveCursors::new(Duration::from_secs(2), clock.clone());
/// assert!(!cursors.worth_caching(clock.now()), "there are no cursors yet");
///
/// let slow = cursors.add((1, 10));
/// let mut fast = cursors.add((1, 10));
/// fast.advance_to((1, 200));
/// assert_eq!((cursors.at_or_before((1, 9)), cursors.at_or_before((1, 10))), (0, 1));
/// assert_eq!(cursors.at_or_before((1, 300)), 2);
/// assert_eq!(cursors.slowest(), Some((1, 10)));
/// drop(slow);
/// assert_eq!((cursors.len(), cursors.slowest()), (1, Some((1, 200))));
/// ```
#[derive(Clone)]
pub struct ActiveCursors(Arc<Shared>);

struct Shared {
    tree: Mutex<Tree>,
    /// The number of cursors. Stored under the lock and read without it.
    len: AtomicU32,
    /// The time until which new entries are worth caching, in nanoseconds.
    ///
    /// It is 0 before the first cursor is added, and `u64::MAX` while there is a cursor.
    worth_until: AtomicU64,
    linger: Duration,
    clock: Arc<dyn Clock>,
}

impl Shared {
    fn add(&self, position: Position) {
        let mut tree = self.tree.lock();
        tree.insert(position);
        self.publish(&tree, u64::MAX);
    }

    fn remove(&self, position: Position) {
        // Read the clock before locking, because it is user code.
        let until = (self.clock.now() + self.linger).as_nanos();
        let mut tree = self.tree.lock();
        tree.remove(position);
        self.publish(&tree, until);
    }

    /// Updates `len`, and also `worth_until` if a cursor was added or the last one was removed.
    fn publish(&self, tree: &Tree, worth_until: u64) {
        let len = tree.len();
        // Relaxed (both): see the module docs.
        self.len.store(len, Ordering::Relaxed);
        if len == 0 || worth_until == u64::MAX {
            self.worth_until.store(worth_until, Ordering::Relaxed);
        }
    }
}

impl ActiveCursors {
    /// Creates an empty set of cursors.
    ///
    /// Entries remain [worth caching](Self::worth_caching) for `linger` after the last cursor is dropped, as
    /// measured by `clock`.
    pub fn new(linger: Duration, clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Shared {
            tree: Mutex::new(Tree::new()),
            len: AtomicU32::new(0),
            worth_until: AtomicU64::new(0),
            linger,
            clock,
        }))
    }

    /// Adds a cursor that reads `position` next, and returns a handle that removes it when dropped.
    pub fn add(&self, position: Position) -> ActiveCursor {
        self.0.add(position);
        ActiveCursor { cursors: self.clone(), position }
    }

    /// Returns the number of cursors at or before `position`, which have yet to read that entry.
    pub fn at_or_before(&self, position: Position) -> u32 {
        self.0.tree.lock().at_or_before(position)
    }

    /// Returns the position of the slowest cursor, or `None` if there are no cursors.
    pub fn slowest(&self) -> Option<Position> {
        self.0.tree.lock().first()
    }

    /// Returns the number of cursors, without locking.
    pub fn len(&self) -> u32 {
        // Relaxed: see the module docs.
        self.0.len.load(Ordering::Relaxed)
    }

    /// Returns `true` if there are no cursors, without locking.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns `true` if an entry appended at time `now` is worth caching, without locking.
    ///
    /// Entries are worth caching while there is a cursor, and for `linger` after the last one is dropped.
    pub fn worth_caching(&self, now: Instant) -> bool {
        // Relaxed: see the module docs.
        let until = self.0.worth_until.load(Ordering::Relaxed);
        until == u64::MAX || now.as_nanos() < until
    }
}

impl fmt::Debug for ActiveCursors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActiveCursors").field("len", &self.len()).finish_non_exhaustive()
    }
}

/// A cursor registered in [`ActiveCursors`]. Dropping it removes the cursor.
#[must_use = "dropping this handle removes the cursor"]
pub struct ActiveCursor {
    cursors: ActiveCursors,
    position: Position,
}

impl ActiveCursor {
    /// Sets the position that the cursor reads next. The cursor may also move backwards.
    pub fn advance_to(&mut self, position: Position) {
        if position != self.position {
            let mut tree = self.cursors.0.tree.lock();
            tree.remove(self.position);
            tree.insert(position);
            self.position = position;
        }
    }

    /// Returns the position that the cursor reads next.
    pub fn position(&self) -> Position {
        self.position
    }
}

impl Drop for ActiveCursor {
    fn drop(&mut self) {
        self.cursors.0.remove(self.position);
    }
}

impl fmt::Debug for ActiveCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActiveCursor").field("position", &self.position).finish_non_exhaustive()
    }
}
