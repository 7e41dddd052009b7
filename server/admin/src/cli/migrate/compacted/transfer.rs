//! Stores the entries of a compacted view on Folio, as Pulsar's replicator would.

use std::collections::BTreeMap;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::replication::markers::SOURCE_POSITION;
use folio_service::schema::UNKNOWN_VERSION;
use folio_wire::protocol::command;
use folio_wire::protocol::{Command, SchemaRequest};
use folio_wire::{Entry, ReplicaBuffer, message, with_schema_version};

use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::binary::{Session, unexpected};
use crate::cli::migrate::reader::Reader;
use crate::cli::migrate::replication::REPLICATOR_PREFIX;

/// The number of entries that may await their receipts.
const WINDOW: u32 = 500;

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
                None => Some(UNKNOWN_VERSION.to_vec()),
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
