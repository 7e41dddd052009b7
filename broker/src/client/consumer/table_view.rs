//! A map that follows the last value of each key of a topic.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::Position;
use folio_wire::{Entry, Metadata, decompress};

use super::{Consumer, Received};
use crate::broker::Broker;
use crate::error::{Cause, Error, ErrorKind};
use crate::topic::Topic;

/// How long [`TableView::refresh`] waits for a message before it checks again that there is one.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The number of incomplete chunked messages at which the oldest is dropped.
const MAX_UNFINISHED: usize = 100;

impl Broker {
    /// Reads `topic`, which is created if necessary, into a table of the last value of each key.
    ///
    /// ```
    /// # use folio_broker::{Broker, Error, TopicPolicies, wait};
    /// # wait(async {
    /// # let broker = Broker::in_memory()?;
    /// broker.set_policies("prices", TopicPolicies::new().compaction_threshold(1 << 20)).await?;
    /// let producer = broker.producer("prices").await?;
    /// for (key, value) in [("tea", "3"), ("milk", "2"), ("tea", "4"), ("milk", "")] {
    ///     producer.message(value).key(key).send().await?;
    /// }
    /// broker.compact_topic("prices").await?;
    ///
    /// let mut prices = broker.table_view("prices").await?;
    /// assert_eq!((prices.get("tea"), prices.get("milk")), (Some(&"4".into()), None));
    /// producer.message("5").key("tea").send().await?;
    /// assert_eq!(prices.changed().await?, "tea");
    /// # Ok::<(), Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Fails like a [reader](Self::reader), and like [`TableView::refresh`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may still be created.
    pub async fn table_view(&self, topic: &str) -> Result<TableView, Error> {
        let reader = self.reader(topic).compacted().await?;
        let mut view = TableView { reader, values: HashMap::new(), unfinished: Vec::new() };
        view.refresh().await?;
        Ok(view)
    }
}

/// The last value of each key of a topic, returned by [`Broker::table_view`].
///
/// It changes only in [`refresh`](Self::refresh) and [`changed`](Self::changed). An empty message deletes its key,
/// and a message without a key is ignored.
#[derive(Debug)]
pub struct TableView {
    reader: Consumer,
    values: HashMap<Bytes, Bytes>,
    /// Oldest first.
    unfinished: Vec<UnfinishedMessage>,
}

/// A chunked message whose last chunk has not been received.
#[derive(Debug)]
struct UnfinishedMessage {
    /// The name of the producer, and the ID that it has given the message.
    id: String,
    received_chunks: u32,
    payload: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
#[error("message {0} {1}, so the table lacks it")]
struct Unreadable(Position, String);

impl Cause for Unreadable {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::InvalidInput, false)
    }
}

impl TableView {
    /// Returns the value of `key`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.values.get(key.as_ref())
    }

    /// Returns all keys and values.
    pub fn values(&self) -> &HashMap<Bytes, Bytes> {
        &self.values
    }

    /// Applies all messages that were stored before this call.
    ///
    /// This waits for the open transactions that withhold some of them, including the caller's own.
    ///
    /// # Errors
    /// Fails if the reader fails, or at a message that is encrypted or corrupt. Another call continues after it.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no message.
    pub async fn refresh(&mut self) -> Result<(), Error> {
        let mut last = self.topic().await?.ledger().last_confirmed();
        loop {
            if self.reader.backlog().await? == 0 {
                return Ok(());
            }

            let message = match self.reader.receive_timeout(RECHECK_INTERVAL).await {
                Ok(Some(message)) => message,
                Ok(None) => continue,
                Err(error) if error.kind() == ErrorKind::Terminated => return Ok(()),
                Err(error) => return Err(error),
            };
            self.apply(&message)?;

            if message.position > last {
                // A compaction may have replaced the values of some keys with values after `last`.
                match self.topic().await?.compaction_status().horizon {
                    Some(horizon) if horizon > message.position => last = horizon,
                    _ => return Ok(()),
                }
            }
        }
    }

    async fn topic(&self) -> Result<Topic, Error> {
        self.reader.inner.broker.existing_topic(self.reader.topic()).await
    }

    /// Waits for the next message with a key, applies it, and returns the key.
    ///
    /// # Errors
    /// Fails like [`refresh`](Self::refresh), and at the end of a terminated topic.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no message.
    pub async fn changed(&mut self) -> Result<Bytes, Error> {
        loop {
            let message = self.reader.receive().await.map_err(self.reader.error())?;
            if let Some(key) = self.apply(&message)? {
                return Ok(key);
            }
        }
    }

    /// Returns the key that `message` has set or deleted, if any.
    fn apply(&mut self, message: &Received) -> Result<Option<Bytes>, Error> {
        let value =
            self.value_of(message).map_err(|why| self.reader.error()(Unreadable(message.position, why)))?;

        // The table stores copies, because a message shares its buffer with many other messages.
        let Some(key) = message.key.as_deref().map(Bytes::copy_from_slice) else { return Ok(None) };
        let Some(value) = value else { return Ok(None) };

        if value.is_empty() {
            self.values.remove(&key);
        } else {
            self.values.insert(key.clone(), value);
        }
        Ok(Some(key))
    }

    /// Returns the uncompressed value, or `None` for a chunk that does not complete its message.
    fn value_of(&mut self, message: &Received) -> Result<Option<Bytes>, String> {
        if message.part.is_some() {
            return Ok(Some(Bytes::copy_from_slice(&message.payload)));
        }

        let Entry { metadata, mut payload, .. } =
            Entry::parse_trusted(&message.source.encoded).map_err(|error| format!("is corrupt: {error}"))?;
        if metadata.null_value {
            return Ok(Some(Bytes::new()));
        }
        if metadata.is_encrypted() || metadata.messages_in_batch.is_some() {
            return Err("is encrypted or corrupt".to_owned());
        }

        let joined;
        if let Some(count @ 2..) = metadata.chunks {
            let Some(complete) = self.add_chunk(&metadata, payload, count) else { return Ok(None) };
            joined = complete;
            payload = &joined;
        }

        let plain = decompress(&metadata, payload, u32::MAX >> 2).map_err(|error| error.to_string())?;
        Ok(Some(plain.into_owned().into()))
    }

    /// Buffers one of the `count` chunks of a message. Returns the whole payload once it is complete.
    fn add_chunk(&mut self, metadata: &Metadata<'_>, chunk: &[u8], count: u32) -> Option<Vec<u8>> {
        let id = format!("{:?}", (metadata.producer_name, metadata.chunk_uuid));
        let index = metadata.chunk_id.unwrap_or(0);

        // A first chunk starts the message again, and a chunk that is out of order is ignored.
        let slot = self.unfinished.iter().position(|message| message.id == id);
        let mut message = match slot.map(|slot| self.unfinished.remove(slot)) {
            Some(message) if index > 0 => message,
            _ => UnfinishedMessage { id, received_chunks: 0, payload: Vec::new() },
        };
        if index == message.received_chunks {
            message.payload.extend_from_slice(chunk);
            message.received_chunks += 1;
        }

        if message.received_chunks >= count {
            return Some(message.payload);
        }

        self.unfinished.push(message);
        if self.unfinished.len() > MAX_UNFINISHED {
            self.unfinished.remove(0);
        }
        None
    }
}
