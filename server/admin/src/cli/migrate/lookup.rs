//! Looks up the metadata of single entries on Pulsar.
//!
//! The admin API returns the metadata as headers, and is the only way to see a marker. It cannot return every message,
//! though. It decompresses each entry by itself, and so fails or never answers for a chunk of a compressed message.
//! It also fails if the properties exceed `httpMaxResponseHeaderSize`. A reader fetches such an entry instead.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::DateTime;
use folio_broker::Position;
use folio_service::names::TopicName;
use folio_wire::{Entry, Metadata};
use hyper::HeaderMap;
use serde_json::Value;
use tokio::time::timeout;

use super::api::{Api, Error, Result, topic_path};
use super::binary::Session;
use super::reader::Reader;
use crate::cli::http::Response;

/// How long the admin API gets before a reader is tried. If it was only slow, either way gives the same result.
const ADMIN_PATIENCE: Duration = Duration::from_secs(1);
/// Bounds the delay of a slow lookup if a firewall drops the connections to the binary port.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);

/// What the commands need to know about an entry.
#[derive(Default)]
pub(in crate::cli) struct EntryInfo {
    /// Whether it is a marker or a message of an aborted transaction, which no consumer receives.
    pub(in crate::cli) is_hidden: bool,
    pub(in crate::cli) replicated_from: Option<String>,
    /// The clusters to which its producer has restricted it.
    pub(super) replicate_to: Vec<String>,
    /// A header may have altered or dropped a name that is not plain ASCII.
    pub(in crate::cli) producer: String,
    pub(in crate::cli) sequence_id: Option<u64>,
    pub(in crate::cli) publish_time: Option<SystemTime>,
    /// When the broker received it, if Pulsar records that.
    broker_time: Option<SystemTime>,
    pub(in crate::cli) chunk: u32,
    /// The key, if the entry has one message.
    pub(super) key: Option<String>,
}

impl EntryInfo {
    fn from_headers(headers: &HeaderMap) -> Self {
        let get = |name: &str| headers.get(name)?.to_str().ok();
        let targets =
            headers.get_all("x-pulsar-replicated-to").iter().filter_map(|value| value.to_str().ok());
        let is_single = get("x-pulsar-num-batch-message").is_none_or(|count| count == "1");

        Self {
            is_hidden: get("x-pulsar-marker-type").is_some() || get("x-pulsar-txn-aborted") == Some("true"),
            replicated_from: get("x-pulsar-replicated-from").map(str::to_owned),
            replicate_to: targets.flat_map(|list| list.split(',')).map(str::to_owned).collect(),
            producer: get("x-pulsar-producer-name").unwrap_or_default().to_owned(),
            sequence_id: get("x-pulsar-sequence-id").and_then(|id| id.parse().ok()).map(i64::cast_unsigned),
            publish_time: get("x-pulsar-publish-time").and_then(parse_time),
            broker_time: get("x-pulsar-broker-entry-metadata-timestamp").and_then(parse_time),
            chunk: get("x-pulsar-chunk-id").and_then(|id| id.parse().ok()).unwrap_or(0),
            key: get("x-pulsar-partition-key").filter(|_| is_single).map(str::to_owned),
        }
    }

    /// Describes a message that a reader has received.
    fn from_metadata(metadata: &Metadata<'_>) -> Self {
        let key = metadata.partition_key.filter(|_| metadata.messages() == 1);
        Self {
            is_hidden: false,
            replicated_from: metadata.replicated_from.map(str::to_owned),
            replicate_to: metadata.replicate_to().map(str::to_owned).collect(),
            producer: metadata.producer_name.to_owned(),
            sequence_id: Some(metadata.sequence_id),
            publish_time: UNIX_EPOCH.checked_add(Duration::from_millis(metadata.publish_time_ms)),
            broker_time: None,
            chunk: metadata.chunk_id.unwrap_or(0),
            key: key.map(|key| String::from_utf8_lossy(key).into_owned()),
        }
    }

    /// Compares the age by which Pulsar expires the entry, which counts from the broker's time if there is one.
    pub(super) fn is_older_than(&self, seconds: u64) -> bool {
        let age = self.broker_time.or(self.publish_time).and_then(|time| time.elapsed().ok());
        age > Some(Duration::from_secs(seconds))
    }
}

/// Parses a time such as `2026-01-02T03:04:05.678+01:00`. Pulsar uses the time zone of its machine.
fn parse_time(text: &str) -> Option<SystemTime> {
    DateTime::parse_from_rfc3339(text).ok().map(SystemTime::from)
}

