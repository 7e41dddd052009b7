//! Decides which tenants and namespaces exist.
//!
//! With `autoNamespaceCreationEnabled`, clients can use any namespace without creating it. A namespace
//! therefore exists if it has a record, a topic or a schema, and a tenant if it has a record or a namespace.

use std::collections::BTreeSet;

use folio_wire::protocol::command::ErrorCode;
use futures_util::future::BoxFuture;

use crate::catalog::lock::ChangeGuard;
use crate::catalog::{Key, Kind};
use crate::names::{Prefix, TopicName};
use crate::refusal::Refusal;
use crate::service::Service;
use crate::service::exclusion::Scope;
use crate::service::steps::Step;

/// The field that gives a namespace a record while it has no policies.
pub const CREATED: &str = "created";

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

    /// Returns the namespaces of the selected topics that are persistent, or have a record or a schema.
    async fn implied_namespaces(&self, prefix: &Prefix) -> Result<BTreeSet<String>, Refusal> {
        let recorded = self.topic_records(prefix).into_iter().filter_map(|name| TopicName::parse(&name).ok());
        let mut namespaces = self.topics.namespaces_with_topics(prefix).await?;
        namespaces.extend(recorded.chain(self.schemas.topics(prefix).await?).map(|name| name.namespace));
        Ok(namespaces)
    }

    fn topic_records(&self, prefix: &Prefix) -> Vec<String> {
        [true, false]
            .map(|is_persistent| self.catalog.names(Kind::Topic, &prefix.full(is_persistent)))
            .concat()
    }

    /// Returns `true` if `prefix` selects a topic or a schema. Asks other brokers only as a last resort.
    async fn has_topics(&self, prefix: &Prefix) -> Result<bool, Refusal> {
        Ok(!self.implied_namespaces(prefix).await?.is_empty()
            || !self.non_persistent_topics(prefix).await?.is_empty())
    }

    /// Returns the namespaces of one tenant or of all, as `tenant/namespace`.
    async fn namespaces(&self, tenant: Option<&str>) -> Result<BTreeSet<String>, Refusal> {
        let prefix = tenant.map_or_default(Prefix::of);
        let mut namespaces = self.implied_namespaces(&prefix).await?;
        namespaces.extend(self.non_persistent_topics(&prefix).await?.into_iter().map(|name| name.namespace));
        namespaces.extend(self.catalog.names(Kind::Namespace, prefix.as_str()));
        if self.is_initial(INITIAL_NAMESPACE) && INITIAL_NAMESPACE.starts_with(prefix.as_str()) {
            namespaces.insert(INITIAL_NAMESPACE.to_owned());
        }
        Ok(namespaces)
    }

    /// Returns the namespaces of `tenant`, as `tenant/namespace`.
    pub async fn namespaces_of(&self, tenant: &str) -> Result<Vec<String>, Refusal> {
        Ok(Vec::from_iter(self.namespaces(Some(tenant)).await?))
    }

    pub async fn tenants(&self) -> Result<BTreeSet<String>, Refusal> {
        let namespaces = self.namespaces(None).await?;
        let implied = namespaces.iter().filter_map(|name| Some(name.split_once('/')?.0.to_owned()));
        let initial = self.is_initial(INITIAL_TENANT).then(|| INITIAL_TENANT.to_owned());
        Ok(implied.chain(self.catalog.names(Kind::Tenant, "")).chain(initial).collect())
    }

    fn is_known_namespace(&self, namespace: &str) -> bool {
        self.is_initial(namespace) || self.catalog.record(&Key::namespace(namespace)).is_some()
    }

    pub async fn namespace_exists(&self, namespace: &str) -> Result<bool, Refusal> {
        Ok(self.is_known_namespace(namespace) || self.has_topics(&Prefix::of(namespace)).await?)
    }

    /// Fails if `namespace` is missing, and using it must not create it. The catalogue must be current.
    pub async fn check_namespace(&self, namespace: &str) -> Result<(), Refusal> {
        if self.settings.creates_namespaces || self.namespace_exists(namespace).await? {
            return Ok(());
        }
        Err(Refusal::new(ErrorCode::TopicNotFound, format!("the namespace {namespace} does not exist"))
            .with_phrase("Namespace not found"))
    }

    /// Like [`check_namespace`](Self::check_namespace), without listing the namespace of an existing topic.
    pub async fn check_namespace_of(&self, name: &TopicName) -> Result<(), Refusal> {
        if self.settings.creates_namespaces
            || self.is_known_namespace(&name.namespace)
            || self.existing_partitions(name).await?.is_some()
        {
            return Ok(());
        }
        self.check_namespace(&name.namespace).await
    }

    pub async fn tenant_exists(&self, tenant: &str) -> Result<bool, Refusal> {
        let prefix = Prefix::of(tenant);
        let is_known = self.is_initial(tenant)
            || self.catalog.record(&Key::tenant(tenant)).is_some()
            || !self.catalog.names(Kind::Namespace, prefix.as_str()).is_empty();
        Ok(is_known || self.has_topics(&prefix).await?)
    }

    /// Deletes a namespace with its schemas, permissions, policies and topics, even if they are in use.
    ///
    /// Without `force`, returns one of its topics instead, if it has any. With it, a single server lets other
    /// changes run meanwhile, so the caller's earlier checks may be outdated afterwards.
    pub fn delete_namespace<'a>(
        &'a self,
        namespace: &'a str,
        force: bool,
        changing: &'a mut ChangeGuard,
    ) -> BoxFuture<'a, Result<Option<TopicName>, Refusal>> {
        Box::pin(async move {
            let deletion = async {
                if !force && let Some(topic) = self.all_topics(namespace).await?.pop_first() {
                    return Ok(Some(topic));
                }
                if force && self.member.is_single() {
                    // The second pass finds only what other changes have added during this one.
                    changing.unlocked(self.delete_contents(namespace)).await?;
                }
                self.delete_contents(namespace).await?;
                self.delete_record(Kind::Namespace, namespace).await?;
                // A program that embeds the server may have created a topic in the meantime.
                let updated = self.replication.update_namespace(namespace).await;
                self.topics.refresh_policies(&Prefix::of(namespace)).await.and(updated).map(|()| None)
            };
            self.while_blocked(Scope::Namespace(namespace.to_owned()), deletion).await
        })
    }

    /// Deletes the topics of a blocked namespace. Records go last, so that no partition is orphaned.
    async fn delete_contents(&self, namespace: &str) -> Result<(), Refusal> {
        let topics = Vec::from_iter(self.all_topics(namespace).await?);
        self.on_owners::<()>(&topics, Step::Delete).await?;
        let partitioned = self.topics.partitioned_topics(namespace).into_iter().map(|(name, _)| name);
        let deleted = topics.into_iter().filter(|name| !self.topics.is_partition(name)).chain(partitioned);
        let deleted: Vec<_> = deleted.collect();
        self.purge_namespace_schemas(namespace).await?;
        for name in self.topic_records(&Prefix::of(namespace)) {
            self.catalog.remove(&Key::new(Kind::Topic, &name)).await?;
        }
        for name in &deleted {
            self.topic_deleted(name);
        }
        Ok(())
    }

    /// Deletes the roles and clusters of a tenant that has no namespaces.
    pub fn delete_tenant<'a>(&'a self, tenant: &'a str) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move { self.delete_record(Kind::Tenant, tenant).await })
    }

    async fn delete_record(&self, kind: Kind, name: &str) -> Result<(), Refusal> {
        if self.is_initial(name) {
            self.catalog.set(&deleted_key(), name, true).await?;
        }
        self.catalog.remove(&Key::new(kind, name)).await
    }
}
