//! Scans one topic or partition in either direction, on its owner.

mod backlog;
pub(super) mod copies;
pub(super) mod effect;
pub(super) mod tally;
mod visit;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use folio_broker::ledger::{Entry, ManagedCursor, ReadBounds};
use folio_broker::{Position, SubscribeError, Subscription, Topic};
use folio_wire::protocol::command::ErrorCode;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use self::visit::{NewSchema, schema_version};
use super::message::{Message, Selector};
use super::{MAX_SCANNED_BYTES, MAX_SCANNED_MESSAGES, Page, Place, Places, Search, Start, partition_index};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::schema::Format;
use crate::service::Service;

/// The number of scans that run at a time, which bounds their memory and the cores that they use.
const MAX_SCANS: usize = 2;
/// How long a scan waits for its turn, and how long it then may take if the store does not respond.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The time after which a search with a filter starts no further read. Its partitions share it.
const MAX_SCAN_TIME: Duration = Duration::from_secs(2);
/// The number of subscriptions that a single message reports.
const MAX_SUBSCRIPTIONS: usize = 200;
/// The number of a batch's messages whose acknowledgements are checked, because a producer can claim any size.
const MAX_CHECKED_INDEXES: u32 = 1 << 16;
const FIRST_READ_ENTRIES: u16 = 8;
const MAX_READ_ENTRIES: u16 = 512;
const MAX_READ_BYTES: u64 = 1 << 20;

/// Limits the number of concurrent scans on one server.
pub(in crate::service) struct Scans(Semaphore);

impl Default for Scans {
    fn default() -> Self {
        Self(Semaphore::new(MAX_SCANS))
    }
}

impl Scans {
    /// Waits for a turn, and runs a `scan` of the topic `name` with a time limit.
    pub(in crate::service) async fn run<T>(
        &self,
        name: &TopicName,
        scan: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let busy = |_| Refusal::temporary("too many searches for messages are in progress");
        let _turn = timeout(MAX_WAIT, self.0.acquire()).await.map_err(busy)?;

        let slow = |_| Refusal::temporary(format!("the storage of {name} did not respond in time"));
        timeout(MAX_WAIT, scan).await.map_err(slow)?
    }
}

async fn read_entries(
    cursor: &ManagedCursor,
    max_entries: u16,
    last: Position,
) -> Result<Vec<Entry>, Refusal> {
    let bounds =
        ReadBounds { max_entries: max_entries.into(), max_bytes: MAX_READ_BYTES, max_position: last };
    let read = cursor.try_next_entries(bounds).await;
    let entries = read.map_err(|error| SubscribeError::Cursor(error.into()))?;

    Ok(entries.into_iter().map(Entry::detach).collect())
}

struct Scan {
    topic: Topic,
    subscription: Option<Subscription>,
    selector: Selector,
    is_backward: bool,
    /// The place at which the scan is complete.
    bound: Place,
    /// The maximum number of messages to select.
    limit: usize,
    /// The maximum number of messages to compare with the filter.
    max_messages: u64,
    max_bytes: u64,
    scanned_bytes: u64,
    /// The number of entries in the next read.
    window: u16,
    /// The parsed schemas by version. `None` marks a missing or invalid schema, so that it is not fetched again.
    formats: BTreeMap<u64, Option<Format>>,
    page: Page,
}

impl Scan {
    fn has_reached_limit(&self) -> bool {
        self.page.messages.len() >= self.limit
            || self.page.scanned >= self.max_messages
            || self.scanned_bytes >= self.max_bytes
    }

    /// Returns the next entry in the scan's direction, unless the scan is complete.
    fn next_position(&self) -> Option<Position> {
        let ledger = self.topic.ledger();
        let stop = self.page.stop;
        let next = if !self.is_backward {
            ledger.valid_from(stop.position())
        } else if stop.batch_index == 0 {
            ledger.before(stop.position())
        } else {
            // The scan has stopped within a batch, whose earlier messages have yet to be visited.
            ledger.before(stop.position().next())
        };

        let is_in_range =
            if self.is_backward { next >= self.bound.position() } else { next < self.bound.position() };
        (is_in_range && ledger.contains(next)).then_some(next)
    }

    /// Reads entries from `next` on, in the scan's direction.
    async fn read(&mut self, next: Position) -> Result<Vec<Entry>, Refusal> {
        // The reads start small and grow, because a few entries fill a page unless there is a filter.
        let window = self.window;
        self.window = (window * 4).min(MAX_READ_ENTRIES);

        if self.is_backward {
            return self.read_backward(next, window).await;
        }

        let ledger = self.topic.ledger();
        read_entries(&ledger.cursor(next, || ()), window, ledger.before(self.bound.position())).await
    }

    /// Returns up to `window` entries that end with `last`, newest first.
    async fn read_backward(&mut self, last: Position, window: u16) -> Result<Vec<Entry>, Refusal> {
        // A cursor reads only forward, so it starts one window earlier in the same ledger.
        let first = Position { entry: (last.entry + 1 - i64::from(window)).max(0), ..last };
        let cursor = self.topic.ledger().cursor(first.max(self.bound.position()), || ());
        let mut entries = VecDeque::new();
        let mut bytes = 0;

        while cursor.position() <= last {
            let read = read_entries(&cursor, window, last).await?;
            if read.is_empty() {
                break;
            }
            bytes += read.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
            entries.extend(read);

            // To bound the memory, only the newest entries are retained. The others are read again, with a window
            // that suits their size.
            while bytes > MAX_READ_BYTES && entries.len() > 1 {
                let dropped_bytes = entries.pop_front().map_or(0, |entry| entry.payload.len() as u64);
                bytes -= dropped_bytes;
                self.scanned_bytes += dropped_bytes;
                self.window = u16::try_from(entries.len()).unwrap_or(window);
            }
        }

        Ok(entries.into_iter().rev().collect())
    }

