//! The settings for inactive topics and subscriptions.

use std::time::Duration;

use super::dynamic;
use super::setting::Setting;
use super::values::{Choice, Flag, Form, MINUTES, Optional, Range, SECONDS, ZeroIsNone};
use crate::catalog::{Key, Record};
use crate::policy::table::expiry::{DeleteMode, INACTIVE_TOPICS, InactiveTopics};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpirySettings {
    pub(crate) deletes_topics: bool,
    /// Whether inactive topics are closed. None is deleted then, whatever `deletes_topics` and the policies say.
    pub(crate) closes_topics: bool,
    mode: DeleteMode,
    /// Defaults to `topic_interval`. With -1, no topic becomes inactive.
    max_inactive_seconds: Option<i32>,
    /// Whether a partitioned topic is deleted once it has no stored partition.
    pub(crate) deletes_partitioned: bool,
    /// The time between two checks for inactive topics. `None` disables them, whatever the policies say.
    pub(crate) topic_interval: Option<Duration>,
    /// The same for subscriptions.
    pub(crate) subscription_interval: Option<Duration>,
}

impl Default for ExpirySettings {
    fn default() -> Self {
        Self {
            deletes_topics: false,
            closes_topics: false,
            mode: DeleteMode::NoSubscriptions,
            max_inactive_seconds: None,
            deletes_partitioned: false,
            topic_interval: Some(Duration::from_secs(60)),
            subscription_interval: Some(Duration::from_mins(5)),
        }
    }
}

impl ExpirySettings {
    /// Returns `true` if a change of the record `key` changes one of these settings.
    pub(crate) fn is_changed_by(key: &Key, previous: &Record, current: &Record) -> bool {
        dynamic::is_record(key)
            && SETTINGS.iter().any(|setting| previous.json(setting.name) != current.json(setting.name))
    }

    /// Logs a warning if the settings delete topics, or contradict each other.
    ///
    /// Pulsar does not start with such a contradiction. Here it is safe, because no topic is then deleted.
    pub(crate) fn warn(&self) {
        if self.closes_topics && self.deletes_topics {
            tracing::warn!(
                "`brokerDeleteInactiveTopicsEnabled` has no effect, because `brokerCloseInactiveTopicsEnabled` is set"
            );
        } else if self.deletes_topics {
            tracing::warn!(
                "`brokerDeleteInactiveTopicsEnabled` is set, so inactive topics are deleted with their schemas, \
                 policies and permissions, unless that would lose messages"
            );
        }

        if self.closes_topics && self.mode != DeleteMode::NoSubscriptions {
            tracing::warn!(
                "`brokerCloseInactiveTopicsEnabled` closes persistent topics only if their policy or \
                 `brokerDeleteInactiveTopicsMode` has the mode `delete_when_no_subscriptions`"
            );
        }
    }

    /// Returns the policy of the topics that neither have nor inherit one.
    fn policy(&self) -> InactiveTopics {
        let interval = self.topic_interval.unwrap_or_default().as_secs().try_into().unwrap_or(i32::MAX);
        let seconds = self.max_inactive_seconds.unwrap_or(interval);
        InactiveTopics { is_enabled: self.deletes_topics, mode: Some(self.mode), seconds }
    }
}

/// Declares a setting that is stored in one field of [`ExpirySettings`].
macro_rules! field {
    ($name:literal, $form:expr, $field:ident) => {
        Setting::new(
            $name,
            |settings, text| {
                settings.expiry.$field = $form.parse(text)?;
                settings.policy_defaults.set(&INACTIVE_TOPICS, Some(settings.expiry.policy().to_json()));
                Ok(())
            },
            |settings| $form.show(&settings.expiry.$field),
        )
        .default_if("")
    };
}

pub(super) const SETTINGS: &[Setting] = &[
    field!("brokerDeleteInactiveTopicsEnabled", Flag, deletes_topics).dynamic(),
    field!("brokerCloseInactiveTopicsEnabled", Flag, closes_topics).dynamic(),
    field!("brokerDeleteInactiveTopicsMode", Choice(&DeleteMode::NAMES), mode).dynamic(),
    field!("brokerDeleteInactiveTopicsFrequencySeconds", ZeroIsNone(SECONDS), topic_interval).dynamic(),
    field!(
        "brokerDeleteInactiveTopicsMaxInactiveDurationSeconds",
        Optional(Range(-1, i32::MAX)),
        max_inactive_seconds
    )
    .dynamic(),
    field!("brokerDeleteInactivePartitionedTopicMetadataEnabled", Flag, deletes_partitioned).dynamic(),
    field!("subscriptionExpiryCheckIntervalInMinutes", ZeroIsNone(MINUTES), subscription_interval),
];
