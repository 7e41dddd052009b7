//! Receives the entries that another cluster replicates to a topic.
//!
//! The source is a Folio server, whose `PRODUCER` has a [`StreamHeader`], or a Pulsar broker, whose producer
//! has a reserved name. Either way the entries go to the broker's connector, which discards duplicates by
//! their position at the source.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use folio_broker::{
    Message, Position, RemoteConnector, RemoteError, RemoteListener, RemoteProducer, ReplicationStream,
};
use folio_service::limits::Share;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::replication::markers::{Inlet, MARKER_SEQUENCE, MARKER_SUFFIX, Marker, PulsarConnections};
use folio_service::replication::{ENTRY_OVERHEAD_BYTES, StreamHeader};
use folio_service::service::Service;
use folio_service::stats::ProducerStats;
use folio_service::transport::Client;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::{Entry, Metadata, message};

use super::{ProducerPhase, pulsar};
use crate::connection::mailbox::{Key, ProducerEvent};
use crate::connection::position::message_id;
use crate::connection::publish::Listener;
use crate::connection::{Connection, NO_REQUEST, Phase};

/// The unstored bytes of one stream at which its connection stops reading. A Folio source sends less.
const MAX_STREAM_BYTES: usize = 48 << 20;

/// The broker that a stream comes from.
pub(super) enum Source {
    Folio(StreamHeader),
    Pulsar { cluster: String },
}

impl Source {
    /// Returns the source of a replicator's `request`, or `None` for an ordinary producer.
    pub(super) fn of(request: &command::Producer) -> Result<Option<Self>, Refusal> {
        if let Some(header) = StreamHeader::decode(request)? {
            return Ok(Some(Self::Folio(header)));
        }
        Ok(pulsar::source_cluster(request).map(|cluster| Self::Pulsar { cluster: cluster.to_owned() }))
    }
}

pub(in crate::connection) enum StreamEvent {
    Opened(Box<Result<Inbound, Refusal>>),
    /// All entries up to this position are stored.
    Acknowledged(Position),
    Failed(String),
}

/// A `SEND` without a response.
struct Unanswered {
    /// The position whose acknowledgement allows the response.
    position: Position,
    /// The two sequence IDs of the receipt.
    receipt: (u64, u64),
    bytes: usize,
    /// Takes effect with the response, when all earlier entries are stored.
    marker: Option<Box<Marker>>,
    _counted: Share,
}

/// An open stream.
pub(in crate::connection) struct Inbound {
    producer: Box<dyn RemoteProducer>,
    /// `None` if the source is a Folio server.
    pulsar: Option<pulsar::Numbering>,
    /// `None` for a shadow.
    inlet: Option<Arc<Inlet>>,
    /// The reason why entries without a schema are refused, if they are.
    without_schema: Option<String>,
    success: command::ProducerSuccess,
    stats: ProducerStats,
    /// The entries of the current socket read, and the number of their messages.
    batch: (Vec<Message>, u64),
    unanswered: VecDeque<Unanswered>,
    unanswered_bytes: usize,
    acknowledged: Position,
    /// Set once the stream closes after its last response. Has the request ID if the source asked for that.
    closing: Option<Closing>,
}

#[derive(Clone, Copy)]
struct Closing(Option<u64>);

struct StreamListener(Arc<Listener>);

impl RemoteListener for StreamListener {
    fn acknowledged(&self, position: Position) {
        self.0.post(ProducerEvent::Stream(StreamEvent::Acknowledged(position)));
    }

    fn failed(&self, error: RemoteError) {
        self.0.post(ProducerEvent::Stream(StreamEvent::Failed(error.to_string())));
    }
}

/// Gives the partitioned topic of the partition `name` at least `count` partitions.
async fn add_partitions(service: &Service, name: &TopicName, count: u32) -> Result<(), Refusal> {
    let Some((parent, _)) = name.parent().filter(|(_, index)| *index < count) else {
        return Err(Refusal::permanent(format!("{name} is not one of {count} partitions")));
    };
    service.catalog.refresh().await?;
    if service.topics.partitions(&parent) >= count {
        return Ok(());
    }
    service.ensure_partitions(&parent, count).await
}

