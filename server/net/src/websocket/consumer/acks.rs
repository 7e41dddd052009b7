//! Acknowledges messages, and requests their redelivery after a negative acknowledgement or a timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Context;

use folio_broker::Position;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use tokio::time::Instant;

use super::ids::{Receipt, SourceTag, wire_id};
use super::{Consumer, MAX_UNACKED};
use crate::connection::position::MAX_BATCH_MESSAGES;
use crate::websocket::consumer_options::Pacing;
use crate::websocket::encoding::MessageId;

/// The maximum number of entries in one request for redelivery.
const MAX_IDS_PER_REQUEST: usize = 1_000;

/// A delivery that the client has not answered.
pub(super) struct Unacked {
    pub(super) receipt: Receipt,
    delivered_at: Instant,
}

/// A negatively acknowledged message.
pub(super) struct Nacked {
    pub(super) receipt: Receipt,
    redeliver_at: Instant,
}

/// Returns the ack set that acknowledges only `index` of a batch. A set bit means unacknowledged.
fn ack_set_of(index: u32, batch_size: u32) -> Vec<u64> {
    let mut words = Vec::new();
    for first_index in (0..batch_size).step_by(64) {
        let bits = (batch_size - first_index).min(64);
        words.push(u64::MAX >> (64 - bits));
    }

    words[index as usize / 64] &= !(1 << (index % 64));
    words
}

impl Consumer {
    /// Tracks a delivery if the session will need more than the ID that the client sends back.
    pub(super) fn record_delivery(&mut self, receipt: Receipt) {
        let must_track = match self.options.pacing {
            Pacing::Acks => true,
            Pacing::Pull => {
                // The messages of a batch share one redelivery count. Without tracking, a message that the client
                // is still processing could become a dead letter because of its neighbours.
                let may_dead_letter = self.options.dead_letter_policy.is_some() && receipt.is_batched();
                self.options.ack_timeout.is_some() || !receipt.earlier_chunks.is_empty() || may_dead_letter
            }
            Pacing::Replies => false,
        };

        // An ordered, non-durable subscription resumes at its first unacknowledged message. Tracking for that must
        // not pause a client that never acknowledges, so beyond a limit only the first position is recorded.
        let resume = &mut self.sources[receipt.source].resume;
        let affects_resume =
            self.options.pacing == Pacing::Pull && self.options.is_ordered() && resume.start().is_some();
        let is_below_limit = self.unacked.len() < self.options.queue_size as usize;

        if must_track || (affects_resume && is_below_limit) {
            self.unacked.insert(receipt.message_key(), Unacked { receipt, delivered_at: Instant::now() });
        } else if affects_resume {
            resume.note_untracked(receipt.id.position());
        }
    }

    /// Stops tracking the message that the client has named, and returns its receipt.
    pub(super) fn take_receipt(&mut self, message_id: Option<&str>) -> Result<Receipt, &'static str> {
        let id = message_id.and_then(MessageId::parse).ok_or("`messageId` must be the ID of a message")?;
        let Some(&source) = self.sources_by_tag.get(&SourceTag::of_id(&id)) else {
            return Err("`messageId` is not of a topic or partition that this consumer reads");
        };

        let named = Receipt { source, id, earlier_chunks: Vec::new() };
        if let Some(unacked) = self.unacked.remove(&named.message_key()) {
            return Ok(unacked.receipt);
        }

