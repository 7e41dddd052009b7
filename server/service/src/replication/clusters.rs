//! The lists of replication clusters. A topic's own list replaces that of its namespace.

use super::{ALLOWED_CLUSTERS, CLUSTERS, Cluster, Replication};
use crate::catalog::{Key, Kind};
use crate::names::TopicName;
use crate::policy::topic_key;
use crate::refusal::Refusal;

impl Replication {
    /// Returns the replication clusters of `namespace`, which default to the local cluster.
    pub fn clusters_of(&self, namespace: &str) -> Vec<String> {
        self.with_local(self.catalog.get(&Key::namespace(namespace), CLUSTERS).unwrap_or_default())
    }

    /// Adds the local cluster to a stored list. A repair does not know its name, and stores only the others.
    fn with_local(&self, mut clusters: Vec<String>) -> Vec<String> {
        if !clusters.contains(&self.settings.cluster) {
            clusters.push(self.settings.cluster.clone());
        }
        clusters
    }

    /// Checks that a namespace or topic of `tenant` may have `clusters` as its replication clusters.
    pub fn validate_clusters(&self, tenant: &str, clusters: &[String]) -> Result<(), String> {
        let local = &self.settings.cluster;
        let allowed = self.catalog.get::<Vec<String>>(&Key::tenant(tenant), ALLOWED_CLUSTERS);
        for name in clusters {
            if name != local {
                let cluster = Cluster::stored(&self.catalog, name);
                let cluster = cluster.ok_or_else(|| format!("the cluster {name:?} does not exist"))?;
                cluster
                    .addresses(&self.topics.live.current().security)
                    .map_err(|cause| format!("cannot use the cluster {name:?}: {cause}"))?;
            }
            if allowed.as_ref().is_some_and(|allowed| !allowed.is_empty() && !allowed.contains(name)) {
                return Err(format!(
                    "the cluster {name:?} is not among the allowed clusters of the tenant {tenant:?}"
                ));
            }
        }
        if !clusters.is_empty() && !clusters.contains(local) {
            return Err(format!("the replication clusters must include the local cluster, {local:?}"));
        }
        Ok(())
    }

    /// Returns the list that the topic `name` has itself. Partitions share that of their topic.
    pub fn own_clusters(&self, name: &TopicName) -> Option<Vec<String>> {
        self.catalog.get(&topic_key(name), CLUSTERS).map(|clusters| self.with_local(clusters))
    }

    /// Returns the list that applies to the topic `name`.
    pub fn applied_clusters(&self, name: &TopicName) -> Vec<String> {
        self.own_clusters(name).unwrap_or_else(|| self.clusters_of(&name.namespace))
    }

    /// Returns the topics whose full names start with `prefix`, and that have their own list.
    pub(super) fn topics_with_clusters(&self, prefix: &str) -> Vec<(TopicName, Vec<String>)> {
        let with_list = |name: String| {
            let clusters = self.catalog.get(&Key::new(Kind::Topic, &name), CLUSTERS)?;
            Some((TopicName::parse(&name).ok()?, clusters))
        };
        self.catalog.names(Kind::Topic, prefix).into_iter().filter_map(with_list).collect()
    }

    /// Returns the name and the list of each namespace and topic that has one, in `tenant` or in all tenants.
    pub fn cluster_lists(&self, tenant: Option<&str>) -> Vec<(String, Vec<String>)> {
        let prefix = tenant.map_or_default(|tenant| format!("{tenant}/"));
        let namespaces = self.catalog.names(Kind::Namespace, &prefix).into_iter();
        let namespaces = namespaces.filter_map(|name| {
            self.catalog.get(&Key::namespace(&name), CLUSTERS).map(|clusters| (name, clusters))
        });
        let topics = self.topics_with_clusters(&format!("persistent://{prefix}")).into_iter();
        namespaces.chain(topics.map(|(name, clusters)| (name.to_string(), clusters))).collect()
    }

    /// Returns those of `clusters` that topics can be copied to.
    pub(super) fn remote_clusters(&self, mut clusters: Vec<String>) -> Vec<String> {
        // A list has a name without a record if `clusterName` has changed.
        clusters
            .retain(|name| *name != self.settings.cluster && Cluster::stored(&self.catalog, name).is_some());
        clusters
    }

    /// Returns `true` if the topic `name` must be copied to another cluster.
    pub(super) fn has_destinations(&self, name: &TopicName) -> bool {
        name.is_persistent && !self.remote_clusters(self.applied_clusters(name)).is_empty()
    }

    /// Stores and applies the replication clusters of `namespace`. Calls must not overlap or be cancelled.
    pub async fn set_clusters(&self, namespace: &str, clusters: &[String]) -> Result<(), Refusal> {
        self.change_clusters(Key::namespace(namespace), self.clusters_of(namespace), Some(clusters)).await
    }

    /// Like [`set_clusters`](Self::set_clusters), for a topic. `None` restores the list of its namespace.
    pub async fn set_topic_clusters(
        &self,
        name: &TopicName,
        clusters: Option<&[String]>,
    ) -> Result<(), Refusal> {
        self.change_clusters(Key::topic(name), self.applied_clusters(name), clusters).await
    }

    async fn change_clusters(
        &self,
        key: Key,
        before: Vec<String>,
        clusters: Option<&[String]>,
    ) -> Result<(), Refusal> {
        // In a cluster, the other brokers apply the change later, and must not skip what is published meanwhile.
        // All brokers therefore start a new remote at the earliest entry.
        if self.topics.member.is_single() {
            *self.setting.lock() = Some((key.clone(), before));
        }
        let result = async {
            self.catalog.set(&key, CLUSTERS, clusters).await?;
            self.update(&key).await
        };
        let result = result.await;
        *self.setting.lock() = None;
        result
    }
}
