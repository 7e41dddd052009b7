//! Skips a number of messages, for which it must read their entries.
//!
//! Each unacknowledged message of a batch counts, even if a transaction holds it. A chunked message counts with its
//! first chunk, without which it cannot be received. Markers and aborted messages do not count. An entry that cannot be
//! read or parsed counts as one message, because it is a reason to skip.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_ledger::{CursorError, Entry, Position, ReadBounds, ask};
use folio_wire::Metadata;

use super::Subscription;
use super::expiry::is_damage;
use crate::dispatch::DispatchState;
use crate::error::SubscribeError;
use crate::options::PayloadFormat;
use crate::transaction::TransactionState;
use crate::util::mask;

const MAX_READ_ENTRIES: usize = 4_096;
const MAX_READ_BYTES: u64 = 1 << 20;
/// The number of later entries that are searched for the chunks of a skipped message, which may never be finished.
const MAX_ENTRIES_AFTER_END: u32 = 10_000;

/// Where a search for the oldest messages of a backlog ends.
#[derive(Clone, Copy, Debug)]
pub struct SkipLimits {
    /// The maximum number of messages.
    pub messages: u64,
    /// The position and the batch index of the first message that must remain.
    pub end: (Position, u32),
    /// The time after which no further read starts.
    pub time: Option<Duration>,
}

impl SkipLimits {
    /// Returns the limits of a search for `messages` messages.
    pub const fn of(messages: u64) -> Self {
        Self { messages, end: (Position::LATEST, 0), time: None }
    }
}

/// The oldest messages of a backlog, which can be [skipped](Subscription::skip_oldest).
#[derive(Debug)]
pub struct OldestMessages {
    /// Their number.
    pub count: u64,
    /// The position and the batch index before which they are.
    pub end: (Position, u32),
    /// Whether the search has ended at its time limit, or before a batch that is too large to be divided.
    pub is_cut_short: bool,
    /// The size of the batch at `end`, if they end within it.
    divided_size: Option<u32>,
    /// Their chunks after `end`, among those of other messages.
    later_chunks: Vec<Position>,
    /// The first unacknowledged position and the number of seeks, when the search began.
    origin: (Position, u64),
}

/// The state of a search, which visits the entries in order.
struct Search<'a> {
    state: &'a DispatchState,
    limits: SkipLimits,
    found: OldestMessages,
    /// The UUIDs of the found messages that have more chunks.
    unfinished: BTreeSet<String>,
    /// The number of entries that were visited after the end, or `None` until the end is known.
    entries_after_end: Option<u32>,
}

impl Search<'_> {
    fn is_finished(&self) -> bool {
        self.entries_after_end
            .is_some_and(|entries| self.unfinished.is_empty() || entries >= MAX_ENTRIES_AFTER_END)
    }

    /// Visits the entry at `position`, whose `payload` is `None` if it is damaged.
    fn visit(&mut self, position: Position, payload: Option<&[u8]>) {
        let payload = payload.filter(|_| self.state.format == PayloadFormat::Entries);
        let parsed = payload.and_then(|payload| folio_wire::Entry::parse_trusted(payload).ok());
        let metadata = parsed.as_ref().map(|parsed| &parsed.metadata);
        let chunk = metadata.filter(|metadata| metadata.is_chunk());

        if self.entries_after_end.is_none() {
            let is_message = metadata.is_none_or(|metadata| metadata.marker_type.is_none())
                && chunk.is_none_or(|chunk| chunk.chunk_id == Some(0))
                && !payload.is_some_and(|payload| self.is_aborted(payload));
            let size = if is_message { metadata.map_or(1, Metadata::messages) } else { 0 };

            let earlier_count = self.found.count;
            if self.take_entry(position, size) {
                if let Some(chunk) = chunk {
                    self.track_chunk(chunk, self.found.count > earlier_count);
                }
                return;
            }
        }

        *self.entries_after_end.get_or_insert(0) += 1;
        if chunk.is_some_and(|chunk| self.track_chunk(chunk, false)) {
            self.found.later_chunks.push(position);
        }
    }

    fn is_aborted(&self, payload: &[u8]) -> bool {
        let participants = self.state.delivery_limits.participants();
        participants.is_some_and(|participants| participants.state_of(payload) == TransactionState::Aborted)
    }

    /// Counts those of an entry's `size` messages that are within the limits. Returns `true` if all are.
    fn take_entry(&mut self, position: Position, size: u32) -> bool {
        let remaining = self.limits.messages - self.found.count;
        if remaining == 0 || (position, 0) >= self.limits.end {
            return false;
        }

        let unacked = self.state.unacked(position, false);
        let end_index = if position == self.limits.end.0 { self.limits.end.1.min(size) } else { size };
        let count = u64::from(unacked.count(size));
        if count <= remaining && end_index == size {
            self.found.count += count;
            self.found.end = (position.next(), 0);
            return true;
        }
        if size > mask::MAX_INDEXES {
            self.found.is_cut_short = true;
            return false;
        }

        let unacked = unacked.to_mask(size);
        let indexes = (0..end_index).filter(|index| mask::contains(&unacked, *index));
        for (_, index) in (0..remaining).zip(indexes) {
            self.found.count += 1;
            self.found.end = (position, index + 1);
            self.found.divided_size = Some(size);
        }
        false
    }

    /// Returns `true` if `chunk` belongs to a found message. A first chunk does if it `is_counted`.
    fn track_chunk(&mut self, chunk: &Metadata<'_>, is_counted: bool) -> bool {
        let Some(uuid) = chunk.chunk_uuid else { return false };

        // A first chunk starts another message, even if a restarted producer has given it a used UUID.
        let was_unfinished = self.unfinished.remove(uuid);
        let is_found = if chunk.chunk_id == Some(0) { is_counted } else { was_unfinished };
        if is_found && chunk.chunk_id.map(|id| id.saturating_add(1)) < chunk.chunks {
            self.unfinished.insert(uuid.to_owned());
        }
        is_found
    }
}

