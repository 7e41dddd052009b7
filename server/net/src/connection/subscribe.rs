//! Creates and closes the consumers of a connection.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::ledger::{Properties, detach};
use folio_broker::unstable::{self, ClientTraits, EntryLimits};
use folio_broker::{
    BatchAcks, ConsumerHandle, ConsumerOptions, KeyShared, Position, SubscribeError, Subscription,
    SubscriptionOptions, SubscriptionType, Topic,
};
use folio_service::memory::Admitted;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::service::Service;
use folio_service::service::admission::Seat;
use folio_service::service::subscriptions::check_properties;
use folio_service::stats::{ConsumerDetails, ConsumerStats, Stats};
use folio_service::transient::{Reader, Transient, Visitor};
use folio_sync::Mutex;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, InitialPosition};

use super::batch_acks::Deliveries;
use super::consume::Callbacks;
use super::consume::dialect::{self, is_native};
use super::consume::parts::{Raising, is_raised};
use super::mailbox::{ConsumerEvent, Event, Key, Mailbox};
use super::oversized::Stop;
use super::position::{position, zero_if_negative};
use super::{Client, Connection, NO_REQUEST, success};

const MAX_CONSUMER_NAME_BYTES: usize = 1_024;
/// The maximum size of one read for a subscription, which bounds what a slow consumer's connection holds.
const MAX_READ_BYTES: u64 = 128 << 10;
/// The maximum payload bytes that a subscription queues, outside the cache, for consumers that are not ready.
const MAX_HELD_BYTES: usize = 32 << 20;

/// The subscription that a consumer reads.
pub(super) struct Source {
    pub(super) topic: Topic,
    pub(super) is_persistent: bool,
    pub(super) partition: Option<i32>,
    pub(super) kind: command::SubscriptionType,
    pub(super) name: String,
    transient: Option<Arc<Transient>>,
    /// Set if the consumer is of a non-durable subscription.
    reader: Option<Reader>,
    /// Whether the consumer has requested a seek, and will not state its target when it subscribes again.
    pub(super) forgets_seek_target: bool,
    _seat: Seat,
}

impl Source {
    /// Returns the transient subscription that a seek has removed the consumer from, and marks it as vacant.
    fn vacate(&self) -> Option<Arc<Transient>> {
        let transient = self.transient.clone()?;
        transient.vacate(self.reader.clone().filter(|_| self.forgets_seek_target));
        Some(transient)
    }
}

/// An open subscription, and the options of the consumer that asked for it.
pub(super) struct Joinable {
    source: Source,
    subscription: Subscription,
    options: ConsumerOptions,
    details: ConsumerDetails,
    /// Why the subscription is not replicated, if the consumer has asked for that.
    why_local: Option<String>,
    is_compacted: bool,
    batch_acks: BatchAcks,
    traits: ClientTraits,
    has_raised_start: bool,
    is_go: bool,
}

pub(super) struct OpenConsumer {
    /// Holds the only other reference to `handle`.
    pub(super) stats: ConsumerStats,
    /// Declared before `source`, so that the consumer leaves before a transient subscription ends.
    pub(super) handle: Arc<ConsumerHandle>,
    pub(super) source: Source,
    /// The consumer's epoch, or `None` if its client does not use epochs.
    pub(super) epoch: Option<u64>,
    /// The permits that the client has yet to grant for the batch indexes that its deliveries have omitted.
    ///
    /// They were never charged. Accepting them would push a whole snapshot to a consumer that receives nothing.
    pub(super) unearned_permits: u64,
    /// Whether the client's acknowledgements repeat the batch size of a delivered ID, which saves reading the entry.
    pub(super) echoes_batch_size: bool,
    pub(super) raising: Raising,
    /// What the client can receive.
    pub(super) limits: EntryLimits,
    /// Set if delivery has stopped at an entry that exceeds `limits`.
    pub(super) stop: Option<Stop>,
    pub(super) has_logged_refusal: bool,
    pub(super) has_logged_oversized: bool,
    /// Created by the first acknowledgement in a transaction, or by a Go client's first batch that omits messages.
    pub(super) deliveries: Option<Arc<Mutex<Deliveries>>>,
}

