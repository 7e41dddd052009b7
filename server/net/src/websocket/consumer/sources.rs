//! Subscribes to each partition, and handles the events of those subscriptions.

use std::collections::BTreeSet;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{ErrorCode, InitialPosition};

use super::Consumer;
use super::chunks::Chunks;
use super::ids::{SourceTag, position_after, wire_id};
use super::resume::Resume;
use crate::websocket::client::Event;

/// The size that messages are assumed to have before the first has arrived.
const INITIAL_MESSAGE_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Subscribing,
    /// Waits to learn where a non-durable subscription has started.
    Locating,
    Ready,
    /// The topic has matched a pattern, and has been deleted.
    Gone,
}

/// The consumer of one partition, or of a topic without partitions. It has the index of its channel.
pub(super) struct Source {
    pub(super) phase: Phase,
    pub(super) tag: SourceTag,
    /// Whether a new subscription starts at the earliest message, because its topic is newer than the session.
    starts_at_earliest: bool,
    /// Whether the topic exists, as far as the watcher of a pattern has reported.
    pub(super) is_listed: bool,
    /// The permits granted, minus the messages that have left the inbox. A batch can make it negative.
    pub(super) permits: i64,
    /// An exponential moving average.
    pub(super) average_message_bytes: usize,
    /// The number of requests to redeliver everything. The broker marks each entry with the last that it has seen.
    pub(super) epoch: u64,
    pub(super) resume: Resume,
    /// The last delivered entry, until the session has acknowledged it on behalf of a reader.
    pub(super) reader_ack_due: Option<Position>,
    /// Whether the broker has reported the end of a terminated topic.
    pub(super) has_ended: bool,
    pub(super) chunks: Chunks,
}

impl Source {
    pub(super) fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }

    /// Returns `true` unless the source is still subscribing or locating its start.
    pub(super) fn is_settled(&self) -> bool {
        matches!(self.phase, Phase::Ready | Phase::Gone)
    }
}

/// A topic that may gain partitions during the session.
#[derive(Clone)]
pub(super) struct PartitionedTopic {
    name: TopicName,
    /// The number of its partitions that have a source.
    subscribed: u32,
}

impl Consumer {
    /// Starts to subscribe to the topics in the options.
    pub(super) async fn add_topics(&mut self) -> Result<(), Refusal> {
        if let Some(pattern) = self.options.pattern.clone() {
            return self.watch(pattern).await;
        }

        // The client may have listed both a topic and one of its partitions, which must get only one source.
        let mut names = BTreeSet::new();
        for topic in self.options.topics.clone() {
            let count = self.client.partitions(&topic, true).await?;
            if count == 0 {
                names.insert(topic);
                continue;
            }

            if self.options.start_after.is_some() {
                let hint =
                    format!("to start at a message ID, read a partition such as {}", topic.partition(0));
                return Err(Refusal::permanent(hint));
            }
            names.extend((0..count).map(|index| topic.partition(index)));
            self.partitioned.push(PartitionedTopic { name: topic, subscribed: count });
        }

        // The channels are opened last, because `Client::partitions` cannot share the link with them.
        for name in names {
            self.add_source(name, false)?;
        }
        Ok(())
    }

    /// Starts to subscribe to `topic`. `is_new` means that it was created during the session.
    pub(super) fn add_source(&mut self, topic: TopicName, is_new: bool) -> Result<(), Refusal> {
        let tag = SourceTag::of_topic(&topic, self.options.topics.len() != 1);
        let index = self.sources.len();

        // With equal tags, an acknowledgement could reach the wrong topic.
        if self.sources_by_tag.insert(tag, index).is_some() {
            let reason = format!("{topic} needs a session of its own: its name's hash is taken");
            return Err(Refusal::permanent(reason));
        }

        self.sources.push(Source {
            phase: Phase::Subscribing,
            tag,
            starts_at_earliest: is_new,
            is_listed: true,
            permits: 0,
            average_message_bytes: INITIAL_MESSAGE_BYTES,
            epoch: 0,
            resume: Resume::new(self.options.start_after),
            reader_ack_due: None,
            has_ended: false,
            chunks: Chunks::default(),
        });

        self.client.add_channel(topic, false);
        self.client.open(index);
        Ok(())
    }

    fn add_new_partitions(&mut self) -> Result<(), Refusal> {
        for index in 0..self.partitioned.len() {
            let topic = self.partitioned[index].clone();
            let count = self.client.caller.service().topics.partitions(&topic.name);

            for partition in topic.subscribed..count {
                self.add_source(topic.name.partition(partition), true)?;
                self.partitioned[index].subscribed = partition + 1;
            }
        }
        Ok(())
    }

