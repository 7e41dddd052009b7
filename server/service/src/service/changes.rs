//! Makes the changes of the catalogue take effect, whichever broker has stored them.
//!
//! In a cluster, an admin request [propagates](Service::propagate_changes) its changes before it responds. Each
//! broker also polls the catalogue, because such a call can fail, or its sender can die first.
//!
//! Permissions need nothing here, because the connections check theirs after each change of the copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::Service;
use super::peers::Task;
use crate::catalog::{Key, Kind};
use crate::config::dynamic;
use crate::names::{Prefix, TopicName};
use crate::policy;
use crate::refusal::Refusal;
use crate::replication;
use crate::topics::stored::release_record;

/// The interval at which the catalogue is refreshed, and at which effects that have failed are retried.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What a broker must update after a record has changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// The dynamic settings.
    Settings,
    /// The dynamic settings that topics inherit as their rates. Only these need a visit to each open topic.
    DefaultRates,
    /// The policies of the open topics of a namespace, or of a topic with its partitions.
    Policies(Key),
    /// The connector of a remote cluster.
    Cluster(String),
    /// The remotes of the topics of a namespace, or of a topic with its partitions.
    Replication(Key),
    /// The open topics that `folio release` has taken over.
    Release,
}

impl Effect {
    /// Returns the effect of changing `field` of the record `key`, if it has one.
    fn of(key: &Key, field: &str) -> Option<Self> {
        match key.kind() {
            Kind::Server if *key == release_record() => Some(Self::Release),
            Kind::Server if *key != dynamic::record() => None,
            Kind::Server if dynamic::is_default_rate(field) => Some(Self::DefaultRates),
            Kind::Server => Some(Self::Settings),
            Kind::Cluster => Some(Self::Cluster(key.name().to_owned())),
            _ if field == replication::CLUSTERS => Some(Self::Replication(key.clone())),
            _ => match policy::find(field)? {
                policy if policy.row().affects_remotes => Some(Self::Replication(key.clone())),
                policy => policy.is_for_broker().then(|| Self::Policies(key.clone())),
            },
        }
    }

    fn waits_for_storage(&self) -> bool {
        matches!(self, Self::Cluster(_) | Self::Replication(_) | Self::Release)
    }

    fn apply<'a>(&'a self, service: &'a Service) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            match self {
                Self::Settings => service.topics.apply_settings()?,
                Self::DefaultRates => service.topics.broker.refresh_policies(|_| true).await?,
                Self::Policies(key) if key.kind() == Kind::Topic => {
                    let name = TopicName::parse(key.name())?;
                    service.topics.refresh_policies_of(&name).await?;
                    service.topics.refresh_policies(&Prefix::partitions(&name)).await?;
                }
                Self::Policies(key) => service.topics.refresh_policies(&Prefix::of(key.name())).await?,
                Self::Cluster(name) => service.replication.register(name).await,
                Self::Replication(key) => service.replication.update(key).await?,
                Self::Release => service.topics.unload_released().await?,
            }
            Ok(())
        })
    }
}

impl Service {
    /// Stores one field of a record, or removes it if `value` is `None`, and applies it on this broker.
    ///
    /// Applies it even if it is unchanged, so that repeating a failed request completes it. The caller must
    /// hold the lock on administrative changes.
    pub async fn change(&self, key: &Key, field: &str, value: impl Serialize) -> Result<(), Refusal> {
        self.catalog.set(key, field, value).await?;
        match Effect::of(key, field) {
            Some(effect) => effect.apply(self).await,
            None => Ok(()),
        }
    }

    /// Waits until all brokers have applied the settings and policies that are stored now.
    ///
    /// Until then, a topic's owner could drop new messages under a TTL or a quota that has been lifted. The wait
    /// is short and a failure is only logged, so that settings can be changed while a broker is down.
    pub fn propagate_changes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(refusal) = self.notify_brokers(vec![Task::ApplyChanges]).await {
                tracing::warn!(
                    error = refusal.message,
                    "a broker has not confirmed a change, and applies it when it next reads the catalogue"
                );
            }
        })
    }

    /// Handles [`Task::ApplyChanges`]. Cancel safe, because the changes stay listed for [`follow`].
    pub(super) async fn apply_stored_changes(&self) -> Result<(), Refusal> {
        self.catalog.refresh().await?;

        let changes = self.catalog.unapplied.list();
        let effects: BTreeSet<_> = changes
            .iter()
            .filter_map(|change| Effect::of(&change.key, &change.field))
            .filter(|effect| !effect.waits_for_storage())
            .collect();

        // An earlier change that keeps failing must not hold back the others.
        let mut result = Ok(());
        for effect in effects {
            result = result.and(effect.apply(self).await);
        }
        result
    }
}

/// Keeps the catalogue current and applies its unapplied changes, until the server stops.
pub(crate) async fn follow(service: Arc<Service>) {
    // Separately, because replication waits for storage, which must not delay policies or revocations.
    tokio::join!(
        poll(&service),
        apply_changes(&service, true),
        apply_changes(&service, false),
        service.run_watchers()
    );
}

async fn poll(service: &Service) {
    let mut was_current = true;
    while !service.member.is_single() {
        sleep(POLL_INTERVAL).await;
        let refreshed = service.catalog.refresh().await;
        match &refreshed {
            Err(refusal) if was_current => {
                tracing::warn!(error = refusal.message, "using the last copy of the catalogue");
            }
            Ok(()) if !was_current => tracing::info!("the catalogue is current again"),
            _ => {}
        }
        was_current = refreshed.is_ok();
    }
}

/// Applies the changes that wait for storage, or else all others, as they arrive. Retries those that fail.
async fn apply_changes(service: &Service, is_slow: bool) {
    let (mut changes, mut failed) = (service.catalog.changes(), BTreeSet::new());
    loop {
        let mut by_effect = BTreeMap::<_, Vec<_>>::new();
        for change in service.catalog.unapplied.list() {
            match Effect::of(&change.key, &change.field) {
                Some(effect) => by_effect.entry(effect).or_default().push(change),
                None => service.catalog.unapplied.remove(change),
            }
        }
        by_effect.retain(|effect, _| effect.waits_for_storage() == is_slow);
        for (effect, causes) in by_effect {
            if let Err(refusal) = effect.apply(service).await {
                if failed.insert(effect.clone()) {
                    tracing::warn!(?effect, error = refusal.message, "cannot apply a stored change");
                }
                continue;
            }
            failed.remove(&effect);
            for change in causes {
                service.catalog.unapplied.remove(change);
            }
        }
        // This fails only if the catalogue is dropped.
        let next = async { drop(changes.changed().await) };
        if failed.is_empty() {
            next.await;
        } else {
            let _elapsed = timeout(POLL_INTERVAL, next).await;
        }
    }
}
