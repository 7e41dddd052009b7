//! Loom and shuttle models of the Folio crates' public APIs. The models are in `tests/`.
