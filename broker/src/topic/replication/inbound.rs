//! Admits the streams that are replicated to a topic, after recovering their stored positions.

use std::sync::Weak;

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{CursorError, CursorInfo, CursorOptions, Done, LedgerError, ManagedCursor, Position};
use folio_sync::{Arc, Mutex};

use super::receiver::{Inbound, InboundListener};
use crate::backlog::CursorKind;
use crate::error::{CloseReason, ProducerError, RemoteError, ReplicationError};
use crate::options::PayloadFormat;
use crate::publish::{Producer, ProducerOptions, Sources, stream_producer_name};
use crate::replicate::{RemoteListener, RemoteProducer, ReplicationStream};
use crate::topic::{Topic, TopicState};
use crate::util::StdArc;

/// The name of the cursor that stores the [`Sources`], unless a subscription had taken it.
const SOURCES_CURSOR: &str = "folio.sources.positions";

/// A callback that waits for the recovery of a topic's [`Sources`].
type SourcesWaiter = Done<(), RemoteError>;

/// The streams that are connected to a topic or waiting to connect. Both locks are held only briefly.
#[derive(Default)]
pub(in crate::topic) struct InboundStreams {
    waiters: Mutex<Vec<SourcesWaiter>>,
    connections: Mutex<Vec<Weak<Inbound>>>,
}

impl Drop for InboundStreams {
    /// Fails the connections, which would otherwise keep the ledger of a dropped broker open.
    fn drop(&mut self) {
        let connections = std::mem::take(&mut *self.connections.lock());
        for inbound in connections.iter().filter_map(Weak::upgrade) {
            inbound.fail(RemoteError::retryable("the topic was dropped"));
        }
    }
}

/// A request to connect a stream to its destination topic.
pub(crate) struct StreamRequest {
    pub(crate) stream: ReplicationStream,
    /// The request replaces a connection of the same stream with a lower epoch.
    pub(crate) epoch: u64,
    pub(crate) listener: Box<dyn RemoteListener>,
}

impl Topic {
    /// Returns the ID and the last stored source position of each stream that has been replicated to this topic.
    ///
    /// The most recently connected stream is last. Returns `None` while the positions are being recovered.
    pub fn source_positions(&self) -> Option<Vec<(u64, Position)>> {
        match self.0.publisher.sources.get() {
            Some(sources) => Some(sources.positions()),
            None => (!self.0.has_sources()).then(Vec::new),
        }
    }

    /// Connects a stream as a producer of this topic.
    pub(crate) fn accept_stream(
        &self,
        request: StreamRequest,
        done: Done<Box<dyn RemoteProducer>, RemoteError>,
    ) {
        if self.0.publisher.options.contents == PayloadFormat::Raw {
            return done.complete(Err(RemoteError::retryable(ReplicationError::RawTopic)));
        }
        if self.0.publisher.is_blocking_producers()
            && !self.0.publisher.has_unfinished_message(&stream_producer_name(request.stream.id))
        {
            // Waiting for admission would hide the cause from the source.
            return done.complete(Err(RemoteError::retryable(CloseReason::Quota)));
        }
        let topic = self.clone();
        let on_recovered = Done::new(move |recovered| match recovered {
            Ok(()) => topic.add_stream_producer(request, done),
            Err(error) => done.complete(Err(error)),
        });
        TopicState::with_sources(&self.0, on_recovered);
    }

    fn add_stream_producer(&self, request: StreamRequest, done: Done<Box<dyn RemoteProducer>, RemoteError>) {
        let StreamRequest { stream, epoch, listener } = request;
        let Some(stored) = self.0.publisher.sources.get().and_then(|sources| sources.connect(stream.id))
        else {
            return done
                .complete(Err(RemoteError::retryable("the topic receives too many replication streams")));
        };
        let name = stream_producer_name(stream.id);
        let inbound = Inbound::new(listener, stored, Arc::clone(&self.0.executor));
        let mut connections = self.0.inbound_streams().connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(StdArc::downgrade(&inbound));
        drop(connections);
        let (topic, listener) = (self.clone(), InboundListener(StdArc::clone(&inbound)));
        // A producer is admitted only after its predecessor's entries have completed, so `stored` is final.
        let on_admitted = Done::new(move |producer: Result<Producer, ProducerError>| {
            done.complete(match producer {
                Ok(producer) => Ok(Inbound::start(inbound, &topic.0, stream, producer)),
                Err(error @ ProducerError::Closed(reason)) => Err(RemoteError::of_topic(error, Some(reason))),
                Err(error) => Err(RemoteError::retryable(error)),
            });
        });
        self.producer_then(ProducerOptions { epoch, ..ProducerOptions::named(name) }, listener, on_admitted);
    }
}

