//! Subscribes to each partition, grants its permits, and queues its entries.

use bytes::Bytes;
use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, InitialPosition};
use folio_wire::{Entry, message};

use super::Consumer;
use super::chunks::Chunks;
use crate::websocket::client::Event;
use crate::websocket::options::Pacing;

/// The size of the entries that all sources together ask for in advance.
const PREFETCH_BYTES: usize = 256 << 10;
/// The size that messages are assumed to have before the first has arrived.
const INITIAL_MESSAGE_BYTES: usize = 4 << 10;
/// An estimate of the memory that a received entry takes apart from its bytes.
const OVERHEAD: usize = 192;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Subscribing,
    /// Waits to learn where a subscription that is not durable has started.
    Locating,
    Ready,
    /// The topic has matched a pattern, and has been deleted.
    Gone,
}

/// The consumer of one partition, or of a topic without partitions.
pub(super) struct Source {
    phase: Phase,
    /// The `topic` and the `partition` of its message IDs.
    pub(super) in_id: (Option<u32>, Option<i32>),
    /// Whether the partition was added while the session was open, so that all its messages are new.
    is_late: bool,
    /// Whether the topic exists, as far as the watcher of a pattern has reported.
    pub(super) is_listed: bool,
    /// The messages that were asked for, less those that have left the inbox. A batch can make it negative.
    permits: i64,
    /// A moving average of the size of a message.
    message_bytes: usize,
    /// Entries from before the last request to redeliver everything have a lower epoch.
    pub(super) epoch: u64,
    /// Where a subscription that is not durable starts again after a reconnection.
    next: Option<Position>,
    /// The position after the newest entry that has arrived. Only an ordered subscription may resume there.
    received_to: Option<Position>,
    /// The first entry that was asked for again and has not arrived since.
    pub(super) requested: Option<Position>,
    /// The first entry that may be unacknowledged although the session does not remember its delivery.
    pub(super) first_untracked: Option<Position>,
    /// The entry up to which a reader has yet to acknowledge.
    pub(super) read_up_to: Option<Position>,
    pub(super) has_ended: bool,
    pub(super) chunks: Chunks,
}

impl Source {
    fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }

    /// Returns `true` if the session, and not the broker, knows where the subscription continues.
    pub(super) fn is_resumed_by_session(&self) -> bool {
        self.next.is_some()
    }

    /// Returns `true` unless it is subscribing.
    pub(super) fn is_settled(&self) -> bool {
        matches!(self.phase, Phase::Ready | Phase::Gone)
    }
}

/// An entry in the inbox.
pub(super) struct Received {
    pub(super) source: usize,
    pub(super) command: command::Message,
    pub(super) entry: Bytes,
    /// The permits that it has used. 0 if it has arrived before a reconnection.
    pub(super) permits: u32,
}

impl Received {
    pub(super) fn position(&self) -> Position {
        Position { ledger: self.command.message_id.ledger, entry: self.command.message_id.entry }
    }

    pub(super) fn weight(&self) -> usize {
        OVERHEAD + self.entry.len() + self.command.ack_set.len() * size_of::<u64>()
    }
}

pub(super) fn wire_id(position: Position) -> command::MessageId {
    message!(command::MessageId { ledger: position.ledger, entry: position.entry })
}

/// Returns the `topic` and the `partition` of the message IDs of a topic or partition.
pub(super) fn topic_in_id(topic: &TopicName, has_others: bool) -> (Option<u32>, Option<i32>) {
    let hash = has_others.then(|| crc32c::crc32c(topic.to_string().as_bytes()));
    (hash, topic.parent().and_then(|(_, index)| index.try_into().ok()))
}

fn after(ledger: i64, entry: i64) -> Position {
    Position { ledger, entry: entry.saturating_add(1) }
}

impl Consumer {
    /// Starts to subscribe to the topics of the options.
    pub(super) async fn add_topics(&mut self) -> Result<(), Refusal> {
        if let Some((namespace, pattern)) = self.options.pattern.clone() {
            return self.watch(namespace, pattern).await;
        }
        let mut names = std::collections::BTreeSet::new();
        for topic in self.options.topics.clone() {
            match self.client.partitions(&topic, true).await? {
                0 => drop(names.insert(topic)),
                _ if self.options.start.is_some() => {
                    let hint =
                        format!("to start at a message ID, read a partition such as {}", topic.partition(0));
                    return Err(Refusal::permanent(hint));
                }
                count => {
                    names.extend((0..count).map(|index| topic.partition(index)));
                    self.partitioned.push((topic, count));
                }
            }
        }
        names.into_iter().try_for_each(|name| self.add_source(name, false))
    }

