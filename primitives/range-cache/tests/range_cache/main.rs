//! Integration tests of the range cache and its eviction queue.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests are not model-checked, and a failed unwrap fails the test"
)]

mod bounds;
mod callbacks;
#[path = "../common/mod.rs"]
mod common;
mod concurrency;
mod destructors;
mod evict_races;
mod eviction_queue;
mod expected_reads;
mod faulty_value;
mod history_checker;
mod linearizability;
// See `properties`.
#[cfg(not(tsan))]
mod log_properties;
mod log_reader;
mod log_writer;
mod many_logs;
mod overhead;
// These tests are single-threaded, and ThreadSanitizer cannot see the locks inside proptest.
#[cfg(not(tsan))]
mod properties;
mod queue_order;
mod raft_log;
mod removed_logs;
mod resize;
mod single_thread;
mod stall_support;
mod stalled_index;
mod stalled_page;
mod units;
mod weigher;
mod with_budget;
