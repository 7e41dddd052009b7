//! Checks that Pulsar will accept Folio in its lists of clusters.
//!
//! Pulsar validates the whole of a changed list, so any name that has become invalid blocks the change.

use serde_json::Value;

use super::api::{Error, Result, encode};
use super::catalog::strings;
use super::checks::parse_version;
use super::{Migration, tenant_of};

impl Migration<'_> {
    /// Fails if Folio cannot be added to the lists of `namespace` or its tenant. `document` is its `Policies` object.
    pub(super) async fn check_allowed_clusters(&self, namespace: &str, document: &Value) -> Result<()> {
        let tenant = self.read_tenant(namespace).await?;
        if let Some(list) = self.extended(&tenant["allowedClusters"])? {
            for name in strings(&list) {
                // Before 4.2, a tenant may allow `global`, although no cluster has that name.
                if name == "global" && parse_version(&self.pulsar_version().await?) < Some([4, 2, 0]) {
                    continue;
                }
                self.read_cluster(name, "its tenant's allowed clusters").await?;
            }
            if let Some(role) = strings(&tenant["adminRoles"]).into_iter().find(|role| role.trim() != *role) {
                return Err(Error::new(format!(
                    "Pulsar refuses to change its tenant, because the role {role:?} starts or ends with a space"
                )));
            }
        }

        self.check_extension(namespace, &document["allowed_clusters"]).await?;
        self.check_extension(namespace, &document["replication_clusters"]).await
    }

    /// Fails if Pulsar would refuse to add Folio to `list`, which belongs to `namespace` or to one of its topics.
    pub(super) async fn check_extension(&self, namespace: &str, list: &Value) -> Result<()> {
        let Some(extended) = self.extended(list)? else { return Ok(()) };
        let names = strings(&extended);
        let tenant = self.read_tenant(namespace).await?;
        let allowed = strings(&tenant["allowedClusters"]);

        for name in &names {
            let cluster = self.read_cluster(name, &format!("the clusters {list}")).await?;
            if let Some(peer) = strings(&cluster["peerClusterNames"]).intersection(&names).next() {
                return Err(Error::new(format!(
                    "Pulsar refuses the clusters {extended}, because {peer} is a peer of {name}"
                )));
            }

            // The command adds Folio to the tenant's list first.
            if *name != self.folio.cluster && !allowed.contains(name) {
                return Err(Error::new(format!(
                    "Pulsar refuses the clusters {extended}, because the tenant does not allow {name}"
                )));
            }
        }
        Ok(())
    }

    async fn read_tenant(&self, namespace: &str) -> Result<Value> {
        self.pulsar.get(&format!("tenants/{}", encode(tenant_of(namespace)))).await
    }

    /// Returns the registration of a cluster in `list`. Fails if it has none, unless it is Folio, which will get one.
    async fn read_cluster(&self, name: &str, list: &str) -> Result<Value> {
        let cluster: Value = self.pulsar.find(&format!("clusters/{}", encode(name))).await?;
        if cluster.is_null() && name != self.folio.cluster {
            return Err(Error::new(format!("Pulsar has no cluster {name}, so remove it from {list} first")));
        }
        Ok(cluster)
    }
}
