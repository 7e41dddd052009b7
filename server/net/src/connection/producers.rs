//! Creates and closes the producers of a connection.

mod inbound;
mod pulsar;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use folio_broker::ledger::detach;
use folio_broker::{
    AccessMode, Position, Producer, ProducerError, ProducerOptions, SubscriptionOptions, SubscriptionType,
    Topic,
};
use folio_service::memory::Admitted;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::service::Service;
use folio_service::service::dead_letters::retaining_subscription;
use folio_service::stats::ProducerStats;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

use self::inbound::{Inbound, Source};
use self::rules::MessageRules;
use super::consume::dialect::is_pulsar_rs;
use super::mailbox::{Event, Key, ProducerEvent};
use super::publish::{Labels, Listener, Numbering, Parked, Receipts, SharedListener};
use super::{Client, Connection, NO_REQUEST, Phase};

pub(super) use self::inbound::StreamEvent;

/// A producer that the broker has admitted.
pub(super) struct Created {
    pub(super) producer: Producer,
    pub(super) topic: Topic,
    pub(super) stats: ProducerStats,
    pub(super) is_persistent: bool,
    pub(super) rules: MessageRules,
    pub(super) numbering: Numbering,
    /// `None` if the labels of its batches need no check.
    pub(super) labels: Option<Box<Labels>>,
    schema_version: Vec<u8>,
}

pub(super) enum ProducerPhase {
    Creating {
        request_id: u64,
    },
    Open(Created),
    /// The producer is the replicator of another cluster.
    Stream(Box<Inbound>),
    /// Waiting for the messages in flight. Has the request ID if the client asked to close.
    Closing(Option<u64>),
}

pub(super) struct ProducerSlot {
    pub(super) state: ProducerPhase,
    pub(super) listener: Arc<Listener>,
    pub(super) receipts: Receipts,
    pub(super) parked: Option<Box<Parked>>,
    /// The last transaction that the client was found to be allowed to publish in.
    pub(super) authorized_transaction: Option<u64>,
    /// Whether the producer is under backpressure.
    pub(super) is_paused: bool,
    is_exclusive: bool,
    /// Whether the broker has closed the producer before its creation was reported.
    is_closed_early: bool,
    _counted: Arc<Admitted>,
}

impl Drop for ProducerSlot {
    fn drop(&mut self) {
        self.listener.abandon();
    }
}

impl Connection {
    pub(super) fn on_producer(&mut self, mut request: command::Producer) {
        let request_id = request.request_id;
        if let Some(slot) = self.producers.get(&request.producer_id) {
            return match &slot.state {
                ProducerPhase::Open(producer) => self.output.push(&ready(request_id, producer, slot)),
                ProducerPhase::Stream(stream) => self.output.push(&stream.ready(request_id)),
                _ => self.refuse(request_id, Refusal::temporary("the producer ID is still in use")),
            };
        }
        if let Some(fence) = self.fences.remove(&request.producer_id) {
            return self.refuse_return(request_id, fence);
        }
        let source = match Source::of(&request) {
            Ok(source) => source,
            Err(refusal) => return self.refuse(request_id, refusal),
        };
        let counted = match self.service.admit_producer() {
            Ok(admitted) => Arc::new(admitted),
            Err(refusal) => return self.refuse(request_id, refusal),
        };
        let key = self.next_key(request.producer_id);
        let listener = Arc::new(Listener::new(Arc::clone(&self.mailbox), key));
        let slot = ProducerSlot {
            state: ProducerPhase::Creating { request_id },
            listener: Arc::clone(&listener),
            receipts: Receipts::default(),
            parked: None,
            authorized_transaction: None,
            is_paused: false,
            is_exclusive: request.access_mode() != command::AccessMode::Shared,
            is_closed_early: false,
            _counted: Arc::clone(&counted),
        };
        self.producers.insert(key.id, Box::new(slot));
        if request.access_mode() == command::AccessMode::WaitForExclusive {
            // The `pulsar` crate takes its name from this first response, so it cannot wait for the topic's choice.
            if request.producer_name().is_empty() && is_pulsar_rs(&self.client) {
                request.producer_name = Some(self.service.member.producer_name(self.service.unique_id()));
            }

            // This stops the client's request timeout, however long the wait turns out to be.
            self.output.push(&Command::ProducerSuccess(message!(command::ProducerSuccess {
                request_id,
                producer_name: request.producer_name().to_owned(),
                schema_version: Some(Vec::new()),
                producer_ready: Some(false),
            })));
        }
        let (service, mailbox) = (Arc::clone(&self.service), Arc::clone(&self.mailbox));
        let client = Arc::clone(&self.client);
        if let Some(source) = source {
            return detach(async move {
                let opened = inbound::open(&service, &client, &request, source, listener).await;
                drop(counted);
                mailbox
                    .post(Event::Producer(key, ProducerEvent::Stream(StreamEvent::Opened(Box::new(opened)))));
            });
        }

        let dead_letters = TopicName::parse(&request.topic).ok().and_then(|name| {
            retaining_subscription(&name, &request, |subscription| self.may_consume(&name, subscription))
        });
        detach(async move {
            let created = create(&service, &client, request, dead_letters, listener, counted).await;
            mailbox.post(Event::Producer(key, ProducerEvent::Created(Box::new(created))));
        });
    }

