//! Acknowledges messages, and asks for their redelivery after a negative acknowledgement or a timeout.

use std::task::Context;

use folio_broker::Position;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use tokio::time::Instant;

use super::sources::wire_id;
use super::{Consumer, MAX_UNACKED};
use crate::connection::position::MAX_BATCH_MESSAGES;
use crate::websocket::encoding::MessageId;
use crate::websocket::options::Pacing;

/// The source, the entry and the batch index of a message.
pub(super) type Key = (usize, Position, Option<u32>);

/// What is needed to acknowledge a message.
pub(super) struct Receipt {
    pub(super) source: usize,
    pub(super) id: MessageId,
    /// The entries before the last chunk, which `id` names.
    pub(super) chunks: Vec<Position>,
}

impl Receipt {
    fn position(&self) -> Position {
        Position { ledger: self.id.ledger, entry: self.id.entry }
    }

    /// Returns the source and the position.
    pub(super) fn entry(&self) -> (usize, Position) {
        (self.source, self.position())
    }

    pub(super) fn key(&self) -> Key {
        (self.source, self.position(), self.id.index())
    }

    fn entries(&self) -> impl Iterator<Item = Position> {
        self.chunks.iter().copied().chain([self.position()])
    }
}

/// A delivery that the client has not answered.
pub(super) struct Unacked {
    receipt: Receipt,
    delivered_at: Instant,
}

impl Consumer {
    /// Remembers a delivery, unless its ID says all that an acknowledgement needs and nothing waits for one.
    pub(super) fn record_delivery(&mut self, receipt: Receipt) {
        let is_needed = match self.options.pacing {
            Pacing::Acks => true,
            Pacing::Pull => {
                let may_die = self.options.dead_letters.is_some() && receipt.id.index().is_some();
                self.options.ack_timeout.is_some() || !receipt.chunks.is_empty() || may_die
            }
            Pacing::Replies => false,
        };

        // Such a subscription resumes at its first unacknowledged message. Tracking that must not pause a client
        // that never acknowledges, so beyond a limit only the first position is remembered.
        let must_resume = self.options.pacing == Pacing::Pull
            && self.options.is_ordered()
            && self.sources[receipt.source].is_resumed_by_session();
        if is_needed || must_resume && self.unacked.len() < self.options.queue_size as usize {
            self.unacked.insert(receipt.key(), Unacked { receipt, delivered_at: Instant::now() });
        } else if must_resume {
            let first = self.sources[receipt.source].first_untracked.get_or_insert(receipt.position());
            *first = receipt.position().min(*first);
        }
    }

    /// Forgets the delivery of the message that the client has named. It may be from an earlier session.
    pub(super) fn take_receipt(&mut self, text: Option<&str>) -> Result<Receipt, String> {
        let id = text.and_then(MessageId::parse).ok_or("`messageId` must be the ID of a message")?;
        let partition = id.partition.filter(|partition| *partition >= 0);
        let source = self.by_id.get(&(id.topic, partition)).copied();
        let source = source.ok_or("`messageId` is not of a topic or partition that this consumer reads")?;
        let named = Receipt { source, id, chunks: Vec::new() };
        if let Some(unacked) = self.unacked.remove(&named.key()) {
            return Ok(unacked.receipt);
        }
        let size = u32::try_from(id.batch_size).unwrap_or(0);
        if id.index().is_some_and(|index| index >= size || size > MAX_BATCH_MESSAGES) {
            return Err("`messageId` has a batch index that is not below its batch size".to_owned());
        }
        Ok(named)
    }