    /// Subscribes again to the deleted topics that have been created again.
    fn reopen_listed(&mut self) {
        for (index, source) in self.sources.iter_mut().enumerate() {
            if source.phase == Phase::Gone && source.is_listed {
                // The deleted topic's positions mean nothing in the new topic.
                source.resume.clear_start();
                source.starts_at_earliest = true;
                source.phase = Phase::Subscribing;
                self.client.open(index);
            }
        }
    }

    pub(super) fn on_event(&mut self, event: Event) -> Result<(), Refusal> {
        match event {
            Event::Routed(index) => self.subscribe(index),
            Event::Command(index, Command::Success(_), _) => self.on_success(index),
            Event::Command(index, Command::GetLastMessageIdResponse(response), _) => {
                let first_unacked =
                    response.mark_delete_position.map(|id| position_after(id.ledger, id.entry));
                self.on_located(index, first_unacked);
            }
            Event::Command(index, Command::Message(command), entry) => self.on_entry(index, command, entry),
            Event::Command(index, Command::ReachedEndOfTopic(_), _) => self.sources[index].has_ended = true,
            Event::Lost(_) if self.is_unsubscribing => {
                return Err(Refusal::temporary("the consumer was closed while it was unsubscribing"));
            }
            Event::Lost(index) => self.on_lost(index),
            Event::Failed(index, refusal) => {
                // A pattern's consumer outlives the deletion of any of its topics.
                if self.options.pattern.is_none() || refusal.code != ErrorCode::TopicNotFound {
                    return Err(refusal);
                }
                self.sources[index].phase = Phase::Gone;
            }
            Event::Refused(refusal) => {
                // Only a request of `refresh_resume_positions` may fail, because the next tick repeats it.
                let is_locating = self.sources.iter().any(|source| source.phase == Phase::Locating);
                if self.is_unsubscribing || is_locating {
                    return Err(refusal);
                }
            }
            Event::TopicsChanged(update) if !self.is_unsubscribing => self.on_topics_changed(&update)?,
            Event::Tick if !self.is_unsubscribing => {
                self.redeliver_timed_out();
                self.check_incomplete();
                self.refresh_resume_positions();
                self.reopen_listed();
                self.add_new_partitions()?;
            }
            Event::Tick | Event::TopicsChanged(_) | Event::Command(..) => {}
        }
        Ok(())
    }

    fn subscribe(&mut self, index: usize) {
        let source = &self.sources[index];
        let mut request = self.options.request.clone();
        request.topic = self.client.topic(index).to_string();
        request.consumer_id = index as u64;
        request.request_id = index as u64;
        request.consumer_epoch = Some(source.epoch);

        request.start_message_id = source.resume.start().map(wire_id);
        if source.starts_at_earliest {
            request.set_initial_position(InitialPosition::Earliest);
        }

        self.client.send(index, &Command::Subscribe(request), &[]);
    }

    /// Handles the broker's confirmation of a request to subscribe or to unsubscribe.
    fn on_success(&mut self, index: usize) {
        let needs_position = !self.options.request.durable() && self.client.topic(index).is_persistent;
        let source = &mut self.sources[index];

        // If a pattern's subscription is missing later, its topic has been replaced by a new one.
        if self.options.pattern.is_some() {
            source.starts_at_earliest = true;
        }

        if self.is_unsubscribing {
            self.client.mark_idle(index);
        } else if needs_position && source.resume.start().is_none() {
            // Starting at "latest" again would skip what is published during a reconnection.
            source.phase = Phase::Locating;
            self.locate(index);
        } else {
            source.phase = Phase::Ready;
        }
    }

    fn on_lost(&mut self, index: usize) {
        if self.options.is_reader() || !self.client.topic(index).is_persistent {
            // The broker will not send the queued entries again, so they are still delivered. A reader does not
            // acknowledge them, because its subscription may have been moved back.
            self.mark_entries_stale(index);
        } else {
            // The new subscription must include the queued entries, or it could not redeliver them on request.
            if self.options.is_ordered() {
                self.rewind_to_unacked(index);
            }
            self.discard_entries(index);
        }

        // This must follow the rewind, which also considers the negatively acknowledged messages.
        self.nacked.retain(|nacked| nacked.receipt.source != index);
        self.batches.forget(index);

        let source = &mut self.sources[index];
        source.phase = Phase::Subscribing;
        source.permits = 0;
        source.reader_ack_due = None;
        source.has_ended = false;
    }
}