#[expect(clippy::large_enum_variant, reason = "the slot is boxed, and is open for most of its life")]
enum ConsumerState {
    Creating {
        request_id: u64,
        epoch: Option<u64>,
    },
    Open(OpenConsumer),
    /// Closed by a seek. The slot remains so that the transient subscription outlives the reconnection.
    Seeked {
        ticks: u8,
    },
}

pub(super) struct ConsumerSlot {
    pub(super) key: Key,
    state: ConsumerState,
    /// The transient subscription that a seek has moved, until the consumer has joined it again.
    seeked: Option<Arc<Transient>>,
    _counted: Arc<Admitted>,
}

impl ConsumerSlot {
    /// Returns the consumer if it is open and is the one that `key` refers to.
    pub(super) fn open(&self, key: Key) -> Option<&OpenConsumer> {
        if let ConsumerState::Open(consumer) = &self.state {
            (self.key == key).then_some(consumer)
        } else {
            None
        }
    }
}

impl Connection {
    /// Returns the open consumer `id`.
    pub(super) fn consumer(&mut self, id: u64) -> Result<&mut OpenConsumer, Refusal> {
        match self.consumers.get_mut(&id).map(|slot| &mut slot.state) {
            Some(ConsumerState::Open(consumer)) => Ok(consumer),
            _ => Err(Refusal::new(
                ErrorCode::ConsumerNotFound,
                "Consumer not found: the consumer is not connected",
            )),
        }
    }

    pub(super) fn on_subscribe(&mut self, request: command::Subscribe) {
        let (id, request_id) = (request.consumer_id, request.request_id);
        let seeked = match self.consumers.get(&id).map(|slot| &slot.state) {
            Some(ConsumerState::Open(_)) => return self.succeed(request_id),
            Some(ConsumerState::Creating { .. }) => {
                return self.refuse(request_id, Refusal::temporary("the consumer is still being created"));
            }
            _ => self.consumers.remove(&id).and_then(|slot| slot.seeked),
        };
        let counted = match self.service.admit_consumer() {
            Ok(admitted) => Arc::new(admitted),
            Err(refusal) => return self.refuse_consumer(id, &refusal.into_command(request_id)),
        };
        let key = self.next_key(id);
        let state = ConsumerState::Creating { request_id, epoch: request.consumer_epoch };
        let left = seeked.clone();
        self.consumers
            .insert(id, Box::new(ConsumerSlot { key, state, seeked, _counted: Arc::clone(&counted) }));
        let (service, mailbox) = (Arc::clone(&self.service), Arc::clone(&self.mailbox));
        let client = Arc::clone(&self.client);
        detach(async move {
            let opened = open(&service, &client, &mailbox, request, left).await;
            // The consumer counts until here even if its client has given up.
            drop(counted);
            mailbox.post(Event::Consumer(key, ConsumerEvent::Opened(Box::new(opened))));
        });
    }

    /// Sends the `response` that refuses a request to subscribe.
    ///
    /// The C++ client does not repeat such a request while it considers its consumer connected, which it does from the
    /// request until it is told otherwise.
    pub(super) fn refuse_consumer(&mut self, consumer_id: u64, response: &Command) {
        self.output.push(response);

        let Command::Error(error) = response else { return };
        tracing::debug!(error = error.message, "request refused");
        let may_succeed_later = matches!(error.error(), ErrorCode::ServiceNotReady | ErrorCode::Unknown);
        if may_succeed_later && dialect::is_cpp(&self.client) {
            self.output.push(&closed_notice(consumer_id));
        }
    }

