//! Utilities for testing and model-checking concurrent code.
//!
//! This module provides a manually driven executor, clock and timers, pause points, tracked values, model
//! runners and a counting allocator. Enable it with the `test-util` feature, in `dev-dependencies` only.
//!
//! `model`, `Model` and `FreshAddresses` require `--cfg loom`, and `shuttle_check` requires `--cfg shuttle`.
//! `alloc` and `pause` are unavailable under either flag. See [Writing models](crate#writing-models) for
//! setup.

#[cfg(any(loom, all(doc, not(doctest))))]
mod addresses;
pub(crate) mod blocking;
mod clock;
mod executor;
#[cfg(not(any(loom, shuttle)))]
pub(crate) mod idle;
pub(crate) mod inject;
// Included in rustdoc builds without loom, but not in doctests, because its examples need loom.
#[cfg(any(loom, all(doc, not(doctest))))]
mod model;
#[cfg(not(any(loom, shuttle)))]
pub mod pause;
#[cfg(loom)]
pub(crate) mod probe;
#[cfg(any(shuttle, all(doc, not(doctest))))]
mod shuttle;
mod timers;
mod tracked;
#[cfg(not(any(loom, shuttle)))]
mod watchdog;

#[cfg(any(loom, all(doc, not(doctest))))]
#[cfg_attr(docsrs, doc(cfg(loom)))]
pub use addresses::FreshAddresses;
pub use blocking::{Blocked, watch_for_blocking};
pub use clock::ManualClock;
pub use executor::ManualExecutor;
#[cfg(not(any(loom, shuttle)))]
pub use idle::{Idled, idled};
pub use inject::{Spurious, spurious_every};
#[cfg(loom)]
pub(crate) use model::pulse;
#[cfg(any(loom, all(doc, not(doctest))))]
#[cfg_attr(docsrs, doc(cfg(loom)))]
pub use model::{Model, model};
#[cfg(any(shuttle, all(doc, not(doctest))))]
#[cfg_attr(docsrs, doc(cfg(shuttle)))]
pub use shuttle::shuttle_check;
pub use timers::ManualTimers;
pub use tracked::Tracked;

#[cfg(not(any(loom, shuttle)))]
pub use crate::alloc;
