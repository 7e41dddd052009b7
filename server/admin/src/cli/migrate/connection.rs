//! The options that say how to reach each side, and the client of each.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::api::Api;
use super::binary::first_address;
use crate::cli::call::Arguments;
use crate::cli::http::Client;
use crate::cli::profile::Profile;

const CREDENTIALS: &str = "Credentials, of a superuser on each side";

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Connection {
    /// The URL of Pulsar's admin API.
    #[arg(long, value_name = "URL")]
    pub(in crate::cli) from: String,
    /// The URL of Folio's admin API.
    #[arg(long, value_name = "URL")]
    pub(in crate::cli) to: String,
    /// Pulsar's service URL, for what its admin API cannot read. Defaults to that API's host, with its brokers' port.
    #[arg(long, value_name = "URL")]
    from_service_url: Option<String>,
    /// How long to wait for a response, or for a replicator that makes no progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..))]
    pub(in crate::cli) timeout: u32,

    /// Authenticate to Pulsar with the token in this file.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    from_token_file: Option<String>,
    /// For Pulsar, trust the certificates in this PEM file instead of the system's.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    from_trust_file: Option<String>,
    /// A client.conf for Pulsar, which can also have a password or a client certificate.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    from_config: Option<PathBuf>,
    /// Authenticate to Folio with the token in this file.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    to_token_file: Option<String>,
    /// For Folio, trust the certificates in this PEM file instead of the system's.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    to_trust_file: Option<String>,
    /// A client.conf for Folio.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    to_config: Option<PathBuf>,
}

impl Connection {
    pub(in crate::cli) fn pulsar_client(&self) -> Result<Client, String> {
        if self.from_service_url.as_deref().is_some_and(|url| first_address(url).is_none()) {
            return Err("--from-service-url must be pulsar://HOST:PORT or pulsar+ssl://HOST:PORT".to_owned());
        }

        let token_file = self.from_token_file.as_deref();
        self.client(
            "--from",
            &self.from,
            token_file,
            self.from_trust_file.as_deref(),
            self.from_config.as_deref(),
        )
    }

    /// Returns the URL of Pulsar's binary port.
    pub(in crate::cli) fn pulsar_service_url(&self, pulsar: &Api<'_>) -> String {
        self.from_service_url.clone().unwrap_or_else(|| {
            let (scheme, setting) = if pulsar.client.uses_tls() {
                ("pulsar+ssl", "brokerServicePortTls")
            } else {
                ("pulsar", "brokerServicePort")
            };
            format!("{scheme}://{}:{}", pulsar.client.host(), pulsar.port(setting).unwrap_or_default())
        })
    }

    pub(in crate::cli) fn folio_client(&self) -> Result<Client, String> {
        let token_file = self.to_token_file.as_deref();
        self.client("--to", &self.to, token_file, self.to_trust_file.as_deref(), self.to_config.as_deref())
    }

    fn client(
        &self,
        flag: &str,
        url: &str,
        token_file: Option<&str>,
        trust_file: Option<&str>,
        config: Option<&Path>,
    ) -> Result<Client, String> {
        let options = [
            ("admin-url", Value::from(url)),
            ("token-file", token_file.into()),
            ("tls-trust-cert-path", trust_file.into()),
            ("request-timeout", self.timeout.into()),
        ];

        // The errors name the options of `folio admin`.
        let profile = Profile::load_explicit(&Arguments(options.into()), config).map_err(|cause| {
            cause
                .replace("--admin-url, or `webServiceUrl` in client.conf,", flag)
                .replace("--token-file", &format!("{flag}-token-file"))
                .replacen("client.conf", &format!("{flag}-config"), 1)
        })?;
        Ok(Client::new(profile)?.reusing_connections())
    }
}
