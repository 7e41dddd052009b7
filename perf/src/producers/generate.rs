//! Generates messages, injects faults and queues the resulting entries in a driver's outbox.

use bytes::Bytes;
use folio_broker::{PayloadFormat, Publish};

use super::watched::slot;
use super::{BUSY, Driver, Key, OnItsWay, Sending};
use crate::payload::{Fields, encode, encode_exactly, keyed_entry};
use crate::settings::Fault;

impl Driver {
    /// Queues up to `most` messages of `key` as one entry, or injects a due fault. Returns the message count.
    ///
    /// Returns 0 if a due fault does not fit in the producer's in-flight window. The driver then sends
    /// nothing until it fits in one.
    pub(super) fn send(&mut self, at: usize, key: Key, most: u64, now: u64, sending: &mut Sending) -> u64 {
        let sent = match sending.fault {
            Some(fault) if sending.left <= sending.fault_at => {
                let needs = u64::from(fault.needs());
                if self.room(at) < needs {
                    return 0;
                }
                sending.fault = None;
                self.plant(at, key, now, fault);
                needs
            }
            // End the batch before the message at which the fault is due.
            fault => {
                let before = if fault.is_some() { sending.left - sending.fault_at } else { u64::MAX };
                let count = most.min(before).min(self.settings.producers.batch.into());
                let bytes = self.settings.payload_bytes;
                if count == 1 && self.format == PayloadFormat::Entries {
                    let fields = self.next(at, key, now);
                    let (sequence, wall_ms) = self.sequence_and_time(at, now);
                    let entry = self.encoder.encode(&self.senders[at].name, sequence, wall_ms, &fields);
                    self.put(at, key, now, 1, entry);
                } else if count == 1 && bytes == 128 {
                    let message = encode_exactly::<128>(&self.next(at, key, now));
                    self.put(at, key, now, 1, message);
                } else {
                    for _ in 0..count {
                        let message = encode(&self.next(at, key, now), bytes);
                        self.batch.push(message);
                    }
                    self.put_batch(at, key, now, u32::try_from(count).unwrap_or(1));
                }
                count
            }
        };
        sending.left = sending.left.saturating_sub(sent);
        sending.sent += sent;
        sent
    }

    /// Generates the next messages of `key` and injects `fault` into them.
    fn plant(&mut self, at: usize, key: Key, now: u64, fault: Fault) {
        let bytes = self.settings.payload_bytes;
        let first = encode(&self.next(at, key, now), bytes);
        match fault {
            Fault::Duplicate => {
                self.batch.push(first.clone());
                self.put_batch(at, key, now, 1);
                self.batch.push(first);
                self.put_batch(at, key, now, 0);
            }
            Fault::Swap => {
                let second = encode(&self.next(at, key, now), bytes);
                for message in [second, first] {
                    self.batch.push(message);
                    self.put_batch(at, key, now, 1);
                }
            }
            Fault::Corruption => {
                let mut changed = first.to_vec();
                changed[bytes / 2] ^= 1;
                self.batch.push(changed.into());
                self.put_batch(at, key, now, 1);
            }
            Fault::Loss | Fault::Stall => {}
        }
    }

    /// Returns the fields of the next message, and advances the producer's and the key's sequence numbers.
    #[inline]
    fn next(&mut self, at: usize, key: Key, now: u64) -> Fields {
        let (sender, of_key) = (&mut self.senders[at], &mut self.keys[key.at as usize]);
        let fields = Fields {
            key: key.name,
            producer: sender.number,
            sequence: sender.messages,
            key_sequence: *of_key & !BUSY,
            sent_nanos: now,
        };
        *of_key += 1;
        sender.messages += 1;
        fields
    }

    /// Returns the sequence ID and the publish time in Unix milliseconds of producer `at`'s next entry.
    fn sequence_and_time(&self, at: usize, now: u64) -> (u64, u64) {
        (self.senders[at].entries << self.shift, self.origin_ms + now / 1_000_000)
    }

    /// Encodes and queues the current batch as one entry, counting `messages` messages as in flight.
    fn put_batch(&mut self, at: usize, key: Key, now: u64, messages: u32) {
        let message = if self.format == PayloadFormat::Entries {
            let (sequence, wall_ms) = self.sequence_and_time(at, now);
            keyed_entry(
                &self.senders[at].name,
                sequence,
                wall_ms,
                self.encoder.keys.encode(key.name),
                &self.batch,
            )
        } else {
            self.batch.pop().unwrap_or_default()
        };
        self.put(at, key, now, messages, message);
        self.batch.clear();
    }

    /// Adds `entry` to the outbox, counting `messages` messages as in flight.
    #[expect(clippy::inline_always, reason = "avoids passing the new entry through memory")]
    #[inline(always)]
    fn put(&mut self, at: usize, key: Key, now: u64, messages: u32, entry: Bytes) {
        let sender = &mut self.senders[at];
        let sequence = sender.entries << self.shift;
        let slots = sender.ring.len();
        sender.ring[slot(sender.entries, slots)] = OnItsWay { sent_nanos: now, key: key.at, messages };
        sender.entries += 1;
        sender.outstanding += messages;
        self.outstanding += u64::from(messages);
        let mut publish = Publish::new(sequence, entry);
        if let stored @ 2.. = self.batch.len() {
            publish.messages = u32::try_from(stored).unwrap_or(u32::MAX);
            publish.highest_sequence = sequence + stored as u64 - 1;
        }
        self.outbox.push(publish);
    }
}