impl Subscription {
    /// Finds the oldest unacknowledged messages within `limits`. Changes nothing.
    ///
    /// # Errors
    /// Fails if the log cannot be read, unless that is because of damage.
    #[doc(hidden)]
    pub async fn find_oldest(&self, limits: SkipLimits) -> Result<OldestMessages, SubscribeError> {
        let state = &*self.0.state;
        let deadline = limits.time.map(|time| state.clock.now() + time);
        let seeks = self.0.seeks.get();
        let start = self.first_unacked();
        let log_end = state.cursor.log_end();
        let reader = state.cursor.sibling(start);

        let found = OldestMessages {
            count: 0,
            end: (start, 0),
            is_cut_short: false,
            divided_size: None,
            later_chunks: Vec::new(),
            origin: (start, seeks),
        };
        let mut search =
            Search { state, limits, found, unfinished: BTreeSet::new(), entries_after_end: None };
        let mut max_entries = 1;

        while !search.is_finished() && reader.unread() > 0 && reader.position() < log_end {
            let position = reader.position();
            let bounds = ReadBounds { max_bytes: MAX_READ_BYTES, ..max_entries.into() };
            let read = ask(|done| reader.read(bounds, Vec::new(), |read| done.complete(read))).await;

            match read {
                Ok(entries) => {
                    for Entry { position, payload, .. } in &entries {
                        search.visit(*position, Some(payload));
                    }
                    max_entries = (2 * max_entries).min(MAX_READ_ENTRIES);
                }
                Err(error) if !is_damage(&error) => return Err(SubscribeError::Cursor(error.into())),
                // Only a read of one entry shows which one is damaged.
                Err(_) if max_entries > 1 => max_entries = 1,
                Err(_) => {
                    search.visit(position, None);
                    reader.seek(position.next());
                }
            }

            let is_out_of_time = deadline.is_some_and(|deadline| state.clock.now() >= deadline);
            if search.entries_after_end.is_none() && (search.found.count == limits.messages || is_out_of_time)
            {
                search.found.is_cut_short = search.found.count < limits.messages && reader.unread() > 0;
                search.entries_after_end = Some(0);
            }
        }
        Ok(search.found)
    }

    /// Acknowledges `oldest`, which this subscription has found, even if they were already delivered.
    ///
    /// # Errors
    /// Returns [`SubscribeError::Moving`] if a seek has changed the backlog since. Also fails if the cursor cannot
    /// accept acknowledgements.
    #[doc(hidden)]
    pub fn skip_oldest(&self, oldest: &OldestMessages) -> Result<(), SubscribeError> {
        let (start, seeks) = oldest.origin;
        if self.0.seeks.get() != seeks || self.first_unacked() < start {
            return Err(SubscribeError::Moving);
        }
        self.acknowledge_oldest(oldest).map_err(SubscribeError::Cursor)
    }

    fn acknowledge_oldest(&self, oldest: &OldestMessages) -> Result<(), CursorError> {
        let state = &self.0.state;
        let (end, end_index) = oldest.end;

        if let Some(size) = oldest.divided_size {
            let ack_set = mask::complement(&mask::first(end_index), size);
            state.exclude_from_replication(end.next())?;
            // A reader needs no acknowledgements, and resumes at the batch index that it has last seen.
            if self.is_durable() {
                state.record_division(end, size, &ack_set)?;
            }
            state.cursor.delete_batch_indexes(end, &ack_set)?;
        }

        if let Some(last) = oldest.later_chunks.last() {
            state.exclude_from_replication(last.next())?;
            self.skip_entries(&oldest.later_chunks)?;
        }

        // This goes last, because it makes the dispatcher drop what it has of the skipped messages.
        self.skip_before(end).map(drop)
    }
}
