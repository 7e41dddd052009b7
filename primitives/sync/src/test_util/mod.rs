//! Utilities for testing and model-checking concurrent code.
//!
//! This module provides a manually driven executor, clock and timers, pause points, tracked values, model
//! runners and a counting allocator. Enable it with the `test-util` feature, in `dev-dependencies` only. The
//! `count-allocations` feature enables just the counting allocator.
//!
//! `model`, `Model` and `FreshAddresses` require `--cfg loom`, and `shuttle_check` requires `--cfg shuttle`.
//! `alloc` and `pause` are unavailable under either flag. See [Writing models](crate#writing-models) for
//! setup.

#[cfg(all(feature = "test-util", any(loom, all(doc, not(doctest)))))]
mod addresses;
#[cfg(not(any(loom, shuttle)))]
pub mod alloc;
#[cfg(feature = "test-util")]
pub(crate) mod blocking;
#[cfg(feature = "test-util")]
mod clock;
#[cfg(feature = "test-util")]
mod executor;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub(crate) mod idle;
#[cfg(feature = "test-util")]
pub(crate) mod inject;
// Included in rustdoc builds without loom, but not in doctests, because its examples need loom.
#[cfg(all(feature = "test-util", any(loom, all(doc, not(doctest)))))]
mod model;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub mod pause;
#[cfg(all(feature = "test-util", loom))]
pub(crate) mod probe;
#[cfg(all(feature = "test-util", any(shuttle, all(doc, not(doctest)))))]
mod shuttle;
#[cfg(feature = "test-util")]
mod timers;
#[cfg(feature = "test-util")]
mod tracked;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
mod watchdog;

#[cfg(all(feature = "test-util", any(loom, all(doc, not(doctest)))))]
#[cfg_attr(docsrs, doc(cfg(loom)))]
pub use addresses::FreshAddresses;
#[cfg(feature = "test-util")]
pub use blocking::{Blocked, watch_for_blocking};
#[cfg(feature = "test-util")]
pub use clock::ManualClock;
#[cfg(feature = "test-util")]
pub use executor::ManualExecutor;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub use idle::{Idled, idled};
#[cfg(feature = "test-util")]
pub use inject::{Spurious, spurious_every};
#[cfg(all(feature = "test-util", loom))]
pub(crate) use model::pulse;
#[cfg(all(feature = "test-util", any(loom, all(doc, not(doctest)))))]
#[cfg_attr(docsrs, doc(cfg(loom)))]
pub use model::{Model, model};
#[cfg(all(feature = "test-util", any(shuttle, all(doc, not(doctest)))))]
#[cfg_attr(docsrs, doc(cfg(shuttle)))]
pub use shuttle::shuttle_check;
#[cfg(feature = "test-util")]
pub use timers::ManualTimers;
#[cfg(feature = "test-util")]
pub use tracked::Tracked;
