//! Records whether the positions of replicated subscriptions reach the other clusters.

use std::collections::BTreeMap;
use std::sync::Arc;

use folio_broker::{Position, Topic};
use folio_sync::Mutex;
use serde::{Deserialize, Serialize};

/// Whether a subscription's position reaches one cluster. Each text is a cause, as a lowercase clause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "state", content = "cause")]
pub enum PositionState {
    /// The connection, its first snapshot or the audit is in progress.
    Starting,
    /// An update, or the snapshot that it needs, is in flight.
    Sending,
    Sent,
    /// Nothing is sent until a consumer acknowledges a message here.
    AwaitsAck,
    /// No snapshot covers the latest acknowledgements, and none is recorded before the topic's next message.
    AwaitsMessage,
    Held(String),
    Stopped(String),
}

/// The result of the last attempt to report a subscription.
#[derive(Clone, Default)]
pub(crate) struct PositionReport {
    /// The subscription's position and approval at that time. The states may be outdated once either has changed.
    pub(crate) basis: Option<(Position, String)>,
    /// By cluster.
    pub(crate) states: BTreeMap<String, PositionState>,
}

/// By subscription.
type Reports = BTreeMap<String, PositionReport>;

/// The reports of the topics that have a controller, by the topic's epoch.
#[derive(Default)]
pub(crate) struct PositionReports(Mutex<BTreeMap<u64, Arc<Reports>>>);

impl PositionReports {
    pub(crate) fn set(&self, topic: &Topic, reports: Reports) {
        let epoch = topic.ledger().epoch();
        if reports.is_empty() {
            self.0.lock().remove(&epoch);
        } else {
            self.0.lock().insert(epoch, Arc::new(reports));
        }
    }

    pub(crate) fn get(&self, topic: &Topic, subscription: &str) -> Option<PositionReport> {
        let epoch = topic.ledger().epoch();
        let reports = self.0.lock().get(&epoch).cloned()?;
        reports.get(subscription).cloned()
    }
}