pub(super) async fn open(
    service: &Service,
    client: &Arc<Client>,
    request: &command::Producer,
    source: Source,
    listener: Arc<Listener>,
) -> Result<Inbound, Refusal> {
    let name = TopicName::parse(&request.topic)?;
    if !name.is_persistent {
        return Err(Refusal::permanent("a non-persistent topic cannot receive a replication stream"));
    }
    if let Source::Folio(StreamHeader { partitions: Some(count), .. }) = source {
        add_partitions(service, &name, count).await?;
    }
    // The source's topic is then not a partition, whatever its name.
    let is_any_name = matches!(source, Source::Folio(StreamHeader { partitions: None, .. }));
    let topic = service.open_for_stream(&name, is_any_name).await?;
    let deduplicates = topic.options().deduplication.is_some();
    let mut without_schema = None;
    let (stream, producer_name, schema_version) = match &source {
        Source::Folio(header) => {
            let mut stream = ReplicationStream::new(header.id, &header.source_cluster, topic.name());
            stream.shadow_of.clone_from(&header.shadow_of);
            without_schema = match service.schemas.admit_producer(&name, None).await {
                Err(refusal) if refusal.code == ErrorCode::IncompatibleSchema => Some(refusal.message),
                admitted => admitted.map(|_| None)?,
            };
            (stream, format!("folio.replication.{:016x}", header.id), Vec::new())
        }
        Source::Pulsar { cluster } => {
            pulsar::warn_about_message_size(service);
            let stream =
                ReplicationStream::new(pulsar::stream_id(cluster, deduplicates), cluster, topic.name());
            let version = service.schemas.admit_producer(&name, request.schema.as_ref()).await?;
            (stream, request.producer_name().to_owned(), version)
        }
    };
    if stream.shadow_of.is_none() && stream.source_cluster == service.settings.cluster {
        let cluster = &stream.source_cluster;
        return Err(Refusal::permanent(format!(
            "the source and the destination are both named {cluster:?}; each needs its own `clusterName`"
        )));
    }
    let listener = Box::new(StreamListener(listener));
    let connected = service.topics.broker.connector().connect(&stream, listener).await;
    let producer = connected.map_err(Refusal::temporary)?;
    let last = producer.last_position().unwrap_or(Position::EARLIEST);
    let pulsar = matches!(source, Source::Pulsar { .. })
        .then(|| pulsar::Numbering::new(last, deduplicates, topic.clone()));
    if pulsar.is_some() {
        PulsarConnections::record(&topic, stream.id, last).await.map_err(Refusal::temporary)?;
    }

    let stats = service.stats.add_producer(topic.name(), &producer_name, client, request);
    stats.set_source_cluster(&stream.source_cluster);

    let exchanges = &service.replication.exchanges;
    let accept = || exchanges.accept(&topic, &stream.source_cluster, stream.id, pulsar.is_none());
    let inlet = stream.shadow_of.is_none().then(accept);
    let success = message!(command::ProducerSuccess {
        producer_name: if pulsar.is_none() { producer_name + MARKER_SUFFIX } else { producer_name },
        last_sequence_id: Some(-1),
        schema_version: Some(schema_version),
        last_source_position: pulsar.is_none().then(|| message_id(last)),
    });
    Ok(Inbound {
        acknowledged: if pulsar.is_some() { last } else { Position::EARLIEST },
        producer,
        pulsar,
        inlet,
        without_schema,
        success,
        stats,
        batch: (Vec::new(), 0),
        unanswered: VecDeque::new(),
        unanswered_bytes: 0,
        closing: None,
    })
}

fn deliver(inlet: Option<&Arc<Inlet>>, marker: Option<Box<Marker>>) {
    if let Some((inlet, marker)) = inlet.zip(marker) {
        inlet.deliver(*marker);
    }
}

impl Inbound {
    pub(in crate::connection) fn is_from_folio(&self) -> bool {
        self.pulsar.is_none()
    }

    pub(super) fn ready(&self, request_id: u64) -> Command {
        let mut success = self.success.clone();
        success.request_id = request_id;
        Command::ProducerSuccess(success)
    }