    pub(super) fn add_source(&mut self, topic: TopicName, is_late: bool) -> Result<(), Refusal> {
        let in_id = topic_in_id(&topic, self.options.topics.len() != 1);
        let index = self.sources.len();
        if self.by_id.insert(in_id, index).is_some() {
            return Err(Refusal::permanent(format!(
                "{topic} needs a session of its own: its name's hash is taken"
            )));
        }
        // The rest of a batch follows the message that a reader starts after.
        let next = self
            .options
            .start
            .map(|id| after(id.ledger, id.entry.saturating_sub(id.index().is_some().into())));
        self.sources.push(Source {
            phase: Phase::Subscribing,
            in_id,
            is_late,
            is_listed: true,
            permits: 0,
            message_bytes: INITIAL_MESSAGE_BYTES,
            epoch: 0,
            next,
            received_to: None,
            requested: None,
            first_untracked: None,
            read_up_to: None,
            has_ended: false,
            chunks: Chunks::default(),
        });
        self.client.add(topic, false);
        self.client.open(index);
        Ok(())
    }

    fn add_new_partitions(&mut self) -> Result<(), Refusal> {
        for at in 0..self.partitioned.len() {
            let (topic, known) = self.partitioned[at].clone();
            for index in known..self.client.caller.service().topics.partitions(&topic) {
                self.add_source(topic.partition(index), true)?;
                self.partitioned[at].1 = index + 1;
            }
        }
        Ok(())
    }

    /// Subscribes again to the deleted topics that have been created again.
    fn reopen_listed(&mut self) {
        for (index, source) in self.sources.iter_mut().enumerate() {
            if source.phase == Phase::Gone && source.is_listed {
                (source.phase, source.is_late, source.next) = (Phase::Subscribing, true, None);
                self.client.open(index);
            }
        }
    }

    /// Returns `true` if the broker redelivers what the source's consumer leaves unacknowledged.
    fn is_durable(&self, index: usize) -> bool {
        self.options.request.durable() && self.client.topic(index).is_persistent
    }

    pub(super) fn on_event(&mut self, event: Event) -> Result<(), Refusal> {
        match event {
            Event::Routed(index) => self.subscribe(index),
            Event::Command(index, Command::Success(_), _) => self.on_success(index),
            Event::Command(index, Command::GetLastMessageIdResponse(response), _) => {
                self.on_located(index, response.mark_delete_position.map(|id| after(id.ledger, id.entry)));
            }
            Event::Command(index, Command::Message(command), entry) => self.on_entry(index, command, entry),
            Event::Command(index, Command::ReachedEndOfTopic(_), _) => self.sources[index].has_ended = true,
            Event::Lost(_) if self.is_unsubscribing => {
                return Err(Refusal::temporary("the consumer was closed while it was unsubscribing"));
            }
            Event::Lost(index) => self.on_lost(index),
            Event::Failed(index, refusal)
                if self.options.pattern.is_some() && refusal.code == ErrorCode::TopicNotFound =>
            {
                self.sources[index].phase = Phase::Gone;
            }
            Event::Topics(update) if !self.is_unsubscribing => self.on_topics_changed(&update)?,
            // The next tick repeats a request of `follow_positions`.
            Event::Refused(_)
                if !self.is_unsubscribing
                    && self.sources.iter().all(|source| source.phase != Phase::Locating) => {}
            Event::Failed(_, refusal) | Event::Refused(refusal) => return Err(refusal),
            Event::Tick if !self.is_unsubscribing => {
                self.redeliver_timed_out();
                self.check_incomplete();
                self.follow_positions();
                self.reopen_listed();
                self.add_new_partitions()?;
            }
            Event::Tick | Event::Topics(_) | Event::Command(..) => {}
        }
        Ok(())
    }

    fn subscribe(&mut self, index: usize) {
        let (source, mut request) = (&self.sources[index], self.options.request.clone());
        request.topic = self.client.topic(index).to_string();
        (request.consumer_id, request.request_id) = (index as u64, index as u64);
        (request.consumer_epoch, request.start_message_id) = (Some(source.epoch), source.next.map(wire_id));
        if source.is_late {
            request.set_initial_position(InitialPosition::Earliest);
        }
        self.client.send(index, &Command::Subscribe(request), &[]);
    }

    fn on_success(&mut self, index: usize) {
        let needs_position = !self.is_durable(index) && self.client.topic(index).is_persistent;
        let source = &mut self.sources[index];
        // If a pattern's subscription is missing later, its topic has been replaced by a new one.
        source.is_late |= self.options.pattern.is_some();
        if self.is_unsubscribing {
            self.client.forget(index);
        } else if needs_position && source.next.is_none() {
            // Starting at "latest" again would skip what is published during a reconnection.
            source.phase = Phase::Locating;
            self.locate(index);
        } else {
            source.phase = Phase::Ready;
        }
    }

    /// Asks for the subscription's first unacknowledged entry.
    fn locate(&mut self, index: usize) {
        let request =
            message!(command::ConsumerRequest { consumer_id: index as u64, request_id: index as u64 });
        self.client.send(index, &Command::GetLastMessageId(request), &[]);
    }

    fn on_located(&mut self, index: usize, first_unacked: Option<Position>) {
        let source = &mut self.sources[index];
        if source.phase == Phase::Locating || !self.options.is_ordered() {
            source.next = first_unacked;
        } else if source.first_untracked.is_some() {
            source.first_untracked =
                source.first_untracked.max(first_unacked).filter(|first| Some(*first) < source.received_to);
        }
        source.phase = Phase::Ready;
    }

