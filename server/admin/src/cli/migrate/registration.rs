//! Chooses the URLs under which Pulsar knows Folio, tests them, and registers them.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use folio_wire::protocol::Command;
use folio_wire::protocol::command::ErrorCode;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Migration;
use super::address::{URL_FIELDS, is_loopback, used_url};
use super::api::{Error, RUNTIME_SETTINGS, Result, encode};
use super::binary::{Session, first_address};
use super::change::Change;
use super::replicator_options::ReplicatorOptions;
use crate::cli::http::parse_url;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const SERVICE_URL: &str = "brokerServiceUrl";

#[derive(Default)]
pub(super) struct Registration {
    /// The request that Pulsar has yet to be sent.
    pending: Option<Change>,
    /// The URLs at which this command may reach Folio's binary port.
    pub(super) service_urls: Vec<String>,
}

/// Why a URL has failed its test.
enum Doubt {
    Wrong(String),
    /// This machine cannot reach it, but Pulsar's brokers may.
    Untested(String),
}

impl From<io::Error> for Doubt {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Wrong("it refuses connections".to_owned()),
            _ => Self::Untested(error.to_string()),
        }
    }
}

async fn in_time(probe: impl Future<Output = std::result::Result<(), Doubt>>) -> Option<Doubt> {
    let result = timeout(PROBE_TIMEOUT, Box::pin(probe)).await;
    result.unwrap_or_else(|_| Err(Doubt::Untested("it does not respond".to_owned()))).err()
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
        self.warn_about_address(url);

        let has_credentials = wanted["authenticationParameters"].is_string();
        if self.folio.is_enabled("authenticationEnabled") && !has_credentials {
            let text =
                "without --replicator-token-file, Folio must accept the credentials of Pulsar's own brokers";
            self.report.warn(cluster, text);
        }

        let mut pending = None;
        if wanted != registered {
            self.test_urls(&wanted).await?;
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
            && in_time(self.probe_service(preferred)).await.is_some()
            && in_time(self.probe_service(advertised)).await.is_none()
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

    /// Fails if a URL of `cluster` is known not to lead to this Folio.
    async fn test_urls(&self, cluster: &Value) -> Result<()> {
        for (field, flag, doubt) in [
            (SERVICE_URL, "--replicator-url", in_time(self.probe_service(cluster)).await),
            ("serviceUrl", "--replicator-admin-url", in_time(self.probe_admin(cluster)).await),
        ] {
            let url = used_url(cluster, field).unwrap_or_default();
            match doubt {
                Some(Doubt::Wrong(cause)) => {
                    return Err(Error::new(format!(
                        "Pulsar cannot replicate to {url}, because {cause}. Check {flag}, or register the cluster on \
                         Pulsar yourself if only its brokers can use that URL"
                    )));
                }
                Some(Doubt::Untested(cause)) => {
                    self.report.warn(url, format!("this URL cannot be tested from here: {cause}"));
                }
                None => {}
            }
        }
        Ok(())
    }

    async fn probe_service(&self, cluster: &Value) -> std::result::Result<(), Doubt> {
        let Some(url) = used_url(cluster, SERVICE_URL) else { return Ok(()) };
        let token = cluster["authenticationParameters"].as_str().and_then(|text| text.strip_prefix("token:"));
        let mut session = Session::open(self.folio.client.profile(), url).await?;

        let cause = match session.handshake(token.map(|token| ("token", token.into())), None).await {
            Ok(Command::Connected(server)) if server.server_version.starts_with("Folio ") => return Ok(()),
            Ok(Command::Error(error)) if error.error() != ErrorCode::Authentication => {
                return Err(Doubt::Untested(error.message));
            }
            Ok(Command::Error(_)) if token.is_none() => return Ok(()),
            Ok(Command::Error(_)) => "it refuses the token in --replicator-token-file",
            _ => "that is not the binary port of a Folio server",
        };
        Err(Doubt::Wrong(cause.to_owned()))
    }

    async fn probe_admin(&self, cluster: &Value) -> std::result::Result<(), Doubt> {
        let Some(base) = used_url(cluster, "serviceUrl") else { return Ok(()) };
        let url = parse_url(&format!("{}/admin/v2/{RUNTIME_SETTINGS}", base.trim_end_matches('/')));
        let url = url.map_err(|rule| Doubt::Untested(format!("it {rule}")))?;

        // A server that requires credentials does not reveal its name.
        let settings = self.folio.client.probe(&url).await?.json().unwrap_or_default();
        match settings["clusterName"].as_str() {
            Some(name) if name != self.folio.cluster => {
                Err(Doubt::Wrong(format!("that is the cluster {name}")))
            }
            _ => Ok(()),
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
