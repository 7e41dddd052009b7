//! The range cache and its eviction queue: what is in them, whoever writes, reads, removes and evicts at the same time.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and their helpers unwrap as they do"
)]

mod alone;
mod bounds;
#[path = "../common/mod.rs"]
mod common;
mod evict_races;
mod eviction_queue;
mod expected_reads;
mod histories;
mod history;
mod loaded;
// ThreadSanitizer has nothing to see in one thread, and does not see into the locks of what runs it.
#[cfg(not(tsan))]
mod properties;
mod queue_keys;
mod raft_log;
mod stall;
mod stalled;
mod stalled_index;
mod threads;
mod user_code;
mod user_reads;
mod with_budget;
