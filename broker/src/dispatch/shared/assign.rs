//! Assigns new, replayed and queued entries to consumers.

use bytes::Bytes;
use folio_ledger::{Position, Replayed};
use folio_sync::unwind::{contained, drop_all};

use super::SharedDispatcher;
use super::routing::{ConsumerIndex, EntryInfo, QueuedEntry, RoutingMetadata};
use crate::consumer::{Filtered, Message};
use crate::dispatch::delay::{due_cutoff_ms, has_passed};
use crate::dispatch::holds::Withheld;
use crate::dispatch::parts::stored_position;
use crate::dispatch::reader::Reader;

/// Minimum time until the filter sees an entry again after it returned [`Filtered::Later`].
const FILTER_RETRY_MS: u64 = 1_000;

/// The interval at which due entries check whether the memory budget has room to queue them.
const BUDGET_RETRY_MS: u64 = 1_000;

/// How an entry has reached the dispatcher.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The cursor has just read it, so it follows all tracked entries.
    New,
    /// It has been read again for its place in the queue.
    Replayed { redeliveries: u32 },
}

impl SharedDispatcher {
    /// Drops a marker or a held entry, and delays or drops an entry if its delivery time or the filter requires that.
    ///
    /// Returns the entry's information if it is to be delivered now.
    #[expect(clippy::inline_always, reason = "avoids passing each entry through memory")]
    #[inline(always)]
    fn apply_delay_and_filter(
        &mut self,
        reader: &Reader,
        message: &Message,
        metadata: RoutingMetadata,
        origin: Origin,
    ) -> Option<EntryInfo> {
        let RoutingMetadata { hash, mut messages, deliver_at_ms, is_marker, .. } = metadata;
        if is_marker {
            reader.state.skip_markers(&[message.position]);
            return None;
        }
        if messages > 1 {
            messages = reader.state.unacked_messages(message, messages);
        }
        let bytes = u32::try_from(message.payload.len()).unwrap_or(u32::MAX);
        let redeliveries = match origin {
            Origin::New => self.earlier_redeliveries(message.position),
            Origin::Replayed { redeliveries } => redeliveries,
        };
        let info = EntryInfo { hash, messages, bytes, redeliveries };
        self.router.track_if_chunk(hash);
        if let Some(reason) = reader.state.withholds(message.position) {
            self.withheld.extend((reason == Withheld::Held).then_some((message.position, info)));
            return None;
        }
        let is_unconditional = deliver_at_ms.is_none() && reader.filter.is_none();
        (is_unconditional || self.is_due_and_accepted(reader, message, info, deliver_at_ms, origin))
            .then_some(info)
    }

    /// Returns the redelivery count that a newly read entry had with earlier consumers.
    #[inline]
    fn earlier_redeliveries(&self, position: Position) -> u32 {
        let found = self.earlier_counts.binary_search_by_key(&position, |(position, _)| *position);
        found.map_or(0, |index| self.earlier_counts[index].1)
    }

    /// Returns `true` if the entry is due and the filter accepts it. Otherwise, delays or drops the entry.
    #[cold]
    fn is_due_and_accepted(
        &mut self,
        reader: &Reader,
        message: &Message,
        info: EntryInfo,
        deliver_at_ms: Option<u64>,
        origin: Origin,
    ) -> bool {
        if let Some(due_ms) = deliver_at_ms {
            let due_ms = if reader.is_delay_enabled { due_ms } else { 0 };

            // Earlier entries may be waiting within the same tick, or for room in the queue.
            let would_overtake = origin == Origin::New
                && self.delayed.next_due_ms().is_some_and(|first_ms| first_ms <= due_ms);
            if would_overtake || due_ms > due_cutoff_ms(reader) {
                self.delayed.add(due_ms, message.position, info);
                return false;
            }
        }

        let mut filtered = Filtered::Accept;
        if let Some(filter) = &reader.filter {
            contained(|| filtered = filter.apply(message));
        }
        match filtered {
            Filtered::Accept => true,
            Filtered::Drop => {
                // If the acknowledgement fails, the entry is filtered again when it is next read.
                let acked = reader.state.cursor.delete([message.position]);
                reader.state.counters.filtered.add(acked.unwrap_or(0));
                false
            }
            Filtered::Later => {
                // Counted from the cutoff, so that the entry is not due again in this step.
                self.delayed.add(
                    due_cutoff_ms(reader).saturating_add(FILTER_RETRY_MS),
                    message.position,
                    info,
                );
                false
            }
        }
    }