    /// Acknowledges a message. While its source is reconnecting, it is redelivered instead.
    pub(super) fn acknowledge(&mut self, receipt: &Receipt) {
        if !self.client.topic(receipt.source).is_persistent || !self.client.is_open(receipt.source) {
            return;
        }
        self.batches.note_ack(receipt);
        let mut message_ids: Vec<_> = receipt.entries().map(wire_id).collect();
        if let (Some(index), Ok(size @ 2..), [id]) =
            (receipt.id.index(), u32::try_from(receipt.id.batch_size), &mut message_ids[..])
        {
            // The broker combines the ack sets of a batch.
            id.ack_set =
                (0..size.div_ceil(64)).map(|word| u64::MAX >> (64 - (size - word * 64).min(64))).collect();
            id.ack_set[index as usize / 64] &= !(1 << (index % 64));
            id.batch_size = Some(receipt.id.batch_size);
        }
        let ack = message!(command::Ack { consumer_id: receipt.source as u64, message_ids });
        self.client.send(receipt.source, &Command::Ack(ack), &[]);
    }

    pub(super) fn schedule_redelivery(&mut self, receipt: Receipt) {
        self.nacked.push_back((Instant::now() + self.options.nack_delay, receipt));
    }

    /// Redelivers the negatively acknowledged messages whose delay is over, and the oldest if there are too many.
    pub(super) fn redeliver_due(&mut self, context: &mut Context<'_>) {
        let mut due = Vec::new();
        while let Some((time, _)) = self.nacked.front()
            && (self.nacked.len() > MAX_UNACKED || self.nack_timer.has_passed(*time, context))
        {
            due.extend(self.nacked.pop_front().map(|(_, receipt)| receipt));
        }
        self.redeliver(due);
    }

    pub(super) fn redeliver_timed_out(&mut self) {
        let Some(limit) = self.options.ack_timeout else { return };
        let now = Instant::now();
        let timed_out = self.unacked.iter().filter(|(_, unacked)| now >= unacked.delivered_at + limit);
        let keys: Vec<_> = timed_out.map(|(key, _)| *key).collect();
        let receipts: Vec<_> =
            keys.iter().filter_map(|key| Some(self.unacked.remove(key)?.receipt)).collect();
        self.redeliver(receipts);
    }

    pub(super) fn redeliver(&mut self, receipts: Vec<Receipt>) {
        let receipts = self.take_requestable(receipts);
        // An entry is redelivered as a whole, so the other messages of a batch need no request of their own.
        if receipts.iter().any(|receipt| receipt.id.index().is_some()) {
            let entries: std::collections::BTreeSet<_> = receipts.iter().map(Receipt::entry).collect();
            self.nacked.retain(|(_, receipt)| !entries.contains(&receipt.entry()));
        }
        let mut entries: Vec<_> = receipts
            .iter()
            .flat_map(|receipt| receipt.entries().map(|entry| (receipt.source, entry)))
            .collect();
        entries.sort_unstable();
        entries.dedup();
        for entries in entries.chunk_by(|first, second| first.0 == second.0) {
            let (source, first) = entries[0];
            let mut request = message!(command::Redeliver { consumer_id: source as u64 });
            if !self.client.topic(source).is_persistent || !self.client.is_open(source) {
                continue;
            }
            let requested = &mut self.sources[source].requested;
            *requested = Some(requested.map_or(first, |earlier| earlier.min(first)));
            if self.options.is_ordered() {
                // To keep the order, the broker starts again at the first unacknowledged entry.
                self.sources[source].epoch += 1;
                request.consumer_epoch = Some(self.sources[source].epoch);
                self.discard(source);
                self.nacked.retain(|(_, receipt)| receipt.source != source);
                self.client.send(source, &Command::Redeliver(request), &[]);
                continue;
            }
            for entries in entries.chunks(1_000) {
                request.message_ids = entries.iter().map(|(_, entry)| wire_id(*entry)).collect();
                self.client.send(source, &Command::Redeliver(request.clone()), &[]);
            }
        }
    }

    /// Returns the first entry of `source` that is known to be delivered and unacknowledged.
    pub(super) fn first_unacked(&self, source: usize) -> Option<Position> {
        let nacked = self.nacked.iter().map(|(_, receipt)| receipt);
        let receipts = self.unacked.values().map(|unacked| &unacked.receipt).chain(nacked);
        receipts.filter(|receipt| receipt.source == source).flat_map(Receipt::entries).min()
    }
}
