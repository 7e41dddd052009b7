//! Scans one topic or partition in either direction, on its owner.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use folio_broker::ledger::{Entry, ManagedCursor, ReadBounds, ask};
use folio_broker::{Position, SubscribeError, Subscription, Topic, TransactionState};
use folio_wire::protocol::command::ErrorCode;
use folio_wire::{Batch, BatchMessage, Metadata};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::message::{Candidate, Selector, field, is_chunk};
use super::{MAX_SCANNED_BYTES, MAX_SCANNED_MESSAGES, Page, Place, Search, Start, index_of};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::schema::{Decoder, Format, Version, parse_version};
use crate::service::Service;

/// The number of scans that run at a time, which bounds their memory and the cores that they use.
const MAX_SCANS: usize = 2;
/// How long a scan waits for its turn, and how long it then may take if the store does not respond.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The time after which a search with a filter starts no further read. Its partitions share it.
const MAX_SCAN_TIME: Duration = Duration::from_secs(2);
/// The number of subscriptions that a single message reports.
const MAX_SUBSCRIPTIONS: usize = 200;
const MAX_READ_ENTRIES: u16 = 512;
const MAX_READ_BYTES: u64 = 1 << 20;
const MAX_UNCOMPRESSED_BYTES: u32 = 64 << 20;

/// The turns of the scans on one server.
pub(in crate::service) struct Scans(Semaphore);

impl Default for Scans {
    fn default() -> Self {
        Self(Semaphore::new(MAX_SCANS))
    }
}

async fn read(cursor: &ManagedCursor, max_entries: u16, last: Position) -> Result<Vec<Entry>, Refusal> {
    let bounds =
        ReadBounds { max_entries: max_entries.into(), max_bytes: MAX_READ_BYTES, max_position: last };
    let read = ask(|done| cursor.read(bounds, Vec::new(), |read| done.complete(read))).await;
    Ok(read.map_err(|error| SubscribeError::Cursor(error.into()))?.into_iter().map(Entry::detach).collect())
}

fn schema_version(entry: &Entry) -> Option<u64> {
    parse_version(folio_wire::Entry::parse_trusted(&entry.payload).ok()?.metadata.schema_version()?)
}

/// Returns an entry's payload without compression. The error is a note that says why it cannot be read.
fn plain<'a>(metadata: &Metadata<'_>, payload: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
    if metadata.is_encrypted() {
        Err("encrypted".to_owned())
    } else if is_chunk(metadata) && metadata.compression != 0 {
        Err("part of a compressed payload".to_owned())
    } else {
        folio_wire::decompress(metadata, payload, MAX_UNCOMPRESSED_BYTES).map_err(|error| error.to_string())
    }
}

/// Returns the only message of an entry without batch framing.
fn whole<'a>(metadata: &Metadata<'a>, payload: &'a [u8]) -> BatchMessage<'a> {
    let mut body = BatchMessage::new(payload);
    (body.properties, body.partition_key) = (metadata.properties, metadata.partition_key);
    (body.event_time_ms, body.null_value) = (metadata.event_time_ms, metadata.null_value);
    (body.partition_key_is_base64, body.ordering_key) =
        (metadata.partition_key_is_base64, metadata.ordering_key);
    body
}

struct Scan {
    topic: Topic,
    subscription: Option<Subscription>,
    selector: Selector,
    is_backward: bool,
    /// The place at which the scan is complete.
    bound: Place,
    limit: usize,
    max_messages: u64,
    max_bytes: u64,
    bytes: u64,
    /// The number of entries in the next read.
    window: u16,
    formats: BTreeMap<u64, Option<Format>>,
    page: Page,
}

impl Scan {
    fn is_full(&self) -> bool {
        self.page.messages.len() >= self.limit
            || self.page.scanned >= self.max_messages
            || self.bytes >= self.max_bytes
    }

    /// Returns the next entry in the scan's direction, unless the scan is complete.
    fn next_position(&self) -> Option<Position> {
        let (ledger, stop) = (self.topic.ledger(), self.page.stop);
        let next = match stop {
            _ if !self.is_backward => ledger.valid_from(stop.position()),
            Place(_, _, 0) => ledger.before(stop.position()),
            _ => ledger.before(stop.position().next()),
        };
        let is_in_range =
            if self.is_backward { next >= self.bound.position() } else { next < self.bound.position() };
        (is_in_range && ledger.contains(next)).then_some(next)
    }

    /// Reads entries from `next` on, in the scan's direction.
    async fn read(&mut self, next: Position) -> Result<Vec<Entry>, Refusal> {
        let (ledger, window) = (self.topic.ledger(), self.window);
        self.window = (window * 4).min(MAX_READ_ENTRIES);
        if !self.is_backward {
            return read(&ledger.cursor(next, || ()), window, ledger.before(self.bound.position())).await;
        }
        let first = Position { entry: (next.entry + 1 - i64::from(window)).max(0), ..next };
        let cursor = ledger.cursor(first.max(self.bound.position()), || ());
        let (mut entries, mut bytes) = (VecDeque::new(), 0);
        while cursor.position() <= next {
            let read = read(&cursor, window, next).await?;
            if read.is_empty() {
                break;
            }
            bytes += read.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
            entries.extend(read);
            // Only the newest entries of a large window are retained. The others are read again.
            while bytes > MAX_READ_BYTES && entries.len() > 1 {
                let dropped = entries.pop_front().map_or(0, |entry| entry.payload.len() as u64);
                (bytes, self.bytes) = (bytes - dropped, self.bytes + dropped);
                self.window = u16::try_from(entries.len()).unwrap_or(window);
            }
        }
        Ok(entries.into_iter().rev().collect())
    }