    pub(super) fn on_consumer_event(&mut self, key: Key, event: ConsumerEvent) {
        let Some(slot) = self.consumers.get_mut(&key.id).filter(|slot| slot.key == key) else { return };
        let consumer_id = key.id;
        let notice = match (event, &mut slot.state) {
            (ConsumerEvent::Delivered(mut delivery), ConsumerState::Open(consumer)) => {
                if delivery.needs_flush {
                    return consumer.deliver_after_flush(
                        delivery,
                        Callbacks { mailbox: Arc::clone(&self.mailbox), key },
                    );
                }
                self.paused_consumers.extend(delivery.is_paused.then_some(key));
                consumer.withhold_oversized(&mut delivery, &self.service.limits);
                if !delivery.ack_sets.is_empty() && dialect::grants_omitted_permits(&self.client) {
                    consumer.unearned_permits += delivery.skipped_messages();
                }
                if !delivery.ack_sets.is_empty() && dialect::may_name_omitted(&self.client) {
                    consumer.record_omissions(&delivery);
                }
                consumer.write(consumer_id, &delivery, &mut self.output);
                if delivery.is_paused {
                    self.output.hold(delivery.messages);
                }
                return;
            }
            (ConsumerEvent::Opened(opened), &mut ConsumerState::Creating { request_id, epoch }) => {
                // Joining here, not in the background, puts the response ahead of the consumer's events.
                let callbacks = Callbacks { mailbox: Arc::clone(&self.mailbox), key };
                match opened.and_then(|joinable| joinable.join(&self.service.stats, epoch, callbacks)) {
                    Ok(consumer) => {
                        let transient = consumer.source.transient.clone();
                        (slot.state, slot.seeked) = (ConsumerState::Open(consumer), None);
                        if let Some(transient) = transient {
                            self.occupy(&transient);
                        }
                        success(request_id)
                    }
                    Err(refusal) => {
                        slot.state = ConsumerState::Seeked { ticks: 0 };
                        if slot.seeked.is_none() {
                            self.consumers.remove(&consumer_id);
                        }
                        return self.refuse_consumer(consumer_id, &refusal.into_command(request_id));
                    }
                }
            }
            (ConsumerEvent::Active(is_active), ConsumerState::Open(consumer))
                if consumer.source.kind == command::SubscriptionType::Failover =>
            {
                let is_active = Some(is_active);
                Command::ActiveConsumerChange(message!(command::ActiveConsumerChange {
                    consumer_id,
                    is_active
                }))
            }
            (ConsumerEvent::Finished, ConsumerState::Open(_)) if !is_native(&self.client) => {
                Command::ReachedEndOfTopic(message!(command::ReachedEndOfTopic { consumer_id }))
            }
            (ConsumerEvent::Closed { by_seek }, ConsumerState::Open(consumer)) => {
                slot.seeked = if by_seek { consumer.source.vacate() } else { None };
                slot.state = ConsumerState::Seeked { ticks: 0 };
                if slot.seeked.is_none() {
                    self.consumers.remove(&consumer_id);
                }
                closed_notice(consumer_id)
            }
            _ => return,
        };
        self.output.push(&notice);
    }

    /// Records that a consumer of this connection has joined `transient`.
    fn occupy(&mut self, transient: &Arc<Transient>) {
        let was_vacant = transient.occupy();

        // After a seek, the `pulsar` crate can return with a new ID. Its old slot would keep the subscription alive
        // after the consumer has closed, and the next reader of that name would start at the seek's target.
        if was_vacant && dialect::is_pulsar_rs(&self.client) {
            self.consumers.retain(|_, slot| {
                let is_same = slot.seeked.as_ref().is_some_and(|seeked| Arc::ptr_eq(seeked, transient));
                !(is_same && matches!(slot.state, ConsumerState::Seeked { .. }))
            });
        }
    }

    /// Removes the consumers that have not come back for a whole timer period after a seek.
    pub(super) fn expire_seeked_consumers(&mut self) {
        self.consumers.retain(|_, slot| {
            let ConsumerState::Seeked { ticks } = &mut slot.state else { return true };
            *ticks += 1;
            *ticks < 2
        });
    }

