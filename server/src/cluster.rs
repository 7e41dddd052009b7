//! Decides which broker of a cluster serves a topic. A server outside a cluster serves all of them.
#![allow(dead_code, clippy::unused_async, clippy::unused_self, reason = "SKELETON")]

use serde::{Deserialize, Serialize};

use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

/// The advertised URLs of a broker, such as `pulsar://host:6650` and `https://host:8443`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Urls {
    pub(crate) binary: Option<String>,
    pub(crate) binary_tls: Option<String>,
    pub(crate) http: Option<String>,
    pub(crate) https: Option<String>,
}

/// The broker that serves a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    This,
    Other(Urls),
}

// SKELETON
impl Service {
    /// Returns the owner of a topic or partition, after assigning one if necessary. Waits during a move.
    pub(crate) async fn owner(&self, _name: &TopicName) -> Result<Owner, Refusal> {
        Ok(Owner::This)
    }

    /// Returns `true` if this broker is known to own a topic or partition. Does not ask etcd.
    pub(crate) fn owns(&self, _name: &TopicName) -> bool {
        true
    }

    /// Returns the other live brokers of the cluster.
    pub(crate) async fn other_brokers(&self) -> Result<Vec<Urls>, Refusal> {
        Ok(Vec::new())
    }
}