impl TopicState {
    /// Returns `true` if the topic receives replicated entries, or has received them before.
    pub(in crate::topic) fn has_sources(&self) -> bool {
        self.features.inbound().is_some()
    }

    fn inbound_streams(&self) -> &InboundStreams {
        self.features.slots().inbound.get_or_init(Box::default)
    }

    /// Recovers the stored source positions, if there are any, so that their cursor can advance.
    pub(in crate::topic) fn recover_stored_sources(this: &StdArc<Self>) {
        if !CursorKind::Sources.cursors(&this.ledger).is_empty() {
            Self::with_sources(this, Done::new(drop));
        }
    }

    /// Snapshots the source positions, or tries again to recover them.
    pub(in crate::topic) fn maintain_sources(this: &StdArc<Self>) {
        if this.publisher.sources.get().is_some() {
            // Flush first, so that the positions cover every entry confirmed so far.
            let (publisher, end) = (Arc::clone(&this.publisher), this.ledger.last_confirmed().next());
            this.ledger.flush_then(move || {
                publisher.sources.get().into_iter().for_each(|sources| sources.snapshot(end));
            });
        } else if this.has_sources() {
            Self::recover_stored_sources(this);
        }
    }

    /// Completes `done` once the source positions are recovered. Creates their cursor if there is none.
    fn with_sources(this: &StdArc<Self>, done: SourcesWaiter) {
        let mut waiters = this.inbound_streams().waiters.lock();
        if this.publisher.sources.get().is_some() {
            drop(waiters);
            return done.complete(Ok(()));
        }
        waiters.push(done);
        if waiters.len() > 1 {
            return;
        }
        drop(waiters);
        // An unreadable cursor is repaired, and the positions are then recovered from the retained entries.
        let unreadable = || {
            let is_ours =
                |cursor: &CursorInfo| cursor.name == SOURCES_CURSOR && CursorKind::Sources.may_be(cursor);
            this.ledger.cursors().into_iter().find(is_ours)
        };
        let name = match CursorKind::Sources.cursors(&this.ledger).pop().or_else(unreadable) {
            Some(cursor) => Ok(cursor.name),
            None => CursorKind::Sources.unused_name(&this.ledger, "positions"),
        };
        let topic = StdArc::clone(this);
        let on_opened = Done::new(move |cursor: Result<ManagedCursor, CursorError>| match cursor {
            Ok(cursor) if CursorKind::Sources.matches(&cursor.properties()) => {
                Sources::recover(&topic.ledger.clone(), cursor, move |sources| {
                    topic.on_sources_recovered(sources.map_err(|error| recovery_error(&error, None)));
                });
            }
            other => {
                // If the cursor opened, a subscription has taken the name since it was chosen.
                let error = other.err().unwrap_or(CursorError::AlreadyOpen);
                let reason = (error == LedgerError::Fenced.into()).then_some(CloseReason::Fenced);
                topic.on_sources_recovered(Err(recovery_error(&error, reason)));
            }
        });

        // A repair may have lost the cursor. Without the positions in the log, the sources would send all again.
        let is_rescued = this.ledger.statistics().rescued_entries > 0;
        let first = if is_rescued { Position::EARLIEST } else { Position::LATEST };

        let properties = CursorKind::Sources.properties();
        let options = CursorOptions { first, properties, create: true, repair: true };
        match name {
            Ok(name) => this.ledger.open_cursor_then(&name, options, || (), on_opened),
            Err(error) => on_opened.complete(Err(error)),
        }
    }

    fn on_sources_recovered(&self, sources: Result<Sources, RemoteError>) {
        let result = sources.map(|sources| drop(self.publisher.sources.set(Box::new(sources))));
        if let Err(error) = &result {
            tracing::warn!(topic = self.ledger.name(), %error, "cannot accept replicated entries");
        }
        let waiters = std::mem::take(&mut *self.inbound_streams().waiters.lock());
        for done in waiters {
            done.complete(result.clone());
        }
    }
}

fn recovery_error(cause: &dyn std::error::Error, reason: Option<CloseReason>) -> RemoteError {
    RemoteError::of_topic(format!("failed to recover the positions of replicated entries: {cause}"), reason)
}