    pub(super) fn on_close_consumer(&mut self, request: &command::ConsumerRequest) {
        // The `pulsar` crate closes its consumer before it subscribes again, which must not undo a seek.
        let slot = self.consumers.get(&request.consumer_id);
        let is_seeked = slot.is_some_and(|slot| matches!(slot.state, ConsumerState::Seeked { .. }));
        if is_seeked && dialect::is_pulsar_rs(&self.client) {
            return self.succeed(request.request_id);
        }

        let state = self.consumers.remove(&request.consumer_id).map(|slot| slot.state);
        if let Some(ConsumerState::Open(consumer)) = &state {
            consumer.handle.keep_batch_indexes(None);
        }
        if let Some(ConsumerState::Creating { request_id, .. }) = state {
            self.refuse(request_id, Refusal::temporary("the consumer was closed before it was ready"));
        }
        self.succeed(request.request_id);
    }

    pub(super) fn on_unsubscribe(&mut self, request: &command::Unsubscribe) {
        let (request_id, force) = (request.request_id, request.force());
        let consumer = match self.consumer(request.consumer_id) {
            Ok(consumer) => consumer,
            Err(refusal) => return self.refuse(request_id, refusal),
        };
        if !force && !consumer.handle.close_if_alone() {
            // Pulsar reports this with the code for metadata errors.
            let refusal = Refusal::new(ErrorCode::Metadata, "the subscription has other consumers")
                .with_phrase("Unconnected or shared consumer attempting to unsubscribe");
            return self.refuse(request_id, refusal);
        }
        let Source { topic, name, transient, .. } = &consumer.source;
        let (topic, name, transient) = (topic.clone(), name.clone(), transient.clone());
        let first_unacked = consumer.handle.first_unacked();
        let service = Arc::clone(&self.service);
        let (mailbox, consumer_id) = (Arc::clone(&self.mailbox), request.consumer_id);
        self.consumers.remove(&consumer_id);
        let is_durable = transient.is_none();
        if let Some(transient) = transient.filter(|_| force) {
            transient.close();
        }
        self.respond_later(request_id, async move {
            let delete = async {
                service.replace_dead_letters_subscription(&topic, &name, first_unacked).await?;

                // A consumer that has joined since the check reconnects to a new subscription.
                Ok::<_, Refusal>(topic.force_unsubscribe(&name).await?)
            };
            if is_durable && let Err(refusal) = delete.await {
                // The client still considers its consumer open, so make it reconnect.
                mailbox.post(Event::Notice(Box::new(closed_notice(consumer_id))));
                return Err(refusal);
            }
            Ok(success(request_id))
        });
    }
}

fn closed_notice(consumer_id: u64) -> Command {
    Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id, request_id: NO_REQUEST }))
}

/// Returns the refusal of a consumer of the type `kind` that has asked for the ranges `hashes`.
fn refusal_to_join(
    error: SubscribeError,
    kind: command::SubscriptionType,
    hashes: &[RangeInclusive<u16>],
) -> Refusal {
    let phrase = match error {
        SubscribeError::Busy if kind == command::SubscriptionType::Exclusive => {
            "Exclusive consumer is already connected"
        }
        SubscribeError::Busy => "Subscription reached max consumers limit",
        SubscribeError::Hashes if hashes.is_empty() => "Ranges for KeyShared policy must not be empty",
        SubscribeError::Hashes => "Range conflict with consumer",
        _ => return error.into(),
    };
    Refusal::from(error).with_phrase(phrase)
}

