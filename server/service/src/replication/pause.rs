//! Keeps a copy of a store from contacting the remote clusters of its original.
//!
//! A copy has the original's streams and credentials, so a remote cluster would take its messages and the positions of
//! its subscriptions for the original's. Whatever makes a copy therefore sets [`COPIED_KEY`], and no connection to
//! another cluster is opened until an operator has removed that key. The remotes stay, and retain their backlogs.
//!
//! Incoming streams are accepted, because they reach only a copy that has taken the original's address.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use folio_cluster::LOCATION_KEY;
use folio_ledger::ask;
use folio_ledger::storage::{Change, Expected, MetadataStore, StoreError};
use folio_ledger::unstable::COPIED_KEY;

use super::Replication;
use crate::catalog::Kind;
use crate::config::Location;
use crate::refusal::{REPLICATION_PAUSED, Refusal};

/// Returns the change that pauses a store's replication, or resumes it.
pub fn set_paused(is_paused: bool) -> Change {
    Change { key: COPIED_KEY.to_owned(), expected: Expected::Any, value: is_paused.then(Bytes::new) }
}

pub async fn is_paused(store: &dyn MetadataStore) -> Result<bool, StoreError> {
    Ok(ask(|done| store.get(COPIED_KEY, done)).await?.is_some())
}

/// Returns where the cluster's messages were last stored, unless no broker has recorded that.
pub async fn last_location(store: &dyn MetadataStore) -> Result<Option<Location>, StoreError> {
    let stored = ask(|done| store.get(LOCATION_KEY, done)).await?;
    Ok(stored.and_then(|stored| serde_json::from_slice(&stored.value).ok()))
}

/// Returns the change that records `location`.
pub fn set_location(location: &Location) -> Change {
    let value = serde_json::json!(location).to_string();
    Change { key: LOCATION_KEY.to_owned(), expected: Expected::Any, value: Some(value.into()) }
}

/// Records the location of a starting broker's bucket. Pauses replication if that is a copy of the previous one.
async fn record_location(store: &dyn MetadataStore, location: &Location) -> Result<(), StoreError> {
    let last = last_location(store).await?;
    if last.as_ref() == Some(location) {
        return Ok(());
    }

    // Brokers can reach one bucket through different endpoints, so only the URL counts here.
    if last.is_some_and(|last| last.url != location.url) {
        return ask(|done| store.commit(vec![set_paused(true), set_location(location)], done))
            .await
            .map(drop);
    }

    // A broker must start on a full etcd. The next start tries again.
    if let Err(error) = ask(|done| store.commit(vec![set_location(location)], done)).await {
        tracing::warn!(%error, "cannot record the location of the bucket");
    }
    Ok(())
}

impl Replication {
    /// Reads whether replication is paused. Must be called before any stream runs.
    pub(crate) async fn load_pause(&self) -> Result<(), StoreError> {
        let store = self.topics.metadata();
        if let Some(location) = self.settings.storage.location() {
            record_location(store, &location).await?;
        }
        if !is_paused(store).await? {
            return Ok(());
        }

        // A cluster that is added later is the copy's own. On a full disk, the pause remains.
        let has_peers = !self.catalog.names(Kind::Cluster, "").is_empty();
        if !has_peers && ask(|done| store.commit(vec![set_paused(false)], done)).await.is_ok() {
            return Ok(());
        }

        tracing::warn!("{REPLICATION_PAUSED}");
        // Relaxed: the flag publishes no other data.
        self.is_paused.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if other clusters must not be contacted.
    pub(super) fn check_not_paused(&self) -> Result<(), &'static str> {
        // Relaxed: the flag publishes no other data.
        if self.is_paused.load(Ordering::Relaxed) { Err(REPLICATION_PAUSED) } else { Ok(()) }
    }

    /// Ends the pause for good, if there is one. The other brokers of a cluster [follow](Self::follow_resume).
    pub async fn resume(&self) -> Result<(), Refusal> {
        let removed = ask(|done| self.topics.metadata().commit(vec![set_paused(false)], done)).await;
        removed.map_err(Refusal::temporary)?;

        self.on_resumed().await;
        Ok(())
    }

    /// Ends the pause if a request to another broker, or one that was cancelled, has removed it from the store.
    pub(super) async fn follow_resume(&self) {
        if self.check_not_paused().is_err() && matches!(is_paused(self.topics.metadata()).await, Ok(false)) {
            self.on_resumed().await;
        }
    }

    async fn on_resumed(&self) {
        let mut registered = self.registered.lock().await;

        // Relaxed: the flag publishes no other data.
        if self.is_paused.swap(false, Ordering::Relaxed) {
            tracing::info!("replication is resumed");

            // A new connector ends the backoff of its replicators.
            for name in std::mem::take(&mut registered.0).into_keys() {
                registered.update(self, &name);
            }
        }
    }
}
