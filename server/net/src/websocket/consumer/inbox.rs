//! Grants permits to the brokers, and queues the entries that they send.

use bytes::Bytes;
use folio_broker::Position;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};

use super::Consumer;
use super::chunks::Chunks;
use super::ids::{EntryKey, wire_id};
use crate::websocket::consumer_options::Pacing;

/// The size of the entries that all sources together ask for in advance, if the memory budget allows.
const MAX_PREFETCH_BYTES: usize = 256 << 10;

/// An estimate of the memory that a received entry takes apart from its bytes.
const OVERHEAD_BYTES: usize = 192;

/// An entry in the inbox.
pub(super) struct Received {
    pub(super) source: usize,
    pub(super) command: command::Message,
    pub(super) entry: Bytes,
    /// The size of the payload after decompression, or 0 if this entry needs none.
    pub(super) decompressed_bytes: usize,
    /// The permits that it has used. 0 if it has arrived before a reconnection.
    permits: u32,
}

impl Received {
    pub(super) fn position(&self) -> Position {
        Position { ledger: self.command.message_id.ledger, entry: self.command.message_id.entry }
    }

    pub(super) fn key(&self) -> EntryKey {
        EntryKey { source: self.source, position: self.position() }
    }

    /// Returns `true` if the source has reconnected since the entry arrived.
    pub(super) fn is_stale(&self) -> bool {
        self.permits == 0
    }

    pub(super) fn mark_stale(&mut self) {
        self.permits = 0;
    }

    /// Returns `true` if the broker has marked a batch index as acknowledged, by clearing its bit in an ack set.
    pub(super) fn is_acknowledged(&self, index: u32) -> bool {
        let ack_set = &self.command.ack_set;
        if ack_set.is_empty() {
            return false;
        }

        let word = ack_set.get(index as usize / 64).copied().unwrap_or(0);
        word & (1 << (index % 64)) == 0
    }

    fn memory_bytes(&self) -> usize {
        OVERHEAD_BYTES + self.entry.len() + self.command.ack_set.len() * size_of::<u64>()
    }
}

/// Returns the size to which unpacking an entry decompresses it, or 0. A size above `max_bytes` is refused.
fn decompressed_bytes(metadata: &Metadata<'_>, max_bytes: usize) -> usize {
    let chunks = metadata.chunk_id.zip(metadata.chunks);
    let awaits_chunks = chunks.is_some_and(|(index, count)| index < count.saturating_sub(1));
    let bytes = metadata.uncompressed_bytes as usize;

    let is_decompressed = metadata.compression != 0 && !metadata.is_encrypted() && !awaits_chunks;
    if is_decompressed && bytes <= max_bytes { bytes } else { 0 }
}

impl Consumer {
    /// Returns the size of the entries that the session asks for in advance. All sessions share one limit.
    pub(super) fn prefetch_bytes(&self) -> usize {
        let service = self.client.caller.service();
        let sessions = service.buffers.websocket_consumers.get().max(1);
        MAX_PREFETCH_BYTES.min(service.settings.max_slow_bytes() / 4 / sessions)
    }

    pub(super) fn on_entry(&mut self, index: usize, command: command::Message, entry: Bytes) {
        // A corrupt entry is reported when it is unpacked, after the entries before it have been delivered.
        let metadata = Entry::parse_trusted(&entry).ok().map(|entry| entry.metadata);
        let permits = metadata.as_ref().map_or(1, Metadata::messages);
        let max_bytes = self.client.caller.service().settings.max_unpacked_bytes;
        let decompressed_bytes = metadata.map_or(0, |metadata| decompressed_bytes(&metadata, max_bytes));
        let source = &mut self.sources[index];

        let message_bytes = (OVERHEAD_BYTES + entry.len()) / permits as usize;
        source.average_message_bytes = (3 * source.average_message_bytes + message_bytes) / 4;

        // The broker sent this entry before it saw the request to redeliver everything, so it will send it again.
        if command.consumer_epoch.is_some_and(|epoch| epoch < source.epoch) {
            source.permits -= i64::from(permits);
            return;
        }

        let received = Received { source: index, command, entry, decompressed_bytes, permits };
        source.resume.note_received(received.position(), self.options.is_ordered());
        self.inbox_bytes += received.memory_bytes();
        self.inbox.push_back(received);
    }

    /// Removes the oldest entry. Its permits are released only now, so a slow client also slows its brokers.
    pub(super) fn pop_inbox(&mut self) -> Option<Received> {
        let received = self.inbox.pop_front()?;
        self.inbox_bytes -= received.memory_bytes();
        self.sources[received.source].permits -= i64::from(received.permits);
        Some(received)
    }

    /// Drops the undelivered entries of a source, because its broker is going to redeliver them.
    pub(super) fn discard_entries(&mut self, index: usize) {
        let source = &mut self.sources[index];
        for received in self.inbox.iter().filter(|received| received.source == index) {
            source.permits -= i64::from(received.permits);
            self.inbox_bytes -= received.memory_bytes();
        }

        self.inbox.retain(|received| received.source != index);
        self.current.take_if(|current| current.key().source == index);
        source.chunks = Chunks::default();
    }

    /// Marks the undelivered entries of a source as having arrived before a reconnection.
    pub(super) fn mark_entries_stale(&mut self, index: usize) {
        for received in self.inbox.iter_mut().filter(|received| received.source == index) {
            received.mark_stale();
        }

        if let Some(current) = &mut self.current
            && current.key().source == index
        {
            current.mark_stale();
        }
    }

    /// Sends each source's broker the acknowledgement and the permits that are due.
    pub(super) fn update_brokers(&mut self) {
        for index in 0..self.sources.len() {
            if self.sources[index].is_ready() {
                self.acknowledge_for_reader(index);
                self.grant_permits(index);
            }
        }
    }

    fn acknowledge_for_reader(&mut self, index: usize) {
        if let Some(position) = self.sources[index].reader_ack_due.take()
            && self.options.is_reader()
        {
            let message_ids = vec![wire_id(position)];
            let ack = message!(command::Ack { consumer_id: index as u64, is_cumulative: true, message_ids });
            self.client.send(index, &Command::Ack(ack), &[]);
        }
    }

    fn grant_permits(&mut self, index: usize) {
        // The messages that a client in pull mode has not asked for stay available to other consumers.
        if self.options.pacing == Pacing::Pull && self.credit == 0 {
            return;
        }

        // The permits follow the size of the messages, so that the inbox rarely fills and pauses the links.
        let share_bytes = self.prefetch_bytes() / self.sources.len();
        let source = &mut self.sources[index];
        let fitting = u32::try_from(share_bytes / source.average_message_bytes.max(1)).unwrap_or(u32::MAX);
        let target = i64::from(fitting.clamp(1, self.options.queue_size));

        // Waiting until half of the permits are used avoids a command for each message.
        if source.permits > target / 2 {
            return;
        }

        let permits = (target - source.permits).try_into().unwrap_or(u32::MAX);
        source.permits += i64::from(permits);
        let flow = message!(command::Flow { consumer_id: index as u64, permits });
        self.client.send(index, &Command::Flow(flow), &[]);
    }
}
