//! The connectors that a broker has registered.

use std::collections::BTreeMap;

use folio_sync::{Arc, Mutex, arc_dyn};

use super::RemoteConnector;

/// Connectors by cluster name. The lock is held only briefly.
#[derive(Default)]
pub(crate) struct Clusters(Mutex<BTreeMap<String, Arc<dyn RemoteConnector>>>);

impl Clusters {
    pub(crate) fn register(&self, cluster: &str, connector: impl RemoteConnector) {
        let previous = self.0.lock().insert(cluster.to_owned(), arc_dyn!(connector => dyn RemoteConnector));
        drop(previous);
    }

    pub(crate) fn get(&self, cluster: &str) -> Option<Arc<dyn RemoteConnector>> {
        self.0.lock().get(cluster).cloned()
    }
}
