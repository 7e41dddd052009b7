//! Generates valid commands and entries with colliding names and extreme values.
#![allow(clippy::unwrap_used, reason = "only tests and the fuzz target use this module")]

use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};

/// A `SplitMix64` generator.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % end as u64).unwrap()
    }

    pub(super) fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// Returns a value in one of `count` calls.
    fn maybe<T>(&mut self, count: usize, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.one_in(count).then(|| value(self))
    }

    fn list<T>(&mut self, mut value: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(3)).map(|_| value(self)).collect()
    }

    /// Returns a number that is usually small.
    fn number(&mut self) -> u64 {
        let extremes = [u64::MAX, u64::MAX - 1, 1 << 63, (1 << 63) - 1, 1 << 32];
        if self.one_in(5) { self.pick(&extremes) } else { self.below(6) as u64 }
    }

    fn int(&mut self) -> i32 {
        self.pick(&[0, 1, 2, 3, -1, 65_535, i32::MIN, i32::MAX])
    }

    fn count(&mut self) -> u32 {
        self.pick(&[1, 2, 3, 64, 65, i32::MAX.cast_unsigned()])
    }

    pub(super) fn topic(&mut self) -> &'static str {
        if self.one_in(10) {
            return self.pick(&["", "parts", "parts-partition-1", "a/b"]);
        }
        self.pick(&["plain", "plain", "parts-partition-0", "parts-partition-0", "non-persistent://a/b/c"])
    }

    fn name(&mut self) -> String {
        if self.one_in(20) {
            "x".repeat(self.pick(&[0, 2_000]))
        } else {
            self.pick(&["a", "b", "c"]).to_owned()
        }
    }

    /// Returns one of the `known` IDs or an arbitrary one.
    fn message_id(&mut self, known: &[command::MessageId]) -> command::MessageId {
        let mut id = if known.is_empty() || self.one_in(3) {
            message!(command::MessageId {
                ledger: self.number().cast_signed(),
                entry: self.number().cast_signed()
            })
        } else {
            known[self.below(known.len())].clone()
        };
        id.ack_set = self.maybe(2, |random| random.list(Self::number)).unwrap_or_default();
        id
    }

    /// Returns an entry, which may be corrupt or have no checksum.
    pub(super) fn entry(&mut self, next_sequence_id: u64) -> Vec<u8> {
        let sequence_id = self.maybe(4, Self::number).unwrap_or(next_sequence_id);
        let mut metadata = Metadata::new("producer", sequence_id, self.number());
        metadata.highest_sequence_id = self.maybe(8, Self::number);
        metadata.messages_in_batch = self.maybe(4, Self::count);
        (metadata.chunk_id, metadata.chunks) = (self.maybe(8, Self::count), self.maybe(8, Self::count));
        metadata.deliver_at_ms = self.maybe(8, |random| random.number().cast_signed());
        metadata.partition_key = self.maybe(2, |random| random.topic().as_bytes());
        metadata.marker_type = self.maybe(20, Self::int);
        metadata.txn_least_bits = self.maybe(30, Self::number);
        let bytes = if self.one_in(50) { 300 << 10 } else { self.pick(&[0, 10, 2_000]) };
        let mut entry = Entry::new(metadata, &vec![7; bytes]).encode().unwrap();
        match self.below(20) {
            0 => entry[2] ^= 1,
            1 => entry.truncate(self.below(12)),
            2 => drop(entry.drain(..6)),
            _ => {}
        }
        entry
    }

    fn producer(&mut self, producer_id: u64, request_id: u64) -> Command {
        Command::Producer(message!(command::Producer {
            producer_id,
            request_id,
            topic: self.topic().to_owned(),
            producer_name: self.maybe(2, Self::name),
            epoch: self.maybe(2, Self::number),
            user_provided_name: Some(self.one_in(2)),
            access_mode: self.maybe(3, Self::int),
            topic_epoch: self.maybe(4, Self::number),
            initial_subscription: self.maybe(8, Self::name),
        }))
    }

    fn subscribe(&mut self, consumer_id: u64, request_id: u64, known: &[command::MessageId]) -> Command {
        let range =
            |random: &mut Self| message!(command::HashRange { start: random.int(), end: random.int() });
        Command::Subscribe(message!(command::Subscribe {
            consumer_id,
            request_id,
            topic: self.topic().to_owned(),
            subscription: self.name(),
            subscription_type: self.pick(&[0, 1, 2, 3, 3, -1]),
            consumer_name: self.maybe(2, Self::name),
            priority_level: self.maybe(4, Self::int),
            durable: self.maybe(4, |_| false),
            start_message_id: self.maybe(3, |random| random.message_id(known)),
            initial_position: Some(self.pick(&[0, 1, 1, 9])),
            force_topic_creation: self.maybe(8, |_| false),
            rollback_seconds: self.maybe(8, Self::number),
            consumer_epoch: self.maybe(2, Self::number),
            key_shared: self.maybe(3, |random| {
                message!(command::KeySharedPolicy {
                    is_sticky: random.one_in(2),
                    hash_ranges: random.list(range)
                })
            }),
        }))
    }

    /// Returns a command other than `SEND`, and whether it needs a response with `request_id`.
    pub(super) fn command(&mut self, request_id: u64, known: &[command::MessageId]) -> (Command, bool) {
        let consumer_id = self.pick(&[0, 1, u64::MAX]);
        let (producer_id, topic) = (consumer_id, self.topic().to_owned());
        let message_ids = self.list(|random| random.message_id(known));
        let of_consumer = message!(command::ConsumerRequest { consumer_id, request_id });
        let command = match self.below(32) {
            0..5 => self.producer(producer_id, request_id),
            5..11 => self.subscribe(consumer_id, request_id, known),
            11..16 => {
                let permits = self.pick(&[0, 1, 100, u32::MAX]);
                return (Command::Flow(message!(command::Flow { consumer_id, permits })), false);
            }
            16..20 => Command::Ack(message!(command::Ack {
                consumer_id,
                message_ids,
                is_cumulative: self.one_in(3),
                request_id: Some(request_id),
            })),
            20 => {
                let consumer_epoch = self.maybe(2, Self::number);
                let request = message!(command::Redeliver { consumer_id, message_ids, consumer_epoch });
                return (Command::Redeliver(request), false);
            }
            21 => Command::CloseProducer(message!(command::CloseProducer { producer_id, request_id })),
            22 => Command::CloseConsumer(of_consumer),
            23 => Command::GetLastMessageId(of_consumer),
            24 => {
                let force = Some(self.one_in(2));
                Command::Unsubscribe(message!(command::Unsubscribe { consumer_id, request_id, force }))
            }
            25 | 26 => Command::Seek(message!(command::Seek {
                consumer_id,
                request_id,
                message_id: message_ids.into_iter().next(),
                publish_time_ms: self.maybe(2, Self::number),
            })),
            27 => Command::ConsumerStats(message!(command::ConsumerStats { consumer_id, request_id })),
            28 if self.one_in(2) => Command::Lookup(message!(command::Lookup { topic, request_id })),
            28 => Command::PartitionedMetadata(message!(command::PartitionedMetadata {
                topic,
                request_id,
                auto_creation: Some(self.one_in(2)),
            })),
            29 => Command::GetTopics(message!(command::GetTopics {
                request_id,
                namespace: self.pick(&["public/default", "a/b", ""]).to_owned(),
                filter: self.maybe(2, Self::int),
            })),
            30 if self.one_in(2) => Command::WatchTopics(message!(command::WatchTopics {
                request_id,
                watcher_id: consumer_id,
                namespace: self.pick(&["public/default", "a/b", ""]).to_owned(),
                pattern: self.pick(&[".*", "public/default/parts", "(?!x)", ""]).to_owned(),
                topics_hash: self.maybe(2, Self::name),
            })),
            30 if self.one_in(2) => {
                Command::CloseWatcher(message!(command::CloseWatcher { request_id, watcher_id: consumer_id }))
            }
            31 if self.one_in(2) => {
                let request = message!(command::WatchLayout { session_id: consumer_id, topic });
                return (Command::WatchLayout(request), false);
            }
            30 => Command::NewTxn(message!(command::Request { request_id })),
            _ => return (Command::Ping(command::Empty::default()), false),
        };
        (command, true)
    }
}
