//! Begins and ends transactions for clients, and reaches the topics that other brokers own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{Position, Topic, TransactionCoordinator, TransactionInfo, unstable};
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Service;
use super::announcements::Origin;
use super::steps::Step;
use crate::names::{COORDINATOR_TOPIC, TopicName};
use crate::refusal::Refusal;
use crate::security::Principal;

/// How long the end of a transaction waits for the owners of its topics to forget its announcements.
const MAX_WITHDRAWAL_TIME: Duration = Duration::from_secs(1);

/// The state of one topic's transactions, as reported by the topic's owner.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Participation {
    /// The last position that consumers may receive.
    pub max_read_position: String,
    /// The position of the last entry, even if it is withheld. Empty from a broker of an earlier release.
    #[serde(default)]
    pub last_position: String,
    /// The position of the first message of each open transaction that publishes.
    pub writers: BTreeMap<u64, String>,
    pub retained_aborted: usize,
    /// For each durable subscription, the transactions that hold messages, each with its cumulative position.
    pub holders: BTreeMap<String, BTreeMap<u64, Option<String>>>,
}

/// Converts the two halves of a client's transaction ID. `most` names the coordinator, which is always 0.
pub fn transaction_id(most: u64, least: u64) -> Result<u64, Refusal> {
    if most != 0 {
        let message = format!("transaction ({most},{least}) does not exist");
        return Err(Refusal::new(ErrorCode::TransactionNotFound, message));
    }
    Ok(least)
}

/// Returns the time until `transaction` times out.
fn time_left(transaction: &TransactionInfo) -> Duration {
    let begun = UNIX_EPOCH + Duration::from_millis(transaction.begun_at_ms);
    transaction.timeout.saturating_sub(begun.elapsed().unwrap_or_default())
}

impl Service {
    /// Returns the coordinator, or refuses if transactions are disabled.
    pub fn coordinator(&self) -> Result<TransactionCoordinator, Refusal> {
        if !self.settings.has_transactions {
            return Err(Refusal::permanent(
                "Transactions are not enabled: transactions are disabled; set `transactionCoordinatorEnabled` to true",
            ));
        }
        Ok(self.topics.broker.coordinator())
    }

    /// Returns `true` if clients look `name` up to find the coordinator. Every broker answers with itself.
    pub fn is_coordinator(&self, name: &str) -> bool {
        let is_assignment = |rest: &str| ["", "-partition-0"].contains(&rest);
        self.settings.has_transactions && name.strip_prefix(COORDINATOR_TOPIC).is_some_and(is_assignment)
    }

    /// Returns the transaction `id` if `principal` has begun it or is a superuser.
    pub async fn own_transaction(&self, principal: &Principal, id: u64) -> Result<TransactionInfo, Refusal> {
        let info = self.coordinator()?.get(id).await?;
        if self.security.is_superuser(principal) || principal.role.as_deref() == Some(&info.owner) {
            return Ok(info);
        }

        // Pulsar also reports another role's transaction as not found.
        Err(Refusal::new(ErrorCode::TransactionNotFound, format!("transaction {id} belongs to another role")))
    }

    /// Checks that `principal` may use the transaction `id`. Without authorization, this reads nothing.
    pub async fn authorize_transaction(&self, principal: &Principal, id: u64) -> Result<(), Refusal> {
        if self.security.is_superuser(principal) {
            return self.coordinator().map(drop);
        }
        self.own_transaction(principal, id).await.map(drop)
    }

