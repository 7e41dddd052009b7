//! Sends the entries of one topic to one cluster.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use folio_broker::ledger::{Done, LedgerState};
use folio_broker::{
    CloseReason, Message, Position, RemoteConnector, RemoteError, RemoteListener, RemoteProducer,
    ReplicationStream,
};
use folio_ledger::{Answer, ask};
use folio_sync::Mutex;
use tokio::sync::{mpsc, watch};

use super::link::Link;
use super::markers::{Destination, Markers, Receipts};
use super::peer::Peer;
use super::sender::{Opened, Route, Sender};
use super::shutdown::{Shutdown, guard_attempt, guard_listener};
use super::{Cluster, ENTRY_OVERHEAD_BYTES, PulsarTopic, Replication, folio, pulsar};
use crate::limits::Share;

/// The bytes in flight on a link at which each stream sends only one entry at a time.
const MAX_LINK_BYTES: usize = 32 << 20;
/// The words with which Pulsar and Folio refuse a stream to a terminated topic. Folio sends no specific code.
const TERMINATED_PHRASES: [&str; 2] = ["Topic was already terminated", "the topic is terminated"];

/// Connects the broker's replicators to one cluster.
pub(super) struct Connector {
    peer: Arc<Peer>,
    requests: mpsc::UnboundedSender<Request>,
    shutdown: Weak<Shutdown>,
}

/// A replicator's request to connect. Each replicator has at most one.
pub(super) struct Request {
    peer: Arc<Peer>,
    stream: ReplicationStream,
    listener: Box<dyn RemoteListener>,
    done: Done<Box<dyn RemoteProducer>, RemoteError>,
}

impl Connector {
    pub(super) fn new(name: &str, cluster: Cluster, replication: &Replication) -> Self {
        Self {
            peer: Arc::new(Peer::new(name, cluster)),
            requests: replication.requests.clone(),
            shutdown: Arc::downgrade(&replication.shutdown),
        }
    }
}

impl RemoteConnector for Connector {
    fn connect(
        &self,
        stream: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError> {
        ask(|done| {
            let listener = guard_listener(Weak::clone(&self.shutdown), listener);
            let done = guard_attempt(Weak::clone(&self.shutdown), done);
            let request = Request { peer: Arc::clone(&self.peer), stream: stream.clone(), listener, done };
            if let Err(unsent) = self.requests.send(request) {
                unsent.0.done.complete(Err(RemoteError::permanent("the server is stopping")));
            }
        })
    }
}

/// Replaces the connector of a deleted cluster, so that nothing more is sent to its address.
pub(super) struct DeletedCluster;

impl RemoteConnector for DeletedCluster {
    fn connect(
        &self,
        _: &ReplicationStream,
        _: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError> {
        ask(|done| done.complete(Err(RemoteError::retryable("the cluster has been deleted"))))
    }
}

/// The last position of each unacknowledged batch, and its part of the link's bytes in flight.
type InFlight = Arc<Mutex<VecDeque<(Position, Share)>>>;

struct Producer {
    link: Arc<Link>,
    /// Bounded by the replicator's limit on the entries in flight.
    batches: mpsc::UnboundedSender<Vec<Message>>,
    in_flight: InFlight,
    last_position: Option<Position>,
    tracks_position: bool,
    tracks_gaps: bool,
    /// Ends the stream when it is dropped, even if batches are queued.
    _is_open: watch::Receiver<()>,
}

impl RemoteProducer for Producer {
    fn send(&mut self, entries: Vec<Message>) {
        let Some(last) = entries.last() else { return };
        let bytes = entries.iter().map(|entry| entry.payload.len() + ENTRY_OVERHEAD_BYTES).sum();
        self.in_flight.lock().push_back((last.position, self.link.in_flight.add(bytes)));
        let _already_failed = self.batches.send(entries);
    }

    fn last_position(&self) -> Option<Position> {
        self.last_position
    }

    fn tracks_position(&self) -> bool {
        self.tracks_position
    }

    fn tracks_gaps(&self) -> bool {
        self.tracks_gaps
    }

    fn is_writable(&self) -> bool {
        self.link.in_flight.get() < MAX_LINK_BYTES
    }
}

/// The batches that a replicator has passed to its [`Producer`].
pub(super) type Batches = mpsc::UnboundedReceiver<Vec<Message>>;

/// Passes the destination's acknowledgements to the replicator.
pub(super) struct Acknowledger {
    marker_receipts: Receipts,
    in_flight: InFlight,
    listener: Box<dyn RemoteListener>,
}

impl Acknowledger {
    /// Returns a position after which no earlier connection has sent an entry.
    pub(super) fn max_sent(&self) -> Position {
        self.listener.max_sent()
    }

