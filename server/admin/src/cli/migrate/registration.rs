//! Chooses the URLs under which Pulsar knows Folio, tests them, and registers them.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::Migration;
use super::address::{URL_FIELDS, is_loopback, used_url};
use super::api::{Error, Result, encode};
use super::binary::first_address;
use super::change::Change;
use super::checks::parse_version;
use super::probe::{reaches_binary_port, test_urls};
use super::replicator_options::ReplicatorOptions;

const SERVICE_URL: &str = "brokerServiceUrl";

#[derive(Default)]
pub(super) struct Registration {
    /// The request that Pulsar has yet to be sent.
    pending: Option<Change>,
    /// The URLs at which this command may reach Folio's binary port.
    pub(super) service_urls: Vec<String>,
}

impl Migration<'_> {
    /// Prepares the registration of Folio on Pulsar. In an existing one, only the given options are replaced.
    pub(super) async fn plan_registration(&self) -> Result<()> {
        let cluster = &self.folio.cluster;
        let path = format!("clusters/{}", encode(cluster));
        let registered: Value = self.pulsar.find(&path).await?;
        let found: Value = self.folio.get(&path).await?;
        let mut advertised = json!({ "brokerClientTlsEnabled": self.folio.client.uses_tls() });
        for field in URL_FIELDS {
            advertised[field] = found[field].clone();
        }
        let preferred = self.with_given_host(&advertised);

        let is_new = !registered.is_object();
        let mut wanted =
            if is_new { self.choose_default(&preferred, &advertised).await } else { &registered }.clone();
        self.apply_replicator_options(&mut wanted)?;

        let field =
            if wanted["brokerClientTlsEnabled"] == true { "brokerServiceUrlTls" } else { SERVICE_URL };
        let Some(url) = wanted[field].as_str() else {
            return Err(Error::new(format!("the cluster {cluster} has no `{field}`; pass --replicator-url")));
        };
        let expected: Vec<_> = match &self.options.replicator_url {
            Some(url) => vec![url.as_str()],
            None => [&preferred, &advertised].into_iter().filter_map(|urls| urls[field].as_str()).collect(),
        };
        self.check_registration(&registered, &expected)?;
        self.check_addresses(&wanted, is_new).await?;
        self.check_required_urls(&wanted).await?;
        self.warn_about_address(url);

        let has_credentials = wanted["authenticationParameters"].is_string();
        if self.folio.is_enabled("authenticationEnabled") && !has_credentials {
            let text =
                "without --replicator-token-file, Folio must accept the credentials of Pulsar's own brokers";
            self.report.warn(cluster, text);
        }

        let mut pending = None;
        if wanted != registered {
            test_urls(&self.pulsar, &self.folio, &wanted, |url, text| self.report.warn(url, text)).await?;
            let (verb, method) = if is_new { ("register", "PUT") } else { ("update", "POST") };
            let text = format!(
                "{verb} the cluster at {url}{}",
                if has_credentials { ", with credentials" } else { "" }
            );
            pending = Some(Change::new(cluster, text, method, &path).body(wanted.clone()));
        }
        let service_urls = [&wanted, &preferred].into_iter().filter_map(|urls| used_url(urls, SERVICE_URL));
        let service_urls = service_urls.map(str::to_owned).collect();
        self.registration.replace(Registration { pending, service_urls });
        Ok(())
    }

    /// Fails if `cluster` lacks a URL that Pulsar's replicator needs. Pulsar notices that only when it starts one.
    async fn check_required_urls(&self, cluster: &Value) -> Result<()> {
        // The brokers' setting applies even if the cluster does not ask for TLS.
        let mut effective = cluster.clone();
        let mut reason = "Either both replicator URLs or neither must have TLS";
        if self.pulsar.is_enabled("brokerClientTlsEnabled") {
            effective["brokerClientTlsEnabled"] = true.into();
            reason = "It must have TLS, because Pulsar has `brokerClientTlsEnabled`";
        }

        let advice =
            |flag| format!("pass {flag} with the URL at which Pulsar's brokers reach Folio. {reason}");
        if used_url(&effective, SERVICE_URL).is_none() {
            return Err(Error::new(advice("--replicator-url")));
        }
        if used_url(&effective, "serviceUrl").is_some() {
            return Ok(());
        }

        // Some earlier releases start a replicator without the admin API.
        let advice = advice("--replicator-admin-url");
        if parse_version(&self.pulsar_version().await?) >= Some([4, 2, 0]) {
            return Err(Error::new(advice));
        }
        self.report.warn(&self.folio.cluster, format!("if no replicator starts, {advice}"));
        Ok(())
    }

    /// Sends the planned registration, unless that is done. It waits for a namespace that has passed its checks.
    pub(super) async fn register_cluster(&self) -> Result<()> {
        let Some(change) = self.registration.borrow_mut().pending.take() else { return Ok(()) };
        let result = self.change(&self.pulsar, &change).await;
        if result.is_err() {
            self.registration.borrow_mut().pending = Some(change);
        }
        result
    }

    /// Returns the `advertised` URLs with the host in `--to`, which outlasts a broker if it is a load balancer's.
    fn with_given_host(&self, advertised: &Value) -> Value {
        let client = self.folio.client;
        let is_local = is_loopback(&self.options.connection.to);
        let mut urls = advertised.clone();

        for field in URL_FIELDS {
            // A loopback address that leads to another machine is a tunnel, which Pulsar cannot use.
            let Some(url) = advertised[field].as_str().filter(|url| !is_local || is_loopback(url)) else {
                continue;
            };
            let Some((scheme, address)) = url.split_once("://") else { continue };
            let given = client.profile().urls.iter().find(|given| given.starts_with(&format!("{scheme}:")));

            urls[field] = match (given, address.rsplit_once(':')) {
                (Some(given), _) if !is_local => json!(given),
                (_, Some((_, port))) => json!(format!("{scheme}://{}:{port}", client.host())),
                _ => continue,
            };
        }
        urls
    }

    /// Returns the `preferred` URLs, unless their host serves only the admin API, as an ingress does.
    async fn choose_default<'v>(&self, preferred: &'v Value, advertised: &'v Value) -> &'v Value {
        let is_needed = self.options.replicator_url.is_none() && preferred != advertised;
        if is_needed
            && !reaches_binary_port(&self.folio, preferred).await
            && reaches_binary_port(&self.folio, advertised).await
        {
            return advertised;
        }
        preferred
    }

    fn warn_about_address(&self, url: &str) {
        let (host, _) = first_address(url).unwrap_or_default();
        if self.options.replicator_url.is_none()
            && host.parse::<IpAddr>().is_ok_and(|address| !address.is_loopback())
            && host != self.folio.client.host().trim_matches(['[', ']'])
        {
            let text = "replication stalls if that address changes, as a pod's does; see --replicator-url";
            self.report.warn(&self.folio.cluster, format!("Pulsar reaches it at {url}, and {text}"));
        }
    }

    fn apply_replicator_options(&self, cluster: &mut Value) -> Result<()> {
        let options = self.options;
        let given = ReplicatorOptions {
            url: options.replicator_url.as_deref(),
            admin_url: options.replicator_admin_url.as_deref(),
            token_file: options.replicator_token_file.as_deref(),
            trust_path: options.replicator_trust_path.as_deref(),
        };
        given.apply(cluster)
    }
}
