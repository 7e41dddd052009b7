//! Keeps a copy of a store from contacting the remote clusters of its original.
//!
//! A copy has the original's streams and credentials, so a remote cluster would take its messages and the positions of
//! its subscriptions for the original's. A copy therefore opens no connection to another cluster until an operator has
//! resumed it. The remotes stay, and retain their backlogs.
//!
//! Folio's commands set [`COPIED_KEY`] in the copies that they make. A plain copy of a data directory is recognized by
//! [`IDENTITY_KEY`], which has the creation time of the original's metadata file. That file is never replaced, whereas
//! a script may delete the lock file. Unlike a path or a device number, the time survives a rename and a new mount. A
//! move to another file system creates the files anew, so it cannot be told from a copy.
//!
//! Incoming streams are accepted, because they reach only a copy that has taken the original's address.

use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use folio_cluster::LOCATION_KEY;
use folio_ledger::ask;
use folio_ledger::storage::{Change, Expected, METADATA_FILE, MetadataStore, StoreError};
use folio_ledger::unstable::{COPIED_KEY, IDENTITY_KEY};

use super::{Replication, StoreIdentity};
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

/// Returns the value of [`IDENTITY_KEY`] for the store in `directory`, if its file system records creation times.
pub(super) fn read_identity(directory: &Path) -> Option<Bytes> {
    let identity = StoreIdentity::of_file(&directory.join(METADATA_FILE));
    identity.is_known().then(|| serde_json::json!(identity).to_string().into())
}

impl Replication {
    /// Returns the change that makes the store's files those of an original.
    fn set_identity(&self) -> Change {
        Change { key: IDENTITY_KEY.to_owned(), expected: Expected::Any, value: self.identity.clone() }
    }

    async fn recorded_identity(&self) -> Result<Option<Bytes>, StoreError> {
        // A cluster ignores the value of a store that it has imported.
        if self.settings.data_directory.is_none() {
            return Ok(None);
        }
        let recorded = ask(|done| self.topics.metadata().get(IDENTITY_KEY, done)).await?;
        Ok(recorded.map(|recorded| recorded.value))
    }

    /// Returns `true` if the store is a copy that has not been resumed.
    async fn is_copy(&self) -> Result<bool, StoreError> {
        let recorded = self.recorded_identity().await?;
        let has_other_files = recorded.is_some() && recorded != self.identity;
        Ok(has_other_files || is_paused(self.topics.metadata()).await?)
    }

    async fn mark_as_original(&self) -> Result<(), StoreError> {
        let changes = vec![set_paused(false), self.set_identity()];
        ask(|done| self.topics.metadata().commit(changes, done)).await.map(drop)
    }

    /// Reads whether replication is paused. Must be called before any stream runs.
    pub(crate) async fn load_pause(&self) -> Result<(), StoreError> {
        let store = self.topics.metadata();
        if let Some(location) = self.settings.storage.location() {
            record_location(store, &location).await?;
        }

        // A server must start on a full disk. The next start tries again.
        if self.identity.is_some()
            && self.recorded_identity().await?.is_none()
            && let Err(error) = ask(|done| store.commit(vec![self.set_identity()], done)).await
        {
            tracing::warn!(%error, "cannot record the identity of the store");
        }

        if !self.is_copy().await? {
            return Ok(());
        }

        // A cluster that is added later is the copy's own. On a full disk, the pause remains.
        let has_peers = !self.catalog.names(Kind::Cluster, "").is_empty();
        if !has_peers && self.mark_as_original().await.is_ok() {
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
        self.mark_as_original().await.map_err(Refusal::temporary)?;

        self.on_resumed().await;
        Ok(())
    }

    /// Ends the pause if a request to another broker, or one that was cancelled, has removed it from the store.
    pub(super) async fn follow_resume(&self) {
        if self.check_not_paused().is_err() && matches!(self.is_copy().await, Ok(false)) {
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