    /// Reports that the destination has all entries up to and including `position`.
    ///
    /// [`Position::EARLIEST`] stands for the oldest unconfirmed marker.
    pub(super) fn acknowledge(&self, position: Position) {
        if position == Position::EARLIEST {
            self.marker_receipts.on_confirmed();
        }

        {
            let mut batches = self.in_flight.lock();
            let count = batches.partition_point(|(last, _)| *last <= position);
            batches.drain(..count);
        }
        self.listener.acknowledged(position);
    }
}

/// Connects a stream, and runs it until it fails or the replicator drops its producer.
pub(super) async fn run(replication: Arc<Replication>, Request { peer, stream, listener, done }: Request) {
    let failed = |cause| RemoteError::retryable(format!("cluster {}: {cause}", peer.name));
    // Boxed, so that an open stream does not retain the memory that connecting needs.
    let Opened { mut sender, reports, last_position, accepts_markers } =
        match Box::pin(open(&replication, &peer, &stream)).await {
            Ok(opened) => opened,
            Err(cause) => {
                let error = Box::pin(on_open_failed(&replication, &stream, failed(cause))).await;
                return done.complete(Err(error));
            }
        };

    let destination =
        last_position.map_or(Destination::Pulsar, |last| Destination::Folio { last, accepts_markers });
    // The replicator is about to replace such a stream, whose positions are of another history.
    let has_diverged = last_position > Some(listener.max_sent());
    // It also replaces one whose destination has lost entries. The next one covers those that are sent again.
    let has_lost = last_position.is_some() && last_position < listener.last_confirmed();
    let marker_receipts = Receipts::default();
    let markers = if has_diverged || has_lost || stream.shadow_of.is_some() {
        Markers::default()
    } else {
        match Box::pin(connect_markers(&sender, &peer, destination, marker_receipts.clone())).await {
            Ok(markers) => markers,
            Err(cause) => {
                sender.close().await;
                return done.complete(Err(failed(cause)));
            }
        }
    };

    let (batches, queued) = mpsc::unbounded_channel();
    let (closed, is_open) = watch::channel(());
    let acknowledger = Acknowledger { marker_receipts, in_flight: InFlight::default(), listener };
    done.complete(Ok(Box::new(Producer {
        link: Arc::clone(&sender.link),
        batches,
        in_flight: Arc::clone(&acknowledger.in_flight),
        last_position: last_position.filter(|last| *last != Position::EARLIEST),
        tracks_position: last_position.is_some(),
        tracks_gaps: last_position.is_some() && stream.shadow_of.is_none(),
        _is_open: is_open,
    })));

    // The producer's response decides, because a Folio server can be behind Pulsar's proxy.
    let sending = async {
        match last_position {
            Some(_) => folio::send(&mut sender, reports, queued, markers, &acknowledger).await,
            None => pulsar::send(&mut sender, &peer.name, reports, queued, markers, &acknowledger).await,
        }
    };
    tokio::select! {
        biased;
        () = closed.closed() => {}
        Err(cause) = sending => {
            let is_deleted = cause.ends_with(&CloseReason::Deleted.to_string());
            let error = failed(cause);
            acknowledger.listener.failed(if is_deleted { RemoteError::deleted(error) } else { error });
        }
    }
    sender.close().await;
}

/// Returns the error for the replicator of a stream that could not be opened.
async fn on_open_failed(
    replication: &Replication,
    stream: &ReplicationStream,
    error: RemoteError,
) -> RemoteError {
    // Getting a topic can open it again, which is right only for those that the supervisor keeps open.
    let is_supervised = |route: &Route<'_>| replication.has_destinations(&route.source);
    let Some(route) = Route::new(replication, stream).ok().filter(is_supervised) else { return error };
    let Ok(topic) = route.topic().await else { return error };

    // The controller reports that the positions of subscriptions are not sent, and no connection has started it.
    replication.exchanges.of(&topic).wake();

    // A source that still accepts messages keeps trying, because its destination can be deleted and created again.
    let is_finished = topic.ledger().state() == LedgerState::Terminated
        && TERMINATED_PHRASES.iter().any(|phrase| error.to_string().contains(phrase));
    if is_finished { RemoteError::permanent(error) } else { error }
}

async fn connect_markers(
    Sender { route, link, .. }: &Sender<'_>,
    peer: &Peer,
    destination: Destination,
    receipts: Receipts,
) -> Result<Markers, String> {
    let topic = route.topic().await?;
    let pulsar_topic = match destination {
        Destination::Pulsar => Some(PulsarTopic::open(route, link, &topic, &peer.name).await?),
        Destination::Folio { .. } => {
            // The cluster's address may have been Pulsar's before.
            pulsar::release_chunks(&topic, &peer.name).await?;
            None
        }
    };

    let exchanges = &route.replication.exchanges;
    exchanges.connect(&topic, &peer.name, route.header.id, destination, receipts, pulsar_topic).await
}

async fn open<'a>(
    replication: &'a Replication,
    peer: &Peer,
    stream: &ReplicationStream,
) -> Result<Opened<'a>, String> {
    replication.check_not_paused()?;

    let route = Route::new(replication, stream)?;
    let settings = replication.topics.live.current();
    let entry = peer.link(&settings).await?;

    if entry.is_folio {
        folio::open(&route, peer, &settings, &entry).await
    } else {
        pulsar::open(&route, peer, &settings, &entry).await
    }
}
