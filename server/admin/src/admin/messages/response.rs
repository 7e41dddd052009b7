//! Turns an entry into a response: its payload is the body, and its metadata is in `X-Pulsar-*` headers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::{Display, Write as _};
use std::time::{Duration, UNIX_EPOCH};

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folio_broker::{Topic, TransactionState, ledger};
use folio_wire::{BatchMessage, Entry, Metadata};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, mpsc};

use super::budget::Admitted;
use crate::admin::Failure;

const MAX_UNCOMPRESSED_BYTES: u32 = 64 << 20;
/// Leaves room for the standard headers within the 8 KiB that the Java client accepts.
const MAX_HEADER_BYTES: usize = 7 << 10;
/// The size of an entry's magic number, checksum and metadata length, which Pulsar counts in a batch's size.
const ENTRY_HEADER_BYTES: usize = 10;
/// The end of the year 9999, after which RFC 3339 has no form for a time.
const MAX_TIME_MS: u64 = 253_402_300_799_999;
/// The Java client recognizes this header only in this case.
const PROPERTY: &str = "X-Pulsar-PROPERTY";
/// The optional third field of a message ID, which keeps the Java client from adding a batch index to the ID.
///
/// With an index, the ID of a message that is not in a batch would be greater than its real one. A reader that starts
/// there, such as a JMS queue browser, would not find the topic's last message.
const NO_PARTITION: &str = ":-1";

/// A body that holds its permits until it has been written, or its connection is closed.
struct CountedBody {
    bytes: Vec<u8>,
    _permits: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns an upper bound on the size of the response to `entry`.
pub(super) fn memory_for(entry: &ledger::Entry) -> usize {
    let metadata = Entry::parse_trusted(&entry.payload).ok().map(|entry| entry.metadata);
    let uncompressed =
        metadata.filter(|metadata| metadata.compression != 0).map(|metadata| metadata.uncompressed_bytes);
    entry.payload.len() + uncompressed.filter(|bytes| *bytes <= MAX_UNCOMPRESSED_BYTES).unwrap_or(0) as usize
}

pub(super) async fn respond(
    topic: &Topic,
    Admitted { entry, permits }: Admitted,
) -> Result<Response, Failure> {
    // In this order, so that a transaction which ends in between leaves the entry not consumable.
    let is_consumable = topic.transactions().open.values().all(|stable| entry.position <= *stable);
    let outcome = (topic.transaction_state(&entry), is_consumable);
    // Decompression can take long enough to delay the connections that share this thread.
    let built = tokio::task::spawn_blocking(move || {
        build(&entry, outcome, permits).map_err(|why| {
            Failure::new(StatusCode::UNPROCESSABLE_ENTITY, format!("message {} {why}", entry.position))
        })
    });
    let mut response =
        built.await.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))??;
    response.extensions_mut().extend(header_case().await);
    Ok(response)
}

