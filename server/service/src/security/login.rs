//! The credentials that the server presents to other clusters and brokers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::tls::ClientTls;
use super::{Secret, SecuritySettings, token};

/// One of the authentication plugins of Pulsar's Java client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Plugin {
    #[default]
    Token,
    Basic,
    Tls,
}

impl Plugin {
    /// The names that select each plugin.
    pub const NAMES: [(&str, Self); 5] = [
        ("org.apache.pulsar.client.impl.auth.AuthenticationToken", Self::Token),
        ("org.apache.pulsar.client.impl.auth.AuthenticationBasic", Self::Basic),
        ("org.apache.pulsar.client.impl.auth.AuthenticationTls", Self::Tls),
        // Pulsar's default. Without parameters, no token is sent.
        ("org.apache.pulsar.client.impl.auth.AuthenticationDisabled", Self::Token),
        ("token", Self::Token),
    ];

    pub fn find(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, plugin)| *plugin)
    }
}

/// Returns the values of `keys` in parameters that are a JSON object, or `KEY:VALUE,KEY:VALUE`.
fn values(Secret(text): &Secret, keys: [&str; 2]) -> Result<[String; 2], String> {
    let fields: BTreeMap<String, Value> = serde_json::from_str(text).unwrap_or_else(|_| {
        let pairs = text.split(',').filter_map(|pair| pair.split_once(':'));
        pairs.map(|(key, value)| (key.trim().to_owned(), value.into())).collect()
    });
    match keys.map(|key| fields.get(key).and_then(Value::as_str)) {
        [Some(first), Some(second)] => Ok([first, second].map(str::to_owned)),
        _ => Err(format!("the parameters must have `{}` and `{}`", keys[0], keys[1])),
    }
}

/// The credentials for one connection. They have no `Debug`, because they are secret.
#[derive(Default)]
pub struct Login {
    /// The method and the data of a `CONNECT` command.
    pub proof: Option<(&'static str, Vec<u8>)>,
    /// The files of a client certificate and its key.
    identity: Option<[PathBuf; 2]>,
}

impl Login {
    /// Parses the parameters of `plugin`. A token's file is read now. The error contains no secret.
    pub fn parse(plugin: Plugin, parameters: &Secret) -> Result<Self, String> {
        let (proof, identity) = match plugin {
            Plugin::Token => (("token", token::read_token(parameters)?.0), None),
            Plugin::Basic => (("basic", values(parameters, ["userId", "password"])?.join(":")), None),
            Plugin::Tls => {
                let files = values(parameters, ["tlsCertFile", "tlsKeyFile"])?;
                (("tls", String::new()), Some(files.map(PathBuf::from)))
            }
        };
        Ok(Self { proof: Some((proof.0, proof.1.into_bytes())), identity })
    }

    /// Returns the credentials in the settings.
    pub fn of_server(settings: &SecuritySettings) -> Result<Self, String> {
        match (settings.peer_plugin, &settings.peer_parameters) {
            (plugin, Some(parameters)) => Self::parse(plugin, parameters),
            (Plugin::Token, None) => Ok(Self::default()),
            (_, None) => Err("the plugin needs parameters".to_owned()),
        }
    }

    /// Returns the credentials for the calls within a cluster, which are signed and need at most a certificate.
    pub fn for_peers(settings: &SecuritySettings) -> Result<Self, String> {
        if settings.peer_plugin == Plugin::Tls { Self::of_server(settings) } else { Ok(Self::default()) }
    }

    /// Returns the files of the client certificate and its key: those of the plugin, or else of the settings.
    pub(super) fn identity<'a>(&'a self, settings: &'a SecuritySettings) -> Option<(&'a Path, &'a Path)> {
        let own = self.identity.as_ref().map(|[certificate, key]| (&**certificate, &**key));
        own.or(settings.peer_certificate.as_deref().zip(settings.peer_key.as_deref()))
    }

    /// Reads the files for a TLS connection. `trust` overrides `brokerClientTrustCertsFilePath`.
    pub fn tls(&self, settings: &SecuritySettings, trust: Option<&Path>) -> Result<ClientTls, String> {
        ClientTls::new(trust.or(settings.peer_trust.as_deref()), self.identity(settings))
    }
}

/// Checks the credentials and the trust file in the settings. A token's file may appear later, so it is not read.
pub(crate) fn check(settings: &SecuritySettings) -> Result<(), String> {
    if settings.peer_certificate.is_some() != settings.peer_key.is_some() {
        return Err("`brokerClientCertificateFilePath` and `brokerClientKeyFilePath` need each other".into());
    }
    let login = match settings.peer_plugin {
        Plugin::Token => Login::default(),
        _ => Login::of_server(settings)
            .map_err(|cause| format!("invalid `brokerClientAuthenticationParameters`: {cause}"))?,
    };
    if settings.peer_trust.is_some() || login.identity(settings).is_some() {
        login.tls(settings, None)?;
    }
    Ok(())
}

/// Fails if the brokers of a cluster would refuse each other's calls over HTTPS.
pub fn check_peer_certificate(settings: &SecuritySettings) -> Result<(), String> {
    if settings.requires_client_certificate && Login::for_peers(settings)?.identity(settings).is_none() {
        return Err("in a cluster, `tlsRequireTrustedClientCertOnConnect` needs \
                    `brokerClientCertificateFilePath` and `brokerClientKeyFilePath`"
            .to_owned());
    }
    Ok(())
}
