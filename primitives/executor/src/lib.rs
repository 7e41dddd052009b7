//! Batches tasks from many producers onto one serial executor.
//!
//! * [`BatchingExecutor`] queues tasks and runs them in order, using one executor job per batch.
//! * [`OrderedExecutor`] is a pool of serial workers, selected by key.
//! * [`Serial`] turns any executor into a serial executor.
//! * The `rayon` and `tokio` features add adapters for those runtimes.
//!
//! ```
//! use folio_executor::BatchingExecutor;
//! use folio_sync::test_util::ManualExecutor;
//!
//! let worker = ManualExecutor::new();
//! let (tx, rx) = std::sync::mpsc::channel();
//! let writer = BatchingExecutor::builder(move |line: &str| tx.send(line).unwrap()).build(worker.clone())?;
//!
//! for line in ["one", "two", "three"] {
//!     writer.submit(line)?;
//! }
//! assert_eq!(worker.queued(), 1, "three tasks share one job");
//! worker.run_next();
//! assert_eq!(rx.try_iter().collect::<Vec<_>>(), ["one", "two", "three"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Graceful shutdown
//! Close, flush and drop each [`BatchingExecutor`], then join the workers that it runs on.
//!
//! ```
//! use folio_executor::{BatchingExecutor, OrderedExecutor};
//!
//! let workers = OrderedExecutor::builder().threads(1).build()?;
//! let worker = workers.worker("log").clone();
//! let writer = BatchingExecutor::builder(|line: &str| println!("{line}")).build(worker)?;
//! writer.submit("the last line")?;
//!
//! writer.close();
//! writer.flush().wait()?;
//! drop(writer);
//! let unstarted = workers.join()?;
//! assert!(unstarted.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod adapters;
mod batching;
mod ordered;
mod queue;
mod serial;

#[cfg(feature = "rayon")]
pub use adapters::RayonExecutor;
#[cfg(feature = "tokio")]
pub use adapters::TokioExecutor;
pub use batching::{
    BatchingExecutor, Builder, ConfigError, DEFAULT_BLOCK, Failure, Flush, Handler, Linger, Part, Sender,
    WouldDeadlock,
};
pub use ordered::{JobPanic, OrderedBuilder, OrderedExecutor, Worker};
pub use serial::Serial;

pub use folio_sync::{Executor, Job, RejectReason, Rejected, SerialExecutor};

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
