//! The stored address and credentials of another cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use folio_wire::protocol::command::{LookupOutcome, LookupResponse};
use http::Uri;
use serde_json::Value;

use crate::catalog::{Catalog, Key, Kind};
use crate::security::{Login, Plugin, Secret, SecuritySettings};
use crate::util::{lenient, unknown};

/// The field of a cluster's record that holds its [`Cluster`].
pub const CLUSTER_DATA: &str = "data";

const MAX_NAME_BYTES: usize = 64;
/// The values that Pulsar's admin clients send for fields that the user has not set.
const CLIENT_DEFAULTS: [(&str, &str); 3] = [
    ("brokerClientTlsTrustStoreType", "JKS"),
    ("brokerClientTlsKeyStoreType", "JKS"),
    ("brokerClientSslFactoryPlugin", "org.apache.pulsar.common.util.DefaultPulsarSslFactory"),
];

/// The fields of `ClusterData` in Pulsar 5.0.1, whether Folio supports them or not.
const PULSAR_FIELDS: &[&str] = &[
    "serviceUrl",
    "serviceUrlTls",
    "brokerServiceUrl",
    "brokerServiceUrlTls",
    "authenticationPlugin",
    "authenticationParameters",
    "brokerClientTlsEnabled",
    "brokerClientTrustCertsFilePath",
    "proxyServiceUrl",
    "proxyProtocol",
    "peerClusterNames",
    "tlsAllowInsecureConnection",
    "brokerClientTlsEnabledWithKeyStore",
    "brokerClientTlsTrustStoreType",
    "brokerClientTlsTrustStore",
    "brokerClientTlsTrustStorePassword",
    "brokerClientTlsKeyStoreType",
    "brokerClientTlsKeyStore",
    "brokerClientTlsKeyStorePassword",
    "brokerClientKeyFilePath",
    "brokerClientCertificateFilePath",
    "brokerClientTlsFactoryClassName",
    "brokerClientTlsFactoryConfig",
    "brokerClientSslFactoryPlugin",
    "brokerClientSslFactoryPluginParams",
    "listenerName",
];

/// The supported fields of Pulsar's `ClusterData`. It has no `Debug`, because it holds a token.
#[derive(Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cluster {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_url_tls: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_service_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_service_url_tls: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_plugin: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_parameters: Option<String>,
    pub broker_client_tls_enabled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_client_trust_certs_file_path: Option<PathBuf>,
    /// Only stored and returned. Pulsar redirects lookups to these clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_cluster_names: Option<Vec<String>>,
    /// Whether a request has turned TLS off for a cluster with both broker URLs. It is not part of the admin API.
    ///
    /// The flag alone cannot say that: earlier releases stored it as false, and used TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_declined_tls: bool,
    /// The fields that a later release has stored. A request must have none.
    #[serde(flatten)]
    pub unknown: BTreeMap<String, Value>,
}

/// Where a cluster, or one of its brokers, serves the binary protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) has_tls: bool,
    /// The host and port of the broker to which this address must relay the connection.
    pub(super) relay_to: Option<String>,
}

impl Address {
    fn parse(field: &str, url: &str, has_tls: bool) -> Result<Self, String> {
        let (scheme, default_port) = if has_tls { ("pulsar+ssl", 6651) } else { ("pulsar", 6650) };
        parse_url(field, url, scheme, default_port).map(|(host, port)| Self {
            host,
            port,
            has_tls,
            relay_to: None,
        })
    }

    /// Returns the address that `response` names, to a lookup that was sent here. It has TLS if this one has.
    pub(super) fn follow(&self, response: &LookupResponse) -> Result<Self, String> {
        match response.outcome() {
            LookupOutcome::Connect if response.proxy_through_service_url() => {
                // A single server names no owner.
                let url = if self.has_tls { response.broker_url_tls() } else { response.broker_url() };
                let owner = url.split_once("://").map(|(_, authority)| authority.to_owned());
                let relay_to = owner.filter(|owner| *owner != format!("{}:{}", self.host, self.port));
                Ok(Self { relay_to, ..self.clone() })
            }
            LookupOutcome::Connect | LookupOutcome::Redirect if self.has_tls => {
                Self::parse("brokerServiceUrlTls", response.broker_url_tls(), true)
            }
            LookupOutcome::Connect | LookupOutcome::Redirect => {
                Self::parse("brokerServiceUrl", response.broker_url(), false)
            }
            _ => Err(response.message().to_owned()),
        }
    }
}

