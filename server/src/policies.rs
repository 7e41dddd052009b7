//! Finds the policies that apply to a topic.

use folio_broker::{Topic, TopicPolicies};

use crate::catalog::{Catalog, Key};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

pub(crate) const DEDUPLICATION: &str = "deduplication";

/// Returns the policies that `name` inherits from its partitioned topic and its namespace.
pub(crate) fn inherited(catalog: &Catalog, name: &TopicName) -> TopicPolicies {
    let of_parent = name.parent().and_then(|(parent, _)| catalog.get(&Key::topic(&parent), DEDUPLICATION));
    let mut policies = TopicPolicies::new();
    policies.deduplication = of_parent.or(catalog.get(&Key::namespace(&name.namespace), DEDUPLICATION));
    policies
}

impl Service {
    /// Unloads `topic` if its deduplication setting differs from its policies. Returns `true` if it did.
    pub(crate) async fn unload_if_outdated(&self, name: &TopicName, topic: &Topic) -> Result<bool, Refusal> {
        let wanted = topic.policies().deduplication.or(inherited(&self.catalog, name).deduplication);
        let wanted = wanted.unwrap_or_else(|| self.broker.options().topic.deduplication.is_some());
        let is_outdated = name.is_persistent && wanted != topic.options().deduplication.is_some();
        if is_outdated {
            self.broker.unload_topic(topic.name()).await?;
        }
        Ok(is_outdated)
    }
}