    /// Updates where subscriptions that are not durable resume, if the remembered deliveries do not show that.
    ///
    /// In an unordered subscription they never do, because an earlier entry may still be delayed.
    fn follow_positions(&mut self) {
        for index in 0..self.sources.len() {
            let source = &self.sources[index];
            let known = if self.options.is_ordered() { source.first_untracked } else { source.next };
            if source.is_ready() && known.is_some() && known < source.received_to {
                self.locate(index);
            }
        }
    }

    fn on_entry(&mut self, index: usize, command: command::Message, entry: Bytes) {
        let permits = Entry::parse_trusted(&entry).map_or(1, |entry| entry.metadata.messages());
        let source = &mut self.sources[index];
        source.message_bytes = (3 * source.message_bytes + (OVERHEAD + entry.len()) / permits as usize) / 4;
        if command.consumer_epoch.is_some_and(|epoch| epoch < source.epoch) {
            source.permits -= i64::from(permits);
            return;
        }
        let following = Some(after(command.message_id.ledger, command.message_id.entry));
        source.received_to = source.received_to.max(following);
        if source.next.is_some() && self.options.is_ordered() {
            source.next = following;
        }
        let received = Received { source: index, command, entry, permits };
        source.requested.take_if(|requested| *requested == received.position());
        self.inbox_bytes += received.weight();
        self.inbox.push_back(received);
    }

    /// Makes an ordered subscription that is not durable resume at the first entry that may be unacknowledged.
    fn rewind(&mut self, index: usize) {
        let delivered = self.first_unacked(index);
        let current = self.current.as_ref().filter(|it| it.source() == index).map(|it| it.entry().1);
        let queued = self.inbox.iter().find(|received| received.source == index).map(Received::position);

        let source = &mut self.sources[index];
        let owed = [
            delivered,
            current,
            queued,
            source.requested.take(),
            source.first_untracked.take(),
            source.chunks.first_position(),
        ];
        source.next = source.next.map(|next| owed.into_iter().flatten().fold(next, Position::min));
    }

    fn on_lost(&mut self, index: usize) {
        if self.options.pacing != Pacing::Replies && self.client.topic(index).is_persistent {
            // The new subscription must include the queued entries, or it could not redeliver them on request.
            if self.options.is_ordered() && self.sources[index].is_resumed_by_session() {
                self.rewind(index);
            }
            self.discard(index);
        } else {
            // These are still delivered. They are not acknowledged for a reader, whose subscription may have
            // been moved back.
            self.inbox.iter_mut().filter(|it| it.source == index).for_each(|received| received.permits = 0);
            self.current.iter_mut().filter(|it| it.source() == index).for_each(super::Unpacker::mark_stale);
        }
        self.nacked.retain(|(_, receipt)| receipt.source != index);
        self.batches.forget(index);
        let source = &mut self.sources[index];
        (source.phase, source.permits, source.read_up_to) = (Phase::Subscribing, 0, None);
        source.has_ended = false;
    }

    /// Drops the entries of a source that its broker is going to deliver again.
    pub(super) fn discard(&mut self, index: usize) {
        let (source, inbox_bytes) = (&mut self.sources[index], &mut self.inbox_bytes);
        self.inbox.retain(|received| {
            if received.source == index {
                source.permits -= i64::from(received.permits);
                *inbox_bytes -= received.weight();
            }
            received.source != index
        });
        self.current.take_if(|current| current.source() == index);
        source.chunks = Chunks::default();
    }

    /// Records that `received` has left the inbox.
    pub(super) fn release(&mut self, received: &Received) {
        self.sources[received.source].permits -= i64::from(received.permits);
    }

    /// Grants permits, and acknowledges what a reader has been sent.
    ///
    /// The permits follow the size of the messages, so that the brokers can nearly always be read.
    pub(super) fn update_brokers(&mut self) {
        let share = PREFETCH_BYTES / self.sources.len().max(1);
        for (index, source) in self.sources.iter_mut().enumerate().filter(|(_, source)| source.is_ready()) {
            let consumer_id = index as u64;
            if let Some(position) =
                source.read_up_to.take().filter(|_| self.options.pacing == Pacing::Replies)
            {
                let message_ids = vec![wire_id(position)];
                let ack = message!(command::Ack { consumer_id, is_cumulative: true, message_ids });
                self.client.send(index, &Command::Ack(ack), &[]);
            }
            let fitting = u32::try_from(share / source.message_bytes.max(1)).unwrap_or(u32::MAX);
            let wanted = i64::from(fitting.clamp(1, self.options.queue_size));
            // What a client has not asked for stays available to the other consumers.
            if source.permits <= wanted / 2 && (self.options.pacing != Pacing::Pull || self.credit > 0) {
                let permits = (wanted - source.permits).try_into().unwrap_or(u32::MAX);
                source.permits += i64::from(permits);
                self.client.send(
                    index,
                    &Command::Flow(message!(command::Flow { consumer_id, permits })),
                    &[],
                );
            }
        }
    }
}
