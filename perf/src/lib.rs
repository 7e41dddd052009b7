//! Benchmarks that verify every delivery, for an in-process Folio broker or any Pulsar-protocol server.
//!
//! A [`Scenario`] is loaded from a [built-in](scenario::shipped) or custom YAML file. A [`Runner`] executes it
//! and returns the measurements and the verification result. The [`compare`] module compares runs of several
//! scenarios or builds, and [`stages`] measures each stage of the message pipeline.
//!
//! ```toml
//! [dependencies]
//! folio-perf = { path = "../folio/perf" } # not published yet
//! ```
//!
//! ```
//! use folio_perf::{Changes, Runner, Scenario};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let changes = Changes::set(["messages=2000", "broker.storage=memory"]).small();
//!     let scenario = Scenario::find("key-shared-500x20", &changes)?;
//!     let outcome = Runner::new(&scenario).run()?;
//!     assert!(outcome.report.verdict.is_good(), "{outcome}");
//!     Ok(())
//! }
//! ```
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "scenarios use real threads and the real clock"
)]
#![allow(clippy::cast_precision_loss, reason = "reported rates need only a few significant digits")]

mod application;
mod audience;
pub mod compare;
mod consumers;
mod kind;
mod local;
mod machine;
pub mod payload;
mod place;
mod probe;
mod producers;
mod progress;
mod random;
mod remote;
pub mod report;
mod run;
mod runner;
pub mod scenario;
pub mod settings;
pub mod stages;
mod stored;
mod target;
mod text;
pub mod timeline;
mod verdict;
pub mod verify;
mod window;

pub use kind::Sharing;
pub use machine::{Before, Beside};
pub use progress::Progress;
pub use report::{Outcome, Report};
pub use run::RunError;
pub use runner::{Runner, run};
pub use scenario::{Changes, Scenario, ScenarioError};
pub use settings::Settings;
pub use verdict::{Delivery, Ending, Verdict};
pub use window::{Sample, Window};
