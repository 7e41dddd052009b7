//! Lets a producer finish a chunked message although the backlog quota is exceeded.
//!
//! A consumer acknowledges no chunk before it has the last one. Stopping the producer in between would leave
//! a backlog that nothing can reduce. A producer name with an unfinished message is therefore neither closed
//! nor held, until the message is finished or the name has published twice its size. Eviction leaves twice
//! its published part for a while, because dropping any chunk loses the whole message.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use folio_ledger::{Entry, ScanOptions};
use folio_sync::Arc;
use folio_sync::atomic::Ordering;

use super::chunk::Chunk;
use super::{ProducerState, Publisher, stream_producer_name};
use crate::error::CloseReason;
use crate::util::stamp::Stamp;

/// Maximum number of names to track. It bounds what producers that abandon their messages leave behind.
const MAX_NAMES: usize = 10_000;
/// Maximum number of messages to track for a name. A replication stream can interleave several.
const MAX_MESSAGES: usize = 64;
/// Twice the largest size that a chunked message can declare.
const MAX_ALLOWANCE: u64 = 4 << 30;
/// The number of entries at the end of a topic that recovery searches for unfinished messages.
const RECOVERED_ENTRIES: usize = 16;

/// A chunked message whose last chunk has not been published.
#[derive(Clone, Copy)]
struct Message {
    /// A hash of its original producer's name and its sequence ID.
    key: u64,
    /// The bytes that the producer name may still publish before the message counts as abandoned.
    allowance: u64,
    /// The size of its chunks so far. Unlike its declared size, a producer cannot overstate this.
    published: u64,
}

impl Message {
    /// Returns the message that `entry` is a chunk of, and whether the entry is its last chunk.
    fn of(entry: &[u8]) -> Option<(Self, bool)> {
        let metadata = folio_wire::Entry::parse_trusted(entry).ok()?.metadata;
        let (chunk, mut hasher) = (Chunk::of(&metadata, entry)?, DefaultHasher::new());
        (metadata.producer_name, chunk.sequence).hash(&mut hasher);
        let allowance = (2 * u64::from(chunk.count)).saturating_mul(entry.len() as u64).min(MAX_ALLOWANCE);
        Some((Self { key: hasher.finish(), allowance, published: 0 }, chunk.is_last()))
    }
}

/// The unfinished messages of a topic, by producer name. No list is empty.
#[derive(Default)]
pub(super) struct Unfinished(BTreeMap<String, Vec<Message>>);

impl Unfinished {
    /// Returns the highest allowance of the unfinished messages of `name`, or `None` if it has none.
    fn allowance(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.iter().map(|message| message.allowance).max()
    }

    /// Records an entry of `bytes` that `name` has published. `chunk` is the result of [`Message::of`].
    ///
    /// Returns the published size of the chunk's message, or 0 for another entry.
    fn record(&mut self, name: &str, bytes: usize, chunk: Option<(Message, bool)>) -> u64 {
        let (name, mut messages) = self.0.remove_entry(name).unwrap_or_else(|| (name.to_owned(), Vec::new()));
        let mut published = 0;
        if let Some((new, is_last)) = chunk {
            let index = messages.iter().position(|message| message.key == new.key);
            let message = index.map_or(new, |index| messages.remove(index));
            published = message.published + bytes as u64;
            if !is_last {
                messages.drain(..messages.len().saturating_sub(MAX_MESSAGES - 1));
                messages.push(Message { published, ..message });
            }
        }
        messages.retain_mut(|message| {
            message.allowance = message.allowance.saturating_sub(bytes as u64);
            message.allowance > 0
        });
        if !messages.is_empty() {
            if self.0.len() >= MAX_NAMES {
                self.0.pop_first();
            }
            self.0.insert(name, messages);
        }
        published
    }
}

impl ProducerState {
    /// Tracks the chunked message that `entry` may be part of.
    ///
    /// Returns `false`, and closes the producer, if it was open only to finish a message and has done so.
    #[cold]
    pub(super) fn track_chunks(this: &Arc<Self>, entry: &[u8]) -> bool {
        let Some(enforcer) = this.publisher.quota.get() else { return true };
        // Relaxed: only the owner of the producer's handle uses the flag.
        let (mut chunk, was_chunking) = (Message::of(entry), this.is_chunking.load(Ordering::Relaxed));
        if chunk.is_none() && !was_chunking {
            return true;
        }
        let allowance = enforcer.unfinished.lock().allowance(&this.name);
        if (allowance.is_none() || chunk.is_some()) && was_chunking && this.publisher.is_blocked_by_quota() {
            let Some(allowance) = allowance else {
                Publisher::remove(&this.publisher, this, CloseReason::Quota, None);
                return false;
            };
            // Otherwise overlapping messages could exceed the quota without limit.
            chunk = chunk.map(|(message, is_last)| (Message { allowance, ..message }, is_last));
        }
        let published = enforcer.unfinished.lock().record(&this.name, entry.len(), chunk);
        enforcer.reserve(2 * published);
        this.is_chunking.store(allowance.is_some() || chunk.is_some(), Ordering::Relaxed);
        true
    }
}

impl Publisher {
    /// Returns `true` if the quota does not apply to the producer `name`, because it must finish a message.
    pub(crate) fn has_unfinished_message(&self, name: &str) -> bool {
        self.quota.get().is_some_and(|enforcer| enforcer.unfinished.lock().0.contains_key(name))
    }

    /// Finds the unfinished messages at the end of the topic, if the quota would block their producers.
    pub(crate) async fn recover_unfinished(this: Arc<Self>) {
        if !this.is_blocked_by_quota() {
            return;
        }
        let last = this.ledger.last_confirmed();
        let first = (1..RECOVERED_ENTRIES).fold(last, |position, _| this.ledger.before(position));
        let (cursor, publisher) = (this.ledger.cursor(first, || ()), Arc::clone(&this));
        let visit = move |entry: &Entry| {
            if let Some(enforcer) = publisher.quota.get()
                && let chunk @ Some(_) = Message::of(&entry.payload)
                && let Ok(folio_wire::Entry { metadata, .. }) =
                    folio_wire::Entry::parse_trusted(&entry.payload)
            {
                let stream = Stamp::of(&metadata).map(|stamp| stream_producer_name(stamp.stream));
                let name = stream.as_deref().unwrap_or(metadata.producer_name);
                enforcer.unfinished.lock().record(name, entry.payload.len(), chunk);
            }
            true
        };
        if let Err(error) = cursor.scan(ScanOptions::default(), visit).await {
            tracing::warn!(topic = this.ledger.name(), %error, "cannot search for unfinished chunked messages");
        }
    }
}
