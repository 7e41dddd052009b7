//! Reads the entries of a topic through the binary protocol, with a subscription that is not durable.

use std::time::UNIX_EPOCH;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_wire::protocol::command::{self, ErrorCode, InitialPosition};
use folio_wire::protocol::{Command, SchemaRequest, with_checksum};
use folio_wire::{Entry, EntryError, message};

use super::api::{Error, Result};
use super::binary::{Session, position, unexpected};

/// The number of messages of a compacted view that are requested at a time.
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
    /// The number of messages that are requested at a time.
    window: u32,
    /// A batch can take more permits than there are.
    permits: i64,
    /// The ack set of the entry that was read last.
    ack_set: Vec<u64>,
}

impl Reader {
    /// Opens a reader of the compacted view at `start`. It may first return the entry before that.
    pub(super) async fn open_compacted(session: Session, part: &TopicName, start: Position) -> Result<Self> {
        Self::open(session, part, start, true).await
    }

    /// Like [`open_compacted`](Self::open_compacted), but reads the log, and requests one entry at a time.
    pub(super) async fn open_log(session: Session, part: &TopicName, start: Position) -> Result<Self> {
        Self::open(session, part, start, false).await
    }

    async fn open(
        mut session: Session,
        part: &TopicName,
        start: Position,
        is_compacted: bool,
    ) -> Result<Self> {
        let before = message!(command::MessageId { ledger: start.ledger, entry: start.entry.max(0) - 1 });
        let subscribe = message!(command::Subscribe {
            topic: part.to_string(),
            subscription: format!("folio-migrate-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()),
            durable: Some(false),
            read_compacted: Some(is_compacted),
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
            window: if is_compacted { WINDOW } else { 1 },
            permits: 0,
            ack_set: Vec::new(),
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<(Position, Vec<u8>)>> {
        let Some(last) = self.last else { return Ok(None) };
        if let Ok(lacking @ 1..) = u32::try_from(i64::from(self.window) - self.permits) {
            let permits = lacking.max(self.window);
            self.session.send(&Command::Flow(message!(command::Flow { permits })), &[]).await?;
            self.permits += i64::from(permits);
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
    pub(super) async fn schema(
        &mut self,
        topic: String,
        version: Option<Vec<u8>>,
    ) -> Result<Option<command::Schema>> {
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
