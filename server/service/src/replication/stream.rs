//! Sends the entries of one topic to one cluster.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use folio_broker::ledger::Done;
use folio_broker::{
    Message, Position, RemoteConnector, RemoteError, RemoteListener, RemoteProducer, ReplicationStream,
};
use folio_sync::Mutex;
use folio_wire::protocol::{Command, SchemaRequest, command};
use folio_wire::{Entry, message, with_schema_version};
use tokio::sync::{mpsc, watch};

use super::Replication;
use super::link::{Link, Progress, frame};
use super::peer::Peer;
use super::{Cluster, ENTRY_OVERHEAD_BYTES, StreamHeader};
use crate::limits::Share;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The bytes in flight on a link at which each stream sends only one entry at a time.
const MAX_LINK_BYTES: usize = 32 << 20;
/// The size at which a stream passes its frames to the link, so that streams take turns.
const WRITE_BYTES: usize = 64 << 10;
/// The number of earlier schema versions that are offered to the destination before one that an entry needs.
const EARLIER_SCHEMAS: u64 = 100;

/// Connects the broker's replicators to one cluster.
pub(super) struct Connector {
    peer: Arc<Peer>,
    requests: mpsc::UnboundedSender<Request>,
}

/// A replicator's request to connect. Each replicator has at most one.
pub(super) struct Request {
    peer: Arc<Peer>,
    stream: ReplicationStream,
    listener: Box<dyn RemoteListener>,
    done: Done<Box<dyn RemoteProducer>, RemoteError>,
}

impl Connector {
    pub(super) fn new(name: &str, cluster: Cluster, requests: mpsc::UnboundedSender<Request>) -> Self {
        Self { peer: Arc::new(Peer::new(name, cluster)), requests }
    }
}

impl RemoteConnector for Connector {
    fn connect(
        &self,
        stream: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
        done: Done<Box<dyn RemoteProducer>, RemoteError>,
    ) {
        let request = Request { peer: Arc::clone(&self.peer), stream: stream.clone(), listener, done };
        if let Err(unsent) = self.requests.send(request) {
            unsent.0.done.complete(Err(RemoteError::permanent("the server is stopping")));
        }
    }
}

/// Replaces the connector of a deleted cluster, so that nothing more is sent to its address.
pub(super) struct DeletedCluster;

impl RemoteConnector for DeletedCluster {
    fn connect(
        &self,
        _: &ReplicationStream,
        _: Box<dyn RemoteListener>,
        done: Done<Box<dyn RemoteProducer>, RemoteError>,
    ) {
        done.complete(Err(RemoteError::retryable("the cluster has been deleted")));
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

    fn is_writable(&self) -> bool {
        self.link.in_flight.get() < MAX_LINK_BYTES
    }
}

/// Connects a stream, and runs it until it fails or the replicator drops its producer.
pub(super) async fn run(replication: Arc<Replication>, Request { peer, stream, listener, done }: Request) {
    let failed = |cause| RemoteError::retryable(format!("cluster {}: {cause}", peer.name));
    let (mut sender, mut progress, last_position) = match Sender::connect(&replication, &peer, &stream).await
    {
        Ok(opened) => opened,
        Err(cause) => return done.complete(Err(failed(cause))),
    };
    let ((batches, queued), (closed, is_open)) = (mpsc::unbounded_channel(), watch::channel(()));
    let (link, in_flight) = (Arc::clone(&sender.link), InFlight::default());
    let acknowledging = acknowledge(&mut progress, Arc::clone(&in_flight), &*listener);
    done.complete(Ok(Box::new(Producer { link, batches, in_flight, last_position, _is_open: is_open })));
    tokio::select! {
        biased;
        () = closed.closed() => {}
        Err(cause) = acknowledging => listener.failed(failed(cause)),
        Err(cause) = sender.send_all(queued) => listener.failed(failed(cause)),
    }
    sender.link.close_stream(sender.producer_id).await;
}

/// Passes acknowledgements to `listener` until the stream fails.
async fn acknowledge(
    progress: &mut watch::Receiver<Progress>,
    in_flight: InFlight,
    listener: &dyn RemoteListener,
) -> Result<Infallible, String> {
    loop {
        let Progress { acknowledged, error } = progress.borrow_and_update().clone();
        if let Some(position) = acknowledged {
            {
                let mut batches = in_flight.lock();
                let count = batches.partition_point(|(last, _)| *last <= position);
                batches.drain(..count);
            }
            listener.acknowledged(position);
        }
        if let Some(error) = error {
            return Err(error);
        }
        progress.changed().await.map_err(|_| "the stream is closed")?;
    }
}

struct Sender<'a> {
    replication: &'a Replication,
    link: Arc<Link>,
    producer_id: u64,
    source: TopicName,
    destination: TopicName,
    /// The destination's version of each source schema, or `None` if the source has deleted that schema.
    versions: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

/// A sender, what the destination reports to it, and the last position that the destination has.
type Opened<'a> = (Sender<'a>, watch::Receiver<Progress>, Option<Position>);

