//! The producer of one stream at the destination: creates it, translates schema versions and writes frames.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use folio_broker::{Position, ReplicationStream, Topic};
use folio_wire::protocol::{Command, FRAME_PADDING, SchemaRequest, command};
use folio_wire::{Entry, message, with_schema_version};

use super::link::{Link, Report, Reports, frame};
use super::markers::MARKER_SUFFIX;
use super::{Replication, StreamHeader};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::schema::{UNKNOWN_VERSION, parse_version};

/// The size at which a stream passes its frames to the link, so that streams take turns.
const WRITE_BYTES: usize = 64 << 10;
/// The number of earlier schema versions that are offered to the destination before one that an entry needs.
const EARLIER_SCHEMAS: u64 = 100;

/// The two ends of a stream.
#[derive(Clone)]
pub(super) struct Route<'a> {
    pub(super) replication: &'a Replication,
    pub(super) source: TopicName,
    pub(super) destination: TopicName,
    pub(super) header: StreamHeader,
}

/// A producer that the destination has accepted.
pub(super) struct Opened<'a> {
    pub(super) sender: Sender<'a>,
    pub(super) reports: Reports,
    /// The last position that the destination has, or `EARLIEST` if it has none. Only Folio reports this.
    pub(super) last_position: Option<Position>,
    /// Whether the destination is a Folio server that knows replicated subscriptions.
    pub(super) accepts_markers: bool,
}

impl<'a> Route<'a> {
    pub(super) fn new(replication: &'a Replication, stream: &ReplicationStream) -> Result<Self, String> {
        let parse = |name: &str| TopicName::parse(name).map_err(|refusal| refusal.message);
        let source = parse(stream.shadow_of.as_ref().unwrap_or(&stream.topic))?;
        let destination = parse(&stream.topic)?;

        let parent = source.parent().filter(|_| stream.shadow_of.is_none());
        let partitions = parent.map(|(parent, index)| (replication.topics.partitions(&parent), index));
        let header = StreamHeader {
            id: stream.id,
            source_cluster: stream.source_cluster.clone(),
            partitions: partitions.filter(|(count, index)| index < count).map(|(count, _)| count),
            shadow_of: stream.shadow_of.clone(),
        };
        Ok(Self { replication, source, destination, header })
    }

    /// Returns the source topic.
    pub(super) async fn topic(&self) -> Result<Topic, String> {
        let topic = self.replication.topics.stored(&self.source).await.map_err(|refusal| refusal.message)?;
        topic.ok_or_else(|| "the topic has been deleted".to_owned())
    }

    /// Creates a producer on `link`. Sets the topic, the IDs and the metadata of `request`.
    ///
    /// The error has a code other than `NotAllowed` only if the destination has answered with that.
    pub(super) async fn open(
        &self,
        link: &Arc<Link>,
        mut request: command::Producer,
    ) -> Result<Opened<'a>, Refusal> {
        let (producer_id, mut reports) = link.add_stream().map_err(Refusal::permanent)?;
        let sender = Sender {
            route: self.clone(),
            link: Arc::clone(link),
            producer_id,
            producer_name: request.producer_name.clone(),
            has_schema: request.schema.is_some(),
            is_encrypted: request.encrypted(),
            versions: BTreeMap::new(),
            frames: Vec::new(),
        };

        let encode = |request_id| {
            request.topic = self.destination.to_string();
            request.producer_id = producer_id;
            request.request_id = request_id;
            request.metadata = self.header.encode();
            frame(&Command::Producer(request))
        };
        let response = tokio::select! {
            biased;
            response = link.request(encode) => response,
            // For a migrated topic, Pulsar never responds to the request itself.
            report = reports.next() => Err(match report {
                Report::Receipt(_) => "a receipt arrived before the producer was created".to_owned(),
                Report::Refused(error) => error.message,
                Report::Closed(cause) => cause,
            }),
        };

        let refusal = match response {
            Ok(Command::ProducerSuccess(success)) => {
                let last = success.last_source_position;
                let last_position = last.map(|last| Position { ledger: last.ledger, entry: last.entry });
                let accepts_markers = success.producer_name.ends_with(MARKER_SUFFIX);
                return Ok(Opened { sender, reports, last_position, accepts_markers });
            }
            Ok(Command::Error(error)) => Refusal::new(error.error(), error.message),
            Ok(other) => {
                Refusal::permanent(format!("the producer was answered with command type {}", other.kind()))
            }
            Err(cause) => Refusal::permanent(cause),
        };
        sender.close().await;
        Err(refusal)
    }
}

