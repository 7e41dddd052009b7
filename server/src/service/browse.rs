//! Searches the stored messages of a topic, with bounded work and without affecting any subscription.
//!
//! The owner of each partition [scans](scan) it. The broker that received the request merges their pages.

mod message;
mod scan;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use folio_broker::Position;
use serde::{Deserialize, Serialize};

pub(crate) use self::message::{Filter, Message, Payload};
pub(super) use self::scan::Scans;
use super::Service;
use super::steps::Step;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The maximum number of partitions that one search covers.
pub(crate) const MAX_PARTITIONS: usize = 64;
/// The number of messages at which a search stops. Its partitions share it.
const MAX_SCANNED_MESSAGES: u64 = 100_000;
/// The same for the bytes that a search reads, decompresses and decodes.
const MAX_SCANNED_BYTES: u64 = 32 << 20;

/// The boundary before the message that has this ledger ID, entry ID and batch index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Place(pub(crate) i64, pub(crate) i64, pub(crate) u32);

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
pub(crate) type Places = BTreeMap<u32, Place>;

/// Where a search starts, and its direction. A partition without a place has one before its first message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Start {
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
pub(crate) struct Search {
    pub(crate) start: Start,
    pub(crate) filter: Filter,
    /// The subscription whose acknowledgements are reported.
    pub(crate) subscription: Option<String>,
    /// The maximum number of messages to return. With 1, the message reports all durable subscriptions.
    pub(crate) limit: usize,
    /// The length at which a payload is cut.
    pub(crate) max_text_bytes: usize,
}

/// What one partition has contributed to a search.
#[derive(Debug, Serialize, Deserialize)]
struct Page {
    /// In the direction of the search.
    messages: Vec<Message>,
    scanned: u64,
    /// Where the scan has stopped.
    stop: Place,
    is_complete: bool,
    /// The place after the last message, when the scan began.
    end: Place,
}

/// The result of a search.
#[derive(Default)]
pub(crate) struct Found {
    /// In the direction of the search, each with the index of its partition.
    pub(crate) messages: Vec<(u32, Message)>,
    /// The number of messages that were compared with the filter.
    pub(crate) scanned: u64,
    /// Where a further search must start, or `None` if no message is left.
    pub(crate) rest: Option<Places>,
    /// The places after the last messages.
    pub(crate) end: Places,
}

fn index_of(name: &TopicName) -> u32 {
    name.parent().map_or(0, |(_, index)| index)
}

/// Merges pages by publish time. The messages of each partition keep their order.
fn merge(pages: Vec<(u32, Page)>, limit: usize, is_backward: bool) -> Found {
    let (mut found, mut rest, mut is_complete) = (Found::default(), Places::new(), true);
    let mut queues = BTreeMap::new();
    for (index, page) in pages {
        (found.scanned, is_complete) = (found.scanned + page.scanned, is_complete && page.is_complete);
        found.end.insert(index, page.end);
        rest.insert(index, page.stop);
        queues.insert(index, page.messages.into_iter().peekable());
    }
    let rank = |index: u32, message: &Message| {
        Reverse((if is_backward { !message.publish_time_ms } else { message.publish_time_ms }, index))
    };
    let mut heads: BinaryHeap<_> =
        queues.iter_mut().filter_map(|(index, queue)| Some(rank(*index, queue.peek()?))).collect();
    while found.messages.len() < limit
        && let Some(Reverse((_, index))) = heads.pop()
        && let Some(queue) = queues.get_mut(&index)
    {
        found.messages.extend(queue.next().map(|message| (index, message)));
        heads.extend(queue.peek().map(|next| rank(index, next)));
    }
    for (index, mut queue) in queues {
        if let Some(Message { place: Place(ledger, entry, batch_index), .. }) = queue.next() {
            rest.insert(index, Place(ledger, entry, batch_index + u32::from(is_backward)));
            is_complete = false;
        }
    }
    Found { rest: (!is_complete).then_some(rest), ..found }
}

impl Service {
    /// Searches `parts`, which are a persistent topic or at most [`MAX_PARTITIONS`] partitions of one.
    pub(crate) async fn browse(&self, parts: &[TopicName], search: Search) -> Result<Found, Refusal> {
        let (limit, is_backward) = (search.limit, search.start.is_backward());
        let step = Step::Browse { search: Box::new(search), parts: parts.len() as u64 };
        let pages: Vec<Page> = self.on_owners(parts, step).await?;
        Ok(merge(parts.iter().map(index_of).zip(pages).collect(), limit, is_backward))
    }
}
