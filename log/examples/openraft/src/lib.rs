//! A replicated key-value store, built from [openraft] and [`folio_log`].
//!
//! A [`Node`] combines the log storage of [`folio_openraft`] with the key-value [`StateMachine`] and an in-process
//! [`Network`]. A [`Client`] sends requests to the leader.

mod client;
mod network;
mod node;
mod snapshots;
mod state_machine;

pub use client::Client;
pub use network::Network;
pub use node::Node;
pub use state_machine::{Put, StateMachine};

/// The ID of a node.
pub type NodeId = u64;

/// An error of any component.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

openraft::declare_raft_types!(
    /// The types that openraft uses for the key-value store.
    pub Types: D = Put, R = (), Node = openraft::EmptyNode
);
