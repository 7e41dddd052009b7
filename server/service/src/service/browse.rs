//! Searches the stored messages of a topic, with bounded work and without affecting any subscription.
//!
//! The owner of each partition [scans](scan) it. The broker that received the request merges their pages.

mod message;
mod scan;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use folio_broker::Position;
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};

pub use self::message::{Filter, Message, Payload};
pub(super) use self::scan::Scans;
use super::Service;
use super::steps::Step;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The maximum number of partitions that one search covers.
pub const MAX_PARTITIONS: usize = 64;
/// The number of messages at which a search stops. Its partitions share it.
const MAX_SCANNED_MESSAGES: u64 = 100_000;
/// The same for the bytes that a search reads, decompresses and decodes.
const MAX_SCANNED_BYTES: u64 = 32 << 20;

/// The boundary before the message that has this ledger ID, entry ID and batch index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place(pub i64, pub i64, pub u32);

impl Default for Place {
    fn default() -> Self {
        Self::FIRST
    }
}

impl Place {
    const FIRST: Self = Self::before(Position::EARLIEST);

    const fn before(position: Position) -> Self {
        Self(position.ledger, position.entry, 0)
    }

    fn position(self) -> Position {
        Position { ledger: self.0, entry: self.1 }
    }
}

/// A place for each partition. A topic without partitions has the index 0.
pub type Places = BTreeMap<u32, Place>;

/// Where a search starts, and its direction. A partition without a place has one before its first message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// Forward from these places.
    After(Places),
    /// Forward from a publish time, in milliseconds since the Unix epoch.
    Time(u64),
    /// Forward from a subscription's first unacknowledged entry.
    Subscription,
    /// Backward from these places.
    Before(Places),
    /// Backward from the end, as far as these places.
    Since(Places),
}

impl Start {
    pub(crate) fn is_backward(&self) -> bool {
        matches!(self, Self::Before(_) | Self::Since(_))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Search {
    pub start: Start,
    /// Replaces the start of the partitions that an earlier scan has left incomplete.
    pub resume: Places,
    pub filter: Filter,
    /// The subscription whose acknowledgements are reported.
    pub subscription: Option<String>,
    /// The maximum number of messages to return. With 1, the message reports all durable subscriptions.
    pub limit: usize,
    /// The length at which a payload is cut.
    pub max_text_bytes: usize,
}

/// What one partition has contributed to a search.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Page {
    /// In the direction of the search.
    messages: Vec<Message>,
    scanned: u64,
    /// Where the scan has stopped.
    stop: Place,
    /// The publish time of the last entry that was visited.
    reached_ms: Option<u64>,
    is_complete: bool,
    has_subscription: bool,
    /// The place after the last message, when the scan began.
    end: Place,
}

/// The result of a search.
#[derive(Default)]
pub struct Found {
    /// In the direction of the search, each with the index of its partition.
    pub messages: Vec<(u32, Message)>,
    /// The number of messages that were compared with the filter.
    pub scanned: u64,
    /// Where a further search must start, or `None` if no message is left.
    pub rest: Option<Places>,
    /// The places after the last messages.
    pub end: Places,
}

fn index_of(name: &TopicName) -> u32 {
    name.parent().map_or(0, |(_, index)| index)
}

/// Merges pages by publish time, as far as all have been scanned. The messages of each partition keep their order.
fn merge(pages: BTreeMap<u32, Page>, limit: usize, is_backward: bool) -> Found {
    let (mut found, mut rest, mut is_complete) = (Found::default(), Places::new(), true);
    let (mut queues, mut frontiers) = (BTreeMap::new(), BTreeMap::new());
    for (index, page) in pages {
        (found.scanned, is_complete) = (found.scanned + page.scanned, is_complete && page.is_complete);
        found.end.insert(index, page.end);
        rest.insert(index, page.stop);
        frontiers.extend(page.reached_ms.filter(|_| !page.is_complete).map(|time_ms| (index, time_ms)));
        queues.insert(index, VecDeque::from(page.messages));
    }
    // After its messages, an incomplete partition has the rank of the time that it has reached.
    let rank = |index: u32, queue: &VecDeque<Message>| {
        let time_ms =
            queue.front().map(|message| message.publish_time_ms).or(frontiers.get(&index).copied())?;
        Some(Reverse((if is_backward { !time_ms } else { time_ms }, queue.is_empty(), index)))
    };
    let mut heads: BinaryHeap<_> = queues.iter().filter_map(|(index, queue)| rank(*index, queue)).collect();
    while found.messages.len() < limit
        && let Some(Reverse((_, _, index))) = heads.pop()
        && let Some(queue) = queues.get_mut(&index)
        && let Some(message) = queue.pop_front()
    {
        found.messages.push((index, message));
        heads.extend(rank(index, queue));
    }
    for (index, mut queue) in queues {
        if let Some(Message { place: Place(ledger, entry, batch_index), .. }) = queue.pop_front() {
            rest.insert(index, Place(ledger, entry, batch_index + u32::from(is_backward)));
            is_complete = false;
        }
    }
    Found { rest: (!is_complete).then_some(rest), ..found }
}

impl Service {
    /// Searches `parts`, which are a persistent topic or at most [`MAX_PARTITIONS`] partitions of one.
    pub async fn browse(&self, parts: &[TopicName], search: Search) -> Result<Found, Refusal> {
        let scan = async |parts: &[TopicName], search: Search, divisor: usize| {
            let step = Step::Browse { search: Box::new(search), divisor: divisor as u64 };
            let pages: Vec<Page> = self.on_owners(parts, step).await?;
            Ok::<BTreeMap<_, _>, Refusal>(parts.iter().map(index_of).zip(pages).collect())
        };
        let mut pages = scan(parts, search.clone(), parts.len()).await?;
        if let Some(name) =
            search.subscription.as_ref().filter(|_| !pages.values().any(|page| page.has_subscription))
        {
            return Err(Refusal::new(
                ErrorCode::SubscriptionNotFound,
                format!("the topic has no subscription {name:?}"),
            ));
        }
        // The partitions that have used up their share of the limits get those of the others.
        let exhausted =
            pages.iter().filter(|(_, page)| !page.is_complete && page.messages.len() < search.limit);
        let resume: Places = exhausted.map(|(index, page)| (*index, page.stop)).collect();
        if (1..parts.len()).contains(&resume.len()) {
            let names: Vec<_> =
                parts.iter().filter(|name| resume.contains_key(&index_of(name))).cloned().collect();
            let divisor = (parts.len() * names.len()).div_ceil(parts.len() - names.len());
            for (index, mut later) in scan(&names, Search { resume, ..search.clone() }, divisor).await? {
                let Page { mut messages, scanned, end, .. } = pages.remove(&index).unwrap_or_default();
                messages.append(&mut later.messages);
                pages.insert(index, Page { messages, scanned: scanned + later.scanned, end, ..later });
            }
        }
        Ok(merge(pages, search.limit, search.start.is_backward()))
    }
}
