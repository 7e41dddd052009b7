//! Checks that Folio can replicate to Pulsar, and plans the registration of Pulsar as a cluster.

use serde_json::{Value, json};

use super::Run;
use super::options::Prepare;
use super::prepare::Change;
use crate::cli::migrate::address::{URL_FIELDS, addresses, is_loopback, used_url};
use crate::cli::migrate::api::{Error, Result, encode};
use crate::cli::migrate::probe::test_urls;
use crate::cli::migrate::replicator_options::{ReplicatorOptions, set_admin_url};

/// How far Folio's `maxMessageSize` may exceed Pulsar's.
const MAX_EXCESS_BYTES: i64 = 8 << 10;

fn apply_options(cluster: &mut Value, options: &Prepare) -> Result<()> {
    let given = ReplicatorOptions {
        url: options.replicator_url.as_deref(),
        admin_url: options.replicator_admin_url.as_deref(),
        token_file: options.replicator_token_file.as_deref(),
        trust_path: options.replicator_trust_path.as_deref(),
    };
    given.apply(cluster)
}

impl Run<'_> {
    pub(super) fn check_settings(&self) -> Result<()> {
        let mut causes = Vec::new();
        for side in [&self.folio, &self.pulsar] {
            if side.setting("enableReplicatedSubscriptions").as_deref() == Some("false") {
                causes.push(format!("{} needs `enableReplicatedSubscriptions`", side.name));
            }
        }
        if self.pulsar.setting("replicatorPrefix").is_some_and(|prefix| prefix != "pulsar.repl") {
            causes.push("Pulsar's `replicatorPrefix` must be pulsar.repl".to_owned());
        }

        let max_bytes = self.pulsar.number("maxMessageSize").saturating_add(MAX_EXCESS_BYTES);
        if self.folio.number("maxMessageSize") > max_bytes {
            causes.push(format!(
                "Folio's `maxMessageSize` must be at most {max_bytes}, or a full-size message would stall its topic"
            ));
        }
        if causes.is_empty() { Ok(()) } else { Err(Error::new(causes.join("; "))) }
    }

    /// Returns the change that registers Pulsar, if one is needed. Only options replace the fields that Folio has.
    pub(super) async fn plan_registration(&self, options: &Prepare) -> Result<Option<Change<'_>>> {
        let name = &self.pulsar.cluster;
        let path = format!("clusters/{}", encode(name));
        let mut registered: Value = self.folio.find(&path).await?;

        let is_new = !registered.is_object();
        let mut wanted = if is_new {
            let own: Value = self.pulsar.find(&path).await?;
            let has_tls = self.pulsar.client.uses_tls();
            let field = if has_tls { "brokerServiceUrlTls" } else { "brokerServiceUrl" };
            let mut cluster = json!({ field: own[field], "brokerClientTlsEnabled": has_tls });
            set_admin_url(&mut cluster, &self.scope.connection.from);
            cluster
        } else {
            // Folio uses a single URL whatever the flag says.
            if registered["brokerServiceUrl"].is_null() && registered["brokerServiceUrlTls"].is_string() {
                registered["brokerClientTlsEnabled"] = true.into();
            }
            registered.clone()
        };
        apply_options(&mut wanted, options)?;
        self.check_addresses(&registered, &wanted, options).await?;

        let has_credentials = wanted["authenticationParameters"].is_string();
        if self.pulsar.is_enabled("authenticationEnabled") && !has_credentials {
            self.report
                .warn(name, "without --replicator-token-file, Pulsar must accept Folio's own credentials");
        }
        if wanted == registered {
            return Ok(None);
        }
        Box::pin(test_urls(&self.folio, &self.pulsar, &wanted, |url, text| self.report.warn(url, text)))
            .await?;

        let (verb, method) = if is_new { ("register", "PUT") } else { ("update", "POST") };
        let url = used_url(&wanted, "brokerServiceUrl").unwrap_or_default();
        let text =
            format!("{verb} the cluster at {url}{}", if has_credentials { ", with credentials" } else { "" });
        Ok(Some(Change { method, ..Change::post(&self.folio, name, text, path, wanted) }))
    }

    /// Fails if the `wanted` registration may lead to another server. A replicator does not send its messages again.
    async fn check_addresses(&self, registered: &Value, wanted: &Value, options: &Prepare) -> Result<()> {
        let folio: Value = self.folio.get(&format!("clusters/{}", encode(&self.folio.cluster))).await?;
        let own: Vec<_> =
            URL_FIELDS.into_iter().filter_map(|field| folio[field].as_str()).flat_map(addresses).collect();

        for (field, flag, given) in [
            ("brokerServiceUrl", "--replicator-url", &options.replicator_url),
            ("serviceUrl", "--replicator-admin-url", &options.replicator_admin_url),
        ] {
            let advice = format!("pass {flag} with the URL at which Folio reaches Pulsar");
            let Some(url) = used_url(wanted, field) else {
                return Err(Error::new(format!(
                    "{advice}. Either both replicator URLs or neither must have TLS"
                )));
            };

            let cause = match used_url(registered, field) {
                _ if addresses(url).iter().any(|address| own.contains(address)) => {
                    format!("{url} is Folio's own address; {advice}")
                }
                Some(earlier) if earlier != url && !options.update_cluster => format!(
                    "Folio already has a cluster {} at {earlier}. If Pulsar has moved, pass --update-cluster",
                    self.pulsar.cluster
                ),
                None if given.is_none() && is_loopback(url) && !is_loopback(&self.scope.connection.to) => {
                    format!("{url} is a loopback address, but --folio is not; {advice}")
                }
                _ => continue,
            };
            return Err(Error::new(cause));
        }
        Ok(())
    }
}