    /// Visits `entries` until the page is full. `schema` is a version that the scan has not seen yet.
    fn visit(&mut self, entries: &[Entry], schema: Option<(u64, Option<Arc<Version>>)>) {
        let mut formats = std::mem::take(&mut self.formats);
        if let Some((number, version)) = schema {
            // Parsing takes much longer than reading as many bytes.
            self.bytes += version.as_ref().map_or(0, |version| 8 * version.definition.bytes() as u64);
            formats.insert(number, version.and_then(|version| Format::new(&version.definition).ok()));
        }
        let decoders: BTreeMap<_, _> = formats
            .iter()
            .filter_map(|(number, format)| Some((*number, format.as_ref()?.decoder()?)))
            .collect();
        for entry in entries {
            if !self.visit_entry(entry, &decoders) || self.is_full() {
                break;
            }
        }
        self.formats = formats;
    }

    /// Visits at least one message of `entry`. Returns `false` if others are left.
    fn visit_entry(&mut self, entry: &Entry, decoders: &BTreeMap<u64, Decoder<'_>>) -> bool {
        let place = |index| Place(entry.position.ledger, entry.position.entry, index);
        // An embedded broker can store entries that are not Pulsar's messages.
        let (metadata, stored) = folio_wire::Entry::parse_trusted(&entry.payload)
            .map_or((Metadata::new("", 0, 0), &entry.payload[..]), |parsed| {
                (parsed.metadata, parsed.payload)
            });
        let plain = plain(&metadata, stored);
        let payload = plain.as_deref().unwrap_or(stored);
        let batch = metadata.messages_in_batch.filter(|_| plain.is_ok());
        let damage = batch.and_then(|size| Batch::new(size, payload).find_map(Result::err));
        let problem = plain.as_ref().err().cloned().or(damage.map(|error| format!("is corrupt: {error}")));
        let batch = batch.filter(|_| problem.is_none());
        self.bytes += stored.len().max(payload.len()) as u64;
        self.page.reached_ms = Some(metadata.publish_time_ms);

        let (size, stop) = (batch.unwrap_or(1), self.page.stop);
        let resumed = (stop.position() == entry.position).then_some(stop.2.min(size));
        let room =
            u32::try_from(self.max_messages.saturating_sub(self.page.scanned).max(1)).unwrap_or(u32::MAX);
        let (range, is_last_range) = if self.is_backward {
            let end = resumed.unwrap_or(size);
            (end.saturating_sub(room)..end, end <= room)
        } else {
            let start = resumed.unwrap_or(0);
            (start..size.min(start.saturating_add(room)), size - start <= room)
        };
        let mut bodies: VecDeque<_> = match batch {
            _ if metadata.marker_type.is_some() => VecDeque::new(),
            Some(size) => {
                range.clone().zip(Batch::new(size, payload).flatten().skip(range.start as usize)).collect()
            }
            None => range.zip([whole(&metadata, payload)]).collect(),
        };
        let decoder =
            schema_version(entry).and_then(|number| decoders.get(&number)).filter(|_| !is_chunk(&metadata));
        while let Some((index, body)) = if self.is_backward { bodies.pop_back() } else { bodies.pop_front() }
        {
            self.page.scanned += 1;
            self.page.stop = place(index + u32::from(!self.is_backward));
            let (is_readable, is_batched) = (problem.is_none(), batch.is_some());
            let candidate = Candidate {
                place: place(index),
                metadata: &metadata,
                body,
                is_readable,
                is_batched,
                decoder,
            };
            if !candidate.body.compacted_out
                && let Some(mut message) = self.selector.select(&candidate, &mut self.bytes)
            {
                message.notes.extend(problem.clone().into_iter().chain(self.notes(entry, &metadata, index)));
                self.page.messages.push(message);
            }
            if self.is_full() && !bodies.is_empty() {
                return false;
            }
        }
        if is_last_range || metadata.marker_type.is_some() {
            self.page.stop =
                Place::before(if self.is_backward { entry.position } else { entry.position.next() });
            return true;
        }
        false
    }

