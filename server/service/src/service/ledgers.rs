//! Describes and trims the ledgers of one topic or partition, on its owner.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::ledger::LedgerState;
use folio_broker::{Position, Topic};
use folio_wire::protocol::command::ErrorCode;
use serde_json::{Map, Value, json};

use super::Service;
use crate::names::TopicName;
use crate::refusal::Refusal;

fn position_json(position: Position) -> Value {
    json!({ "ledgerId": position.ledger, "entryId": position.entry })
}

/// Returns the fields of Pulsar's `ManagedLedgerInfo` that Folio has.
fn describe(topic: &Topic) -> Value {
    let ledger = topic.ledger();
    let ledgers: Value = ledger
        .ledger_sizes()
        .into_iter()
        .map(|(id, entries, bytes)| json!({ "ledgerId": id, "entries": entries, "size": bytes, "isOffloaded": false }))
        .collect();

    // The ledger also has the broker's own cursors, which the admin API hides.
    let subscriptions: BTreeSet<_> = topic.subscriptions().into_iter().map(|info| info.name).collect();
    let mut cursors = Map::new();
    for cursor in ledger.cursors().into_iter().filter(|cursor| subscriptions.contains(&cursor.name)) {
        cursors
            .insert(cursor.name, json!({ "markDelete": position_json(ledger.before(cursor.mark_deleted)) }));
    }

    let mut info = json!({ "ledgers": ledgers, "cursors": cursors });
    if let Some(created_ms) = ledger.created_at_ms() {
        let created = UNIX_EPOCH + Duration::from_millis(created_ms);
        info["creationDate"] = humantime::format_rfc3339_millis(created).to_string().into();
    }
    if ledger.state() == LedgerState::Terminated {
        info["terminatedPosition"] = position_json(ledger.last_confirmed());
    }
    info
}

impl Service {
    pub(super) async fn trim(&self, name: &TopicName) -> Result<(), Refusal> {
        if let Some(topic) = self.topics.stored(name).await? {
            topic.ledger().trim();
        }
        Ok(())
    }

    /// Returns the ledgers and cursors of `name`. A partition that has not been used yet has none.
    pub(super) async fn ledger_info(&self, name: &TopicName) -> Result<Value, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else {
            return Ok(json!({ "ledgers": [], "cursors": {} }));
        };

        // Off the network threads, because a topic may have many ledgers.
        let described = tokio::task::spawn_blocking(move || describe(&topic));
        described.await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))
    }
}
