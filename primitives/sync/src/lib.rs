//! Synchronization types that run on std, loom or shuttle, and traits for executors, clocks and timers.
//!
//! # Backends
//! Code that imports its atomics, cells, [`Arc`], [`Mutex`], threads and spin hints from this crate runs
//! unchanged on the standard library, under the loom model checker (`RUSTFLAGS="--cfg loom"`) and under the
//! shuttle randomized scheduler (`RUSTFLAGS="--cfg shuttle"`). Without those flags, each item re-exports or
//! thinly wraps its standard library counterpart.
//!
//! Each flag requires the feature of the same name, `loom` or `shuttle`, and the build fails without it. The
//! features have no effect on a build without the flags.
//!
//! # Executors, clocks and timers
//! Components take an [`Executor`], a [`Clock`](time::Clock) and [`Timers`](timers::Timers) as parameters
//! instead of spawning threads or reading the system clock. The `test_util` module has a manually driven
//! implementation of each. It requires the `test-util` feature, which should be enabled only in
//! `dev-dependencies`. This example implements a minimal executor:
//!
//! ```toml
//! [dependencies]
//! folio-sync = { path = "../folio/primitives/sync" } # not published yet
//! ```
//!
//! ```
//! use folio_sync::atomic::{AtomicU32, Ordering};
//! use folio_sync::{Arc, Executor, Job, Rejected};
//!
//! /// Runs every job immediately on the submitting thread.
//! struct CallerRuns;
//!
//! impl Executor for CallerRuns {
//!     fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
//!         job.run();
//!         Ok(())
//!     }
//! }
//!
//! fn main() {
//!     let ran = Arc::new(AtomicU32::new(0));
//!     let flag = Arc::clone(&ran);
//!     CallerRuns.submit(Job::new(move || flag.store(1, Ordering::Relaxed))).expect("never rejected");
//!     assert_eq!(ran.load(Ordering::Relaxed), 1);
//! }
//! ```
//!
//! # Writing models
//! A *model* is a test that loom runs repeatedly under different thread interleavings. Each run is an
//! *execution*. Any code that synchronizes through this crate, directly or through its dependencies, can be
//! model-checked. Enable `loom` and `test-util`, declare the `cfg` flags, and define a profile in the
//! workspace's root `Cargo.toml`:
//!
//! ```toml
//! [dev-dependencies]
//! folio-sync = { path = "../folio/primitives/sync", features = ["loom", "test-util"] }
//!
//! [lints.rust]
//! unexpected_cfgs = { level = "warn", check-cfg = ["cfg(loom)", "cfg(shuttle)"] }
//!
//! [profile.loom] # optimized, with debug assertions
//! inherits = "release"
//! debug-assertions = true
//! ```
//!
//! Put models in an integration test that is compiled only under loom, such as `tests/models.rs`:
//!
//! ```text
//! #![cfg(loom)]
//! use folio_sync::test_util::{Tracked, model};
//! use folio_sync::{Arc, Mutex, thread};
//!
//! #[test]
//! fn two_threads_leave_their_values() {
//!     model("two values", || {
//!         let values = Arc::new(Mutex::new(Vec::new()));
//!         let threads = [1, 2].map(|value| {
//!             let values = Arc::clone(&values);
//!             thread::spawn(move || values.lock().push(Tracked::new(value)))
//!         });
//!         threads.into_iter().for_each(|thread| thread.join().unwrap());
//!         assert_eq!(values.lock().iter().map(|value| *value.get()).sum::<u32>(), 3);
//!     });
//! }
//! ```
//!
//! Run them with:
//!
//! ```sh
//! RUSTFLAGS="--cfg loom" CARGO_TARGET_DIR=target/loom \
//!     cargo test --profile loom --test models -- --test-threads=1 --nocapture
//! ```
//!
//! The separate target directory avoids a full rebuild whenever `RUSTFLAGS` changes. The flag also applies to
//! every dependency, and some crates omit APIs or fail to compile under it. Keep those out of the models'
//! dependencies, if necessary by moving the models to their own package.
//!
//! A model with few executions has explored few interleavings, so `model` fails if there are fewer than 20.
//!
//! A panic in a handler, job or callback fails the model, although Folio's crates catch it in other builds.
//! See [`unwind`](unwind#panics-in-models) for how to test recovery from a panic.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "this crate wraps the standard library types that other crates must not use directly"
)]

// Falling back to the standard library would let a model pass without checking anything.
#[cfg(all(loom, not(feature = "loom")))]
compile_error!(
    "`--cfg loom` requires the `loom` feature of folio-sync. Add folio-sync with `features = [\"loom\"]` \
     under `[target.'cfg(loom)'.dev-dependencies]`, or `.dependencies` to build more than tests."
);
#[cfg(all(shuttle, not(feature = "shuttle")))]
compile_error!(
    "`--cfg shuttle` requires the `shuttle` feature of folio-sync. Add folio-sync with \
     `features = [\"shuttle\"]` under `[target.'cfg(shuttle)'.dev-dependencies]`, or `.dependencies` \
     to build more than tests."
);

#[cfg(all(feature = "count-allocations", not(any(loom, shuttle))))]
pub mod alloc;
mod arc;
pub mod atomic;
pub mod cell;
mod counter;
mod executor;
pub mod hint;
mod local;
#[cfg(all(test, loom))]
mod models;
mod mutex;
mod once;
#[doc(hidden)]
pub mod pause;
#[doc(hidden)]
pub mod shard;
#[cfg(feature = "test-util")]
pub mod test_util;
pub mod thread;
pub mod time;
pub mod timers;
pub mod unwind;

#[doc(hidden)]
#[cfg(not(loom))]
pub use arc::Weak;
pub use arc::{Arc, arc_from_std};
pub use counter::Counter;
pub use executor::{Executor, Job, RejectReason, Rejected, SerialExecutor, SharedJob};
pub use mutex::{Mutex, MutexGuard};
pub use once::OnceLock;

/// Items used by this crate's macros. Not public API.
#[doc(hidden)]
pub mod __private {
    pub use std::sync::Arc as StdArc;

    #[cfg(loom)]
    pub use loom;
    #[cfg(shuttle)]
    pub use shuttle;
}

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
