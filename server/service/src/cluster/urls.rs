//! The URLs under which a broker is known to clients and to the other brokers.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::config::{ListenerUrl, Settings};
use crate::refusal::Refusal;

/// The advertised URLs of a broker, such as `pulsar://host:6650` and `https://host:8443`.
///
/// As a JSON object, they are the broker's address in etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Urls {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binary: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binary_tls: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub https: Option<String>,
    /// The URLs that `advertisedListeners` gives to each listener.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, Self>,
    /// Whether the broker has `clusterRelayEnabled`, so that its lookups ask the other brokers to relay too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub relays: bool,
}

impl Urls {
    /// Returns the URLs of the internal listener. Those that it lacks have `advertisedAddress`, or else the
    /// address that their port is bound to.
    pub(super) fn advertised(settings: &Settings) -> Result<Self, String> {
        let named = Self::default().with_listeners(settings);
        let url = |scheme: &str, listener: Option<SocketAddr>, internal: Option<String>| {
            if internal.is_some() {
                return Ok(internal);
            }
            let Some(address) = listener else { return Ok(None) };
            let host = settings.advertised_host.clone().unwrap_or_else(|| address.ip().to_string());
            match host.parse().map(|ip: IpAddr| ip.to_canonical()) {
                Ok(ip) if ip.is_unspecified() => Err(format!(
                    "clients and other brokers cannot connect to {host}; set `advertisedAddress` to this \
                     machine's host name or IP address"
                )),
                Ok(ip) => Ok(Some(format!("{scheme}://{}", SocketAddr::new(ip, address.port())))),
                Err(_) => Ok(Some(format!("{scheme}://{host}:{}", address.port()))),
            }
        };
        let is_local = |address: Option<SocketAddr>| address.is_some_and(|at| at.ip().is_loopback());
        let (binary, http) = (settings.binary, settings.http);
        if is_local(http.plain.or(http.tls)) && !is_local(binary.plain.or(binary.tls)) {
            tracing::warn!(
                "the admin API is on a loopback address, which brokers on other machines cannot reach"
            );
        }
        Ok(Self {
            binary: url("pulsar", binary.plain, named.binary)?,
            binary_tls: url("pulsar+ssl", binary.tls, named.binary_tls)?,
            http: url("http", http.plain, named.http)?,
            https: url("https", http.tls, named.https)?,
            listeners: named.listeners,
            relays: settings.storage.relays,
        })
    }

    /// Adds the advertised listeners. The URLs of the internal one replace those of `self`.
    pub fn with_listeners(mut self, settings: &Settings) -> Self {
        for ListenerUrl { listener, scheme, url } in &settings.advertised_listeners {
            *self.listeners.entry(listener.clone()).or_default().url_mut(scheme) = Some(url.clone());
            if *listener == settings.internal_listener {
                *self.url_mut(scheme) = Some(url.clone());
            }
        }
        self
    }

    fn url_mut(&mut self, scheme: &str) -> &mut Option<String> {
        match scheme {
            "pulsar" => &mut self.binary,
            "pulsar+ssl" => &mut self.binary_tls,
            "http" => &mut self.http,
            _ => &mut self.https,
        }
    }

    /// Returns the URLs for a client that names `listener`. Like Pulsar, this replaces only the binary ones.
    ///
    /// A broker without listeners ignores the name.
    pub fn of_listener(mut self, listener: Option<&str>) -> Result<Self, Refusal> {
        let Some(listener) = listener.filter(|_| !self.listeners.is_empty()) else { return Ok(self) };
        let Some(Self { binary, binary_tls, .. }) = self.listeners.remove(listener) else {
            let shown: String = listener.chars().take(100).collect();
            return Err(Refusal::temporary(format!("the topic's broker has no listener named {shown:?}")));
        };
        Ok(Self { binary, binary_tls, ..self })
    }

    /// Returns the broker's ID, which in Pulsar is its host and HTTP port.
    pub fn id(&self) -> Option<&str> {
        Some(self.http.as_ref().or(self.https.as_ref())?.split_once("://")?.1)
    }

    /// Returns `true` if a listener serves the binary protocol at `address`, which is a URL or its host and port.
    pub fn has_binary_address(&self, address: &str) -> bool {
        // Clients differ in whether they repeat the scheme, and the brackets of an IPv6 address.
        let normalize = |url: &str| {
            let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
            authority.trim_end_matches('/').replace(['[', ']'], "").to_ascii_lowercase()
        };
        let address = normalize(address);

        let listeners = std::iter::once(self).chain(self.listeners.values());
        listeners
            .flat_map(|urls| [&urls.binary, &urls.binary_tls])
            .flatten()
            .any(|url| normalize(url) == address)
    }

    pub(super) fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    pub(super) fn decode(address: &str) -> Result<Self, Refusal> {
        serde_json::from_str(address)
            .map_err(|_| Refusal::temporary(format!("the broker {address:?} is not a Folio server")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertised(listen: &str, host: Option<&str>) -> Result<Urls, String> {
        let mut settings = Settings { advertised_host: host.map(str::to_owned), ..Settings::default() };
        let address: SocketAddr = listen.parse().unwrap();
        settings.binary.set_plain(address);
        settings.http.set_plain(SocketAddr::new(address.ip(), 80));
        settings.http.tls = Some(SocketAddr::new(address.ip(), 443));
        Urls::advertised(&settings)
    }

    #[test]
    fn the_stored_form_is_stable() {
        let urls = advertised("0.0.0.0:1", Some("b.test")).unwrap();
        let stored =
            r#"{"binary":"pulsar://b.test:1","http":"http://b.test:80","https":"https://b.test:443"}"#;
        assert_eq!(urls.encode(), stored);
        assert_eq!(Urls::decode(&stored.replace('}', r#","later":1}"#)), Ok(urls));
    }

    #[test]
    fn the_host_defaults_to_the_bound_address_and_must_be_specific() {
        let binary = |listen, host| advertised(listen, host).map(|urls| urls.binary.unwrap());
        assert_eq!(binary("10.0.0.1:1", None).unwrap(), "pulsar://10.0.0.1:1");
        assert_eq!(binary("[::1]:1", None).unwrap(), "pulsar://[::1]:1");
        assert_eq!(binary("[::]:1", Some("fd00::2")).unwrap(), "pulsar://[fd00::2]:1");
        for (listen, host) in [("0.0.0.0:1", None), ("[::]:1", None), ("127.0.0.1:1", Some("0.0.0.0"))] {
            assert!(binary(listen, host).unwrap_err().contains("set `advertisedAddress`"));
        }
    }
}