    /// Assigns newly read entries to ready consumers and queues the rest. Leaves `messages` empty.
    pub(super) fn assign_new(&mut self, reader: &mut Reader, messages: &mut Vec<Message>) {
        let mut parsed = std::mem::take(&mut self.parsed);
        parsed.clear();
        self.earlier_counts = reader.state.redelivery_counts_of(messages);
        let had_delayed = self.delayed.len() > 0;
        let may_build_table = self.router.is_key_shared() && !self.are_indexes_full();
        if let Some(selector) = self.router.selector.as_mut().filter(|_| may_build_table) {
            selector.expect_lookups(messages.len());
        }
        let mut max_payload_bytes = None;
        // Parsing all payloads in one loop lets the CPU overlap their cache misses.
        parsed.reserve(messages.len());
        reader.state.parsed_entries.for_each(&mut self.parser, messages, |_, metadata| parsed.push(metadata));
        let mut unassigned = messages.drain(..);
        for (metadata, message) in parsed.iter().zip(&mut unassigned) {
            let Some(info) = self.apply_delay_and_filter(reader, &message, *metadata, Origin::New) else {
                contained(|| drop(message));
                continue;
            };
            if !metadata.is_mixed || !self.divide(reader, &message, info.redeliveries) {
                self.assign_or_queue(reader, message, info, &mut max_payload_bytes);
                continue;
            }

            // The parts of one read can be many times as many as the queue has room for.
            contained(|| drop(message));
            if self.queue.size().entries >= self.max_queued(&reader.options) {
                break;
            }
        }
        if let [first, .., last] | [first @ last] = unassigned.as_slice() {
            parsed.truncate(parsed.len() - unassigned.len());
            reader.put_back(first.position, last.position);
            reader.limit_next_read(parsed.len());
            drop_all(unassigned);
        }

        let is_delayed = |metadata: &RoutingMetadata| metadata.deliver_at_ms.is_some();
        if self.delayed.len() > 0 {
            // Entries before the first tracked one say nothing about the unread entries.
            let mut later = parsed.iter().skip_while(|metadata| !had_delayed && !is_delayed(metadata));
            if later.any(|metadata| !is_delayed(metadata) && !metadata.is_marker) {
                self.delayed.on_undelayed_entry();
            }
        }
        self.parsed = parsed;
        self.earlier_counts = Vec::new();
    }

    /// Assigns an entry if its consumer can take it now, and otherwise queues it.
    ///
    /// `max_payload_bytes` caches that limit for the entries of one read.
    #[expect(clippy::inline_always, reason = "avoids passing each entry through memory")]
    #[inline(always)]
    pub(super) fn assign_or_queue(
        &mut self,
        reader: &Reader,
        message: Message,
        info: EntryInfo,
        max_payload_bytes: &mut Option<usize>,
    ) {
        if let Some(consumer) = self.select_consumer(info.hash)
            && self.router.try_claim_hash(consumer, info.hash)
        {
            return self.assign(reader, consumer, message, info);
        }

        // Drops the entry's in-flight read permit, so that queued entries do not block other reads.
        let Message { position, payload, .. } = message;
        let max_bytes = *max_payload_bytes.get_or_insert_with(|| self.max_payload_bytes(reader));
        let payload = self.payload_to_queue(payload, max_bytes);
        self.enqueue(QueuedEntry { position, info, payload, was_delivered: false, was_read: true });
    }

    /// Selects a ready consumer that can take a new entry without overtaking a queued one.
    #[inline]
    fn select_consumer(&mut self, hash: u16) -> Option<ConsumerIndex> {
        match self.router.destination(hash) {
            Some(index) => {
                (!self.queue.has_entries_for(index) && self.consumers.is_ready(index)).then_some(index)
            }
            None if self.router.is_key_shared() || self.queue.has_unassigned() => None,
            None => self.consumers.select_round_robin(),
        }
    }

    /// Stores replayed payloads in their queued entries, and dequeues entries that are not to be delivered.
    pub(super) fn on_replayed(&mut self, reader: &Reader, replayed: Replayed) {
        let requested = std::mem::take(&mut self.replaying);
        let requested_of = |entry| {
            let start = requested.partition_point(|(position, _)| stored_position(*position) < entry);
            let end = requested.partition_point(|(position, _)| stored_position(*position) <= entry);
            &requested[start..end]
        };

        for entry in replayed.deleted {
            for &(position, hash) in requested_of(entry) {
                self.queue.remove(position, hash, &self.router, &mut self.consumers);
            }
            self.settle_batch(reader, entry);
        }
        for message in replayed.entries {
            match requested_of(message.position) {
                &[(position, hash)] if position == message.position => {
                    self.on_entry_replayed(reader, message, hash);
                }
                parts => {
                    self.on_parts_replayed(reader, &message, parts);
                    contained(|| drop(message));
                }
            }
        }
    }

