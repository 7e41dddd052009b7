//! Tests the commands of the `folio` binary. Those of `folio serve` are in the `serve` tests.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run the command as a process, and a failed unwrap fails the test"
)]

#[allow(dead_code, reason = "the `serve` tests use the rest")]
#[path = "../serve/http.rs"]
mod http;
mod inspect_logs;
mod output;
mod remote_perf;
mod shell;
