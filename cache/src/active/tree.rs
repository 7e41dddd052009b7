//! An order-statistic treap that counts the cursors at or before a position.
//!
//! A treap is a binary search tree by key and a heap by priority. With pseudorandom priorities, its expected
//! depth is logarithmic for any keys and insertion order (Seidel and Aragon, "Randomized Search Trees").

use std::cmp::Ordering;

use crate::Position;

/// The index of the sentinel node, which represents an empty subtree.
const NIL: u32 = 0;

#[derive(Clone, Copy)]
struct Node {
    position: Position,
    /// The number of cursors at this position.
    here: u32,
    /// The number of cursors in this subtree, including `here`.
    sum: u32,
    /// The heap priority, which is at least that of every descendant.
    priority: u32,
    left: u32,
    /// The right child or, in a free node, the next node in the free list.
    right: u32,
}

const EMPTY: Node = Node { position: (0, 0), here: 0, sum: 0, priority: 0, left: NIL, right: NIL };

/// A multiset of positions.
pub(super) struct Tree {
    nodes: Vec<Node>,
    root: u32,
    /// The head of the free list.
    free: u32,
    /// The number of nodes created or reused so far. Its hash is the priority of a new node.
    nodes_created: u64,
}

impl Tree {
    pub(super) fn new() -> Self {
        Self { nodes: vec![EMPTY], root: NIL, free: NIL, nodes_created: 0 }
    }

    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    /// Returns the number of cursors.
    pub(super) fn len(&self) -> u32 {
        self.node(self.root).sum
    }

    /// Returns the number of cursors at or before `position`.
    pub(super) fn at_or_before(&self, position: Position) -> u32 {
        let mut at = self.root;
        let mut sum = 0;

        while at != NIL {
            let node = self.node(at);
            if node.position <= position {
                sum += self.node(node.left).sum + node.here;
                at = node.right;
            } else {
                at = node.left;
            }
        }

        sum
    }

    /// Returns the lowest position, or `None` if the tree is empty.
    pub(super) fn first(&self) -> Option<Position> {
        let mut at = self.root;
        let mut first = None;

        while at != NIL {
            first = Some(self.node(at).position);
            at = self.node(at).left;
        }

        first
    }

    /// Adds one cursor at `position`.
    pub(super) fn insert(&mut self, position: Position) {
        self.root = self.insert_below(self.root, position);
    }

    /// Removes one cursor at `position`, which must be in the tree.
    pub(super) fn remove(&mut self, position: Position) {
        self.root = self.remove_below(self.root, position);
    }

    fn insert_below(&mut self, at: u32, position: Position) -> u32 {
        if at == NIL {
            return self.new_node(position);
        }

        self.node_mut(at).sum += 1;
        match position.cmp(&self.node(at).position) {
            Ordering::Equal => self.node_mut(at).here += 1,
            Ordering::Less => {
                let left = self.insert_below(self.node(at).left, position);
                self.node_mut(at).left = left;
                if self.node(left).priority > self.node(at).priority {
                    self.node_mut(at).left = self.node(left).right;
                    self.node_mut(left).right = at;
                    return self.finish_rotation(at, left);
                }
            }
            Ordering::Greater => {
                let right = self.insert_below(self.node(at).right, position);
                self.node_mut(at).right = right;
                if self.node(right).priority > self.node(at).priority {
                    self.node_mut(at).right = self.node(right).left;
                    self.node_mut(right).left = at;
                    return self.finish_rotation(at, right);
                }
            }
        }

        at
    }

    /// Recomputes the subtree counts after a rotation made `below` a child of `above`. Returns `above`.
    fn finish_rotation(&mut self, below: u32, above: u32) -> u32 {
        self.update_sum(below);
        self.update_sum(above);
        above
    }

    fn remove_below(&mut self, at: u32, position: Position) -> u32 {
        debug_assert!(at != NIL, "the position to remove is not in the tree");
        if at == NIL {
            return NIL;
        }

        match position.cmp(&self.node(at).position) {
            Ordering::Equal if self.node(at).here == 1 => {
                let Node { left, right, .. } = *self.node(at);
                self.release(at);
                return self.merge(left, right);
            }
            Ordering::Equal => self.node_mut(at).here -= 1,
            Ordering::Less => self.node_mut(at).left = self.remove_below(self.node(at).left, position),
            Ordering::Greater => self.node_mut(at).right = self.remove_below(self.node(at).right, position),
        }

        self.update_sum(at);
        at
    }

    /// Joins two subtrees and returns the new root. All positions in `left` must precede those in `right`.
    fn merge(&mut self, left: u32, right: u32) -> u32 {
        if left == NIL || right == NIL {
            // `NIL` is 0, so this is the other subtree.
            return left.max(right);
        }

        let top = if self.node(left).priority >= self.node(right).priority {
            self.node_mut(left).right = self.merge(self.node(left).right, right);
            left
        } else {
            self.node_mut(right).left = self.merge(left, self.node(right).left);
            right
        };

        self.update_sum(top);
        top
    }

    fn update_sum(&mut self, at: u32) {
        let Node { left, right, here, .. } = *self.node(at);
        self.node_mut(at).sum = here + self.node(left).sum + self.node(right).sum;
    }

    fn new_node(&mut self, position: Position) -> u32 {
        self.nodes_created += 1;
        let node = Node { position, here: 1, sum: 1, priority: mix(self.nodes_created), ..EMPTY };

        let at = self.free;
        if at == NIL {
            self.nodes.push(node);
            return u32::try_from(self.nodes.len() - 1).expect("the cursor count should be less than 2^32");
        }

        self.free = self.node(at).right;
        *self.node_mut(at) = node;
        at
    }

    /// Returns the number of nodes on the longest path from the root.
    #[cfg(all(test, not(any(loom, shuttle))))]
    pub(super) fn depth(&self) -> u32 {
        fn below(tree: &Tree, at: u32) -> u32 {
            if at == NIL {
                0
            } else {
                1 + below(tree, tree.node(at).left).max(below(tree, tree.node(at).right))
            }
        }

        below(self, self.root)
    }

    /// Returns the number of nodes, including free nodes and the sentinel.
    #[cfg(all(test, not(any(loom, shuttle))))]
    pub(super) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    fn release(&mut self, at: u32) {
        *self.node_mut(at) = Node { right: self.free, ..EMPTY };
        self.free = at;
    }
}

/// Returns the upper 32 bits of the `SplitMix64` hash of `number`.
fn mix(number: u64) -> u32 {
    let mut bits = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((bits ^ (bits >> 31)) >> 32) as u32
}
