//! The interface between a replicator and the transport to its remote.

use folio_ledger::{Answer, Position};

use crate::consumer::Message;
use crate::error::RemoteError;

/// Identifies the entries that one topic replicates to one remote.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicationStream {
    /// The ID under which the destination tracks the stream's positions. It survives restarts.
    pub id: u64,
    /// The source's cluster, which the destination stores as `replicated_from`.
    pub source_cluster: String,
    /// The destination topic.
    pub topic: String,
    /// The source topic if the destination is its shadow, or `None` for geo-replication.
    pub shadow_of: Option<String>,
}

impl ReplicationStream {
    /// Creates a geo-replication stream, for example at the receiving end of a transport.
    pub fn new(id: u64, source_cluster: impl Into<String>, topic: impl Into<String>) -> Self {
        Self { id, source_cluster: source_cluster.into(), topic: topic.into(), shadow_of: None }
    }
}

/// Opens connections to the topics of one cluster.
///
/// [`Broker::connector`](crate::Broker::connector) returns one for a broker in this process. A network
/// transport implements this trait at the source, and forwards the calls to such a connector at the
/// destination.
pub trait RemoteConnector: Send + Sync + 'static {
    /// Connects `stream` to its topic, and returns a producer that reports to `listener`.
    ///
    /// Create the answer with [`Promise::new`](folio_ledger::Promise::new), and complete the promise from any thread.
    /// This must not block. The replicator has no timeouts, so the connector must fail an attempt or a
    /// connection that has stopped responding.
    fn connect(
        &self,
        stream: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError>;
}

/// A connection to a remote topic, which is closed by dropping it.
///
/// Its methods run on the source topic's [dispatch executor](crate::Dispatchers) and must not block. A panic
/// counts as a failure of the connection.
pub trait RemoteProducer: Send + 'static {
    /// Sends entries, as the source stores them. Their positions ascend across all calls.
    ///
    /// The entries must reach the destination intact and in this order. **Once one cannot be delivered, no
    /// later one may be**: report [`failed`](RemoteListener::failed) instead.
    fn send(&mut self, entries: Vec<Message>);

    /// Returns the last source position of this stream that the destination had stored when it connected.
    ///
    /// The replicator uses it to detect that either side was restored from a backup. The default returns
    /// `None`, which skips that check.
    fn last_position(&self) -> Option<Position> {
        None
    }

    /// Returns `true` if a [`last_position`](Self::last_position) of `None` means that the destination has no entry.
    ///
    /// The replicator then sends the retained entries again that it had acknowledged. The default returns `false`.
    fn tracks_position(&self) -> bool {
        false
    }

    /// Returns `true` if the transport records, when it connects, which entries the destination will never get.
    ///
    /// The replicator then reconnects after it has skipped expired entries. It does so at most once a minute, and
    /// sends the other expired entries. The default returns `false`.
    fn tracks_gaps(&self) -> bool {
        false
    }

    /// Returns `false` while the transport is congested. The default always returns `true`.
    ///
    /// The replicator then sends one entry at a time, each after all earlier ones are acknowledged.
    fn is_writable(&self) -> bool {
        true
    }

    /// Returns `true` if sent entries are waiting for nothing but CPU time on this machine.
    ///
    /// The source topic may then pause its writes briefly, as it does for its own dispatchers. Never return
    /// `true` because the network or the remote is slow. The default always returns `false`.
    fn needs_cpu(&self) -> bool {
        false
    }
}

/// Receives the results of one connection.
///
/// Any thread may call it, including from within [`send`](RemoteProducer::send). A call may drop the
/// producer, so do not hold a lock that its destructor needs. Dropping the listener fails the connection.
pub trait RemoteListener: Send + Sync + 'static {
    /// Reports that the destination has every entry that was sent, up to and including `position`.
    fn acknowledged(&self, position: Position);

    /// Reports that the connection has failed. The unacknowledged entries are sent again on a new one.
    fn failed(&self, error: RemoteError);

    /// Returns a position after which no earlier connection has sent an entry.
    ///
    /// A transport can use this if its destination does not discard duplicates. The default returns
    /// [`Position::LATEST`], so that any entry may be one.
    fn max_sent(&self) -> Position {
        Position::LATEST
    }

    /// Returns the last entry of this stream that the destination is known to have acknowledged.
    ///
    /// If the destination lacks it, the replicator moves its cursor back, and replaces the connection without using
    /// it. The default returns `None`.
    fn last_confirmed(&self) -> Option<Position> {
        None
    }
}
