//! Keeps the clients of all brokers from opening the topics that are being created or deleted.
//!
//! The holder of the lock on administrative changes stores a *marker*, and then has every broker wait for its
//! opens in progress. Each later open reads the marker, also on a broker that has joined since. A marker
//! whose broker has died is removed by the next broker that it stops, once that broker gets the lock.

use std::fmt::Display;

use folio_broker::ledger::ask;
use folio_broker::ledger::storage::{Change, Expected, Versioned};
use folio_cluster::transient_key;
use serde::{Deserialize, Serialize};

use super::Service;
use super::blocking::Guard;
use super::peers::Task;
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The name of the marker's [`transient_key`]. Its value is a [`Scope`] as JSON.
const MARKER: &str = "blocked";

/// The topics that clients must not open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The full name of a topic. The scope includes its partitions.
    Topic(String),
    Namespace(String),
}

impl Scope {
    pub fn topic(name: &TopicName) -> Self {
        Self::Topic(name.parent().map_or_else(|| name.to_string(), |(parent, _)| parent.to_string()))
    }

    /// Decodes a marker. Ignores the fields and the kinds of scope that only a later release knows.
    fn decode(marker: &[u8]) -> Option<Self> {
        let fields: serde_json::Map<_, _> = serde_json::from_slice(marker).ok()?;
        fields
            .into_iter()
            .find_map(|(name, value)| Self::deserialize(serde_json::json!({ name: value })).ok())
    }

    pub(super) fn covers(&self, name: &TopicName) -> bool {
        match self {
            Self::Topic(_) => *self == Self::topic(name),
            Self::Namespace(namespace) => *namespace == name.namespace,
        }
    }
}

/// Returns `true` if `marker` blocks `name`. A damaged marker blocks every topic until it is removed.
fn blocks(marker: &[u8], name: &TopicName) -> bool {
    let is_damaged = serde_json::from_slice::<serde_json::Map<_, _>>(marker).is_err();
    is_damaged || Scope::decode(marker).is_some_and(|scope| scope.covers(name))
}

fn unavailable(error: impl Display) -> Refusal {
    Refusal::temporary(format!("cannot reach the cluster's metadata: {error}"))
}

impl Service {
    async fn read_marker(&self) -> Result<Option<Versioned>, Refusal> {
        ask(|done| self.topics.metadata().get(&transient_key(MARKER), done)).await.map_err(unavailable)
    }

    /// Stores or deletes the marker, and returns its new version.
    async fn write_marker(&self, expected: Expected, scope: Option<&Scope>) -> Result<Option<u64>, Refusal> {
        let value = scope.map(|scope| serde_json::json!(scope).to_string().into());
        let change = Change { key: transient_key(MARKER), expected, value };
        let versions =
            ask(|done| self.topics.metadata().commit(vec![change], done)).await.map_err(unavailable)?;
        Ok(versions.into_iter().next().flatten())
    }

    /// Fails if a deletion has been delayed until its marker is gone, so that clients may be using `name` again.
    ///
    /// The caller must have blocked `name` on this broker, which keeps clients out from this check until the deletion.
    pub(super) async fn check_deletion_is_current(&self, name: &TopicName) -> Result<(), Refusal> {
        if self.member.is_single() || !name.is_persistent {
            return Ok(());
        }

        let scope = self.read_marker().await?.and_then(|marker| Scope::decode(&marker.value));
        if scope.is_some_and(|scope| scope.covers(name)) {
            return Ok(());
        }
        Err(Refusal::temporary("the deletion was interrupted; repeat it"))
    }

    pub(super) async fn block_locally(&self, scope: &Scope) -> Result<Guard<'_>, Refusal> {
        // An open in progress can be waiting for the bucket.
        match scope {
            Scope::Topic(name) => self.within_step_time(self.blocks.block(&TopicName::parse(name)?)).await,
            Scope::Namespace(namespace) => {
                self.within_step_time(self.blocks.block_namespace(namespace)).await
            }
        }
    }

    /// Runs `action` while no client of any broker opens a topic in `scope`. Clients retry meanwhile.
    ///
    /// The caller must hold the lock on administrative changes. Calls must not be nested.
    pub async fn while_blocked<T, E: From<Refusal>>(
        &self,
        scope: Scope,
        action: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let _blocked = self.block_locally(&scope).await?;
        if self.member.is_single() {
            return action.await;
        }
        self.catalog.check_change_lock()?;
        let version = self.write_marker(Expected::Any, Some(&scope)).await?;
        let result = match self.on_all_brokers::<()>(Task::AwaitOpens(scope)).await {
            Ok(_) => action.await,
            Err(refusal) => Err(refusal.into()),
        };
        if let Some(version) = version {
            // A marker that remains is treated like that of a broker that has died.
            let _removed = self.write_marker(Expected::Version(version), None).await;
        }
        result
    }

    /// Fails with an error that clients retry if another broker has blocked `name`.
    ///
    /// The caller must have registered its open, and must refresh the catalogue afterwards.
    pub(super) async fn check_cluster_block(&self, name: &TopicName) -> Result<(), Refusal> {
        if self.member.is_single()
            || !self.read_marker().await?.is_some_and(|marker| blocks(&marker.value, name))
        {
            return Ok(());
        }
        let (runtime, service) = self.peers.context().await?;
        runtime.spawn(async move { service.remove_abandoned_marker().await });
        Err(Refusal::temporary(format!("{name} is being created or deleted")))
    }

    async fn remove_abandoned_marker(&self) -> Result<(), Refusal> {
        let Ok(_only_one) = self.peers.removing_marker.try_lock() else { return Ok(()) };
        // Read first, so that a marker stored after this broker has lost the lock is never removed.
        let Some(marker) = self.read_marker().await? else { return Ok(()) };
        let _changing = self.catalog.lock_changes().await?;
        self.write_marker(Expected::Version(marker.version), None).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_has_a_stable_form_and_covers_partitions() {
        let names = ["a/b/c", "a/b/c-partition-7", "non-persistent://a/b/c", "a/b/cd", "a/bc/c"];
        let names = names.map(|name| TopicName::parse(name).unwrap());
        for (scope, stored, covered) in [
            (Scope::topic(&names[1]), r#"{"topic":"persistent://a/b/c"}"#, [true, true, false, false, false]),
            (Scope::Namespace("a/b".to_owned()), r#"{"namespace":"a/b"}"#, [true, true, true, true, false]),
        ] {
            assert_eq!(serde_json::to_string(&scope).unwrap(), stored);
            let extended = stored.replace('{', r#"{"by":{"broker":7},"#);
            assert_eq!(Scope::decode(extended.as_bytes()).as_ref(), Some(&scope));
            assert_eq!(names.each_ref().map(|name| scope.covers(name)), covered);
        }
    }
}
