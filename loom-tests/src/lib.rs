//! Loom and shuttle models of the Folio crates' public APIs. The models are in `tests/`.

/// Runs the examples in the root README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
