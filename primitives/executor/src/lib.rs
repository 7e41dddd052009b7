//! Collects tasks from many async tasks or threads into batches.
//!
//! * For a consumer that awaits, [`channel()`] returns a [`Receiver`] of [`Batch`]es. It starts no worker.
//! * For a consumer that blocks, [`BatchingExecutor`] runs a [`Handler`] on a worker thread. The handler can act once
//!   per batch, for example to sync a file.
//! * Producers use a [`Sender`] for both. If the tasks are [`Call`]s, each caller gets a reply.
//! * [`OrderedExecutor`] is a pool of serial workers, selected by key. With [`inline`], a thread runs the
//!   jobs of idle workers instead of waking them.
//! * [`Serial`] turns any executor into a serial executor.
//! * The `rayon` and `tokio` features add adapters for those runtimes.
//!
//! ```toml
//! [dependencies]
//! folio-executor = { path = "../folio/primitives/executor" } # not yet published
//! ```
//!
//! ```
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let (lines, mut batches) = folio_executor::channel().max_items(100).max_queued(512).open()?;
//!     let producer = std::thread::spawn(move || {
//!         ["one", "two", "three"].into_iter().try_for_each(|line| lines.submit_blocking(line)) // or `submit_async`
//!     });
//!
//!     while let Some(batch) = batches.recv_blocking() { // or `recv().await`
//!         println!("{}", batch.join(", "));
//!     }
//!     Ok(producer.join().expect("the producer panicked")?)
//! }
//! ```
//!
//! # Common needs
//! | To | Use |
//! |---|---|
//! | return a result to each caller | [`Sender::call`] |
//! | wait while the queue is full | [`submit_async`](Sender::submit_async) or [`submit_blocking`](Sender::submit_blocking) |
//! | keep a task if its wait is cancelled | [`reserve`](Sender::reserve), which returns a [`Permit`] |
//! | get larger batches under light load | [`ChannelBuilder::max_delay`] or [`Builder::max_delay`] |
//! | submit many tasks faster | [`submit_all`](Sender::submit_all) |
//! | follow tokio's clock, also a paused one | `TokioTimers`, with the `tokio` feature |
//! | receive one task, or into your own `Vec` | [`recv_one`](Receiver::recv_one) or [`recv_many`](Receiver::recv_many) |
//! | limit the wait at exit | [`BatchingExecutor::finish`], then [`Flush::wait_timeout`] |
//! | stop at the handler's first error | [`try_builder`](BatchingExecutor::try_builder) or a [`TryHandler`] |
//! | learn whether every task succeeded | the result of [`flush`](Sender::flush) or [`finish`](BatchingExecutor::finish) |
//! | receive a `Stream` of batches | the `futures-core` feature |
//! | forward a stream | `Sender::into_sink`, with the `futures-sink` feature |
//! | put tower middleware in front | `Sender::into_service`, with the `tower-service` feature |
//!
//! # Sharing threads
//! Many executors can run on the workers of one pool. Finish each of them before joining the pool.
//!
//! ```
//! use folio_executor::{BatchingExecutor, OrderedExecutor};
//!
//! let workers = OrderedExecutor::builder().threads(2).build()?;
//! // A key always maps to the same worker.
//! let worker = workers.worker("log").clone();
//! let writer = BatchingExecutor::builder(|line: &str| println!("{line}")).build(worker)?;
//! writer.submit("the last line")?;
//!
//! writer.finish().wait()?;
//! let unstarted = workers.join()?;
//! assert!(unstarted.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![allow(clippy::inline_always, reason = "a call on the path of each task costs a fifth of its instructions")]

mod adapters;
mod budget;
mod channel;
mod delay;
mod delegate;
mod failure;
mod frame;
mod handler;
pub mod inline;
mod line;
#[cfg(all(test, loom))]
mod models;
mod pacing;
mod pool;
mod producer;
mod progress;
mod queue;
mod serial;
mod settings;
mod shared;
mod signal;
mod waiter;

#[cfg(feature = "rayon")]
pub use adapters::rayon::RayonExecutor;
#[cfg(feature = "tower-service")]
pub use adapters::service::SenderService;
#[cfg(feature = "futures-sink")]
pub use adapters::sink::SenderSink;
#[cfg(feature = "tokio")]
pub use adapters::{tokio::TokioExecutor, tokio_timers::TokioTimers};
pub use channel::batch::{Batch, BatchIntoIter};
pub use channel::builder::{ChannelBuilder, channel};
pub use channel::call::{Call, CallError, ReplyError};
pub use channel::receiver::{Receiver, TryRecvError};
pub use channel::reply::Reply;
pub use failure::{Failure, FinishError, Part, WouldDeadlock};
pub use handler::builder::Builder;
pub use handler::executor::BatchingExecutor;
pub use handler::traits::{Handler, TryHandler};
pub use pool::{JobPanic, OrderedBuilder, OrderedExecutor, Worker};
pub use producer::permit::{OwnedPermit, Permit};
pub use producer::sender::Sender;
pub use progress::flush::Flush;
pub use serial::Serial;
pub use settings::ConfigError;
pub use shared::DEFAULT_BLOCK;

pub use folio_sync::unwind::Payload;
pub use folio_sync::{Executor, Job, RejectReason, Rejected, SerialExecutor, SharedJob, time, timers};

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
