//! Decides from when a subscription measures the age of a message, so that a delay does not count towards the TTL.
//!
//! If the subscription's latest consumer waits in order, a delay also holds back the later messages. The end of that
//! wait is stored with the cursor, because messages also expire while the subscription has no consumer.

use folio_ledger::Properties;

use super::DispatchState;

/// The cursor property: the time in decimal for `AfterWait`, and otherwise absent.
const PROPERTY: &str = "folio.ttl_start";

/// The time from which the TTL of a message runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TtlStart {
    /// Its publish time. This is the rule for the quota on a backlog's age, and never a subscription's.
    Publish,
    /// Its delivery time, if that is later. This is the default rule.
    Due,
    /// Like `Due`, but not before the end of the subscription's last wait. This is for ordered client consumers.
    AfterWait { until_ms: u64 },
}

impl TtlStart {
    /// Returns the start for a message with these times. All are in milliseconds since the Unix epoch.
    pub(crate) fn of(self, published_ms: u64, due_ms: u64) -> u64 {
        match self {
            Self::Publish => published_ms,
            Self::Due => published_ms.max(due_ms),
            Self::AfterWait { until_ms } => published_ms.max(due_ms).max(until_ms),
        }
    }

    /// Returns the rule for the messages after one that is due at `due_ms`.
    pub(super) fn after(self, due_ms: u64) -> Self {
        match self {
            Self::AfterWait { until_ms } => Self::AfterWait { until_ms: until_ms.max(due_ms) },
            other => other,
        }
    }
}

impl DispatchState {
    /// Returns the subscription's current rule.
    pub(crate) fn ttl_start(&self) -> TtlStart {
        match self.cursor.properties().get(PROPERTY).and_then(|time| time.parse().ok()) {
            None => TtlStart::Due,
            Some(until_ms) => TtlStart::AfterWait { until_ms },
        }
    }

    /// Adopts the rule of a consumer that has joined. If the kind of rule is unchanged, so is its time.
    pub(crate) fn adopt_ttl_start(&self, start: TtlStart) {
        if std::mem::discriminant(&self.ttl_start()) != std::mem::discriminant(&start) {
            self.store_ttl_start(start);
        }
    }

    /// Records that an ordered consumer has waited until `until_ms`.
    pub(super) fn raise_ttl_start(&self, until_ms: u64) {
        let current = self.ttl_start();
        let raised = current.after(until_ms);
        if raised != current {
            self.store_ttl_start(raised);
        }
    }

    fn store_ttl_start(&self, start: TtlStart) {
        let value = match start {
            TtlStart::Publish | TtlStart::Due => None,
            TtlStart::AfterWait { until_ms } => Some(until_ms.to_string()),
        };
        let properties: Properties = value.map(|value| (String::new(), value)).into_iter().collect();

        // A cursor that is closed or seeking refuses this. It has no consumers then, and the next one tries again.
        let _stored = self.cursor.set_properties_under(PROPERTY, &properties);
    }
}
