//! Serves ordinary topics to Java's V5 API.
//!
//! That API asks for a topic's layout of segments. Here each segment names one partition, or the topic itself,
//! to which the client then attaches ordinary producers and consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folio_broker::ledger::detach;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use tokio::sync::oneshot;

use super::Connection;
use super::mailbox::{Event, HIGH_WATERMARK};

/// The maximum number of layouts that a connection follows.
const MAX_SESSIONS: usize = 10_000;
/// The number of key hashes that a topic's segments share.
const HASHES: u32 = 1 << 16;
/// An upper bound on the encoded size of a segment, without its topic's name.
const SEGMENT_BYTES: usize = 48;

#[derive(Default)]
pub(super) struct Layouts {
    sessions: BTreeMap<u64, Session>,
    /// The sessions whose layouts wait for the output to drain.
    pending: BTreeSet<u64>,
    /// Dropping this ends the task that follows the catalogue.
    follower: Option<oneshot::Sender<()>>,
}

impl Layouts {
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    fn remove(&mut self, id: u64) {
        self.sessions.remove(&id);
        self.pending.remove(&id);
    }
}

struct Session {
    topic: TopicName,
    /// The number of partitions in the last layout, once one was sent.
    partitions: Option<u32>,
}

fn parse_topic(text: &str) -> Result<TopicName, Refusal> {
    let name = TopicName::parse(text)?;
    if !name.is_persistent {
        return Err(Refusal::permanent(format!("the V5 API needs a persistent topic, not {name}")));
    }
    match name.parent() {
        Some((parent, _)) => {
            Err(Refusal::permanent(format!("{name} is a partition; use its topic, {parent}")))
        }
        None => Ok(name),
    }
}

fn layout(topic: &TopicName, partitions: u32) -> command::Layout {
    // Clients route by the segment's ID, like those of a partitioned topic, and ignore the hash ranges.
    let count = partitions.max(1);
    let segment = |index: u32| {
        let part = if partitions == 0 { topic.clone() } else { topic.partition(index) };
        message!(command::Segment {
            id: index.into(),
            hash_start: HASHES / count * index,
            hash_end: if index + 1 == count { HASHES - 1 } else { HASHES / count * (index + 1) - 1 },
            topic: Some(part.to_string()),
        })
    };
    message!(command::Layout { epoch: partitions.into(), segments: (0..count).map(segment).collect() })
}

impl Connection {
    pub(super) fn on_watch_layout(&mut self, request: &command::WatchLayout) {
        let id = request.session_id;
        self.layouts.remove(id);
        let topic = match parse_topic(&request.topic) {
            Ok(_) if self.layouts.sessions.len() >= MAX_SESSIONS => {
                let message = format!("the connection has reached its limit of {MAX_SESSIONS} V5 sessions");
                return self.output.push(&failed_layout(id, Refusal::permanent(message)));
            }
            Ok(topic) => topic,
            Err(refusal) => return self.output.push(&failed_layout(id, refusal)),
        };
        self.layouts.sessions.insert(id, Session { topic, partitions: None });
        self.follow_catalog();
        self.requests += 1;
        let (service, mailbox) = (Arc::clone(&self.service), Arc::clone(&self.mailbox));
        detach(async move {
            mailbox.post(Event::LayoutReady(id, service.catalog.refresh().await.err().map(Box::new)));
        });
    }

    /// Makes each change of the catalogue post [`Event::CatalogChanged`].
    fn follow_catalog(&mut self) {
        self.layouts.follower.get_or_insert_with(|| {
            let (mut changes, mailbox) = (self.service.catalog.changes(), Arc::clone(&self.mailbox));
            let (follower, mut dropped) = oneshot::channel();
            detach(async move {
                loop {
                    tokio::select! {
                        biased;
                        _ = &mut dropped => return,
                        Ok(()) = changes.changed() => mailbox.post(Event::CatalogChanged),
                    }
                }
            });
            follower
        });
    }

    /// Sends a session's first layout. `failure` is that of bringing the catalogue up to date.
    pub(super) fn on_layout_ready(&mut self, id: u64, failure: Option<Box<Refusal>>) {
        self.requests -= 1;
        match failure {
            None if self.layouts.sessions.contains_key(&id) => {
                self.layouts.pending.insert(id);
                self.send_pending_layouts();
            }
            None => {}
            Some(refusal) => {
                // A client that is reconnecting does not ask again, so its session stays.
                self.output.push(&failed_layout(id, *refusal));
                self.layouts.sessions.entry(id).and_modify(|session| session.partitions = Some(0));
            }
        }
    }

    /// Sends the layouts of the topics that have gained partitions, whose messages would otherwise go unread.
    pub(super) fn update_layouts(&mut self) {
        let has_grown = |session: &Session| {
            session.partitions.is_some_and(|sent| sent < self.service.topics.partitions(&session.topic))
        };
        let grown = self.layouts.sessions.iter().filter(|(_, session)| has_grown(session));
        self.layouts.pending.extend(grown.map(|(id, _)| *id));
        self.send_pending_layouts();
    }

    /// Sends pending layouts until the output is congested. Each one can fill a frame.
    pub(super) fn send_pending_layouts(&mut self) {
        while self.output.response_bytes() < HIGH_WATERMARK
            && let Some(id) = self.layouts.pending.pop_first()
        {
            self.send_layout(id);
        }
    }

    fn send_layout(&mut self, session_id: u64) {
        let Some(Session { topic, partitions }) = self.layouts.sessions.get_mut(&session_id) else { return };
        let count = *partitions.insert(self.service.topics.partitions(topic));
        let bytes = count as usize * (topic.to_string().len() + SEGMENT_BYTES);
        self.output.push(&if bytes > self.service.limits.max_message_bytes {
            failed_layout(
                session_id,
                Refusal::permanent(format!("the layout of {topic} exceeds the frame size")),
            )
        } else {
            Command::LayoutUpdate(message!(command::LayoutUpdate {
                session_id,
                layout: Some(layout(topic, count)),
                resolved_name: Some(format!("topic://{}/{}", topic.namespace, topic.local)),
            }))
        });
    }

    pub(super) fn on_close_layout(&mut self, session: command::Session) {
        self.layouts.remove(session.session_id);
    }
}

pub(super) fn failed_layout(session_id: u64, refusal: Refusal) -> Command {
    let (error, message) = (Some(refusal.code.into()), Some(refusal.message));
    Command::LayoutUpdate(message!(command::LayoutUpdate { session_id, error, message }))
}

/// Returns the response to a stream consumer, or to a checkpoint consumer with a group.
pub(super) fn refuse_group(request: command::Request) -> Command {
    let message = "stream consumers and consumer groups need scalable topics, which Folio does not support; \
                   use a queue consumer, or a checkpoint consumer without a group";
    Command::ScalableSubscribeResponse(message!(command::ScalableSubscribeResponse {
        request_id: request.request_id,
        error: Some(ErrorCode::NotAllowed.into()),
        message: Some(message.to_owned()),
    }))
}

/// Returns the response to a consumer of a whole namespace.
pub(super) fn refuse_namespace(session: command::Session) -> Command {
    let message = "namespace consumers read only scalable topics, which Folio does not support";
    Command::ScalableTopicsUpdate(message!(command::ScalableTopicsUpdate {
        session_id: session.session_id,
        error: Some(ErrorCode::NotAllowed.into()),
        message: Some(message.to_owned()),
    }))
}
