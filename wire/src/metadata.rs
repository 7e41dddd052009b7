//! Encoding and decoding of entry metadata.

use crate::error::EntryError;
use crate::field::{Field, Fields, Out, Repeated};
use crate::properties::{self, Properties};

const PRODUCER_NAME: u32 = 1;
const SEQUENCE_ID: u32 = 2;
const PUBLISH_TIME: u32 = 3;
pub(crate) const PROPERTIES: u32 = 4;
pub(crate) const REPLICATED_FROM: u32 = 5;
const PARTITION_KEY: u32 = 6;
const REPLICATE_TO: u32 = 7;
const COMPRESSION: u32 = 8;
const UNCOMPRESSED_SIZE: u32 = 9;
const MESSAGES_IN_BATCH: u32 = 11;
const EVENT_TIME: u32 = 12;
const ENCRYPTION_KEYS: u32 = 13;
const ENCRYPTION_PARAMETER: u32 = 15;
pub(crate) const SCHEMA_VERSION: u32 = 16;
const PARTITION_KEY_IS_BASE64: u32 = 17;
const ORDERING_KEY: u32 = 18;
const DELIVER_AT: u32 = 19;
const MARKER_TYPE: u32 = 20;
const TXN_LEAST_BITS: u32 = 22;
const TXN_MOST_BITS: u32 = 23;
const HIGHEST_SEQUENCE_ID: u32 = 24;
const NULL_VALUE: u32 = 25;
const CHUNK_UUID: u32 = 26;
const CHUNKS: u32 = 27;
const CHUNKED_BYTES: u32 = 28;
const CHUNK_ID: u32 = 29;

/// The fields of Pulsar's message metadata that a broker uses.
///
/// Other fields are skipped during parsing and preserved when the entry is
/// [re-encoded](crate::Entry::encode).
///
/// ```
/// use folio_wire::Metadata;
///
/// let mut metadata = Metadata::new("orders-1", 7, 1_790_000_000_000);
/// metadata.ordering_key = Some(b"customer 4");
/// assert_eq!((metadata.messages(), metadata.last_sequence_id()), (1, 7));
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Metadata<'a> {
    /// The name of the producer that published the entry.
    pub producer_name: &'a str,
    /// The sequence ID assigned by the producer. For a batch, this is the lowest ID.
    pub sequence_id: u64,
    /// The time the producer sent the entry, in milliseconds since the Unix epoch.
    pub publish_time_ms: u64,
    /// Application-defined key-value pairs.
    pub properties: Properties<'a>,
    /// The source cluster, if the entry was replicated.
    pub replicated_from: Option<&'a str>,
    /// The key used for partition routing and `Key_Shared` dispatch.
    pub partition_key: Option<&'a [u8]>,
    /// Whether `partition_key` is base64-encoded.
    pub partition_key_is_base64: bool,
    /// The key that overrides `partition_key` for `Key_Shared` dispatch.
    pub ordering_key: Option<&'a [u8]>,
    /// The payload's compression codec: 0 (none), 1 (LZ4), 2 (zlib), 3 (Zstandard) or 4 (Snappy).
    pub compression: i32,
    /// The uncompressed payload size in bytes, or 0 if unspecified.
    pub uncompressed_bytes: u32,
    /// The number of messages in the batch, or `None` for a single message with no batch framing.
    pub messages_in_batch: Option<u32>,
    /// The application-defined event time, in milliseconds since the Unix epoch.
    pub event_time_ms: Option<u64>,
    /// The earliest delivery time of a delayed message, in milliseconds since the Unix epoch.
    pub deliver_at_ms: Option<i64>,
    /// The marker type, if the entry is a control message for brokers rather than consumers.
    pub marker_type: Option<i32>,
    /// The low 64 bits of the transaction ID.
    pub txn_least_bits: Option<u64>,
    /// The high 64 bits of the transaction ID.
    pub txn_most_bits: Option<u64>,
    /// The sequence ID of the last message in a batch.
    pub highest_sequence_id: Option<u64>,
    /// Whether the value is null, as opposed to empty.
    pub null_value: bool,
    /// The ID shared by all chunks of a chunked message.
    pub chunk_uuid: Option<&'a str>,
    /// The number of chunks in a chunked message.
    pub chunks: Option<u32>,
    /// The total size of all chunks in bytes.
    pub chunked_bytes: Option<u32>,
    /// The zero-based index of this chunk.
    pub chunk_id: Option<u32>,
    encrypted: bool,
    replicate_to: ReplicateTo<'a>,
    /// The original encoded metadata, including unknown fields. Empty unless the metadata was parsed.
    read: Fields<'a>,
}