    /// Returns `true` if an entry is for this broker, and is not to be stored.
    fn is_marker(&self, send: &command::Send, metadata: &Metadata<'_>) -> bool {
        metadata.marker_type.is_some() && (self.pulsar.is_some() || send.sequence_id == MARKER_SEQUENCE)
    }

    fn push(&mut self, service: &Service, send: &command::Send, entry: &[u8], parsed: &Entry<'_>) {
        let metadata = &parsed.metadata;
        let is_marker = self.is_marker(send, metadata);
        let inlet = self.inlet.as_ref().filter(|_| is_marker);
        let marker = inlet.and_then(|inlet| inlet.decode(parsed)).map(Box::new);

        let sequence_ids = (send.sequence_id, send.highest_sequence_id());
        let (position, is_new, receipt) = if let Some(numbering) = &mut self.pulsar {
            let is_new = numbering.advance(metadata);
            (numbering.last(), is_new, pulsar::receipt(metadata).unwrap_or(sequence_ids))
        } else if is_marker {
            // A Folio source expects no receipt for a marker, which therefore shares that of the previous entry.
            let Some(previous) = self.unanswered.back() else { return deliver(inlet, marker) };
            (previous.position, false, previous.receipt)
        } else {
            let position =
                Position { ledger: sequence_ids.0.cast_signed(), entry: sequence_ids.1.cast_signed() };
            (position, true, sequence_ids)
        };
        if is_new {
            self.batch.0.push(Message::new(position, Bytes::copy_from_slice(entry)));
            self.batch.1 += u64::from(metadata.messages());
        }
        let bytes = entry.len() + ENTRY_OVERHEAD_BYTES;
        self.unanswered_bytes += bytes;
        let counted = service.replication.received_bytes.add(bytes);
        self.unanswered.push_back(Unanswered { position, receipt, bytes, marker, _counted: counted });
    }

    fn is_congested(&self, service: &Service) -> bool {
        let is_server_full = || service.replication.received_bytes.get() > service.limits.max_buffered_bytes;
        // A stream without entries in flight would get no acknowledgement that resumes it.
        self.unanswered_bytes > MAX_STREAM_BYTES || self.unanswered_bytes > 0 && is_server_full()
    }
}

impl Connection {
    /// Adds an entry to the batch of its stream. `refusal` comes from the checks for ordinary producers.
    #[inline(never)]
    pub(in crate::connection) fn on_stream_send(
        &mut self,
        send: &command::Send,
        entry: &[u8],
        refusal: Option<Refusal>,
    ) {
        let id = send.producer_id;
        let Some(ProducerPhase::Stream(stream)) = self.producers.get_mut(&id).map(|slot| &mut slot.state)
        else {
            return;
        };
        let corrupt = refusal.filter(|refusal| refusal.code == ErrorCode::Checksum);
        match corrupt.map_or_else(|| Entry::parse_trusted(entry).map_err(Refusal::permanent), Err) {
            Ok(_) if stream.closing.is_some() => {}
            Ok(parsed)
                if stream.without_schema.is_some()
                    && !stream.is_marker(send, &parsed.metadata)
                    && parsed.metadata.schema_version().is_none_or(<[u8]>::is_empty) =>
            {
                let reason = stream.without_schema.take();
                self.remove_stream(id, reason);
            }
            Ok(parsed) => stream.push(&self.service, send, entry, &parsed),
            // Storing a later entry would make the broker discard this one when it is sent again.
            Err(refusal) => self.remove_stream(id, Some(format!("malformed entry: {}", refusal.message))),
        }
    }

