//! Copies replicated entries with their source cluster and position added.

use bytes::Bytes;
use folio_ledger::Position;
use folio_wire::{Entry, ReplicaBuffer};

use crate::consumer::Message;
use crate::publish::Publish;
use crate::replicate::ReplicationStream;
use crate::util::stamp::{SHADOW_PROPERTY, SOURCE_PROPERTY, Stamp};

/// Maximum size of the entries that share a buffer. An entry that is retained keeps its buffer alive.
const BUFFER_BYTES: usize = 32 << 10;

/// The entry that cannot be stored, and the cause.
pub(super) type Rejection = (Position, String);

/// Turns the entries of one stream into messages to publish.
pub(super) struct Stamper {
    stream: ReplicationStream,
    /// The value of [`SHADOW_PROPERTY`], if the stream is a shadow.
    shadow_of: Option<String>,
    max_payload_bytes: usize,
    max_entry_bytes: usize,
    /// The text of the last stamp.
    stamp: String,
    /// The ledger in `stamp`, and the length of the text before the entry ID.
    stamp_prefix: Option<(i64, usize)>,
    /// The number of bytes that the last entry grew by, to size the next buffer.
    growth: usize,
    /// The size and the number of messages of each entry in the current buffer.
    buffered: Vec<(usize, u32)>,
}

impl Stamper {
    pub(super) fn new(stream: ReplicationStream, max_payload_bytes: usize, max_entry_bytes: usize) -> Self {
        Self {
            shadow_of: stream.shadow_of.as_ref().map(|topic| format!("{}/{topic}", stream.source_cluster)),
            stream,
            max_payload_bytes,
            max_entry_bytes,
            stamp: String::new(),
            stamp_prefix: None,
            growth: 0,
            buffered: Vec::new(),
        }
    }

    /// Appends a stamped copy of each entry to `messages`, up to the first that cannot be stored.
    pub(super) fn stamp_all(
        &mut self,
        mut entries: &[Message],
        messages: &mut Vec<Publish>,
    ) -> Result<(), Rejection> {
        while !entries.is_empty() {
            let (mut count, mut capacity) = (0, 0);
            for entry in entries {
                // One more byte, in case the entry ID gains a digit.
                let bytes = entry.payload.len() + self.growth + 1;
                if count > 0 && capacity + bytes > BUFFER_BYTES {
                    break;
                }
                (count, capacity) = (count + 1, capacity + bytes);
            }
            let (mut buffer, chunk) = (ReplicaBuffer::with_capacity(capacity), &entries[..count]);
            let result = chunk
                .iter()
                .try_for_each(|entry| self.push(entry, &mut buffer).map_err(|cause| (entry.position, cause)));
            let mut bytes = buffer.finish();
            if bytes.capacity() > capacity {
                // The cache counts only the length of its entries.
                bytes.shrink_to_fit();
            }
            let mut rest = Bytes::from(bytes);
            messages.extend(self.buffered.drain(..).map(|(bytes, messages)| Publish {
                messages,
                is_numbered: false,
                ..Publish::new(0, rest.split_to(bytes))
            }));
            result?;
            entries = &entries[count..];
        }
        Ok(())
    }

    /// Adds a stamped copy of `message`, without its transaction ID, or returns why it cannot be stored.
    fn push(&mut self, message: &Message, buffer: &mut ReplicaBuffer) -> Result<(), String> {
        // The copy gets a new checksum, which would hide any corruption.
        let entry = Entry::parse(&message.payload).map_err(|error| error.to_string())?;
        // The topic's limit ignores metadata here, so that stamping cannot push an entry over it.
        check_size(entry.payload.len(), self.max_payload_bytes, "the topic's `max_message_bytes`")?;
        let has_transaction = entry.metadata.txn_least_bits.or(entry.metadata.txn_most_bits).is_some();
        let stripped = has_transaction.then(|| without_transaction(&message.payload)).transpose()?;
        let source = stripped.as_deref().unwrap_or(&message.payload);
        self.set_stamp(message.position);
        let (cluster, stamp) = (&self.stream.source_cluster, (SOURCE_PROPERTY, &*self.stamp));
        let bytes = match &self.shadow_of {
            None => buffer.push(source, cluster, &[stamp]),
            Some(topic) => buffer.push(source, cluster, &[stamp, (SHADOW_PROPERTY, topic)]),
        };
        let bytes = bytes.map_err(|error| error.to_string())?;
        check_size(bytes, self.max_entry_bytes, "the store's `max_entry_bytes`")?;
        self.growth = bytes - source.len();
        self.buffered.push((bytes, entry.metadata.messages()));
        Ok(())
    }

    /// Formats only the entry ID, unless the ledger has changed.
    fn set_stamp(&mut self, position: Position) {
        match self.stamp_prefix {
            Some((ledger, len)) if ledger == position.ledger => {
                self.stamp.truncate(len);
                self.stamp.push_str(itoa::Buffer::new().format(position.entry));
            }
            _ => {
                self.stamp = Stamp { stream: self.stream.id, position }.to_string();
                self.stamp_prefix = self.stamp.rfind(':').map(|colon| (position.ledger, colon + 1));
            }
        }
    }
}

#[inline]
fn check_size(bytes: usize, max: usize, setting: &str) -> Result<(), String> {
    if bytes > max { Err(format!("it has {bytes} bytes, which exceeds {setting} of {max}")) } else { Ok(()) }
}

#[cold]
fn without_transaction(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let encoded = Entry::parse_trusted(bytes).and_then(|mut entry| {
        (entry.metadata.txn_least_bits, entry.metadata.txn_most_bits) = (None, None);
        entry.encode()
    });
    encoded.map_err(|error| error.to_string())
}
