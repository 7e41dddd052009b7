//! Lets the subscriptions of a topic share the work of parsing its entries.
//!
//! A broker has one table of pages, so its size does not depend on the number of topics. Each page holds the
//! [`RoutingMetadata`] of consecutive entries, and has one possible place in the table. Nothing needs invalidation,
//! because an entry never changes, and a topic gets a new ID each time that it is opened.

use folio_ledger::Position;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Arc, Mutex, OnceLock};

use super::shared::{Hashing, RoutingMetadata, RoutingParser};
use crate::consumer::Message;

/// The entries of a page, for each of which [`Page::parsed`] has a bit.
const PAGE_ENTRIES: usize = u64::BITS as usize;
/// The pages of the table, which then takes less than 1 MiB.
const PAGES: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq)]
struct PageKey {
    topic_id: u64,
    hashing: Hashing,
    first: Position,
}

impl PageKey {
    /// Returns the page's place in the table. The pages of a ledger are adjacent, so they evict each other late.
    #[expect(clippy::cast_possible_truncation, reason = "the remainder is below `PAGES`")]
    fn slot(self) -> usize {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

        let parts = [self.topic_id, self.hashing as u64, self.first.ledger.cast_unsigned()];
        let hash = parts.into_iter().fold(0, |hash: u64, part| (hash ^ part).wrapping_mul(GOLDEN_RATIO));
        let page = self.first.entry.cast_unsigned() / PAGE_ENTRIES as u64;
        (((hash >> 32) + page) % PAGES as u64) as usize
    }
}

/// Returns the first position of the page of `message`, and the message's index in that page.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "the remainder is below `PAGE_ENTRIES`")]
fn locate(message: &Message) -> (Position, usize) {
    let Position { ledger, entry } = message.position;
    let index = entry.cast_unsigned() % PAGE_ENTRIES as u64;
    (Position { ledger, entry: entry - index.cast_signed() }, index as usize)
}

struct Page {
    key: Option<PageKey>,
    /// A bit for each element of `entries` that belongs to `key`.
    parsed: u64,
    entries: [RoutingMetadata; PAGE_ENTRIES],
}

impl Default for Page {
    fn default() -> Self {
        Self { key: None, parsed: 0, entries: [RoutingMetadata::default(); PAGE_ENTRIES] }
    }
}

/// A place in the table. Its page is allocated on first use.
type Slot = Mutex<Option<Box<Page>>>;

/// The recently parsed entries of all topics of a broker.
#[derive(Default)]
pub(crate) struct ParseCache {
    /// Allocated on first use. No thread waits for these locks, so they have no place in the lock order.
    pages: OnceLock<Box<[Slot]>>,
    next_topic_id: AtomicU64,
}

struct Scope {
    cache: Arc<ParseCache>,
    topic_id: u64,
}

/// A handle to the entries of one open topic. The topic holds one, and each subscription a clone.
#[derive(Clone)]
pub(crate) struct ParsedEntries(Arc<Scope>);

impl ParsedEntries {
    pub(crate) fn new(cache: &Arc<ParseCache>) -> Self {
        // Relaxed: the ID only needs to be unique.
        let topic_id = cache.next_topic_id.fetch_add(1, Ordering::Relaxed);
        Self(Arc::new(Scope { cache: Arc::clone(cache), topic_id }))
    }

    /// Passes each of `messages` to `visit` with its metadata. They must be unmodified entries of the topic's log.
    #[inline]
    pub(super) fn for_each(
        &self,
        parser: &mut RoutingParser,
        messages: &[Message],
        mut visit: impl FnMut(&Message, RoutingMetadata),
    ) {
        // A lone subscription would only evict the entries of other topics.
        let has_other_subscriptions = Arc::strong_count(&self.0) > 2;
        let Some(hashing) = parser.hashing().filter(|_| has_other_subscriptions) else {
            return parse_each(parser, messages, &mut visit);
        };

        let pages = self.0.cache.pages.get_or_init(|| (0..PAGES).map(|_| Mutex::default()).collect());
        for run in messages.chunk_by(|left, right| locate(left).0 == locate(right).0) {
            let key = PageKey { topic_id: self.0.topic_id, hashing, first: locate(&run[0]).0 };
            let Some(mut slot) = pages[key.slot()].try_lock() else {
                parse_each(parser, run, &mut visit);
                continue;
            };
            let page = slot.get_or_insert_default();
            if page.key.replace(key) != Some(key) {
                page.parsed = 0;
            }

            for message in run {
                let (_, index) = locate(message);
                if page.parsed & (1 << index) == 0 {
                    page.entries[index] = parser.parse(&message.payload);
                    page.parsed |= 1 << index;
                }
                visit(message, page.entries[index]);
            }
        }
    }
}

#[inline]
fn parse_each(
    parser: &mut RoutingParser,
    messages: &[Message],
    visit: &mut impl FnMut(&Message, RoutingMetadata),
) {
    for message in messages {
        visit(message, parser.parse(&message.payload));
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