/// Interprets the admin API's response for an entry. Returns `None` if the entry was trimmed.
fn from_response(response: Result<Response>) -> Result<Option<EntryInfo>> {
    match response {
        Err(error) if error.status == Some(404) => Ok(None),
        response => Ok(Some(EntryInfo::from_headers(&response?.headers))),
    }
}

pub(in crate::cli) struct EntryLookup {
    service_url: String,
    /// The option that sets `service_url`.
    flag: &'static str,
    /// The topics that have compressed chunks. A reader is tried first for these, to avoid the wait for each chunk.
    with_compressed_chunks: RefCell<BTreeSet<TopicName>>,
}

impl EntryLookup {
    pub(in crate::cli) fn new(service_url: String, flag: &'static str) -> Self {
        Self { service_url, flag, with_compressed_chunks: RefCell::default() }
    }

    /// Describes the entry of `part` at `position`. Returns `None` if it was trimmed.
    pub(in crate::cli) async fn find(
        &self,
        pulsar: &Api<'_>,
        part: &TopicName,
        position: Position,
    ) -> Result<Option<EntryInfo>> {
        let path = format!("{}/ledger/{}/entry/{}", topic_path(part), position.ledger, position.entry);
        let prefers_reader = self.with_compressed_chunks.borrow().contains(part);
        if !prefers_reader {
            let request = Box::pin(pulsar.send_once("GET", &path, &Value::Null));
            if let Ok(Ok(entry)) = timeout(ADMIN_PATIENCE, request).await.map(from_response) {
                return Ok(entry);
            }
        }

        let reader_error = match Box::pin(self.receive(pulsar, part, position)).await {
            Ok(Some(entry)) => return Ok(Some(entry)),
            Ok(None) => None,
            Err(error) => Some(error),
        };

        // The limit covers all attempts, because Pulsar may never answer.
        let limit = pulsar.client.profile().timeout;
        let response = timeout(limit, pulsar.send("GET", &path, &Value::Null)).await;
        let response = response.unwrap_or_else(|_| Err(Error::new("no response within --timeout")));
        match (from_response(response), reader_error) {
            (Ok(entry), _) => Ok(entry),
            // Pulsar has passed over it for the reader, as it does for the messages of an aborted transaction.
            (Err(_), None) => Ok(Some(EntryInfo { is_hidden: true, ..EntryInfo::default() })),
            (Err(admin_error), Some(reader_error)) => Err(Error::new(format!(
                "Pulsar's entry {position} needs a reader, which has failed: {reader_error}; see {}. The admin API \
                 returns no entry that is a compressed chunk or has large properties: {admin_error}",
                self.flag
            ))),
        }
    }

    /// Fetches an entry with a reader. Returns `None` if Pulsar sends a later entry instead.
    async fn receive(
        &self,
        pulsar: &Api<'_>,
        part: &TopicName,
        position: Position,
    ) -> Result<Option<EntryInfo>> {
        let session = timeout(CONNECT_PATIENCE, Session::to_owner(pulsar, &self.service_url, part)).await;
        let session = session.map_err(|_| Error::new(format!("{} does not respond", self.service_url)))??;

        let mut reader = Reader::open_log(session, part, position).await?;
        let mut received = reader.next().await?;
        while received.as_ref().is_some_and(|(found, _)| *found < position) {
            received = reader.next().await?;
        }
        reader.close().await?;

        let (found, bytes) = received.ok_or_else(|| {
            Error::new("Pulsar delivers nothing from there on, as if a transaction is open or was aborted")
        })?;
        if found != position {
            return Ok(None);
        }

        let metadata = Entry::parse(&bytes)?.metadata;
        if metadata.compression != 0 && metadata.chunks > Some(1) {
            self.with_compressed_chunks.borrow_mut().insert(part.clone());
        }
        Ok(Some(EntryInfo::from_metadata(&metadata)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::parse_time;

    #[test]
    fn a_publish_time_is_the_same_in_each_time_zone() {
        for text in
            ["1970-01-02T00:00:00.25Z", "1970-01-02T05:30:00.25+05:30", "1970-01-01T20:30:00.250-03:30"]
        {
            assert_eq!(parse_time(text), Some(UNIX_EPOCH + Duration::from_millis(86_400_250)), "{text}");
        }
    }
}
