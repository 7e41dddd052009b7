//! Repeatedly kills child processes, and checks that nothing they had acknowledged is lost.
// ThreadSanitizer reports races inside the libraries that child processes use.
#![cfg(not(any(loom, shuttle, tsan, asan)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod child;
mod compaction;
mod store;