    /// Returns the first unparsed schema version in `entries`, and truncates them before a second such version.
    ///
    /// At most one schema is then parsed before the limits are checked again.
    fn limit_to_one_new_schema(&self, entries: &mut Vec<Entry>) -> Option<u64> {
        let new_version =
            |entry: &Entry| schema_version(entry).filter(|number| !self.formats.contains_key(number));
        let first = entries.iter().find_map(new_version)?;

        if let Some(index) =
            entries.iter().position(|entry| new_version(entry).is_some_and(|number| number != first))
        {
            entries.truncate(index);
        }
        Some(first)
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
        let page = self.scans.run(name, Box::pin(self.scan_page(name, search, divisor.max(1)))).await?;
        Ok(json!(page))
    }

    async fn scan_page(&self, name: &TopicName, search: &Search, divisor: u64) -> Result<Page, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else {
            return Ok(Page { is_complete: true, ..Page::default() });
        };
        let mut scan = self.start_scan(topic, partition_index(name), search, divisor).await?;
        let deadline = Instant::now() + MAX_SCAN_TIME / u32::try_from(divisor).unwrap_or(u32::MAX);

        while let Some(next) = scan.next_position() {
            let mut entries = scan.read(next).await?;
            let schema = match scan.limit_to_one_new_schema(&mut entries) {
                Some(number) => {
                    Some(NewSchema { number, version: self.schemas.of(name).get_stored(number).await? })
                }
                None => None,
            };

            // Decompressing, decoding and matching would delay the other connections of a network thread.
            let visited = tokio::task::spawn_blocking(move || {
                scan.visit(&entries, schema);
                scan
            });
            scan = visited.await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))?;

            let is_out_of_time = !search.filter.is_empty() && Instant::now() >= deadline;
            if scan.has_reached_limit() || is_out_of_time {
                break;
            }
        }

        if search.limit == 1
            && let [message] = &mut scan.page.messages[..]
        {
            self.add_subscriptions(&scan.topic, message).await?;
        }
        Ok(Page { is_complete: scan.next_position().is_none(), ..scan.page })
    }

    /// Finds the range that `search` covers in one partition, and returns a scan at the start of that range.
    async fn start_scan(
        &self,
        topic: Topic,
        partition: u32,
        search: &Search,
        divisor: u64,
    ) -> Result<Scan, Refusal> {
        let subscription = match &search.subscription {
            Some(name) => self.subscription(&topic, name).await?,
            None => None,
        };
        let end = Place::before(topic.ledger().last_confirmed().next());
        let place_in = |places: &Places| places.get(&partition).copied().unwrap_or(Place::FIRST);

        let start = match &search.start {
            Start::After(places) | Start::Before(places) => place_in(places),
            Start::Time(time_ms) => Place::before(topic.position_at_time(*time_ms).await?),
            Start::Subscription => {
                subscription.as_ref().map_or(end, |subscription| Place::before(subscription.first_unacked()))
            }
            Start::Since(_) => end,
        };
        let start = search.resume.get(&partition).copied().unwrap_or(start);

        let bound = match &search.start {
            Start::After(_) | Start::Time(_) | Start::Subscription => end,
            // A place after the end belongs to a deleted topic of the same name, and is ignored.
            Start::Since(places) if place_in(places) <= end => place_in(places),
            Start::Since(_) | Start::Before(_) => Place::FIRST,
        };

        let has_subscription = subscription.is_some();
        let is_compacted = topic.compaction_status().horizon.is_some();
        Ok(Scan {
            page: Page { stop: start, end, has_subscription, is_compacted, ..Page::default() },
            topic,
            subscription,
            selector: Selector::new(search)?,
            is_backward: search.start.is_backward(),
            bound,
            limit: search.limit,
            max_messages: MAX_SCANNED_MESSAGES / divisor,
            max_bytes: MAX_SCANNED_BYTES / divisor,
            scanned_bytes: 0,
            window: FIRST_READ_ENTRIES,
            formats: BTreeMap::new(),
        })
    }

    /// Adds to `message` whether each durable subscription has acknowledged it.
    async fn add_subscriptions(&self, topic: &Topic, message: &mut Message) -> Result<(), Refusal> {
        let all = topic.subscriptions();
        if all.len() > MAX_SUBSCRIPTIONS {
            message.notes.push(format!("{} subscriptions not shown", all.len() - MAX_SUBSCRIPTIONS));
        }

        let place = message.place;
        for info in all.into_iter().take(MAX_SUBSCRIPTIONS) {
            if let Some(subscription) = self.subscription(topic, &info.name).await? {
                let is_acknowledged = subscription.is_acknowledged(place.position(), place.batch_index);
                message.subscriptions.push((info.name, is_acknowledged));
            }
        }
        Ok(())
    }
}
