//! The benchmark groups, one per module.
//!
//! A *peer* is an alternative implementation that Folio is compared with.

pub mod cache;
pub mod completion;
pub mod cursors;
pub mod handover;
pub mod ledger;
pub mod turn;
pub mod wal;
