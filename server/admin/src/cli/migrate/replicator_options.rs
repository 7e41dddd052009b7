//! Applies the `--replicator` options to the registration of a cluster.

use std::path::Path;

use folio_service::security::Plugin;
use serde_json::{Value, json};

use super::api::{Error, Result};
use super::binary::{first_address, has_tls};
use crate::cli::http::parse_url;
use crate::cli::read_token;

pub(in crate::cli) fn set_admin_url(cluster: &mut Value, url: &str) {
    cluster[if url.starts_with("https:") { "serviceUrlTls" } else { "serviceUrl" }] = json!(url);
}

pub(in crate::cli) struct ReplicatorOptions<'a> {
    pub(in crate::cli) url: Option<&'a str>,
    pub(in crate::cli) admin_url: Option<&'a str>,
    pub(in crate::cli) token_file: Option<&'a Path>,
    pub(in crate::cli) trust_path: Option<&'a str>,
}

impl ReplicatorOptions<'_> {
    /// Replaces the fields of `cluster` whose options are given.
    pub(in crate::cli) fn apply(&self, cluster: &mut Value) -> Result<()> {
        if let Some(url) = self.url {
            let has_tls = has_tls(url);
            if first_address(url).is_none() || url.contains('@') {
                return Err(Error::new(
                    "--replicator-url must be pulsar://HOST:PORT or pulsar+ssl://HOST:PORT",
                ));
            }
            cluster[if has_tls { "brokerServiceUrlTls" } else { "brokerServiceUrl" }] = json!(url);
            cluster["brokerClientTlsEnabled"] = has_tls.into();
        }
        if let Some(url) = self.admin_url {
            parse_url(url).map_err(|rule| Error::new(format!("--replicator-admin-url {rule}")))?;
            set_admin_url(cluster, url);
        }

        if let Some(file) = self.token_file {
            let token = read_token(Some(file))
                .map_err(|cause| Error::new(cause.replace("--token-file", "--replicator-token-file")))?;
            let [(token_plugin, _), ..] = Plugin::NAMES;
            cluster["authenticationPlugin"] = token_plugin.into();
            cluster["authenticationParameters"] = format!("token:{}", token.unwrap_or_default()).into();
        }
        if let Some(path) = self.trust_path {
            if cluster["brokerClientTlsEnabled"] != true {
                return Err(Error::new("--replicator-trust-path needs a --replicator-url with TLS"));
            }
            cluster["brokerClientTrustCertsFilePath"] = json!(path);
        }
        Ok(())
    }
}