pub fn validate_cluster_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=:".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) && name != "global" {
        return Ok(());
    }
    Err(format!(
        "a cluster name must have 1 to {MAX_NAME_BYTES} letters, digits or `-_.=:`, and not be `global`"
    ))
}

/// Returns the host and port of the URL in `field`. The error omits the URL, which may contain a password.
fn parse_url(field: &str, url: &str, scheme: &str, default_port: u16) -> Result<(String, u16), String> {
    let parsed = url.parse::<Uri>().ok().and_then(|uri| {
        let (authority, host) = (uri.authority()?.as_str(), uri.host()?);
        let port = match authority.strip_prefix(host)? {
            "" => default_port,
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        let is_valid = uri.scheme_str() == Some(scheme) && port > 0 && !host.is_empty();
        (is_valid && !host.contains([',', ';'])).then(|| (host.trim_matches(['[', ']']).to_owned(), port))
    });
    parsed.ok_or_else(|| format!("`{field}` must be a URL such as {scheme}://example.com:{default_port}"))
}

/// Splits a URL with several hosts, such as `pulsar://a:6650,b:6650`, into one URL for each.
fn split_hosts(url: &str) -> impl Iterator<Item = String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let (hosts, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    hosts.split([',', ';']).map(move |host| format!("{scheme}://{host}{path}"))
}

impl Cluster {
    pub fn key(name: &str) -> Key {
        Key::new(Kind::Cluster, name)
    }

    pub fn stored(catalog: &Catalog, name: &str) -> Option<Self> {
        let mut cluster: Self = catalog.get(&Self::key(name), CLUSTER_DATA)?;

        // The flag shows which URL is in use, so that a tool which reads a cluster and writes it back retains TLS.
        if cluster.has_both_broker_urls() && !cluster.has_declined_tls {
            cluster.broker_client_tls_enabled = true;
        }
        Some(cluster)
    }

    fn has_both_broker_urls(&self) -> bool {
        self.broker_service_url.is_some() && self.broker_service_url_tls.is_some()
    }

    /// Parses the fields of a request. Fails if one that Folio does not support has a value.
    pub fn from_fields(mut fields: BTreeMap<String, Value>) -> Result<Self, String> {
        let unsupported = |cause| format!("unsupported cluster data: {cause}");
        unknown::ignore("a cluster", &fields, PULSAR_FIELDS).map_err(unsupported)?;
        let has_tls_flag =
            fields.get("brokerClientTlsEnabled").is_some_and(|flag| !flag.is_null() && flag != "");
        fields.retain(|field, value| {
            let is_default = value.as_str().is_some_and(|text| CLIENT_DEFAULTS.contains(&(field, text)));
            PULSAR_FIELDS.contains(&field.as_str()) && !unknown::is_unset(value) && !is_default
        });
        let mut cluster: Self = lenient::from_value(&fields.into_iter().collect()).map_err(unsupported)?;
        cluster.validate()?;
        let peers = cluster.peer_cluster_names.take();
        cluster.set_peers(peers);

        cluster.has_declined_tls =
            has_tls_flag && !cluster.broker_client_tls_enabled && cluster.has_both_broker_urls();
        if cluster.has_declined_tls {
            // Tools send the flag by default, so the administrator may not have chosen this.
            tracing::warn!(
                url = cluster.broker_service_url,
                "a cluster's `brokerClientTlsEnabled` is false, which selects its URL without TLS"
            );
        }
        Ok(cluster)
    }

    /// Replaces the peer clusters. Removes duplicates, and preserves the order.
    pub fn set_peers(&mut self, mut peers: Option<Vec<String>>) {
        if let Some(names) = peers.as_mut().filter(|names| !names.is_empty()) {
            let mut seen = BTreeSet::new();
            names.retain(|name| seen.insert(name.clone()));
            tracing::warn!("a cluster's `peerClusterNames` have no effect in Folio");
        }
        self.peer_cluster_names = peers;
    }

    fn validate(&self) -> Result<(), String> {
        if let Some(field) = self.unknown.keys().next() {
            return Err(format!("unsupported cluster data: Folio does not support `{field}`"));
        }
        for (field, url, scheme, port) in [
            ("serviceUrl", &self.service_url, "http", 8080),
            ("serviceUrlTls", &self.service_url_tls, "https", 8443),
            ("brokerServiceUrl", &self.broker_service_url, "pulsar", 6650),
            ("brokerServiceUrlTls", &self.broker_service_url_tls, "pulsar+ssl", 6651),
        ] {
            for url in url.as_deref().into_iter().flat_map(split_hosts) {
                parse_url(field, &url, scheme, port)?;
            }
        }
        self.plugin()?;
        if self.authentication_plugin.is_some() && self.authentication_parameters.is_none() {
            return Err("`authenticationPlugin` needs `authenticationParameters`".to_owned());
        }
        let wants_tls = self.broker_client_tls_enabled || self.broker_client_trust_certs_file_path.is_some();
        if wants_tls && self.broker_service_url_tls.is_none() {
            return Err("the TLS settings need `brokerServiceUrlTls`".to_owned());
        }
        Ok(())
    }

    fn plugin(&self) -> Result<Plugin, String> {
        let plugin = self.authentication_plugin.as_deref().map_or(Some(Plugin::Token), Plugin::find);
        let expected = "Pulsar's AuthenticationToken, AuthenticationBasic or AuthenticationTls";
        plugin.ok_or_else(|| format!("`authenticationPlugin` must be the class of {expected}"))
    }

    /// Returns the cluster's own credentials, or `None` if it has none.
    pub fn login(&self) -> Option<Result<Login, String>> {
        let parameters = Secret(self.authentication_parameters.clone()?);
        Some(self.plugin().and_then(|plugin| Login::parse(plugin, &parameters)))
    }

    /// Returns the cluster's credentials, or else the server's. Each call reads a token's file again.
    pub(super) fn current_login(&self, settings: &SecuritySettings) -> Result<Login, String> {
        self.login().unwrap_or_else(|| Login::of_server(settings))
    }

    /// Returns the URL of each host of the admin API. With `needs_tls`, that must be `serviceUrlTls`.
    pub(super) fn admin_urls(&self, needs_tls: bool) -> Result<Vec<String>, String> {
        let url = if needs_tls {
            self.service_url_tls.as_ref().ok_or("the cluster has no `serviceUrlTls`")?
        } else {
            self.service_url
                .as_ref()
                .or(self.service_url_tls.as_ref())
                .ok_or("the cluster has no `serviceUrl`")?
        };
        Ok(split_hosts(url).collect())
    }

    /// Returns `true` if the cluster's credentials are in files of this server.
    pub fn has_credentials_in_files(&self) -> bool {
        let is_file = |parameters: &str| parameters.starts_with("file:");
        self.plugin() == Ok(Plugin::Tls) || self.authentication_parameters.as_deref().is_some_and(is_file)
    }

    /// Returns the addresses to replicate to, of which there is at least one.
    pub fn addresses(&self, settings: &SecuritySettings) -> Result<Vec<Address>, String> {
        let prefers_tls = settings.requires_peer_tls || !self.has_declined_tls;
        let (field, url, has_tls) = match (&self.broker_service_url_tls, &self.broker_service_url) {
            (Some(url), _) if prefers_tls => ("brokerServiceUrlTls", url, true),
            _ if settings.requires_peer_tls => {
                return Err("the setting `brokerClientTlsEnabled` needs its `brokerServiceUrlTls`".to_owned());
            }
            (_, Some(url)) => ("brokerServiceUrl", url, false),
            (_, None) => {
                return Err("replication needs `brokerServiceUrl` or `brokerServiceUrlTls`".to_owned());
            }
        };
        split_hosts(url).map(|url| Address::parse(field, &url, has_tls)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_cannot_remove_tls() {
        let mut response = folio_wire::message!(LookupResponse {
            outcome: Some(LookupOutcome::Connect.into()),
            broker_url: Some("pulsar://b:1".to_owned()),
        });
        let asked = Address::parse("url", "pulsar+ssl://a", true).unwrap();
        assert!(asked.follow(&response).is_err());
        response.broker_url_tls = Some("pulsar://b:1".to_owned());
        assert!(asked.follow(&response).is_err());
        response.broker_url_tls = Some("pulsar+ssl://b:2".to_owned());
        assert_eq!(
            asked.follow(&response),
            Ok(Address { host: "b".to_owned(), port: 2, has_tls: true, relay_to: None })
        );
    }

    #[test]
    fn a_url_has_one_host_and_no_credentials() {
        let parse = |url| parse_url("url", url, "pulsar", 6650).ok();
        assert_eq!(parse("pulsar://example.com"), Some(("example.com".to_owned(), 6650)));
        assert_eq!(parse("pulsar://[::1]:7/"), Some(("::1".to_owned(), 7)));
        for url in
            ["a:1", "http://a", "pulsar://a,b", "pulsar://a:1,b:1", "pulsar://u:p@a", "pulsar://a:65536"]
        {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