impl Joinable {
    fn join(self, stats: &Stats, epoch: Option<u64>, callbacks: Callbacks) -> Result<OpenConsumer, Refusal> {
        let attach =
            if self.is_compacted { Subscription::compacted_consumer } else { Subscription::consumer };
        let hashes = self.options.hashes.clone();
        let attached = attach(&self.subscription, self.options, callbacks);
        let handle = Arc::new(attached.map_err(|error| refusal_to_join(error, self.source.kind, &hashes))?);
        handle.set_batch_acks(self.batch_acks);
        unstable::set_client_traits(&handle, self.traits);
        if self.source.kind == command::SubscriptionType::Exclusive && !hashes.is_empty() {
            handle.restrict_keys(&hashes)?;
        }
        let stats = stats.add_consumer(&self.source.topic, &self.source.name, &handle, self.details);
        if let Some(cause) = self.why_local
            && stats.note_replication_request()
        {
            tracing::warn!(
                topic = self.source.topic.name(),
                subscription = self.source.name,
                cause,
                "a consumer asked for a replicated subscription, but acknowledgements apply only to this cluster"
            );
        }
        Ok(OpenConsumer {
            stats,
            raising: Raising::of(&handle, self.has_raised_start, self.is_go),
            handle,
            source: self.source,
            epoch,
            unearned_permits: 0,
            echoes_batch_size: self.batch_acks == BatchAcks::IgnoreAckSets,
            limits: self.traits.limits,
            stop: None,
            has_logged_refusal: false,
            has_logged_oversized: false,
            deliveries: None,
        })
    }
}

fn subscription_options(service: &Service, request: &command::Subscribe) -> SubscriptionOptions {
    let policy = request.key_shared.as_ref();
    let kind = match request.subscription_type() {
        command::SubscriptionType::Shared => SubscriptionType::Shared,
        command::SubscriptionType::Failover => SubscriptionType::Failover,
        command::SubscriptionType::KeyShared => SubscriptionType::KeyShared(KeyShared {
            is_sticky: policy.is_some_and(|policy| policy.is_sticky),
            is_ordered: !policy.is_some_and(command::KeySharedPolicy::allow_out_of_order),
            ..KeyShared::default()
        }),
        _ => SubscriptionType::Exclusive,
    };
    SubscriptionOptions {
        max_read_bytes: MAX_READ_BYTES,
        max_held_bytes: MAX_HELD_BYTES,
        retry_first: Duration::from_secs(1),
        kind,
        ..service.settings.subscription
    }
}

fn consumer_options(request: &command::Subscribe) -> Result<ConsumerOptions, Refusal> {
    if request.consumer_name().len() > MAX_CONSUMER_NAME_BYTES {
        let message = format!("the consumer name must be at most {MAX_CONSUMER_NAME_BYTES} bytes long");
        return Err(Refusal::permanent(message));
    }
    let range = |range: &command::HashRange| -> Option<RangeInclusive<u16>> {
        Some(range.start.try_into().ok()?..=range.end.try_into().ok()?)
    };
    let ranges =
        request.key_shared.iter().filter(|policy| policy.is_sticky).flat_map(|policy| &policy.hash_ranges);
    let hashes: Vec<_> = ranges.map(range).collect::<Option<_>>().ok_or(SubscribeError::Hashes)?;

    // A later consumer of the subscription would never receive the keys that this consumer skips.
    let is_exclusive = request.subscription_type() == command::SubscriptionType::Exclusive;
    if is_exclusive && request.durable() && !hashes.is_empty() {
        return Err(Refusal::permanent("hash ranges need a reader or a Key_Shared subscription"));
    }

    Ok(ConsumerOptions {
        name: request.consumer_name().to_owned(),
        priority: request.priority_level(),
        epoch: request.consumer_epoch(),
        hashes,
    })
}

fn subscription_properties(request: &command::Subscribe) -> Result<Properties, Refusal> {
    let text = |bytes: &[u8]| {
        let text = str::from_utf8(bytes).map(str::to_owned);
        text.map_err(|_| Refusal::permanent("the properties of a subscription must be UTF-8"))
    };
    let pairs = request.subscription_properties.iter().map(|pair| Ok((text(&pair.key)?, text(&pair.value)?)));
    let properties = pairs.collect::<Result<_, Refusal>>()?;
    check_properties(&properties)?;
    Ok(properties)
}