        // The delivery was untracked, or made by an earlier session. The client's own numbers then size and index
        // the ack set, so they must be checked.
        let size = u32::try_from(id.batch_size).unwrap_or(0);
        if id.index_in_batch().is_some_and(|index| index >= size || size > MAX_BATCH_MESSAGES) {
            return Err("`messageId` has a batch index that is not below its batch size");
        }
        Ok(named)
    }

    /// Acknowledges a message. Does nothing while its source is reconnecting, so the message is then redelivered.
    pub(super) fn acknowledge(&mut self, receipt: &Receipt) {
        if !self.accepts_acks(receipt.source) {
            return;
        }
        self.batches.note_ack(receipt);

        let mut message_ids: Vec<_> = receipt.positions().map(wire_id).collect();
        if let Some(index) = receipt.id.index_in_batch()
            && let Ok(batch_size @ 2..) = u32::try_from(receipt.id.batch_size)
            && let [id] = &mut message_ids[..]
        {
            // The broker combines the ack sets of a batch, so earlier acknowledgements need not be repeated.
            id.ack_set = ack_set_of(index, batch_size);
            id.batch_size = Some(receipt.id.batch_size);
        }

        let ack = message!(command::Ack { consumer_id: receipt.source as u64, message_ids });
        self.client.send(receipt.source, &Command::Ack(ack), &[]);
    }

    /// Returns `true` if the broker of `source` can act on an acknowledgement or a request for redelivery.
    fn accepts_acks(&self, source: usize) -> bool {
        self.client.topic(source).is_persistent && self.client.is_open(source)
    }

    pub(super) fn schedule_redelivery(&mut self, receipt: Receipt) {
        self.nacked.push_back(Nacked { receipt, redeliver_at: Instant::now() + self.options.nack_delay });
    }

    /// Requests the redelivery of the negatively acknowledged messages whose delay is over.
    pub(super) fn redeliver_due(&mut self, context: &mut Context<'_>) {
        // Redelivering the oldest messages early bounds the queue's memory.
        let mut count = self.nacked.len().saturating_sub(MAX_UNACKED);
        while let Some(nacked) = self.nacked.get(count)
            && self.nack_timer.has_passed(nacked.redeliver_at, context)
        {
            count += 1;
        }

        // This call is needed even if nothing is due, because it also retries the deferred requests.
        let due = self.nacked.drain(..count).map(|nacked| nacked.receipt).collect();
        self.redeliver(due);
    }

    /// Requests the redelivery of the messages that have been unacknowledged for the acknowledgement timeout.
    pub(super) fn redeliver_timed_out(&mut self) {
        let Some(limit) = self.options.ack_timeout else { return };
        let now = Instant::now();

        let timed_out = self.unacked.iter().filter(|(_, unacked)| now >= unacked.delivered_at + limit);
        let keys: Vec<_> = timed_out.map(|(key, _)| *key).collect();

        let receipts =
            keys.iter().filter_map(|key| self.unacked.remove(key)).map(|unacked| unacked.receipt).collect();
        self.redeliver(receipts);
    }

    /// Asks the brokers to redeliver the entries of `receipts`.
    pub(super) fn redeliver(&mut self, receipts: Vec<Receipt>) {
        let receipts = self.take_requestable(receipts);

        // An entry is redelivered as a whole, so the other messages of a batch need no request of their own.
        if receipts.iter().any(Receipt::is_batched) {
            let entries: BTreeSet<_> = receipts.iter().map(Receipt::entry_key).collect();
            self.nacked.retain(|nacked| !entries.contains(&nacked.receipt.entry_key()));
        }

        let mut by_source: BTreeMap<usize, Vec<Position>> = BTreeMap::new();
        for receipt in &receipts {
            by_source.entry(receipt.source).or_default().extend(receipt.positions());
        }

        for (source, mut positions) in by_source {
            if !self.accepts_acks(source) {
                continue;
            }
            positions.sort_unstable();
            positions.dedup();

            if self.options.is_ordered() {
                self.redeliver_all(source, positions[0]);
            } else {
                self.redeliver_entries(source, &positions);
            }
        }
    }

    /// Makes the broker start again at the first unacknowledged entry, which preserves the order.
    fn redeliver_all(&mut self, source: usize, first_requested: Position) {
        // If the source reconnects before the redelivery, it must resume before everything that is dropped here.
        // The messages that the client still has are left out, because it may yet acknowledge them.
        self.rewind_to_undelivered(source, Some(first_requested));

        // The new epoch distinguishes the redelivered entries from entries that are already in flight.
        self.sources[source].epoch += 1;
        self.discard_entries(source);
        self.nacked.retain(|nacked| nacked.receipt.source != source);

        let consumer_epoch = Some(self.sources[source].epoch);
        let request = message!(command::Redeliver { consumer_id: source as u64, consumer_epoch });
        self.client.send(source, &Command::Redeliver(request), &[]);
    }

    fn redeliver_entries(&mut self, source: usize, positions: &[Position]) {
        for positions in positions.chunks(MAX_IDS_PER_REQUEST) {
            let message_ids = positions.iter().copied().map(wire_id).collect();
            let request = message!(command::Redeliver { consumer_id: source as u64, message_ids });
            self.client.send(source, &Command::Redeliver(request), &[]);
        }
    }
}