    pub(super) fn on_close_producer(&mut self, request: &command::CloseProducer) {
        self.fences.remove(&request.producer_id);
        if let Some(parked) = self.parked(request.producer_id) {
            match parked.close_request {
                None => parked.close_request = Some(request.request_id),
                Some(_) => self.succeed(request.request_id),
            }
            return;
        }
        match self.producers.get_mut(&request.producer_id).map(|slot| &mut slot.state) {
            Some(ProducerPhase::Open(_) | ProducerPhase::Stream(_)) => {
                self.close_producer(request.producer_id, Some(request.request_id));
            }
            Some(ProducerPhase::Closing(request_id @ None)) => *request_id = Some(request.request_id),
            Some(&mut ProducerPhase::Creating { request_id }) => {
                self.producers.remove(&request.producer_id);
                self.refuse(request_id, Refusal::temporary("the producer was closed before it was ready"));
                self.succeed(request.request_id);
            }
            _ => self.succeed(request.request_id),
        }
    }

    pub(super) fn close_all_producers(&mut self) {
        self.producers.retain(|_, slot| !matches!(slot.state, ProducerPhase::Creating { .. }));
        for id in self.producers.keys().copied().collect::<Vec<_>>() {
            self.close_producer(id, None);
        }
    }

    /// Starts closing an open producer. The client is notified after the receipts of its stored messages.
    pub(super) fn close_producer(&mut self, id: u64, request_id: Option<u64>) {
        let Some(slot) = self.producers.get_mut(&id) else { return };
        if matches!(slot.state, ProducerPhase::Stream(_)) {
            return self.close_stream(id, request_id);
        }
        let request_id = request_id.or(slot.parked.as_ref().and_then(|parked| parked.close_request));
        match std::mem::replace(&mut slot.state, ProducerPhase::Closing(request_id)) {
            ProducerPhase::Open(Created { producer, .. }) => {
                self.paused_producers -= usize::from(std::mem::take(&mut slot.is_paused));
                self.unanswered -= slot.parked.take().map_or(0, |parked| parked.weight());
                let listener = Arc::clone(&slot.listener);
                producer.close().on_complete(move |_| listener.post(ProducerEvent::Drained));
            }
            state => slot.state = state,
        }
    }

