//! Counts the accesses to index nodes, by which tests bound the cost of operations.

use std::cell::Cell;

mod tests;

std::thread_local! {
    static NODE_ACCESSES: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn count_node_access() {
    NODE_ACCESSES.set(NODE_ACCESSES.get() + 1);
}
