#![doc = include_str!("../README.md")]
//!
//! ## Handling rejection
//! [`InlineCompleter::complete`] returns a completion that it cannot defer or queue. If an executor rejects it
//! later, [`Completion::refused`] is called instead. With [`refusable`], one callback can handle both
//! cases:
//!
//! ```toml
//! [dependencies]
//! folio-completer = { path = "../folio/primitives/completer" } # not published yet
//! ```
//!
//! ```
//! use std::sync::mpsc;
//!
//! use folio_completer::{Completion, InlineCompleter, refusable};
//!
//! fn main() -> Result<(), mpsc::RecvError> {
//!     let completer = InlineCompleter::trampoline();
//!     let (reply, result) = mpsc::channel();
//!     let read = refusable(
//!         reply,
//!         |reply| reply.send(Ok("an entry")).unwrap(),
//!         |reply, reason| reply.send(Err(reason)).unwrap(),
//!     );
//!
//!     if let Err(rejected) = completer.complete(read) {
//!         rejected.value.refused(rejected.reason);
//!     }
//!     assert_eq!(result.recv()?, Ok("an entry"));
//!     Ok(())
//! }
//! ```
#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

mod builder;
mod completer;
mod completion;
mod depth;
mod limit;
mod parcel;
#[cfg(all(feature = "rayon", not(any(loom, shuttle))))]
mod pool;
mod spawner;
mod trampoline;

pub use builder::{Builder, TrampolineBuilder};
pub use completer::{Completed, Counts, InlineCompleter, Policy};
pub use completion::{Completion, Refusable, refusable};
pub use depth::current_depth;
pub use folio_sync::{Executor, Job, RejectReason, Rejected, SerialExecutor, SharedJob, unwind};
pub use limit::{
    DEFAULT_DEPTH_LIMIT, DEPTH_LIMIT_VARIABLE, DepthLimitSource, depth_limit, depth_limit_source,
    set_depth_limit,
};
