//! Divides the limit on open files between the store and the kinds of connections.

/// The descriptors for what has no limit of its own: listeners, runtimes, the metadata and outgoing connections.
const MIN_OTHERS: usize = 32;
const MAX_OTHERS: usize = 64;

/// The store, the HTTP connections and the waiting HTTP connections get four, two and one of these units.
const UNITS: usize = 7;
const MIN_UNIT: usize = 2;
const MAX_UNIT: usize = 64;

/// The maximum number of file descriptors for each use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptors {
    /// The open files of the log.
    pub store: usize,
    /// The HTTP connections that do not count towards `connections`.
    pub http: usize,
    /// The HTTP connections that wait to be served, and do not count towards `connections`. Probes use these.
    pub waiting_http: usize,
    /// All other connections of clients.
    pub connections: usize,
}

impl Descriptors {
    /// Divides `max_files`. Under a small limit, the other uses shrink so that `connections` gets about half.
    pub fn within(max_files: usize) -> Self {
        let others = (max_files / 4).clamp(MIN_OTHERS, MAX_OTHERS);
        let unit = ((max_files / 2).saturating_sub(others) / UNITS).clamp(MIN_UNIT, MAX_UNIT);

        Self {
            store: 4 * unit,
            http: 2 * unit,
            waiting_http: unit,
            connections: max_files.saturating_sub(others + UNITS * unit).max(1),
        }
    }

    /// Returns the number of client requests that a broker of a cluster serves at a time.
    ///
    /// These may be waiting for calls between brokers, so they must leave HTTP connections free for those calls.
    pub fn max_cluster_requests(&self) -> usize {
        self.http / 2
    }
}

impl Default for Descriptors {
    fn default() -> Self {
        Self::within(usize::MAX)
    }
}
