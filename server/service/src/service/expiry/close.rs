//! Closes inactive topics, if `brokerCloseInactiveTopicsEnabled` is set.
//!
//! A broker unloads its idle topics in any case, so this only shortens the time. The broker's rules still apply: a
//! topic stays open while it has clients, remotes, transactions, or messages that an unload would lose.

use std::convert::Infallible;
use std::time::Duration;

use folio_broker::{Topic, unstable};

use crate::config::ExpirySettings;
use crate::names::TopicName;
use crate::policy::table::expiry::{DeleteMode, INACTIVE_TOPICS};
use crate::service::Service;

/// Checks the open topics at the configured interval, whenever the setting is on.
pub(super) async fn close_inactive_topics(service: &Service) -> Infallible {
    let mut new_settings = service.catalog.changes_where(ExpirySettings::is_changed_by);
    loop {
        let settings = service.live.current().expiry;
        let Some(interval) = settings.topic_interval.filter(|_| settings.closes_topics) else {
            // This fails only if the catalogue is dropped.
            drop(new_settings.changed().await);
            continue;
        };

        for broker in service.topics.brokers() {
            unstable::unload_idle_topics(&broker, |topic| idle_limit(service, topic));
        }
        drop(tokio::time::timeout(interval, new_settings.changed()).await);
    }
}

/// Returns the time after which the idle `topic` is closed, or `None` if the setting does not apply to it.
fn idle_limit(service: &Service, topic: &Topic) -> Option<Duration> {
    let name = TopicName::from_stored(topic.name())?;
    let policy = service.policies.get(&INACTIVE_TOPICS, &name)?;

    // As in Pulsar, `deleteWhileInactive` is ignored, and so is the mode of a non-persistent topic.
    let is_exempt = name.is_persistent && policy.mode != Some(DeleteMode::NoSubscriptions);
    if is_exempt || !topic.subscriptions().is_empty() {
        return None;
    }
    policy.seconds.try_into().ok().map(Duration::from_secs)
}