    fn notes(
        &self,
        entry: &Entry,
        metadata: &Metadata<'_>,
        index: u32,
    ) -> impl Iterator<Item = String> + use<> {
        let transaction = match self.topic.transaction_state(entry) {
            TransactionState::Open => Some("transaction open"),
            TransactionState::Aborted => Some("transaction aborted"),
            _ => None,
        };
        let acknowledgement = self.subscription.as_ref().map(|subscription| {
            if subscription.is_acknowledged(entry.position, index) {
                "not in the backlog"
            } else {
                "in the backlog"
            }
        });
        let codec = usize::try_from(metadata.compression).ok();
        let codec =
            codec.and_then(|codec| ["LZ4", "ZLIB", "ZSTD", "SNAPPY"].get(codec.checked_sub(1)?).copied());
        let chunk = metadata.chunk_id.zip(metadata.chunks).filter(|_| is_chunk(metadata));
        let others = [
            chunk.map(|(index, count)| format!("chunk {} of {count}", u64::from(index) + 1)),
            schema_version(entry).map(|number| format!("schema version {number}")),
            metadata.replicated_from.map(|cluster| format!("from cluster {}", field(cluster.as_bytes()))),
        ];
        [acknowledgement, transaction, codec]
            .into_iter()
            .flatten()
            .map(str::to_owned)
            .chain(others.into_iter().flatten())
    }
}

impl Service {
    /// Performs `search` on one partition, with its limits divided by `divisor`. Returns the [`Page`].
    pub(in crate::service) async fn scan(
        &self,
        name: &TopicName,
        search: &Search,
        divisor: u64,
    ) -> Result<Value, Refusal> {
        let busy = |_| Refusal::temporary("too many searches for messages are in progress");
        let _turn = timeout(MAX_WAIT, self.scans.0.acquire()).await.map_err(busy)?;
        let slow = |_| Refusal::temporary(format!("the storage of {name} did not respond in time"));
        Ok(json!(timeout(MAX_WAIT, self.scan_page(name, search, divisor.max(1))).await.map_err(slow)??))
    }

    async fn scan_page(&self, name: &TopicName, search: &Search, divisor: u64) -> Result<Page, Refusal> {
        let mut page = Page { is_complete: true, ..Page::default() };
        let Some(topic) = self.topics.stored(name).await? else { return Ok(page) };
        let subscription = match &search.subscription {
            Some(subscription) => self.subscription(&topic, subscription).await?,
            None => None,
        };
        page.has_subscription = subscription.is_some();
        let end = Place::before(topic.ledger().last_confirmed().next());
        let own = |places: &super::Places| places.get(&index_of(name)).copied().unwrap_or(Place::FIRST);
        let bound;
        (page.stop, bound) = match &search.start {
            Start::After(places) => (own(places), end),
            Start::Time(time_ms) => {
                (Place::before(ask(|done| topic.position_at_time(*time_ms, done)).await?), end)
            }
            Start::Subscription => {
                (subscription.as_ref().map_or(end, |each| Place::before(each.first_unacked())), end)
            }
            Start::Before(places) => (own(places), Place::FIRST),
            // A place after the end belongs to a deleted topic of the same name.
            Start::Since(places) => {
                (end, Some(own(places)).filter(|place| *place <= end).unwrap_or(Place::FIRST))
            }
        };
        page.stop = search.resume.get(&index_of(name)).copied().unwrap_or(page.stop);
        page.end = end;
        let mut scan = Scan {
            topic,
            subscription,
            selector: Selector::new(search.filter.clone(), search.max_text_bytes)?,
            is_backward: search.start.is_backward(),
            bound,
            limit: search.limit,
            max_messages: MAX_SCANNED_MESSAGES / divisor,
            max_bytes: MAX_SCANNED_BYTES / divisor,
            bytes: 0,
            window: 8,
            formats: BTreeMap::new(),
            page,
        };
        let deadline = Instant::now() + MAX_SCAN_TIME / u32::try_from(divisor).unwrap_or(u32::MAX);
        while let Some(next) = scan.next_position() {
            let (mut entries, mut schema) = (scan.read(next).await?, None);
            // At most one schema is parsed before the limits are checked again.
            let is_new =
                |entry: &Entry| schema_version(entry).filter(|number| !scan.formats.contains_key(number));
            if let Some(number) = entries.iter().find_map(is_new) {
                let other =
                    entries.iter().position(|entry| is_new(entry).is_some_and(|other| other != number));
                entries.truncate(other.unwrap_or(entries.len()));
                schema = Some((number, self.schemas.of(name).get(Some(number)).await?));
            }
            let visited = tokio::task::spawn_blocking(move || {
                scan.visit(&entries, schema);
                scan
            });
            scan = visited.await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))?;
            if scan.is_full() || !search.filter.is_empty() && Instant::now() >= deadline {
                break;
            }
        }
        if let ([message], 1) = (&mut scan.page.messages[..], search.limit) {
            message.subscriptions = self.acknowledgements(&scan.topic, message.place).await?;
        }
        Ok(Page { is_complete: scan.next_position().is_none(), ..scan.page })
    }

    /// Returns whether each durable subscription has acknowledged the message after `place`.
    async fn acknowledgements(&self, topic: &Topic, place: Place) -> Result<Vec<(String, bool)>, Refusal> {
        let mut states = Vec::new();
        for info in topic.subscriptions().into_iter().take(MAX_SUBSCRIPTIONS) {
            let found = self.subscription(topic, &info.name).await?;
            states.extend(found.map(|found| (info.name, found.is_acknowledged(place.position(), place.2))));
        }
        Ok(states)
    }
}