impl<'a> Sender<'a> {
    /// Opens the stream at the cluster's address, or else at the broker that owns the topic.
    async fn connect(
        replication: &'a Replication,
        peer: &Peer,
        stream: &ReplicationStream,
    ) -> Result<Opened<'a>, String> {
        let parse = |name: &str| TopicName::parse(name).map_err(|refusal| refusal.message);
        let (source, destination) =
            (parse(stream.shadow_of.as_ref().unwrap_or(&stream.topic))?, parse(&stream.topic)?);
        let open_on = async |link: Arc<Link>| {
            let (producer_id, progress) = link.add_stream().map_err(Refusal::permanent)?;
            let (source, destination) = (source.clone(), destination.clone());
            let sender =
                Self { replication, link, producer_id, source, destination, versions: BTreeMap::new() };
            match sender.open(stream).await {
                Ok(last_position) => Ok((sender, progress, last_position)),
                Err(refusal) => {
                    sender.link.close_stream(producer_id).await;
                    Err(refusal)
                }
            }
        };
        let settings = replication.topics.live.current();
        let entry = peer.link(&settings).await?;
        let mut opened = open_on(Arc::clone(&entry)).await;
        if opened.as_ref().is_err_and(|refusal| refusal.code == command::ErrorCode::ServiceNotReady) {
            let owner = peer.link_to_owner(&settings, &entry, &destination).await?;
            if !Arc::ptr_eq(&owner, &entry) {
                opened = open_on(owner).await;
            }
        }
        opened.map_err(|refusal| refusal.message)
    }

    /// Creates the producer, and returns the last position that the destination has.
    ///
    /// The error has the code `ServiceNotReady` only if the destination has answered with that.
    async fn open(&self, stream: &ReplicationStream) -> Result<Option<Position>, Refusal> {
        let parent = self.source.parent().filter(|_| stream.shadow_of.is_none());
        let partitions = parent.map(|(parent, index)| (self.replication.topics.partitions(&parent), index));
        let header = StreamHeader {
            id: stream.id,
            source_cluster: stream.source_cluster.clone(),
            partitions: partitions.filter(|(count, index)| index < count).map(|(count, _)| count),
            shadow_of: stream.shadow_of.clone(),
        };
        let request = |request_id| {
            frame(&Command::Producer(message!(command::Producer {
                topic: self.destination.to_string(),
                producer_id: self.producer_id,
                request_id,
                metadata: header.encode(),
            })))
        };
        let last = match self.link.request(request).await.map_err(Refusal::permanent)? {
            Command::Error(error) => return Err(Refusal::new(error.error(), error.message)),
            Command::ProducerSuccess(success) => success.last_source_position,
            _ => None,
        };
        let last = last.ok_or_else(|| {
            Refusal::permanent("the destination's version of Folio does not support replication")
        })?;
        Ok(Some(Position { ledger: last.ledger, entry: last.entry })
            .filter(|last| *last != Position::EARLIEST))
    }

    /// Sends the batches in order, up to the first entry that cannot be sent.
    async fn send_all(&mut self, mut batches: mpsc::UnboundedReceiver<Vec<Message>>) -> Result<(), String> {
        while let Some(batch) = batches.recv().await {
            let mut frames = Vec::new();
            for entry in batch {
                let encoded = self.encode(&entry, &mut frames).await;
                if encoded.is_err() || frames.len() >= WRITE_BYTES {
                    self.link.send(std::mem::take(&mut frames)).await?;
                }
                encoded.map_err(|cause| format!("cannot send entry {}: {cause}", entry.position))?;
            }
            self.link.send(frames).await?;
        }
        Ok(())
    }

    /// Appends the frame of `entry`, or nothing if that fails.
    async fn encode(&mut self, entry: &Message, frames: &mut Vec<u8>) -> Result<(), String> {
        let parsed = Entry::parse_trusted(&entry.payload).map_err(|error| error.to_string())?;
        let mut rewritten = None;
        if let Some(version) = parsed.metadata.schema_version().filter(|version| !version.is_empty()) {
            let translated = self.translate(version).await?;
            if translated != Some(version) {
                rewritten = Some(with_schema_version(&entry.payload, translated).map_err(|e| e.to_string())?);
            }
        }
        let (payload, start) = (rewritten.as_deref().unwrap_or(&entry.payload), frames.len());
        let send = Command::Send(message!(command::Send {
            producer_id: self.producer_id,
            sequence_id: entry.position.ledger.cast_unsigned(),
            highest_sequence_id: Some(entry.position.entry.cast_unsigned()),
        }));
        send.encode_frame(payload.len(), frames);
        // The destination would close the connection, and with it the streams of other topics.
        let (bytes, max) = (frames.len() - start + payload.len(), self.link.max_frame_bytes);
        if bytes > max {
            frames.truncate(start);
            return Err(format!(
                "its frame has {bytes} bytes, and the destination's `maxMessageSize` allows {max}"
            ));
        }
        frames.extend_from_slice(payload);
        Ok(())
    }

    /// Returns the destination's version of the source's schema `version`, registering it if necessary.
    async fn translate(&mut self, version: &[u8]) -> Result<Option<&[u8]>, String> {
        if !self.versions.contains_key(version) {
            // A compatibility check depends on the order of the versions, which entries need not follow.
            let number = version.try_into().map_or(0, u64::from_be_bytes);
            for earlier in (number.saturating_sub(EARLIER_SCHEMAS)..number).map(u64::to_be_bytes) {
                if !self.versions.contains_key(&earlier[..]) {
                    let _reported_if_an_entry_needs_it = self.register(&earlier).await;
                }
            }
            self.register(version).await?;
        }
        Ok(self.versions.get(version).and_then(Option::as_deref))
    }

    async fn register(&mut self, version: &[u8]) -> Result<(), String> {
        let found = self.replication.schemas.find(&self.source, version).await;
        let mut translated = None;
        if let Some(schema) = found.map_err(|refusal| refusal.message)? {
            let request = |request_id| {
                let (topic, mut bytes) = (self.destination.to_string(), Vec::new());
                SchemaRequest::GetOrCreate(message!(command::GetOrCreateSchema {
                    request_id,
                    topic,
                    schema
                }))
                .encode_frame(&mut bytes);
                bytes
            };
            translated = match self.link.request(request).await? {
                Command::GetOrCreateSchemaResponse(response) if response.error.is_none() => {
                    response.schema_version.filter(|version| !version.is_empty())
                }
                Command::GetOrCreateSchemaResponse(response) => {
                    return Err(format!("the destination refused its schema: {}", response.message()));
                }
                Command::Error(error) => return Err(error.message),
                other => return Err(format!("its schema was answered with command type {}", other.kind())),
            };
        }
        self.versions.insert(version.to_owned(), translated);
        Ok(())
    }
}
