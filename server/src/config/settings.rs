//! The typed settings that a server runs with.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use folio_broker::{BrokerOptions, TopicPolicies};

use crate::limits::Limits;
use crate::security::SecuritySettings;

/// The listeners of one protocol. At least one must be set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listeners {
    pub(crate) plain: Option<SocketAddr>,
    pub(crate) tls: Option<SocketAddr>,
    /// The host of both listeners, which is kept while they are disabled.
    pub(super) host: IpAddr,
}

impl Listeners {
    /// Moves both listeners to `host`.
    pub(super) fn set_host(&mut self, host: IpAddr) {
        self.host = host;
        self.plain.iter_mut().chain(&mut self.tls).for_each(|address| address.set_ip(host));
    }

    /// Sets the address without TLS, and moves the listener with TLS to its host.
    pub(crate) fn set_plain(&mut self, address: SocketAddr) {
        self.set_host(address.ip());
        self.plain = Some(address);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The addresses of the binary protocol. In a running server, they have the ports that were bound.
    pub(crate) binary: Listeners,
    /// The addresses of the admin API, likewise.
    pub(crate) http: Listeners,
    /// `advertisedAddress`: the host name that HTTP lookups return.
    pub(crate) advertised_host: Option<String>,
    pub(crate) allow_unauthenticated: bool,
    /// `clusterName`
    pub(crate) cluster: String,
    pub(crate) limits: Limits,
    pub(crate) security: SecuritySettings,
    /// The broker's options at the start, except for those that `limits` determines.
    pub(crate) broker: BrokerOptions,
    /// The policies of topics that neither have nor inherit their own.
    pub(crate) policies: TopicPolicies,
    pub(crate) cache_bytes: u64,
    /// `replicationMaxReadProcessingStepsPerTurn`
    pub(crate) replication_steps: u32,
    /// `schemaCompatibilityStrategy`, as Pulsar spells it.
    pub(crate) schema_strategy: String,
    /// `isAllowAutoUpdateSchemaEnabled`
    pub(crate) allows_schema_updates: bool,
    /// `isSchemaValidationEnforced`
    pub(crate) requires_schemas: bool,
}

impl Default for Settings {
    fn default() -> Self {
        let host = IpAddr::from(Ipv4Addr::LOCALHOST);
        let any_port = Listeners { plain: Some((host, 0).into()), tls: None, host };
        Self {
            binary: any_port,
            http: any_port,
            advertised_host: None,
            allow_unauthenticated: false,
            cluster: "standalone".to_owned(),
            limits: Limits::default(),
            security: SecuritySettings::default(),
            broker: BrokerOptions::default(),
            policies: TopicPolicies::new().retention(Duration::from_secs(4 * 60 * 60), 1 << 30),
            cache_bytes: 64 << 20,
            replication_steps: 64,
            schema_strategy: "FULL".to_owned(),
            allows_schema_updates: true,
            requires_schemas: false,
        }
    }
}
