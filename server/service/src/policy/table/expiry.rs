//! The policies that delete unused subscriptions and topics.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::policy::forms::{self, Form, Parsed, malformed, typed};
use crate::policy::row::POST;
use crate::policy::{Policy, Route, commands};

policies! {
    /// The minutes without a consumer after which a subscription is deleted. 0 means never.
    ///
    /// `config/table.rs` parses its setting.
    SUBSCRIPTION_EXPIRY: u32 = Policy::new("subscriptionExpirationTime", forms::LIMIT)
        .command(commands::SUBSCRIPTION_EXPIRY)
        .namespace(Route { accepts_null: false, ..POST }, &["subscription_expiration_time_minutes"])
        .topic(Route { parameter: Some("subscriptionExpirationTime"), ..POST })
        .server_default(|| 0);

    /// The server's value has several settings, which `config/expiry.rs` declares.
    INACTIVE_TOPICS: InactiveTopics = Policy::new("inactiveTopicPolicies", INACTIVE_FORM)
        .command(commands::INACTIVE_TOPICS)
        .namespace(POST, &["inactive_topic_policies"])
        .topic(POST)
        .server_default(|| InactiveTopics::DEFAULT);
}

const INACTIVE_FORM: Form<InactiveTopics> = Form::new(InactiveTopics::parse, |policy| policy.to_json())
    .object(&["inactiveTopicDeleteMode", "maxInactiveDurationSeconds", "deleteWhileInactive"]);

/// The subscriptions that an inactive topic may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeleteMode {
    NoSubscriptions,
    /// Any that have no backlog.
    CaughtUp,
}

impl DeleteMode {
    pub(crate) const NAMES: [(&str, Self); 2] = [
        ("delete_when_no_subscriptions", Self::NoSubscriptions),
        ("delete_when_subscriptions_caught_up", Self::CaughtUp),
    ];
}

/// Whether and when topics without clients are deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InactiveTopics {
    pub(crate) is_enabled: bool,
    /// Can be `None` only if the policy is disabled.
    pub(crate) mode: Option<DeleteMode>,
    /// Can be negative only if the policy is disabled.
    pub(crate) seconds: i32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", expecting = "an object")]
struct InactiveJson {
    inactive_topic_delete_mode: Option<String>,
    max_inactive_duration_seconds: i32,
    delete_while_inactive: bool,
}

impl InactiveTopics {
    pub(crate) const DEFAULT: Self =
        Self { is_enabled: false, mode: Some(DeleteMode::NoSubscriptions), seconds: 60 };

    /// Returns the mode and the time after which a topic is deleted, or `None` if the policy is disabled.
    pub(crate) fn limit(self) -> Option<(DeleteMode, Duration)> {
        self.mode.zip(self.seconds.try_into().ok().map(Duration::from_secs)).filter(|_| self.is_enabled)
    }

    fn parse(value: &Value) -> Parsed<Self> {
        let json: InactiveJson = typed(value)?;
        let (is_enabled, seconds) = (json.delete_while_inactive, json.max_inactive_duration_seconds);
        let name = json.inactive_topic_delete_mode;
        let mode = DeleteMode::NAMES.into_iter().find(|(known, _)| name.as_deref() == Some(known));
        if mode.is_none() && (is_enabled || name.is_some()) {
            let names = DeleteMode::NAMES.map(|(name, _)| name).join(" or ");
            return Err(malformed(format!("`inactiveTopicDeleteMode` must be {names}")));
        }
        // Pulsar would delete at once, although -1 means no limit in other policies.
        if is_enabled && seconds < 0 {
            return Err(malformed("`maxInactiveDurationSeconds` must be 0 or more"));
        }
        Ok(Some(Self { is_enabled, mode: mode.map(|(_, mode)| mode), seconds }))
    }

    pub(crate) fn to_json(self) -> Value {
        let mut json =
            json!({ "maxInactiveDurationSeconds": self.seconds, "deleteWhileInactive": self.is_enabled });
        if let Some((name, _)) = DeleteMode::NAMES.iter().find(|(_, mode)| Some(*mode) == self.mode) {
            json["inactiveTopicDeleteMode"] = json!(name);
        }
        json
    }
}