/// Returns the first entry of a new subscription. The client itself skips it if the start is exclusive.
async fn start_position(topic: &Topic, request: &command::Subscribe) -> Result<Position, Refusal> {
    let rollback = Duration::from_secs(zero_if_negative(request.rollback_seconds()));
    if !rollback.is_zero() {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let time_ms = now.saturating_sub(rollback).as_millis();
        return Ok(topic.position_at_time(time_ms.try_into().unwrap_or(u64::MAX)).await?);
    }
    // Clients send the ID for "latest" when they have none.
    let start = request.start_message_id.as_ref().filter(|id| !request.durable() && id.ledger != i64::MAX);
    Ok(match (start, request.initial_position()) {
        (Some(id), _) => position(id),
        (None, InitialPosition::Earliest) => Position::EARLIEST,
        (None, _) => Position::LATEST,
    })
}

/// Makes the subscription replicated if `request` asks for that. Returns the cause if that is impossible.
///
/// As in Pulsar, the consumer is accepted in any case, and one that does not ask leaves the flag unchanged.
async fn replicate(
    service: &Service,
    request: &command::Subscribe,
    topic: &Topic,
    durable: Option<&Subscription>,
) -> Result<Option<String>, Refusal> {
    if !request.replicate_state() {
        return Ok(None);
    }

    match (durable, service.check_replicated_subscriptions()) {
        (None, _) => {
            Ok(Some("only a durable subscription of a persistent topic can be replicated".to_owned()))
        }
        (_, Err(refusal)) => Ok(Some(refusal.message)),
        (Some(subscription), Ok(())) if subscription.replication().is_some_and(|state| state.is_enabled) => {
            Ok(None)
        }
        (Some(subscription), Ok(())) => {
            service.set_replicated(topic, subscription, true).await.map(|()| None)
        }
    }
}

/// Fails if the subscription's name is invalid, or if the subscription cannot read a compacted topic as requested.
fn check_request(
    request: &command::Subscribe,
    topic: &TopicName,
    kind: SubscriptionType,
) -> Result<(), Refusal> {
    let max = folio_broker::ledger::MAX_CURSOR_NAME_BYTES;
    if !(1..=max).contains(&request.subscription.len()) {
        return Err(Refusal::permanent(format!("the subscription name must be 1 to {max} bytes long")));
    }

    let is_ordered = matches!(kind, SubscriptionType::Exclusive | SubscriptionType::Failover);
    if request.read_compacted() && !(is_ordered && topic.is_persistent) {
        return Err(Refusal::permanent(
            "`readCompacted` needs an Exclusive or Failover subscription of a persistent topic",
        ));
    }
    Ok(())
}

fn has_cursor(topic: &Topic, name: &str) -> bool {
    topic.ledger().cursors().iter().any(|cursor| cursor.name == name)
}

/// The subscription that an admitted request asks for.
struct Wanted<'a> {
    request: &'a command::Subscribe,
    topic: &'a Topic,
    is_persistent: bool,
    options: SubscriptionOptions,
    properties: &'a Properties,
}

/// Opens or creates a subscription. If it is not durable, also returns the handle that keeps it alive.
async fn choose_subscription(
    service: &Service,
    wanted: Wanted<'_>,
    visitor: Visitor<'_>,
) -> Result<(Subscription, Option<Arc<Transient>>), Refusal> {
    let Wanted { request, topic, is_persistent, options, properties } = wanted;
    let name = &request.subscription;

    if is_persistent && request.durable() {
        if service.transient.contains(topic, name) {
            return Err(Refusal::permanent(format!("a non-durable subscription is already named {name:?}"))
                .with_phrase("NonDurable subscription with the same name already exists"));
        }
        let start = start_position(topic, request).await?;
        let subscription = topic.subscribe_with_properties(name, options, start, properties).await?;
        service.release_dead_letters(topic, name, &subscription).await;
        return Ok((subscription, None));
    }

    let (start, cursor) = if !is_persistent {
        (Position::LATEST, Some(service.unique_id().to_string()))
    } else if has_cursor(topic, name) {
        return Err(Refusal::permanent(format!("a durable subscription is already named {name:?}"))
            .with_phrase("Durable subscription with the same name already exists"));
    } else {
        (start_position(topic, request).await?, None)
    };
    let transient =
        service.transient.subscribe(topic, name, (options, start, properties), cursor, visitor).await?;
    Ok((transient.subscription.clone(), Some(transient)))
}

