//! Stores Folio's ledgers in S3-compatible storage and etcd, so that brokers can be replaced.
//!
//! A [`Cluster`] provides the two stores of a broker or ledger factory. Entries go to a bucket, and etcd holds
//! the metadata and decides which entries are committed. The process keeps nothing on its own disk.
//!
//! ```toml
//! [dependencies]
//! folio-broker = { path = "../folio/broker" } # not published yet
//! folio-cluster = { path = "../folio/cluster" }
//! ```
//!
//! ```no_run
//! use folio_broker::{Broker, wait};
//! use folio_cluster::Cluster;
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // The S3 endpoint, region and keys come from the `AWS_*` environment variables.
//!     let cluster = Cluster::builder("s3://bucket/prefix", ["http://127.0.0.1:2379"]).connect()?;
//!     let broker = Broker::builder().with_stores(cluster.log(), cluster.metadata())?;
//!     // ...
//!     wait(broker.close())?;
//!     wait(cluster.close())?;
//!     Ok(())
//! }
//! ```
//!
//! Opening a topic fences its previous owner. Brokers that run at the same time must therefore agree on who
//! opens which topic, through [`Ownership`].
#![cfg(not(any(loom, shuttle)))]

mod builder;
mod census;
mod cluster;
mod error;
mod etcd;
mod identity;
mod import;
mod kv;
mod lock;
mod log;
mod losses;
mod metadata;
mod objects;
mod options;
mod ownership;
mod repair;
mod s3;
#[cfg(test)]
mod server_tests;
#[cfg(test)]
mod simulation;
#[cfg(feature = "test-util")]
pub mod test_util;
mod threads;

pub use builder::ClusterBuilder;
pub use cluster::Cluster;
pub use error::Error;
pub use import::{Import, ImportTarget};
pub use lock::{Lock, LockGuard};
pub use losses::{INTACT_FROM_KEY, NEXT_LEDGER_KEY};
pub use metadata::{LOCATION_KEY, transient_key};
pub use ownership::{JoinOptions, Membership, Owner, Ownership, TopicHost};

/// Compiles the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeDoctests;