    fn on_entry_replayed(&mut self, reader: &Reader, message: Message, hash: u16) {
        let position = message.position;
        let redeliveries =
            self.queue.find_to_replay(position, hash, &self.router).map(|entry| entry.info.redeliveries);
        let metadata = self.parser.parse(&message.payload);
        let info = redeliveries.and_then(|redeliveries| {
            self.apply_delay_and_filter(reader, &message, metadata, Origin::Replayed { redeliveries })
        });

        let Some(info) = info else {
            self.queue.remove(position, hash, &self.router, &mut self.consumers);
            return contained(|| drop(message));
        };
        // A batch that was delayed or held has not been divided yet.
        if metadata.is_mixed && self.divide(reader, &message, info.redeliveries) {
            self.queue.remove(position, hash, &self.router, &mut self.consumers);
            return contained(|| drop(message));
        }
        self.set_replayed(position, hash, info, message.payload);
    }

    /// Stores the payload of the entry that is queued with `hash`, and wakes its consumer.
    pub(super) fn set_replayed(&mut self, position: Position, hash: u16, info: EntryInfo, payload: Bytes) {
        self.queue.set_replayed(position, hash, info, payload, &self.router);
        if let Some(consumer) = self.router.destination(hash) {
            self.consumers.wake(consumer);
        }
    }

    /// Queues the delayed entries that are due, as far as the queue has room.
    pub(super) fn enqueue_due(&mut self, reader: &Reader) {
        self.has_overdue = false;
        // Entries are early only to share the wake-up of one that is due, and not whenever the dispatcher runs.
        if !self.delayed.next_due_ms().is_some_and(|due_ms| has_passed(reader, due_ms)) {
            return;
        }

        let cutoff_ms = due_cutoff_ms(reader);
        let max_entries = self.max_due_entries(reader);
        while self.queue.size().entries < max_entries
            && let Some((position, info)) = self.delayed.take_due(cutoff_ms)
        {
            self.enqueue(QueuedEntry {
                position,
                info,
                payload: None,
                was_delivered: false,
                was_read: false,
            });
        }
        self.has_overdue = self.delayed.next_due_ms().is_some_and(|due_ms| has_passed(reader, due_ms));
    }

    /// Sets the timer for the next delayed entry. Must follow everything in a step that can shorten the queue.
    pub(super) fn set_delay_timer(&mut self, reader: &Reader) {
        let is_waiting_for_room =
            self.has_overdue && self.queue.size().entries >= self.max_due_entries(reader);
        let deadline_ms = if is_waiting_for_room {
            // Consumers that make room cause a step, but nothing signals that the budget has room again.
            self.are_indexes_full().then(|| due_cutoff_ms(reader).saturating_add(BUDGET_RETRY_MS))
        } else {
            self.delayed.next_due_ms()
        };
        self.delay_timer.set(&reader.state, deadline_ms);
    }

    /// Assigns queued entries until no ready consumer has a deliverable one.
    pub(super) fn assign_queued(&mut self, reader: &Reader) {
        loop {
            while let Some(consumer) = self.consumers.pop_woken() {
                while self.consumers.is_ready(consumer)
                    && let Some(entry) = self.queue.pop(Some(consumer))
                {
                    self.assign_dequeued(reader, consumer, entry);
                }
            }
            while !self.router.is_key_shared()
                && self.queue.has_unassigned()
                && let Some(consumer) = self.consumers.select_round_robin()
                && let Some(entry) = self.queue.pop(None)
            {
                self.assign_dequeued(reader, consumer, entry);
            }
            if !self.consumers.has_woken() {
                return;
            }
        }
    }

    /// Assigns `entry`, unless it was acknowledged while queued. Requeues it if its hash is held elsewhere.
    fn assign_dequeued(&mut self, reader: &Reader, consumer: ConsumerIndex, entry: QueuedEntry) {
        let QueuedEntry { position, info, payload, was_delivered, was_read } = entry;
        let Some(payload) = payload else { return };
        let state = &reader.state;
        if was_delivered && state.is_acked(position) || self.unmatched_acks.is_acked(state, position) {
            return contained(|| drop(payload));
        }
        if self.router.try_claim_hash(consumer, info.hash) {
            self.assign(reader, consumer, Message::new(position, payload), info);
        } else {
            self.enqueue(QueuedEntry { position, info, payload: Some(payload), was_delivered, was_read });
        }
    }

    /// Adds an entry to the batch of `consumer`, which must be ready and have claimed the entry's hash.
    #[expect(clippy::inline_always, reason = "avoids passing each entry through memory")]
    #[inline(always)]
    fn assign(&mut self, reader: &Reader, consumer: ConsumerIndex, message: Message, info: EntryInfo) {
        // Recorded before delivery, so that the entry is redelivered if the consumer closes in between.
        self.pending.add(message.position, consumer, info);

        let redeliveries = info.redeliveries.saturating_add(self.blanket_counts.of(message.position));
        let info = EntryInfo { redeliveries, ..info };
        self.consumers.add_to_batch(consumer, message, info, reader.options.max_unacked_per_consumer);
    }
}
