//! Stores Folio's ledgers in S3-compatible storage and etcd, so that brokers can be replaced.
#![cfg(not(any(loom, shuttle)))]

mod builder;
mod cluster;
mod error;
mod etcd;
mod identity;
mod kv;
mod lock;
mod log;
mod metadata;
mod objects;
mod options;
mod ownership;
mod s3;
#[cfg(test)]
mod server_tests;
#[cfg(test)]
mod simulation;
#[cfg(feature = "test-util")]
pub mod test_util;

pub use builder::ClusterBuilder;
pub use cluster::Cluster;
pub use error::Error;
pub use lock::{Lock, LockGuard};
pub use ownership::{JoinOptions, Membership, Owner, Ownership, TopicHost};
