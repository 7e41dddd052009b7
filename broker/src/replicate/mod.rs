//! Copies a cursor's entries to a remote topic, in order.
//!
//! The remote discards an entry whose source position is not above the last one that it stored, and reports
//! it as acknowledged. An entry that is sent late would thus be deleted here without ever being stored.
//!
//! # Guarantees
//!
//! - On one connection, entries are sent in ascending order, and only the [`filter`] omits any.
//! - Each connection starts at the first unacknowledged entry.
//! - The cursor passes an entry only after the remote has acknowledged it or the filter has omitted it.
//! - If the remote has lost entries that it had [`confirmed`], the cursor returns to the first that is retained.
//! - Nothing is sent until the [`Check`] of the remote's position has passed and is persisted.
//! - A running replicator with a backlog always has a wake-up: a queued turn, a read, a write or a
//!   connection attempt in flight, an unacknowledged entry, or a timer. If it cannot create one, it
//!   terminates.
//!
//! # Protocol
//!
//! The replicator is a [`Turn`](folio_turn::Turn). Its owner makes every call to the cursor and the remote:
//! it reads a batch, sends all of it, and only then reads again. Other threads store their events in the
//! [`Mailbox`] and record demand, so a read that completes inline does not nest.
//!
//! | Event | Effect on the turn while a read is in flight |
//! |---|---|
//! | Acknowledgement, timer, new entries, new connection | None until the read completes |
//! | Read result, failed connection, stop request | Scheduled |
//!
//! A failed connection cancels the read in flight, whose result is dropped. The cursor is rewound after that
//! read has completed and before the next one starts. The events of an earlier connection are ignored.
//!
//! Termination is final: it drops the cursor, the connection and the timer, and later events are dropped. To
//! pause, reconfigure or restart a remote, the topic terminates its replicator and starts another.
//!
//! # Orderings
//!
//! The mailbox's lock and the turn provide all synchronization. No callback runs under the lock.
//!
//! # Limits
//!
//! Memory is bounded by the [`window`] and one read. Nothing is read without a connection.

mod clusters;
mod confirmed;
mod filter;
mod gaps;
mod mailbox;
mod priority;
mod pump;
mod remote;
mod replicator;
mod status;
mod stored;
mod throttle;
mod window;

pub(crate) use self::clusters::Clusters;
pub(crate) use self::mailbox::Mailbox;
pub use self::remote::{RemoteConnector, RemoteListener, RemoteProducer, ReplicationStream};
pub(crate) use self::replicator::{Check, Replicator, ReplicatorContext, ReplicatorParts};
pub(crate) use self::status::{Divergence, Progress};
pub use self::status::{RemoteState, RemoteStatus};
pub(crate) use self::stored::StoredRemote;
