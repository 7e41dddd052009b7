//! Tests of the load generator: its inputs, runs, reports and built-in scenarios.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "scenarios use real threads and the real clock, and a failed unwrap fails the test"
)]

mod inputs;
mod reports;
mod runs;
mod scenarios;
