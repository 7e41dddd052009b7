//! Adapters for the traits and runtimes of other crates, each behind its feature.

#[cfg(feature = "rayon")]
pub(crate) mod rayon;
#[cfg(any(feature = "futures-sink", feature = "tower-service"))]
mod reservation;
#[cfg(feature = "tower-service")]
pub(crate) mod service;
#[cfg(feature = "futures-sink")]
pub(crate) mod sink;
#[cfg(feature = "tokio")]
pub(crate) mod tokio;
#[cfg(feature = "tokio")]
pub(crate) mod tokio_timers;