    /// Aborts those of the transactions `ids` that are open and that `principal` may end. Fails if a retry can help.
    ///
    /// The Go client cannot abort after a failed request, and a commit that has waited for that request goes ahead.
    pub async fn abort_failed(&self, principal: &Principal, ids: &[u64]) -> Result<(), Refusal> {
        for &id in ids {
            let aborted = async {
                self.authorize_transaction(principal, id).await?;
                self.coordinator()?.abort(id).await?;
                Ok::<_, Refusal>(())
            };
            if let Err(refusal) = aborted.await
                && refusal.code == ErrorCode::ServiceNotReady
            {
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Returns `true` if batches whose transaction label may be wrong are refused.
    pub fn checks_batch_labels(&self) -> bool {
        self.settings.has_transactions && !self.settings.trusts_batch_labels
    }

    /// Notifies the owner of `name` that `origin` is about to publish there in `transaction`.
    pub async fn announce_transaction(
        &self,
        transaction: &TransactionInfo,
        name: TopicName,
        origin: Origin,
    ) -> Result<(), Refusal> {
        let timeout_ms = time_left(transaction).as_millis().try_into().unwrap_or(u64::MAX);
        let step = Step::Announce { id: transaction.id, origin, timeout_ms };

        match self.values_from_owners(&[name], step).await {
            Err(refusal) if refusal.code == ErrorCode::ServiceNotReady => Err(refusal),
            // The send reports a lasting failure. An owner of an earlier release does not know the step.
            _ => Ok(()),
        }
    }

    pub(super) async fn record_announcement(
        &self,
        name: &TopicName,
        id: u64,
        origin: &Origin,
        timeout_ms: u64,
    ) -> Result<(), Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(()) };

        // The join is stored, so the next owner finds the transaction even if none of its messages has a label.
        let joined = topic.join_transaction(id).await;
        unstable::watch_writer(&topic, id);

        self.announcements.refresh(&topic, self.unique_id());
        self.announcements.record(
            &topic,
            id,
            origin.clone(),
            self.unique_id(),
            Duration::from_millis(timeout_ms),
        );
        Ok(joined?)
    }

    /// Records that `origin` has published to `topic` in the transaction `id`.
    pub async fn record_sender(&self, topic: &Topic, id: u64, origin: Origin) {
        let timeout = if self.announcements.announced(topic, id).is_some() {
            // The announcement keeps its own expiry.
            Duration::ZERO
        } else {
            let transaction = self.topics.broker.coordinator().get(id).await;
            transaction.map_or(self.settings.transactions.max_timeout, |info| time_left(&info))
        };
        self.announcements.record(topic, id, origin, 0, timeout);
    }

    /// Notifies the owners of the topics of the transaction `id` that its client has ended it.
    ///
    /// After a failure, the announcements expire.
    pub async fn withdraw_announcements(&self, id: u64) {
        let Ok(transaction) = self.topics.broker.coordinator().get(id).await else { return };
        let topics: Vec<_> =
            transaction.topics.iter().filter_map(|name| TopicName::from_stored(name)).collect();

        let withdrawn = self.values_from_owners(&topics, Step::Withdraw(id));
        if let Err(refusal) = self.within(MAX_WITHDRAWAL_TIME, withdrawn).await.flatten() {
            tracing::debug!(id, error = refusal.message, "cannot withdraw a transaction's announcements");
        }
    }

    pub(super) async fn record_withdrawal(&self, name: &TopicName, id: u64) -> Result<(), Refusal> {
        self.announcements.withdraw(&name.stored(), id);
        if let Some(topic) = self.topics.stored(name).await? {
            unstable::unwatch_writer(&topic, id);
        }
        Ok(())
    }

    /// Lets the coordinator reach the topics of other brokers.
    pub(super) fn resolve_transactions_on_owners(self: &Arc<Self>) {
        // Weak, because the service owns the broker that stores the resolver.
        let service = Arc::downgrade(self);
        self.topics.broker.coordinator().set_resolver(move |id, stored| {
            let service = service.upgrade();
            async move {
                let Some(service) = service else { return false };
                let topics: Vec<_> = stored.iter().filter_map(|name| TopicName::from_stored(name)).collect();

                let resolved = service.values_from_owners(&topics, Step::ResolveTransaction(id)).await;
                if let Err(refusal) = &resolved {
                    tracing::debug!(
                        id,
                        error = refusal.message,
                        "cannot resolve a transaction on all its topics"
                    );
                }

                // A topic whose name could not be parsed has not confirmed the outcome.
                resolved.is_ok() && topics.len() == stored.len()
            }
        });
    }

    /// Applies the outcome of the transaction `id` to the topic `name`, if the topic exists.
    pub(super) async fn resolve_transaction(&self, name: &TopicName, id: u64) -> Result<(), Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(()) };
        Ok(topic.resolve_transaction(id).await?)
    }

    /// Returns the [`Participation`] of `name`, which is `null` if the topic is not stored.
    pub(super) async fn participation(&self, name: &TopicName) -> Result<Value, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(Value::Null) };
        let ledger = topic.ledger();
        let status = topic.transactions();

        let mut holders = BTreeMap::new();
        let durable = topic.subscriptions().into_iter().map(|info| info.name);
        for name in durable.chain(self.transient.names(&topic)) {
            let subscription = self.subscription(&topic, &name).await?;
            let holds = subscription.map_or_default(|subscription| subscription.holders());

            // The end of a cumulative hold is exclusive, but the route reports the last held position.
            let last_held = |end: Position| ledger.before(end).to_string();
            holders.insert(name, holds.into_iter().map(|(id, end)| (id, end.map(last_held))).collect());
        }

        let stable = status.open.values().copied().min();
        let first_message = |after: &Position| ledger.valid_from(after.next()).to_string();
        let participation = Participation {
            max_read_position: stable.unwrap_or(ledger.last_confirmed()).to_string(),
            last_position: ledger.before(ledger.last_confirmed().next()).to_string(),
            writers: status.open.iter().map(|(id, after)| (*id, first_message(after))).collect(),
            retained_aborted: status.retained_aborted,
            holders,
        };
        Ok(serde_json::json!(participation))
    }
}