    /// Passes the batch of the stream `id` to the broker, and responds to the entries that are stored.
    pub(in crate::connection) fn flush_stream(&mut self, id: u64) {
        let Some(slot) = self.producers.get_mut(&id) else { return };
        let ProducerPhase::Stream(stream) = &mut slot.state else { return };
        let (entries, messages) = std::mem::take(&mut stream.batch);
        if !entries.is_empty() {
            stream.stats.record(messages, entries.iter().map(|entry| entry.payload.len() as u64).sum());
            stream.producer.send(entries);
        }
        let count = stream.unanswered.iter().take_while(|sent| sent.position <= stream.acknowledged).count();
        for (index, sent) in stream.unanswered.drain(..count).enumerate() {
            stream.unanswered_bytes -= sent.bytes;
            deliver(stream.inlet.as_ref(), sent.marker);
            // For a Folio source, a receipt covers all earlier entries.
            if stream.pulsar.is_some() || index + 1 == count {
                self.output.push(&Command::SendReceipt(message!(command::SendReceipt {
                    producer_id: id,
                    sequence_id: sent.receipt.0,
                    highest_sequence_id: Some(sent.receipt.1),
                    message_id: Some(message_id(sent.position.max(Position { ledger: 0, entry: 0 }))),
                })));
            }
        }
        if stream.pulsar.as_ref().is_some_and(pulsar::Numbering::is_outdated) {
            stream.closing.get_or_insert(Closing(None));
        }
        let is_paused = stream.is_congested(&self.service);
        self.paused_producers += usize::from(is_paused);
        self.paused_producers -= usize::from(std::mem::replace(&mut slot.is_paused, is_paused));
        if stream.closing.is_some() && (stream.unanswered.is_empty() || stream.pulsar.is_none()) {
            self.remove_stream(id, None);
        }
    }

    /// Closes the stream `id`. A Pulsar source first gets its receipts, so that it sends nothing twice.
    pub(super) fn close_stream(&mut self, id: u64, request_id: Option<u64>) {
        if let Some(ProducerPhase::Stream(stream)) = self.producers.get_mut(&id).map(|slot| &mut slot.state) {
            let earlier = stream.closing.and_then(|Closing(request_id)| request_id);
            stream.closing = Some(Closing(request_id.or(earlier)));
            self.flush_stream(id);
        }
    }

    /// Removes the stream `id`, and tells its source, which sends the unanswered entries again.
    fn remove_stream(&mut self, id: u64, error: Option<String>) {
        let Some(slot) = self.producers.remove(&id) else { return };
        self.paused_producers -= usize::from(slot.is_paused);
        self.has_closed_producer = true;
        let ProducerPhase::Stream(stream) = &slot.state else { return };
        if let Some(error) = &error {
            tracing::info!(client = %self.client.address, error, "replication stream closed");
        }
        match (stream.closing, error) {
            (Some(Closing(Some(request_id))), _) => self.succeed(request_id),
            _ if self.phase == Phase::Draining => {}
            (_, Some(message)) if stream.pulsar.is_none() => {
                let error = ErrorCode::ServiceNotReady.into();
                self.output.push(&Command::SendError(message!(command::SendError {
                    producer_id: id,
                    error,
                    message
                })));
            }
            _ => self.output.push(&Command::CloseProducer(message!(command::CloseProducer {
                producer_id: id,
                request_id: NO_REQUEST,
            }))),
        }
    }

    pub(super) fn on_stream_event(&mut self, key: Key, event: StreamEvent) {
        let Some(slot) = self.producers.get_mut(&key.id) else { return };
        let (request_id, refusal) = match (event, &mut slot.state) {
            (StreamEvent::Opened(opened), &mut ProducerPhase::Creating { request_id }) => match *opened {
                Ok(stream) => {
                    self.output.push(&stream.ready(request_id));
                    slot.state = ProducerPhase::Stream(Box::new(stream));
                    return;
                }
                Err(refusal) => (request_id, refusal),
            },
            // The failure has overtaken `Opened`.
            (StreamEvent::Failed(error), &mut ProducerPhase::Creating { request_id }) => {
                (request_id, Refusal::temporary(error))
            }
            (StreamEvent::Failed(error), _) => return self.remove_stream(key.id, Some(error)),
            (StreamEvent::Acknowledged(position), ProducerPhase::Stream(stream)) => {
                stream.acknowledged = stream.acknowledged.max(position);
                return self.flush_stream(key.id);
            }
            _ => return,
        };
        tracing::info!(client = %self.client.address, error = refusal.message, "replication stream refused");
        self.producers.remove(&key.id);
        self.refuse(request_id, refusal);
    }
}