/// Returns the extensions that make hyper write [`PROPERTY`] as it is spelled, not in lower case.
///
/// hyper offers them only for proxies, on a request that it has parsed, so this gives it such a request.
async fn header_case() -> Extensions {
    static CASE: OnceCell<Extensions> = OnceCell::const_new();
    let parse = async || {
        let request = format!("GET / HTTP/1.1\r\n{PROPERTY}: 0\r\nconnection: close\r\n\r\n");
        let ((mut client, server), (sender, mut parsed)) =
            (tokio::io::duplex(1_024), mpsc::unbounded_channel());
        let capture = hyper::service::service_fn(move |request: hyper::Request<_>| {
            let _receiver_is_alive = sender.send(request.into_parts().0.extensions);
            std::future::ready(Ok::<_, Infallible>(hyper::Response::new(String::new())))
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        // Neither call can fail on a pipe in memory that has room for the request and the response.
        let _written = client.write_all(request.as_bytes()).await;
        let _served = http.preserve_header_case(true).serve_connection(TokioIo::new(server), capture).await;
        parsed.try_recv().unwrap_or_default()
    };
    CASE.get_or_init(parse).await.clone()
}

fn corrupt(error: folio_wire::EntryError) -> String {
    format!("is corrupt: {error}")
}

fn build(
    stored: &ledger::Entry,
    (state, is_consumable): (TransactionState, bool),
    permits: Option<OwnedSemaphorePermit>,
) -> Result<Response, String> {
    let Entry { metadata, payload, .. } = Entry::parse_trusted(&stored.payload).map_err(corrupt)?;
    // Compression comes before encryption and chunking, so only a consumer can undo it for those.
    let mut body = if metadata.is_encrypted() || metadata.chunks.is_some_and(|chunks| chunks > 1) {
        payload.to_vec()
    } else {
        folio_wire::decompress(&metadata, payload, MAX_UNCOMPRESSED_BYTES)
            .map_err(|error| error.to_string())?
            .into_owned()
    };
    let mut headers = Headers::default();
    headers.0.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.add("txn-consumable", Some(is_consumable));
    headers.add("txnid-least-bits", metadata.txn_least_bits);
    headers.add("txnid-most-bits", metadata.txn_most_bits);
    headers.add("txn-aborted", metadata.txn_least_bits.map(|_| state == TransactionState::Aborted));
    headers.add("txn-uncommitted", metadata.txn_least_bits.map(|_| state == TransactionState::Open));
    headers.add("batch-size", metadata.messages_in_batch.map(|_| ENTRY_HEADER_BYTES + payload.len()));
    headers.add_metadata(&metadata);

    let mut id = format!("{}:{}", stored.position.ledger, stored.position.entry);
    // The messages of a batch carry their own keys and properties, so these can move to the body.
    if headers.bytes() > MAX_HEADER_BYTES && !metadata.is_encrypted() {
        for name in ["partition-key", "partition-key-b64-encoded", "base64-ordering-key"] {
            headers.0.remove(format!("x-pulsar-{name}"));
        }
        if metadata.messages_in_batch.is_none() {
            body = batch_of_one(&metadata, &body)?;
            headers.0.remove(PROPERTY);
            headers.add("num-batch-message", Some(1));
            id.push_str(NO_PARTITION);
        }
    }
    headers.add("message-id", Some(id));

    Ok((headers.0, Bytes::from_owner(CountedBody { bytes: body, _permits: permits })).into_response())
}

fn batch_of_one(metadata: &Metadata<'_>, payload: &[u8]) -> Result<Vec<u8>, String> {
    let (mut message, mut batch) = (BatchMessage::new(payload), Vec::new());
    message.properties = metadata.properties;
    message.partition_key = metadata.partition_key;
    message.partition_key_is_base64 = metadata.partition_key_is_base64;
    message.ordering_key = metadata.ordering_key;
    message.event_time_ms = metadata.event_time_ms;
    message.null_value = metadata.null_value;
    message.encode_into(&mut batch).map_err(corrupt)?;
    Ok(batch)
}

#[derive(Default)]
struct Headers(HeaderMap);

impl Headers {
    fn bytes(&self) -> usize {
        self.0.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum()
    }

    /// Adds `X-Pulsar-{name}` in Latin-1, as Java reads it, with `?` for any other or control character.
    fn add(&mut self, name: &str, values: impl IntoIterator<Item = impl Display>) {
        for value in values {
            let bytes: Vec<_> = value.to_string().chars().map(|char| latin1(char).unwrap_or(b'?')).collect();
            if let (Ok(name), Ok(value)) =
                (HeaderName::try_from(format!("x-pulsar-{name}")), HeaderValue::from_bytes(&bytes))
            {
                self.0.append(name, value);
            }
        }
    }

    fn add_metadata(&mut self, metadata: &Metadata<'_>) {
        let base64 = |bytes| STANDARD.encode(bytes);
        let time = |ms: u64| {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIME_MS)))
        };
        self.add("property", Some(properties_json(metadata)));
        self.add("publish-time", Some(time(metadata.publish_time_ms)));
        self.add("event-time", metadata.event_time_ms.map(time));
        self.add("deliver-at-time", metadata.deliver_at_ms.map(|ms| time(ms.max(0).unsigned_abs())));
        self.add("producer-name", Some(metadata.producer_name));
        self.add("sequence-id", Some(metadata.sequence_id));
        self.add("highest-sequence-id", metadata.highest_sequence_id);
        self.add("num-batch-message", metadata.messages_in_batch);
        self.add("null-value", metadata.null_value.then_some(true));
        self.add("marker-type", metadata.marker_type);
        self.add("replicated-from", metadata.replicated_from);
        self.add("replicated-to", metadata.replicate_to());
        if let Some(key) = metadata.partition_key {
            let is_intact = |key: &&str| key.trim() == *key && key.chars().all(|char| latin1(char).is_some());
            let text = std::str::from_utf8(key).ok().filter(is_intact);
            self.add("partition-key", Some(text.map_or_else(|| base64(key), str::to_owned)));
            self.add(
                "partition-key-b64-encoded",
                (text.is_none() || metadata.partition_key_is_base64).then_some(true),
            );
        }
        self.add("base64-ordering-key", metadata.ordering_key.map(base64));
        self.add("base64-schema-version-b64encoded", metadata.schema_version().map(base64));
        let codec = usize::try_from(metadata.compression).ok().and_then(|codec| codec.checked_sub(1));
        self.add("compression", codec.and_then(|codec| ["LZ4", "ZLIB", "ZSTD", "SNAPPY"].get(codec)));
        self.add("uncompressed-size", Some(metadata.uncompressed_bytes).filter(|bytes| *bytes > 0));
        self.add("is-encrypted", Some(metadata.is_encrypted()));
        self.add("base64-encryption-keys", metadata.encryption_keys().map(base64));
        self.add("base64-encryption-param", metadata.encryption_parameter().map(base64));
        self.add("uuid", metadata.chunk_uuid);
        self.add("num-chunks-from-msg", metadata.chunks);
        self.add("total-chunk-msg-size", metadata.chunked_bytes);
        self.add("chunk-id", metadata.chunk_id);
    }
}

/// Returns the byte of a printable Latin-1 character.
fn latin1(char: char) -> Option<u8> {
    u8::try_from(char).ok().filter(|_| !char.is_control())
}

/// Returns the properties as a JSON object in printable ASCII.
fn properties_json(metadata: &Metadata<'_>) -> String {
    let text = String::from_utf8_lossy;
    let properties: BTreeMap<_, _> =
        metadata.properties.iter().map(|(key, value)| (text(key), text(value))).collect();
    let mut json = String::new();
    for unit in serde_json::json!(properties).to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => json.push(byte.into()),
            _ => drop(write!(json, "\\u{unit:04x}")),
        }
    }
    json
}