    pub(super) fn on_producer_event(&mut self, key: Key, event: ProducerEvent) {
        let Some(slot) = self.producers.get_mut(&key.id).filter(|slot| slot.listener.key == key) else {
            return;
        };
        match (event, &slot.state) {
            (ProducerEvent::Stored { first, count }, _) => {
                self.unanswered -= slot.receipts.on_stored(key.id, first, count, &mut self.output);
            }
            (ProducerEvent::Stream(event), _) => self.on_stream_event(key, event),
            (ProducerEvent::Joined(joined), _) => self.on_joined(key.id, joined.0, joined.1),
            (ProducerEvent::Waited, _) => self.on_waited(key.id),
            (ProducerEvent::Resumed, _) => {
                self.paused_producers -= usize::from(std::mem::take(&mut slot.is_paused));
            }
            (ProducerEvent::Created(created), &ProducerPhase::Creating { request_id }) => match *created {
                Ok(created) => {
                    self.output.push(&ready(request_id, &created, slot));
                    slot.state = ProducerPhase::Open(created);
                    if slot.is_closed_early {
                        self.close_producer(key.id, None);
                    }
                }
                Err(refusal) => {
                    self.producers.remove(&key.id);
                    self.refuse(request_id, refusal);
                }
            },
            (ProducerEvent::NotStored, ProducerPhase::Open(created)) if created.is_persistent => {
                self.service.topics.note_failed_append(&created.topic);
                self.close_producer(key.id, None);
            }
            (ProducerEvent::Closed | ProducerEvent::NotStored, ProducerPhase::Creating { .. }) => {
                slot.is_closed_early = true;
            }
            (ProducerEvent::Closed | ProducerEvent::NotStored, _) => self.close_producer(key.id, None),
            (ProducerEvent::Drained, &ProducerPhase::Closing(request_id)) => {
                // The client resends the remaining messages when it has reconnected.
                self.unanswered -= slot.receipts.weight();
                self.producers.remove(&key.id);
                self.has_closed_producer = true;
                match request_id {
                    Some(request_id) => self.succeed(request_id),
                    None if self.phase == Phase::Draining => {}
                    None => self.output.push(&Command::CloseProducer(message!(command::CloseProducer {
                        producer_id: key.id,
                        request_id: NO_REQUEST,
                    }))),
                }
            }
            (ProducerEvent::Created(_) | ProducerEvent::Drained, _) => {}
        }
    }
}

/// Returns `true` if `request` is from another cluster's replicator.
pub(super) fn is_stream(request: &command::Producer) -> bool {
    matches!(Source::of(request), Ok(Some(_)))
}

/// Returns the optional features that the server announces.
pub(super) fn features() -> command::Features {
    message!(command::Features {
        metadata_without_auto_creation: Some(true),
        replication_dedup_by_position: Some(true),
        topic_watchers: Some(true),
        topic_layouts: Some(true),
    })
}

fn ready(request_id: u64, created: &Created, slot: &ProducerSlot) -> Command {
    let producer = &created.producer;
    Command::ProducerSuccess(message!(command::ProducerSuccess {
        request_id,
        producer_name: producer.name().to_owned(),
        last_sequence_id: Some(created.numbering.last_sequence_id(producer)),
        schema_version: Some(created.schema_version.clone()),
        topic_epoch: slot.is_exclusive.then(|| producer.topic_epoch()),
        producer_ready: Some(true),
    }))
}

/// Returns the refusal of a producer whose name or access mode conflicts with another producer of `topic`.
fn busy(topic: &Topic, request: &command::Producer) -> Refusal {
    let is_exclusive = request.access_mode() == command::AccessMode::Exclusive;
    let code = if is_exclusive { ErrorCode::ProducerFenced } else { ErrorCode::ProducerBusy };
    let refusal = Refusal::new(code, ProducerError::Busy);

    let name = request.producer_name();
    if topic.statistics().producers.iter().any(|(other, _)| other == name) {
        refusal.with_phrase(format_args!(
            "Producer with name '{}' is already connected to topic",
            name.escape_debug()
        ))
    } else if is_exclusive {
        // The broker does not report which kind is in the way.
        refusal
            .with_phrase("Topic has an existing exclusive producer, or Topic has existing shared producers")
    } else {
        refusal.with_phrase("Topic has an existing exclusive producer")
    }
}

