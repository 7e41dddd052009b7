//! Refuses a registration that would make Pulsar replicate to another server than this Folio.
//!
//! A replicator's cursor passes what it has sent, so a corrected run could not copy those messages.

use std::net::IpAddr;

use serde_json::Value;

use super::Migration;
use super::api::{Error, Result, encode};

const LOOPBACK: &str = "localhost";
pub(in crate::cli) const URL_FIELDS: [&str; 4] =
    ["serviceUrl", "serviceUrlTls", "brokerServiceUrl", "brokerServiceUrlTls"];
const PORT_SETTINGS: [&str; 4] =
    ["webServicePort", "webServicePortTls", "brokerServicePort", "brokerServicePortTls"];

/// Returns the hosts and ports of `url`. Each host that means the local machine becomes [`LOOPBACK`].
pub(in crate::cli) fn addresses(url: &str) -> Vec<(String, String)> {
    let parse = |address: &str| {
        let split = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
        let (host, port) = split.unwrap_or((address, ""));
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let host = if ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified()) { LOOPBACK } else { host };
        (host.to_ascii_lowercase(), port.to_owned())
    };
    url.split('/').nth(2).unwrap_or_default().split_terminator(',').map(parse).collect()
}

pub(in crate::cli) fn is_loopback(url: &str) -> bool {
    addresses(url).iter().any(|(host, _)| host == LOOPBACK)
}

/// Returns the URL in `field` of a cluster, or in its variant for TLS if Pulsar connects with TLS.
pub(in crate::cli) fn used_url<'a>(cluster: &'a Value, field: &str) -> Option<&'a str> {
    let suffix = if cluster["brokerClientTlsEnabled"] == true { "Tls" } else { "" };
    cluster[format!("{field}{suffix}")].as_str().filter(|url| !url.is_empty())
}

impl Migration<'_> {
    /// Fails if Pulsar has `registered` Folio's name with another URL than an `expected` one.
    pub(super) fn check_registration(&self, registered: &Value, expected: &[&str]) -> Result<()> {
        match used_url(registered, "brokerServiceUrl").or_else(|| used_url(registered, "serviceUrl")) {
            Some(url) if !expected.contains(&url) && !self.options.update_cluster => {
                Err(Error::new(format!(
                    "Pulsar already has a cluster {} at {url}. If that is this Folio, pass it as --replicator-url. If \
                 Folio has moved, pass --update-cluster. Otherwise, give Folio another `clusterName`",
                    self.folio.cluster
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fails if a URL of the `wanted` registration would lead Pulsar's brokers to themselves.
    pub(super) async fn check_addresses(&self, wanted: &Value, is_new: bool) -> Result<()> {
        let own = self.pulsar_addresses().await?;
        for (field, flag, given) in [
            ("brokerServiceUrl", "--replicator-url", &self.options.replicator_url),
            ("serviceUrl", "--replicator-admin-url", &self.options.replicator_admin_url),
        ] {
            let Some(url) = used_url(wanted, field) else { continue };
            let cause = if addresses(url).iter().any(|address| own.contains(address)) {
                "is Pulsar's own address"
            } else if is_new
                && given.is_none()
                && is_loopback(url)
                && !is_loopback(&self.options.connection.from)
            {
                "is a loopback address, but --from is not"
            } else {
                continue;
            };
            return Err(Error::new(format!(
                "{url} {cause}; pass {flag} with the URL at which Pulsar's brokers reach Folio"
            )));
        }
        Ok(())
    }

    /// Returns the hosts and ports at which a broker of Pulsar reaches its own cluster.
    async fn pulsar_addresses(&self) -> Result<Vec<(String, String)>> {
        let cluster: Value = self.pulsar.find(&format!("clusters/{}", encode(&self.pulsar.cluster))).await?;
        let urls = URL_FIELDS.into_iter().filter_map(|field| cluster[field].as_str());
        let mut own: Vec<_> = urls.flat_map(addresses).collect();

        let host = self.pulsar.setting("advertisedAddress").unwrap_or_default();
        for port in PORT_SETTINGS.into_iter().filter_map(|name| self.pulsar.port(name)) {
            own.extend(addresses(&format!("//{LOOPBACK}:{port},{host}:{port}")));
        }
        Ok(own)
    }
}

#[cfg(test)]
mod tests {
    use super::is_loopback;

    #[test]
    fn loopback_is_recognized_in_each_form() {
        for url in ["pulsar://127.0.0.2:6650", "http://LocalHost/", "http://[::1]", "pulsar://a:1,[::1]:2"] {
            assert!(is_loopback(url), "{url}");
        }
        for url in ["http://pulsar:8080", "pulsar://192.0.2.1:6650", "http://localhost.example.com"] {
            assert!(!is_loopback(url), "{url}");
        }
    }
}
