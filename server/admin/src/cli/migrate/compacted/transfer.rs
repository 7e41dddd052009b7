//! Reads the compacted view of a topic on Pulsar, and stores its entries on Folio as Pulsar's replicator would.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::replication::markers::SOURCE_POSITION;
use folio_wire::protocol::command::{self, ErrorCode, InitialPosition};
use folio_wire::protocol::{Command, SchemaRequest, with_checksum};
use folio_wire::{Entry, EntryError, ReplicaBuffer, message, with_schema_version};

use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::binary::{Session, position, unexpected};
use crate::cli::migrate::replication::REPLICATOR_PREFIX;

/// The number of messages that are requested at a time, and of entries that may await their receipts.
const WINDOW: u32 = 500;

impl From<EntryError> for Error {
    fn from(error: EntryError) -> Self {
        Self::new(format!("an entry is damaged: {error}"))
    }
}

pub(super) struct Reader {
    session: Session,
    /// The last entry of the view when the reader was opened, or `None` once it has been read.
    last: Option<Position>,
    /// A batch can take more permits than there are.
    permits: i64,
    /// The ack set of the entry that was read last.
    ack_set: Vec<u64>,
}

impl Reader {
    /// Opens a reader at `start`. It may first return the entry before that.
    pub(super) async fn open(mut session: Session, part: &TopicName, start: Position) -> Result<Self> {
        let before = message!(command::MessageId { ledger: start.ledger, entry: start.entry.max(0) - 1 });
        let subscribe = message!(command::Subscribe {
            topic: part.to_string(),
            subscription: format!("folio-migrate-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()),
            durable: Some(false),
            read_compacted: Some(true),
            start_message_id: Some(before),
            initial_position: Some(InitialPosition::Earliest.into()),
            force_topic_creation: Some(false),
        });
        session.request(&Command::Subscribe(subscribe)).await?;

        let last =
            match session.request(&Command::GetLastMessageId(command::ConsumerRequest::default())).await? {
                Command::GetLastMessageIdResponse(response) => position(&response.last_message_id),
                other => return Err(unexpected(&other)),
            };
        Ok(Self {
            session,
            last: (last.entry >= 0 && last >= start).then_some(last),
            permits: 0,
            ack_set: Vec::new(),
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<(Position, Vec<u8>)>> {
        let Some(last) = self.last else { return Ok(None) };
        while self.permits < i64::from(WINDOW) {
            self.session.send(&Command::Flow(message!(command::Flow { permits: WINDOW })), &[]).await?;
            self.permits += i64::from(WINDOW);
        }

        let (message, entry) = self.session.entry().await?;
        let position = position(&message.message_id);
        self.ack_set = message.ack_set;

        let entry = with_checksum(&entry).into_owned();
        self.permits -= i64::from(Entry::parse(&entry)?.metadata.messages());
        if position >= last {
            self.last = None;
        }
        Ok(Some((position, entry)))
    }

    /// Returns `false` if the server has told the reader to skip this message of the batch that was read last.
    pub(super) fn receives(&self, index: usize) -> bool {
        self.ack_set.is_empty()
            || self.ack_set.get(index / 64).is_some_and(|word| word & (1 << (index % 64)) != 0)
    }

    /// Returns the schema that has `version`, unless it was deleted.
    async fn schema(&mut self, topic: String, version: Option<Vec<u8>>) -> Result<Option<command::Schema>> {
        let request = SchemaRequest::Get(message!(command::GetSchema { topic, schema_version: version }));
        match self.session.request_schema(&request).await? {
            Command::GetSchemaResponse(found) if found.error.is_none() => Ok(found.schema),
            Command::GetSchemaResponse(found) if found.error() == ErrorCode::TopicNotFound => Ok(None),
            Command::GetSchemaResponse(found) => Err(Error::new(found.message())),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until Pulsar has removed the reader, which a final run would take for a client.
    pub(super) async fn close(mut self) -> Result<()> {
        self.session.request(&Command::CloseConsumer(command::ConsumerRequest::default())).await.map(drop)
    }
}

pub(super) struct Writer<'a> {
    session: Session,
    part: &'a TopicName,
    /// The name of Pulsar's cluster.
    origin: &'a str,
    /// Folio's version for each schema version of Pulsar.
    versions: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    in_flight: u32,
}

impl<'a> Writer<'a> {
    pub(super) async fn open(
        mut session: Session,
        reader: &mut Reader,
        part: &'a TopicName,
        origin: &'a str,
    ) -> Result<Self> {
        // The topic may refuse a producer without a schema.
        let schema = reader.schema(part.to_string(), None).await?;
        let producer = message!(command::Producer {
            topic: part.to_string(),
            producer_name: Some(format!("{REPLICATOR_PREFIX}.{origin}")),
            schema,
        });
        session.request(&Command::Producer(producer)).await?;
        Ok(Self { session, part, origin, versions: BTreeMap::new(), in_flight: 0 })
    }

    /// Sends a copy of the entry that `reader` has returned for `source`.
    pub(super) async fn write(
        &mut self,
        reader: &mut Reader,
        source: Position,
        entry: &mut Entry<'_>,
    ) -> Result<()> {
        // A reader receives only committed messages, and Folio does not know their transactions.
        entry.metadata.txn_least_bits = None;
        entry.metadata.txn_most_bits = None;
        let mut bytes = entry.encode()?;
        if let Some(version) = entry.metadata.schema_version().filter(|version| !version.is_empty()) {
            bytes = with_schema_version(&bytes, self.translate(reader, version).await?)?;
        }

        let mut copy = ReplicaBuffer::default();
        copy.push(&bytes, self.origin, &[(SOURCE_POSITION, &source.to_string())])?;
        let send =
            message!(command::Send { num_messages: entry.metadata.messages_in_batch.map(u32::cast_signed) });
        self.session.send(&Command::Send(send), &copy.finish()).await?;
        self.in_flight += 1;
        self.await_receipts(WINDOW).await
    }

    async fn translate(&mut self, reader: &mut Reader, version: &[u8]) -> Result<Option<&[u8]>> {
        if !self.versions.contains_key(version) {
            let translated = match reader.schema(self.part.to_string(), Some(version.to_vec())).await? {
                Some(schema) => self.register(schema).await?,
                None => None,
            };
            self.versions.insert(version.to_vec(), translated);
        }
        Ok(self.versions[version].as_deref())
    }

    async fn register(&mut self, schema: command::Schema) -> Result<Option<Vec<u8>>> {
        self.await_receipts(0).await?;
        let request = message!(command::GetOrCreateSchema { topic: self.part.to_string(), schema });
        match self.session.request_schema(&SchemaRequest::GetOrCreate(request)).await? {
            Command::GetOrCreateSchemaResponse(found) if found.error.is_none() => {
                Ok(found.schema_version.filter(|version| !version.is_empty()))
            }
            Command::GetOrCreateSchemaResponse(found) => Err(Error::new(found.message())),
            other => Err(unexpected(&other)),
        }
    }

    async fn await_receipts(&mut self, max_in_flight: u32) -> Result<()> {
        while self.in_flight > max_in_flight {
            match self.session.response().await? {
                Command::SendReceipt(_) => self.in_flight -= 1,
                other => return Err(unexpected(&other)),
            }
        }
        Ok(())
    }

    /// Waits until Folio has stored all copies.
    pub(super) async fn close(mut self) -> Result<()> {
        self.await_receipts(0).await?;
        self.session.request(&Command::CloseProducer(command::CloseProducer::default())).await.map(drop)
    }
}