/// Where the `replicate_to` list of a [`Metadata`] is.
#[derive(Clone, Copy, Debug, Default)]
enum ReplicateTo<'a> {
    #[default]
    Absent,
    Parsed,
    Given(&'a [&'a str]),
}

impl<'a> Metadata<'a> {
    /// Creates metadata with only the required fields set.
    #[inline]
    pub fn new(producer_name: &'a str, sequence_id: u64, publish_time_ms: u64) -> Self {
        Self { producer_name, sequence_id, publish_time_ms, ..Self::default() }
    }

    /// Returns the number of messages in the entry, which is 1 if it is not a batch.
    pub fn messages(&self) -> u32 {
        self.messages_in_batch.unwrap_or(1)
    }

    /// Returns the highest sequence ID in the entry.
    pub fn last_sequence_id(&self) -> u64 {
        self.highest_sequence_id.unwrap_or_default().max(self.sequence_id)
    }

    /// Returns `true` if the payload is encrypted, as indicated by encryption keys in the parsed metadata.
    pub fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    /// Returns an iterator over the encoded `EncryptionKeys` messages of the parsed metadata.
    pub fn encryption_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        Repeated { fields: self.read, number: ENCRYPTION_KEYS }
    }

    /// Returns the initialization vector of an encrypted payload, if the parsed metadata has one.
    pub fn encryption_parameter(&self) -> Option<&'a [u8]> {
        Repeated { fields: self.read, number: ENCRYPTION_PARAMETER }.last()
    }

    /// Returns an iterator over the clusters that the producer selected for replication, if any.
    #[inline]
    pub fn replicate_to(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let (given, fields) = match self.replicate_to {
            ReplicateTo::Absent => (&[][..], Fields::default()),
            ReplicateTo::Parsed => (&[][..], self.read),
            ReplicateTo::Given(clusters) => (clusters, Fields::default()),
        };
        let parsed = Repeated { fields, number: REPLICATE_TO };
        given.iter().copied().chain(parsed.filter_map(|name| std::str::from_utf8(name).ok()))
    }

    /// Returns the version of the schema that the payload was written with, if the parsed metadata has one.
    pub fn schema_version(&self) -> Option<&'a [u8]> {
        Repeated { fields: self.read, number: SCHEMA_VERSION }.last()
    }

    /// Restricts geo-replication of the entry to `clusters`. An empty list allows all clusters.
    pub fn set_replicate_to(&mut self, clusters: &'a [&'a str]) {
        self.replicate_to = ReplicateTo::Given(clusters);
    }

    #[inline(always)]
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let read = Fields(bytes);
        let properties = Properties::in_message(read, PROPERTIES);
        let mut metadata = Self { properties, read, ..Self::default() };
        let mut fields = read;
        // One bit per required field, by field number.
        let mut missing: u32 = 1 << PRODUCER_NAME | 1 << SEQUENCE_ID | 1 << PUBLISH_TIME;
        // Encoders write fields in numerical order, so the required ones usually come first.
        let mut rest = read;
        if let Some(name) = rest.next_bytes(PRODUCER_NAME)
            && let Some(sequence_id) = rest.next_number(SEQUENCE_ID)
            && let Some(publish_time_ms) = rest.next_number(PUBLISH_TIME)
        {
            metadata.producer_name = name.text()?;
            (metadata.sequence_id, metadata.publish_time_ms) = (sequence_id, publish_time_ms);
            (fields, missing) = (rest, 0);
        }
        while let Some(field) = fields.next()? {
            if field.number <= PUBLISH_TIME {
                missing &= !(1 << field.number);
            }
            metadata.take(field)?;
        }
        if missing == 0 { Ok(metadata) } else { Err(EntryError::Missing { field: missing.trailing_zeros() }) }
    }

    #[inline(always)]
    fn take(&mut self, field: Field<'a>) -> Result<(), EntryError> {
        match field.number {
            PRODUCER_NAME => self.producer_name = field.text()?,
            SEQUENCE_ID => self.sequence_id = field.u64()?,
            PUBLISH_TIME => self.publish_time_ms = field.u64()?,
            PROPERTIES => drop(properties::parse(field.bytes()?)?),
            REPLICATED_FROM => self.replicated_from = Some(field.text()?),
            PARTITION_KEY => self.partition_key = Some(field.bytes()?),
            REPLICATE_TO => {
                field.text()?;
                self.replicate_to = ReplicateTo::Parsed;
            }
            COMPRESSION => self.compression = field.i32()?,
            UNCOMPRESSED_SIZE => self.uncompressed_bytes = field.u32()?,
            MESSAGES_IN_BATCH => match field.count()? {
                0 => return Err(EntryError::Number { field: MESSAGES_IN_BATCH }),
                messages => self.messages_in_batch = Some(messages),
            },
            EVENT_TIME => self.event_time_ms = Some(field.u64()?),
            ENCRYPTION_KEYS => {
                field.bytes()?;
                self.encrypted = true;
            }
            PARTITION_KEY_IS_BASE64 => self.partition_key_is_base64 = field.bool()?,
            ORDERING_KEY => self.ordering_key = Some(field.bytes()?),
            DELIVER_AT => self.deliver_at_ms = Some(field.u64()?.cast_signed()),
            MARKER_TYPE => self.marker_type = Some(field.i32()?),
            TXN_LEAST_BITS => self.txn_least_bits = Some(field.u64()?),
            TXN_MOST_BITS => self.txn_most_bits = Some(field.u64()?),
            HIGHEST_SEQUENCE_ID => self.highest_sequence_id = Some(field.u64()?),
            NULL_VALUE => self.null_value = field.bool()?,
            CHUNK_UUID => self.chunk_uuid = Some(field.text()?),
            CHUNKS => self.chunks = Some(field.count()?),
            CHUNKED_BYTES => self.chunked_bytes = Some(field.count()?),
            CHUNK_ID => self.chunk_id = Some(field.count()?),
            _ => {}
        }
        Ok(())
    }

    /// Returns an error if a batch or chunk field is outside the range that `parse` accepts.
    pub(crate) fn check(&self) -> Result<(), EntryError> {
        let counts = [
            (MESSAGES_IN_BATCH, self.messages_in_batch),
            (CHUNKS, self.chunks),
            (CHUNKED_BYTES, self.chunked_bytes),
            (CHUNK_ID, self.chunk_id),
        ];
        let beyond = |count: Option<u32>| count.is_some_and(|count| i32::try_from(count).is_err());
        match counts.into_iter().find(|&(_, count)| beyond(count)) {
            Some((field, _)) => Err(EntryError::Number { field }),
            None if self.messages_in_batch == Some(0) => Err(EntryError::Number { field: MESSAGES_IN_BATCH }),
            None => Ok(()),
        }
    }

    pub(crate) fn encode(&self, out: &mut impl Out) {
        let signed = |number: i32| i64::from(number).cast_unsigned();
        out.bytes(PRODUCER_NAME, self.producer_name.as_bytes());
        out.number(SEQUENCE_ID, self.sequence_id);
        out.number(PUBLISH_TIME, self.publish_time_ms);
        self.properties.encode(PROPERTIES, out);
        out.bytes_if(REPLICATED_FROM, self.replicated_from.map(str::as_bytes));
        out.bytes_if(PARTITION_KEY, self.partition_key);
        if let ReplicateTo::Given(clusters) = self.replicate_to {
            for cluster in clusters {
                out.bytes(REPLICATE_TO, cluster.as_bytes());
            }
        }
        out.number_if(COMPRESSION, (self.compression != 0).then(|| signed(self.compression)));
        out.number_if(UNCOMPRESSED_SIZE, Some(self.uncompressed_bytes).filter(|&bytes| bytes != 0));
        out.number_if(MESSAGES_IN_BATCH, self.messages_in_batch);
        out.number_if(EVENT_TIME, self.event_time_ms);
        out.flag(PARTITION_KEY_IS_BASE64, self.partition_key_is_base64);
        out.bytes_if(ORDERING_KEY, self.ordering_key);
        out.number_if(DELIVER_AT, self.deliver_at_ms.map(i64::cast_unsigned));
        out.number_if(MARKER_TYPE, self.marker_type.map(signed));
        out.number_if(TXN_LEAST_BITS, self.txn_least_bits);
        out.number_if(TXN_MOST_BITS, self.txn_most_bits);
        out.number_if(HIGHEST_SEQUENCE_ID, self.highest_sequence_id);
        out.flag(NULL_VALUE, self.null_value);
        out.bytes_if(CHUNK_UUID, self.chunk_uuid.map(str::as_bytes));
        out.number_if(CHUNKS, self.chunks);
        out.number_if(CHUNKED_BYTES, self.chunked_bytes);
        out.number_if(CHUNK_ID, self.chunk_id);
        let written = |field| {
            matches!(
                field,
                PRODUCER_NAME..=PARTITION_KEY
                    | COMPRESSION
                    | UNCOMPRESSED_SIZE
                    | MESSAGES_IN_BATCH
                    | EVENT_TIME
                    | PARTITION_KEY_IS_BASE64..=MARKER_TYPE
                    | TXN_LEAST_BITS..=CHUNK_ID
            ) || field == REPLICATE_TO && matches!(self.replicate_to, ReplicateTo::Given(_))
        };
        out.others(self.read, written);
    }
}