/// Opens the requested subscription. `left` is the subscription that a seek has removed the same consumer from.
async fn open(
    service: &Service,
    client: &Arc<Client>,
    mailbox: &Arc<Mailbox>,
    mut request: command::Subscribe,
    left: Option<Arc<Transient>>,
) -> Result<Joinable, Refusal> {
    let topic_name = TopicName::parse(&request.topic)?;
    let name = &request.subscription;
    let options = subscription_options(service, &request);
    let consumer = consumer_options(&request)?;
    check_request(&request, &topic_name, options.kind)?;

    let is_compacted = request.read_compacted();
    let topic = service.open_for_client(&topic_name, request.force_topic_creation()).await?;
    if is_compacted {
        topic.open_compacted().await?;
    }

    let mailbox = Arc::clone(mailbox);
    let probe = move || mailbox.post(Event::Probe);
    let seat = service.seat_consumer(&topic_name, (&request, client.address.ip()), probe)?;
    // An existing subscription does not use the consumer's properties.
    let properties = subscription_properties(&request).or_else(|refusal| {
        let exists = service.transient.contains(&topic, name) || has_cursor(&topic, name);
        exists.then(Properties::new).ok_or(refusal)
    })?;

    // First, so that a refused consumer registers no schema.
    if request.durable() && topic_name.is_persistent {
        service.check_subscription_creation((&topic_name, &topic), name)?;
    }
    service.schemas.admit_consumer(&topic_name, &topic, request.schema.as_ref()).await?;

    // Only pattern consumers ask not to create the topic.
    if !request.force_topic_creation() && service.watchers.announced.contains(&topic_name) {
        request.initial_position = Some(InitialPosition::Earliest.into());
    }
    let reader = (!request.durable()).then(|| Reader {
        address: client.address.ip(),
        // After a seek, the `pulsar` crate can return with a new ID.
        consumer_id: if dialect::is_pulsar_rs(client) { 0 } else { request.consumer_id },
        name: consumer.name.clone(),
        start: request.start_message_id.as_ref().map(position),
    });
    let visitor = Visitor { left, reader: reader.as_ref() };

    let _reserved = service.reserve_subscription((&topic_name, &topic), name).await?;
    let is_persistent = topic_name.is_persistent;
    let wanted = Wanted { request: &request, topic: &topic, is_persistent, options, properties: &properties };
    let (subscription, transient) = choose_subscription(service, wanted, visitor).await?;

    let why_local =
        replicate(service, &request, &topic, transient.is_none().then_some(&subscription)).await?;
    let has_raised_start = !request.durable() && request.start_message_id.as_ref().is_some_and(is_raised);
    let details = ConsumerDetails::new(client, &request, transient.is_none());
    let source = Source {
        topic,
        is_persistent,
        partition: topic_name.parent().and_then(|(_, index)| index.try_into().ok()),
        kind: request.subscription_type(),
        name: request.subscription,
        transient,
        reader,
        forgets_seek_target: false,
        _seat: seat,
    };
    let batch_acks = dialect::batch_acks(client);
    let traits = dialect::traits(client, &service.limits);
    Ok(Joinable {
        source,
        subscription,
        options: consumer,
        details,
        why_local,
        is_compacted,
        batch_acks,
        traits,
        has_raised_start,
        is_go: dialect::is_go(client),
    })
}
