//! The text forms of message IDs, bytes and times.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use chrono::DateTime;
use folio_broker::Position;
use folio_wire::protocol::command::KeyValue;
use prost::Message as _;

/// The protobuf key of a message ID's ledger, with which every encoded ID starts.
const LEDGER_KEY: u8 = 8;
/// The end of the year 9999, after which RFC 3339 has no form.
const MAX_TIME_MS: u64 = 253_402_300_799_999;

/// A Base64 decoder that, like Java's, does not require padding.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

pub(super) fn decode_base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    LENIENT.decode(text)
}

/// A message ID, as Pulsar's clients serialize it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct MessageId {
    #[prost(int64, required, tag = 1)]
    pub(super) ledger: i64,
    #[prost(int64, required, tag = 2)]
    pub(super) entry: i64,
    #[prost(int32, optional, tag = 3)]
    pub(super) partition: Option<i32>,
    #[prost(int32, optional, tag = 4)]
    pub(super) batch_index: Option<i32>,
    /// 0 if the entry is not a batch.
    #[prost(int32, required, tag = 6)]
    pub(super) batch_size: i32,
    /// The CRC-32C of the topic's name, in a session of several topics. Pulsar's clients skip the field.
    #[prost(fixed32, optional, tag = 1000)]
    pub(super) topic_hash: Option<u32>,
}

impl MessageId {
    /// Returns the ID of the whole entry at `position`.
    pub(super) fn of_entry(position: Position) -> Self {
        Self { ledger: position.ledger, entry: position.entry, ..Self::default() }
    }

    /// Parses the Base64 form that sessions send to their clients.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // A query's `+` is decoded as a space.
        let bytes = decode_base64(&text.replace(' ', "+")).ok()?;

        // prost does not enforce required fields, so it would decode even empty input as the ID 0:0.
        if bytes.first() != Some(&LEDGER_KEY) {
            return None;
        }
        Self::decode(&*bytes).ok()
    }

    /// Parses `ledger:entry[:partition[:batch]]`, as the REST producer and the console show it.
    pub(super) fn parse_printed(text: &str) -> Option<Self> {
        let numbers: Vec<i64> = text.split(':').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        if !(2..=4).contains(&numbers.len()) {
            return None;
        }

        let optional = |index: usize| numbers.get(index).copied().map(i32::try_from).transpose();
        Some(Self {
            ledger: numbers[0],
            entry: numbers[1],
            partition: optional(2).ok()?,
            batch_index: optional(3).ok()?,
            ..Self::default()
        })
    }

    pub(super) fn to_base64(self) -> String {
        STANDARD.encode(self.encode_to_vec())
    }

    pub(super) fn position(&self) -> Position {
        Position { ledger: self.ledger, entry: self.entry }
    }

    /// Returns the batch index, unless it is absent or negative. Both mean that the entry is not a batch.
    pub(super) fn index_in_batch(&self) -> Option<u32> {
        self.batch_index?.try_into().ok()
    }
}

/// One of the keys in the metadata of an encrypted message.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct EncryptionKey {
    #[prost(string, required, tag = 1)]
    pub(super) name: String,
    #[prost(bytes, required, tag = 2)]
    pub(super) value: Vec<u8>,
    #[prost(message, repeated, tag = 3)]
    pub(super) metadata: Vec<KeyValue>,
}

/// The name of each compression codec, with its number in an entry's metadata.
pub(super) const CODECS: [(&str, i32); 5] =
    [("NONE", 0), ("LZ4", 1), ("ZLIB", 2), ("ZSTD", 3), ("SNAPPY", 4)];

pub(super) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis().try_into().unwrap_or(0))
}

/// Formats a time in UTC. As in Java, the fraction has no trailing zeros.
pub(super) fn format_time(ms: u64) -> String {
    let text = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIME_MS)));
    format!("{}Z", text.to_string().trim_end_matches(['Z', '0']).trim_end_matches('.'))
}

/// Parses milliseconds since the Unix epoch, or an RFC 3339 time.
pub(super) fn parse_time(text: &str) -> Option<u64> {
    if let Ok(ms) = text.parse() {
        return Some(ms);
    }

    DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_ids_have_the_bytes_that_pulsar_sends() {
        let id = MessageId { ledger: 5, partition: Some(1), ..MessageId::default() };
        assert_eq!((id.to_base64().as_str(), MessageId::parse("CAUQABgBMAA")), ("CAUQABgBMAA=", Some(id)));
        assert_eq!(["", "!!", "aGk="].map(MessageId::parse), [None; 3]);
    }

    #[test]
    fn times_are_read_with_their_offset_and_written_in_utc() {
        for (text, shown) in [
            ("2020-01-02T03:04:00.000+01:00", "2020-01-02T02:04:00Z"),
            ("2020-01-02T03:04:10.760-00:30", "2020-01-02T03:34:10.76Z"),
            ("18446744073709551615", "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(format_time(parse_time(text).unwrap()), shown);
        }
        assert_eq!(["", "-", "2020-01-02", "2020-01-02T03:04:05"].map(parse_time), [None; 4]);
    }

    #[test]
    fn a_printed_id_with_an_index_out_of_range_is_refused() {
        let ids = ["1:2:-1:3", "1:2:4294967296", "1:2:0:4294967296"];
        assert_eq!(ids.map(|id| MessageId::parse_printed(id).is_some()), [true, false, false]);
    }
}