/// Refuses a reconnecting producer for as long as the store refuses writes, if an append to its topic has failed.
///
/// Its resent messages would fail and close it again at once. The C++ and Python clients restart their send timeout
/// whenever a producer is accepted, so their sends would never fail. A request that may be a first attempt is accepted,
/// so that an application that would free the disk can start. The messages of other topics may be small enough to fit.
fn check_reconnection(
    service: &Service,
    name: &TopicName,
    request: &command::Producer,
) -> Result<(), Refusal> {
    if !name.is_persistent {
        return Ok(());
    }

    // A first attempt also asks, so that the failures of a refusal that has ended are forgotten.
    match service.topics.describe_write_refusal_of(name) {
        Some(cause) if request.epoch() > 0 => {
            Err(Refusal::temporary(format!("this server cannot store messages: {cause}")))
        }
        _ => Ok(()),
    }
}

/// Creates a producer. If it publishes dead letters, `dead_letters` is the subscription that should retain them.
async fn create(
    service: &Service,
    client: &Arc<Client>,
    request: command::Producer,
    dead_letters: Option<String>,
    listener: Arc<Listener>,
    counted: Arc<Admitted>,
) -> Result<Created, Refusal> {
    let topic_name = TopicName::parse(&request.topic)?;
    if request.txn_enabled() {
        service.coordinator()?;
    }
    check_reconnection(service, &topic_name, &request)?;
    let topic = service.open_for_client(&topic_name, true).await?;
    listener.hold(service.seat_producer(&topic_name, &request, listener.closer())?);
    let schema_version = service.schemas.admit_producer(&topic_name, request.schema.as_ref()).await?;
    if !request.initial_subscription().is_empty() && topic_name.is_persistent {
        let (name, options) =
            (request.initial_subscription(), SubscriptionOptions::new(SubscriptionType::Shared));
        if !topic.ledger().cursors().iter().any(|cursor| cursor.name == name) {
            let _reserved = service.reserve_subscription((&topic_name, &topic), name).await?;
            let allowed = service.check_subscription_creation((&topic_name, &topic), name);
            let phrase = "Could not create the initial subscription due to the auto subscription creation is \
                          not allowed";
            allowed.map_err(|refusal| Refusal::permanent(refusal.message).with_phrase(phrase))?;
            topic.subscribe_at(name, options, Position::EARLIEST).await?;
        }
    }
    if let Some(subscription) = dead_letters {
        service.retain_dead_letters((&topic_name, &topic), &subscription).await?;
    }
    let labels =
        if topic_name.is_persistent { Labels::new(service, client, &request, &topic).await? } else { None };
    // Up to here the producer counts even if its client has given up. The broker drops abandoned requests.
    drop(counted);
    let access = match request.access_mode() {
        command::AccessMode::Exclusive => AccessMode::Exclusive,
        command::AccessMode::WaitForExclusive => AccessMode::WaitForExclusive,
        command::AccessMode::ExclusiveWithFencing => AccessMode::ExclusiveWithFencing,
        _ => AccessMode::Shared,
    };
    // Two applications may choose the same name, and must not keep replacing each other as they reconnect.
    let epoch = if request.user_provided_name() { 0 } else { request.epoch() };
    let topic_epoch = request.topic_epoch.filter(|_| access != AccessMode::Shared);
    // The names that the in-memory broker generates would repeat after a restart.
    let generate = || (!topic_name.is_persistent).then(|| service.member.producer_name(service.unique_id()));
    let name = request.producer_name.clone().filter(|name| !name.is_empty()).or_else(generate);
    let options = ProducerOptions { name, access, epoch, topic_epoch };
    let admitted = topic.producer(options, SharedListener(Arc::clone(&listener))).await;
    let mut producer = admitted.map_err(|error| match error {
        ProducerError::Busy => busy(&topic, &request),
        error => error.into(),
    })?;

    // A client that states no epoch may be reconnecting.
    if request.epoch == Some(0) {
        producer.expect_no_resends();
    }

    let stats = service.stats.add_producer(topic.name(), producer.name(), client, &request);
    listener.confirm_seat(producer.name());
    let (is_persistent, rules) = (topic_name.is_persistent, MessageRules::new(service, topic_name));
    let numbering = Numbering::new(client, &request, &topic, &producer);
    Ok(Created { producer, topic, stats, is_persistent, rules, numbering, labels, schema_version })
}