pub(super) struct Sender<'a> {
    pub(super) route: Route<'a>,
    pub(super) link: Arc<Link>,
    producer_id: u64,
    producer_name: Option<String>,
    /// Whether the producer has declared that its entries have a schema.
    pub(super) has_schema: bool,
    /// Whether the producer has declared that its entries are encrypted.
    pub(super) is_encrypted: bool,
    /// The destination's version of each source schema, or `None` if its copies name no version.
    versions: BTreeMap<u64, Option<Vec<u8>>>,
    /// The frames that have not been passed to the link yet.
    frames: Vec<u8>,
}

impl Sender<'_> {
    pub(super) async fn close(&self) {
        self.link.close_stream(self.producer_id).await;
    }

    /// Buffers the frame of `entry`, unless it is too large. Sets the producer ID of `send`.
    pub(super) async fn write(&mut self, mut send: command::Send, entry: &[u8]) -> Result<(), String> {
        let start = self.frames.len();
        send.producer_id = self.producer_id;
        Command::Send(send).encode_frame(entry.len(), &mut self.frames);

        // The destination would close the connection, and with it the streams of other topics.
        let bytes = self.frames.len() - start + entry.len();
        let max = self.link.max_message_bytes + FRAME_PADDING;
        if bytes > max {
            self.frames.truncate(start);
            return Err(format!(
                "its frame has {bytes} bytes, and the destination's `maxMessageSize` allows {max}"
            ));
        }

        self.frames.extend_from_slice(entry);
        if self.frames.len() >= WRITE_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Passes the buffered frames to the link.
    pub(super) async fn flush(&mut self) -> Result<(), String> {
        if self.frames.is_empty() {
            return Ok(());
        }
        self.link.send(std::mem::take(&mut self.frames)).await
    }

    /// Returns `entry` with the version that its schema has at the destination.
    pub(super) async fn with_remote_schema<'e>(&mut self, entry: &'e [u8]) -> Result<Cow<'e, [u8]>, String> {
        let version =
            Entry::parse_trusted(entry).map_err(|error| error.to_string())?.metadata.schema_version();
        let Some(version) = version.filter(|version| !version.is_empty()) else { return Ok(entry.into()) };

        let translated = self.translate(version).await?;
        if translated == Some(version) {
            return Ok(entry.into());
        }
        with_schema_version(entry, translated).map(Cow::Owned).map_err(|error| error.to_string())
    }

    /// Returns the destination's version of the source's schema `version`, registering it if necessary.
    async fn translate(&mut self, version: &[u8]) -> Result<Option<&[u8]>, String> {
        let Some(number) = parse_version(version) else { return Ok(None) };
        if !self.versions.contains_key(&number) {
            let schemas = self.route.replication.schemas.of(&self.route.source);

            // A compatibility check depends on the order of the versions, which entries need not follow. A deleted
            // version is sent only for an entry, because the later ones need not be compatible with it.
            for earlier in number.saturating_sub(EARLIER_SCHEMAS)..number {
                if !self.versions.contains_key(&earlier)
                    && let Ok(Some(found)) = schemas.get(Some(earlier)).await
                    && let Ok(translated) = self.register(found.definition.to_command(schemas.name())).await
                {
                    self.versions.insert(earlier, translated);
                }
            }

            let found = schemas.get_stored(number).await.map_err(|error| error.to_string())?;
            let translated = match found {
                Some(found) => self.register(found.definition.to_command(schemas.name())).await?,
                None => Some(UNKNOWN_VERSION.to_vec()),
            };
            self.versions.insert(number, translated);
        }
        Ok(self.versions.get(&number).and_then(Option::as_deref))
    }

    /// Registers `schema` at the destination, and returns its version there.
    async fn register(&self, schema: command::Schema) -> Result<Option<Vec<u8>>, String> {
        let request = |request_id| {
            let mut bytes = Vec::new();
            SchemaRequest::GetOrCreate(message!(command::GetOrCreateSchema {
                request_id,
                topic: self.route.destination.to_string(),
                schema,
                producer_name: self.producer_name.clone(),
            }))
            .encode_frame(&mut bytes);
            bytes
        };

        match self.link.request(request).await? {
            Command::GetOrCreateSchemaResponse(response) if response.error.is_none() => {
                Ok(response.schema_version.filter(|version| !version.is_empty()))
            }
            Command::GetOrCreateSchemaResponse(response) => {
                Err(format!("the destination refused its schema: {}", response.message()))
            }
            Command::Error(error) => Err(error.message),
            other => Err(format!("its schema was answered with command type {}", other.kind())),
        }
    }
}
