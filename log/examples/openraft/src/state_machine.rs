//! The key-value map that committed entries are applied to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use folio_log::Log;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, StoredMembership};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::Types;
use crate::snapshots::{Snapshot, Snapshots};

/// A command that sets the value of a key.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Put {
    /// The key to set.
    pub key: String,
    /// The new value.
    pub value: String,
    /// The cluster's commit index at a moment between the client's call and its first attempt.
    ///
    /// The command does nothing if a later entry has set the key. That entry is either an earlier attempt of the same
    /// write, or a concurrent write, which then counts as having replaced this one.
    pub start_index: u64,
}

/// An in-memory map with durable snapshots. Clones refer to the same map.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<Mutex<State>>,
    snapshots: Arc<Mutex<Snapshots>>,
}

#[derive(Clone, Default)]
struct State {
    applied: SnapshotMetaOf<Types>,
    values: BTreeMap<String, Value>,
}

#[derive(Clone, Deserialize, Serialize)]
struct Value {
    text: String,
    /// The index of the entry that has set it.
    index: u64,
}

/// A copy of the state, which openraft saves in a separate task while it applies more entries.
pub struct SnapshotBuilder {
    state: State,
    snapshots: Arc<Mutex<Snapshots>>,
}

impl StateMachine {
    /// Restores the map from the snapshot in `log`, if there is one. openraft then applies the later entries.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read or decoded.
    pub async fn open(log: Log) -> io::Result<Self> {
        let snapshots = Snapshots::new(log);
        let state = match snapshots.load().await? {
            Some(Snapshot { meta, snapshot }) => {
                State { applied: meta, values: serde_json::from_slice(&snapshot)? }
            }
            None => State::default(),
        };
        Ok(Self { state: Arc::new(Mutex::new(state)), snapshots: Arc::new(Mutex::new(snapshots)) })
    }

    /// Returns this node's value of `key`, which may be stale.
    pub async fn get(&self, key: &str) -> Option<String> {
        self.state.lock().await.values.get(key).map(|value| value.text.clone())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = &self.state.lock().await.applied;
        Ok((applied.last_log_id, applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state.lock().await;
            state.applied.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(Put { key, value, start_index }) => {
                    if state.values.get(&key).is_none_or(|current| current.index <= start_index) {
                        state.values.insert(key, Value { text: value, index: entry.log_id.index });
                    }
                }
                EntryPayload::Membership(membership) => {
                    state.applied.last_membership = StoredMembership::new(Some(entry.log_id), membership);
                }
            }

            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { state: self.state.lock().await.clone(), snapshots: Arc::clone(&self.snapshots) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, data: Vec<u8>) -> io::Result<()> {
        // Decode first, so that an invalid snapshot cannot replace a valid one.
        let values = serde_json::from_slice(&data)?;
        self.snapshots.lock().await.save(meta, &data).await?;

        *self.state.lock().await = State { applied: meta.clone(), values };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.lock().await.load().await
    }
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Vec<u8>;

    /// Returns once the snapshot is durable, because openraft then purges the entries that it covers.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let data = serde_json::to_vec(&self.state.values)?;
        self.snapshots.lock().await.save(&self.state.applied, &data).await?;
        Ok(Snapshot { meta: self.state.applied.clone(), snapshot: data })
    }
}

impl fmt::Display for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "put {}", self.key)
    }
}
