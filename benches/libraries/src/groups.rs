//! The benchmark groups, one per module.
//!
//! A *peer* is an alternative implementation that Folio is compared with. A *floor* is a minimal workload
//! that serves as a cost baseline.

pub mod cache;
pub mod completion;
pub mod cursors;
pub mod handover;
pub mod ledger;
pub mod turn;
pub mod wal;
