//! The two sides of replication in a topic: the remotes that it is copied to, and the streams it receives.

mod change;
mod inbound;
mod receiver;
mod remotes;
mod stamper;
pub(super) mod unchecked;

use folio_ledger::{Answer, Done, Position, ask};
use folio_sync::Arc;

use self::change::StoredStream;
use self::remotes::Operation;
use super::{Topic, TopicState};
use crate::backlog::CursorKind;
use crate::error::{CloseReason, ReplicationError};
use crate::options::{PayloadFormat, RemoteOptions};
use crate::replicate::{RemoteStatus, ReplicatorContext};
use crate::util::StdArc;

pub(super) use self::inbound::InboundStreams;
pub(crate) use self::inbound::StreamRequest;
pub(super) use self::remotes::Remotes;

impl Topic {
    /// Starts copying the topic to a remote, and completes once the remote is persisted.
    ///
    /// The remote need not be reachable. The topic retains the entries that it has not acknowledged, and
    /// continues whenever the topic is open, until the remote is [removed](Self::remove_remote).
    ///
    /// If a remote with the same [name](RemoteOptions::name) exists, this replaces its options. It keeps its
    /// position, and stays paused if it was.
    ///
    /// Fails if the options are invalid, the cluster is not [registered](crate::Broker::register_cluster), or
    /// the topic has [raw](PayloadFormat::Raw) payloads.
    pub fn add_remote(&self, options: RemoteOptions) -> Answer<(), ReplicationError> {
        ask(|done| self.configure_remote(options, Operation::Add, done))
    }

    /// Adds a remote like [`add_remote`](Self::add_remote), even if its stored state is unreadable.
    ///
    /// Such a remote is listed as the damaged subscription `folio.remote.NAME`, and makes `add_remote` fail.
    /// It restarts, unpaused, at the oldest retained entry. The destination discards what it already has.
    ///
    /// A remote with a setting that cannot be decoded is paused. This resumes it at its position.
    pub fn repair_remote(&self, options: RemoteOptions) -> Answer<(), ReplicationError> {
        ask(|done| self.configure_remote(options, Operation::Repair, done))
    }

    fn configure_remote(
        &self,
        options: RemoteOptions,
        operation: fn(RemoteOptions) -> Operation,
        done: Done<(), ReplicationError>,
    ) {
        let checked = options.validate(self.name()).and_then(|()| {
            if self.0.publisher.options.contents == PayloadFormat::Raw {
                return Err(ReplicationError::RawTopic);
            }
            let connector = self.0.context.clusters.get(&options.cluster);
            connector.map(drop).ok_or_else(|| ReplicationError::UnknownCluster(options.cluster.clone()))
        });
        match checked {
            Ok(()) => self.change_remote(&options.name(), operation(options), done),
            Err(error) => done.complete(Err(error)),
        }
    }

    /// Disconnects the remote `name` until it is resumed, and completes once that is persisted.
    ///
    /// Its backlog grows in the meantime. Entries that were already in flight may still arrive.
    pub fn pause_remote(&self, name: &str) -> Answer<(), ReplicationError> {
        ask(|done| self.change_remote(name, Operation::Pause, done))
    }

    /// Continues copying to the remote `name`, and completes once that is persisted.
    ///
    /// A remote that is stopped or waiting to reconnect tries again immediately.
    pub fn resume_remote(&self, name: &str) -> Answer<(), ReplicationError> {
        ask(|done| self.change_remote(name, Operation::Resume, done))
    }

    /// Stops copying to the remote `name` and discards its backlog.
    ///
    /// The destination keeps what it has. If the remote is added again, those entries are not stored twice,
    /// provided that it [starts](RemoteOptions::start) at the earliest entry both times.
    pub fn remove_remote(&self, name: &str) -> Answer<(), ReplicationError> {
        ask(|done| self.change_remote(name, Operation::Remove, done))
    }

    /// Returns the status of the remote `name`, or `None` if there is none.
    pub fn remote(&self, name: &str) -> Option<RemoteStatus> {
        self.remotes().into_iter().find(|remote| remote.name == name)
    }

    /// Returns the status of every remote, sorted by name.
    pub fn remotes(&self) -> Vec<RemoteStatus> {
        self.0.features.remotes().map_or_default(|remotes| remotes.statuses())
    }

    /// Returns the last entry that the topic had at its first open since the remote `name` was connected.
    ///
    /// If the destination has a later entry, this topic has lost it, for example in a restore. The result is
    /// [`Position::EARLIEST`] if the topic retained no entry, and `None` once the remote has connected again.
    pub fn last_entry_at_open(&self, name: &str) -> Option<Position> {
        unchecked::last_entry(&self.0.ledger, name)
    }

    /// Returns the ID of the latest stream to the remote `name`, even if it has not connected yet.
    ///
    /// The positions of an earlier stream may name other entries now. Returns `None` if there has been no stream.
    pub fn remote_stream_id(&self, name: &str) -> Option<u64> {
        let ledger = &self.0.ledger;
        StoredStream::read(&ledger.properties(), name).map(|stream| stream.id(ledger.id()))
    }

    fn change_remote(&self, name: &str, operation: Operation, done: Done<(), ReplicationError>) {
        // A terminated topic still has a backlog to copy.
        match self.closed().filter(|reason| *reason != CloseReason::Terminated) {
            Some(reason) => done.complete(Err(ReplicationError::Closed(reason))),
            None => Remotes::submit(self.0.remotes(), name, operation, done),
        }
    }
}

impl TopicState {
    fn remotes(&self) -> &StdArc<Remotes> {
        self.features.slots().remotes.get_or_init(|| {
            let publisher = Arc::clone(&self.publisher);
            let context = ReplicatorContext {
                topic: self.ledger.name().to_owned(),
                delivery_limits: Arc::clone(&publisher.delivery_limits),
                enable_meter: Box::new(move || publisher.enable_meter()),
                clusters: Arc::clone(&self.context.clusters),
                timers: Arc::clone(&self.context.timers),
                clock: Arc::clone(&self.context.clock),
            };
            let ledger = self.ledger.clone();
            let executor = Arc::clone(&self.executor);
            StdArc::new(Remotes::new(ledger, executor, context, self.publisher.options.contents))
        })
    }

    /// Starts the replicators of the remotes that the topic had when it was last open.
    pub(super) fn start_stored_remotes(&self) {
        if !CursorKind::Remote.cursors(&self.ledger).is_empty() {
            Remotes::restart_all(self.remotes(), None);
        }
    }

    /// Reconnects the remotes in `cluster`, whose connector has changed.
    pub(crate) fn reconnect_cluster(&self, cluster: &str) {
        if let Some(remotes) = self.features.remotes() {
            Remotes::restart_all(remotes, Some(cluster));
        }
    }
}
