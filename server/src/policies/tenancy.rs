//! Decides which tenants and namespaces exist.
//!
//! Clients can use any namespace without creating it. A namespace therefore exists if it has a record, a
//! topic or a schema, and a tenant exists if it has a record or a namespace.

use std::collections::BTreeSet;

use crate::catalog::{Key, Kind};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;
use crate::{replication, schema};

/// The field of a tenant's record that lists the clusters that its namespaces may be replicated to.
pub(crate) const ALLOWED_CLUSTERS: &str = "allowedClusters";
/// The field that gives a namespace a record while it has no policies.
pub(crate) const CREATED: &str = "created";

/// The tenant and the namespace that exist from the start, without a record.
const INITIAL_TENANT: &str = "public";
const INITIAL_NAMESPACE: &str = "public/default";

/// Returns the key of the record that has a field for each initial tenant or namespace that was deleted.
fn deleted_key() -> Key {
    Key::new(Kind::Server, "deleted")
}

impl Service {
    fn is_initial(&self, name: &str) -> bool {
        [INITIAL_TENANT, INITIAL_NAMESPACE].contains(&name)
            && self.catalog.get::<bool>(&deleted_key(), name).is_none()
    }

    /// Returns all namespaces, as `tenant/namespace`. Reads the metadata of all topics.
    pub(crate) async fn namespaces(&self) -> Result<BTreeSet<String>, Refusal> {
        let mut namespaces = self.stored_namespaces().await?;
        namespaces.extend(self.non_persistent_topics(None).await?.into_iter().map(|name| name.namespace));
        Ok(namespaces)
    }

    /// Returns the namespaces except those that have only non-persistent topics. Asks no other broker.
    async fn stored_namespaces(&self) -> Result<BTreeSet<String>, Refusal> {
        let stored = self.broker.topics().await?;
        let partitioned = self.catalog.names(Kind::Topic, "");
        let topics = (stored.iter().filter_map(|stored| TopicName::from_stored(stored)))
            .chain(partitioned.iter().filter_map(|name| TopicName::parse(name).ok()))
            .chain(schema::topics(self).await?);
        let initial = self.is_initial(INITIAL_NAMESPACE).then(|| INITIAL_NAMESPACE.to_owned());
        let recorded = self.catalog.names(Kind::Namespace, "");
        Ok(topics.map(|name| name.namespace).chain(recorded).chain(initial).collect())
    }

    /// Returns the namespaces of `tenant`, as `tenant/namespace`.
    pub(crate) async fn namespaces_of(&self, tenant: &str) -> Result<Vec<String>, Refusal> {
        let prefix = format!("{tenant}/");
        Ok(self.namespaces().await?.into_iter().filter(|name| name.starts_with(&prefix)).collect())
    }

    pub(crate) async fn tenants(&self) -> Result<BTreeSet<String>, Refusal> {
        let namespaces = self.namespaces().await?;
        let implied = namespaces.iter().filter_map(|name| Some(name.split_once('/')?.0.to_owned()));
        let initial = self.is_initial(INITIAL_TENANT).then(|| INITIAL_TENANT.to_owned());
        Ok(implied.chain(self.catalog.names(Kind::Tenant, "")).chain(initial).collect())
    }

    pub(crate) async fn namespace_exists(&self, namespace: &str) -> Result<bool, Refusal> {
        let is_known =
            self.is_initial(namespace) || self.catalog.record(&Key::namespace(namespace)).is_some();
        Ok(is_known
            || self.stored_namespaces().await?.contains(namespace)
            || !self.non_persistent_topics(Some(namespace)).await?.is_empty())
    }

    pub(crate) async fn tenant_exists(&self, tenant: &str) -> Result<bool, Refusal> {
        let is_known = self.is_initial(tenant) || self.catalog.record(&Key::tenant(tenant)).is_some();
        Ok(is_known || self.tenants().await?.contains(tenant))
    }

    /// Deletes a namespace with its schemas, permissions, policies and topics, even if they are in use.
    ///
    /// The caller must [block](Self::while_blocked) the namespace, so that clients create no topics in it.
    pub(crate) async fn delete_namespace(&self, namespace: &str) -> Result<(), Refusal> {
        for (name, _) in self.catalog.partitioned_topics(namespace) {
            self.delete_topic(&name, true).await?;
        }
        for name in self.topics(namespace).await? {
            self.delete_topic(&name, true).await?;
        }
        // A record can outlive its topic, as that of a non-persistent topic does after a restart.
        for domain in ["persistent", "non-persistent"] {
            for name in self.catalog.names(Kind::Topic, &format!("{domain}://{namespace}/")) {
                self.catalog.remove(&self.broker, &Key::new(Kind::Topic, &name)).await?;
            }
        }
        schema::delete_namespace(self, namespace).await?;
        self.delete_record(Kind::Namespace, namespace).await?;
        // A program that embeds the server may have created a topic in the meantime.
        let updated = replication::update_namespace(self, namespace).await;
        self.refresh_policies(|name| name.namespace == namespace).await.and(updated)
    }

    /// Deletes the roles and clusters of a tenant that has no namespaces.
    pub(crate) async fn delete_tenant(&self, tenant: &str) -> Result<(), Refusal> {
        self.delete_record(Kind::Tenant, tenant).await
    }

    async fn delete_record(&self, kind: Kind, name: &str) -> Result<(), Refusal> {
        if self.is_initial(name) {
            self.catalog.set(&self.broker, &deleted_key(), name, true).await?;
        }
        self.catalog.remove(&self.broker, &Key::new(kind, name)).await
    }
}
