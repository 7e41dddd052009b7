//! Decides whether a subscription may move its counterpart in Pulsar.
//!
//! Pulsar acknowledges everything before a place. A subscription is therefore *held* if it may have passed a message
//! that nobody has consumed, until an operator approves of that.

use folio_broker::{Position, Subscription, SubscriptionReplication, Topic};
use serde::{Deserialize, Serialize};

use super::refusal;
use crate::catalog::Key;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::replication::StoreIdentity;
use crate::replication::markers::{has_advanced, pair};
use crate::service::Service;

/// The property that `folio migrate` leaves on a namespace.
const MIGRATED_PROPERTY: &str = "folio.migrate.stage";

/// The circumstances in which Pulsar may follow a subscription.
#[derive(Serialize, Deserialize)]
struct Approval {
    /// Pulsar may pass the unconsumed entries before this position.
    #[serde(with = "pair")]
    start: Position,
    /// The topic's [generation](super::Losses::generation), which increases when it may have lost entries.
    ledger: u64,
    restored: Option<String>,
    #[serde(default)]
    store: StoreIdentity,
    /// Whether Pulsar's backlog must also pass an [`audit`](super::audit).
    #[serde(default)]
    needs_audit: bool,
}

impl Approval {
    fn save(&self, subscription: &Subscription) -> Result<(), Refusal> {
        subscription.set_replication_approval(serde_json::json!(self).to_string()).map_err(refusal)
    }
}

/// Returns why the subscription is held, if it is.
pub(super) fn cause(
    service: &Service,
    topic: &Topic,
    state: &SubscriptionReplication,
) -> Option<&'static str> {
    let Ok(approval) = serde_json::from_str::<Approval>(&state.approval) else {
        return Some("its replication may have begun after the topic's first message");
    };

    if approval.restored != service.losses.restored {
        Some("the store has been restored from a backup")
    } else if service.replication.store.is_copy_of(approval.store) {
        Some("the store is a copy or an import, which may lack later messages")
    } else if approval.ledger < service.losses.generation(topic) {
        Some("a repair or a recovery may have lost messages")
    } else {
        (state.start > approval.start).then_some("a policy, a skip or a seek has discarded messages")
    }
}

/// Adds the store's identity to an approval that lacks it, so that later copies are detected.
pub(super) fn identify_store(service: &Service, subscription: &Subscription) -> Result<(), Refusal> {
    let store = service.replication.store;
    if store.is_known()
        && let Some(state) = subscription.replication()
        && let Ok(approval) = serde_json::from_str::<Approval>(&state.approval)
        && !approval.store.is_known()
    {
        return Approval { store, ..approval }.save(subscription);
    }
    Ok(())
}

/// Returns `true` unless an operator has let Pulsar pass the entries that the topic has never received.
pub(super) fn needs_audit(state: &SubscriptionReplication) -> bool {
    serde_json::from_str::<Approval>(&state.approval).ok().is_none_or(|approval| approval.needs_audit)
}

/// Lets Pulsar pass all that the subscription has not consumed before its present start.
pub(super) fn release(service: &Service, topic: &Topic, subscription: &Subscription) -> Result<(), Refusal> {
    let Some(state) = subscription.replication() else { return Ok(()) };

    // An operator who is only setting the flag has not been warned about Pulsar's backlog. A migration has compared it.
    let namespace = Key::namespace(&TopicName::parse(topic.name())?.namespace);
    let is_migrated = service
        .catalog
        .inspect(&namespace, "properties", |properties| properties.get(MIGRATED_PROPERTY).is_some());
    let must_audit = !state.is_enabled && !is_migrated && needs_audit(&state);
    approve(service, topic, subscription, state.start, service.losses.restored.clone(), must_audit)
}

/// Lets Pulsar pass the unconsumed entries before `end`, and those that the topic has never received.
pub(super) fn release_before(
    service: &Service,
    topic: &Topic,
    subscription: &Subscription,
    end: Position,
) -> Result<(), Refusal> {
    let Some(state) = subscription.replication() else { return Ok(()) };
    approve(service, topic, subscription, state.start.min(end), service.losses.restored.clone(), false)
}

/// Gives the subscription a replication state, unless it has one. It is held unless it has missed nothing.
///
/// `passed_by_pulsar` is the position that the subscription is known to have reached in Pulsar.
pub(super) fn join(
    service: &Service,
    topic: &Topic,
    subscription: &Subscription,
    passed_by_pulsar: Option<Position>,
) -> Result<(), Refusal> {
    if subscription.replication().is_some() {
        return Ok(());
    }
    subscription.join_replication().map_err(refusal)?;
    let Some(state) = subscription.replication() else { return Ok(()) };

    let ledger = topic.ledger();
    let is_complete = ledger.has_first_ledger() && service.losses.generation(topic) == ledger.id();
    let is_at_first_entry = is_complete && !has_advanced(topic, Position::EARLIEST, state.start);
    if !is_at_first_entry && passed_by_pulsar < Some(state.start.max(service.losses.intact_from(topic))) {
        return Ok(());
    }

    // A topic that has been opened before may be from the backup.
    let restored = service.losses.restored.clone().filter(|_| ledger.id() == ledger.epoch());
    approve(service, topic, subscription, state.start, restored, true)
}

fn approve(
    service: &Service,
    topic: &Topic,
    subscription: &Subscription,
    start: Position,
    restored: Option<String>,
    needs_audit: bool,
) -> Result<(), Refusal> {
    let approval = Approval {
        start,
        ledger: service.losses.generation(topic),
        restored,
        store: service.replication.store,
        needs_audit,
    };
    approval.save(subscription)
}
