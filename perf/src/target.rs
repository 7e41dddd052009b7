//! The interface between the run loop and the broker that it measures.

use std::path::Path;

use crate::producers::Transport;
use crate::run::RunError;
use crate::settings::Restarts;

/// A broker with the subscribed consumers of a run. The provided methods suit a broker that cannot be
/// inspected.
pub(crate) trait Target {
    /// Returns the transport for one producer thread.
    fn transport(&self) -> Result<Box<dyn Transport>, RunError>;

    /// Starts delivery by granting every consumer its initial permits.
    fn start_consumers(&mut self);

    /// Returns `true` if an Exclusive or Failover subscription is waiting for a consumer to become active.
    fn awaits_takeover(&self) -> bool;

    /// Asks the next group of consumers in each subscription to reconnect.
    fn restart(&mut self, restarts: Restarts);

    /// Does pending work, and returns any error that ends the run. The run loop calls it on every iteration.
    fn maintain(&mut self) -> Result<(), RunError>;

    /// Returns the cumulative counters.
    fn statistics(&self) -> Statistics;

    /// Returns `true` if the broker is known to have nothing left to deliver.
    fn has_no_backlog(&self) -> bool {
        false
    }

    /// Returns the directory of the broker's files, if it is known.
    fn data_folder(&self) -> Option<&Path> {
        None
    }

    /// Returns the broker's process ID, if it is another process on this machine.
    fn server_pid(&self) -> Option<u32> {
        None
    }

    /// Is called once for each [`Sample`](crate::Sample) of the measurement.
    fn sample(&mut self) {}
}

/// The cumulative counters of a [`Target`]. Those that it cannot observe are 0.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Statistics {
    /// Number of jobs submitted to the ledger workers.
    pub(crate) jobs: u64,
    /// Number of entries read, as `(from cache, from storage)`.
    pub(crate) reads: (u64, u64),
    /// Number of ledgers, as `(created, trimmed)`.
    pub(crate) ledgers: (u64, u64),
    /// Number of completed consumer restarts.
    pub(crate) restarts: u64,
}
