//! Tests the URLs of a cluster before they are registered, because a replicator does not send its messages again.

use std::io;
use std::time::Duration;

use folio_wire::protocol::Command;
use folio_wire::protocol::command::ErrorCode;
use serde_json::Value;
use tokio::time::timeout;

use super::address::used_url;
use super::api::{Api, Error, RUNTIME_SETTINGS, Result};
use super::binary::Session;
use crate::cli::http::parse_url;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a URL has failed its test.
enum Doubt {
    Wrong(String),
    /// This machine cannot reach it, but the brokers of the source may.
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

/// Fails if a URL of `cluster` is known not to lead to `destination`. Calls `warn` for a URL that cannot be tested.
pub(in crate::cli) async fn test_urls(
    source: &Api<'_>,
    destination: &Api<'_>,
    cluster: &Value,
    warn: impl Fn(&str, String),
) -> Result<()> {
    let source = source.name;
    for (field, flag, doubt) in [
        ("brokerServiceUrl", "--replicator-url", in_time(probe_service(destination, cluster)).await),
        ("serviceUrl", "--replicator-admin-url", in_time(probe_admin(destination, cluster)).await),
    ] {
        let url = used_url(cluster, field).unwrap_or_default();
        match doubt {
            Some(Doubt::Wrong(cause)) => {
                return Err(Error::new(format!(
                    "{source} cannot replicate to {url}, because {cause}. Check {flag}, or register the cluster on \
                     {source} yourself if only its brokers can use that URL"
                )));
            }
            Some(Doubt::Untested(cause)) => {
                warn(url, format!("this URL cannot be tested from here: {cause}"));
            }
            None => {}
        }
    }
    Ok(())
}

/// Returns `true` if the service URL of `cluster` passes its test.
pub(super) async fn reaches_binary_port(destination: &Api<'_>, cluster: &Value) -> bool {
    in_time(probe_service(destination, cluster)).await.is_none()
}

async fn in_time(probe: impl Future<Output = std::result::Result<(), Doubt>>) -> Option<Doubt> {
    let result = timeout(TIMEOUT, Box::pin(probe)).await;
    result.unwrap_or_else(|_| Err(Doubt::Untested("it does not respond".to_owned()))).err()
}

async fn probe_service(destination: &Api<'_>, cluster: &Value) -> std::result::Result<(), Doubt> {
    let Some(url) = used_url(cluster, "brokerServiceUrl") else { return Ok(()) };
    let token = cluster["authenticationParameters"].as_str().and_then(|text| text.strip_prefix("token:"));
    let expects_folio = destination.name == "Folio";
    let mut session = Session::open(destination.client.profile(), url).await?;

    match session.handshake(token.map(|token| ("token", token.into())), None).await {
        Ok(Command::Connected(server)) if server.server_version.starts_with("Folio ") == expects_folio => {
            Ok(())
        }
        Ok(Command::Error(error)) if error.error() != ErrorCode::Authentication => {
            Err(Doubt::Untested(error.message))
        }
        Ok(Command::Error(_)) if token.is_none() => Ok(()),
        Ok(Command::Error(_)) => {
            Err(Doubt::Wrong("it refuses the token in --replicator-token-file".to_owned()))
        }
        _ => Err(Doubt::Wrong(format!("that is not the binary port of a {} server", destination.name))),
    }
}

async fn probe_admin(destination: &Api<'_>, cluster: &Value) -> std::result::Result<(), Doubt> {
    let Some(base) = used_url(cluster, "serviceUrl") else { return Ok(()) };
    let url = parse_url(&format!("{}/admin/v2/{RUNTIME_SETTINGS}", base.trim_end_matches('/')));
    let url = url.map_err(|rule| Doubt::Untested(format!("it {rule}")))?;

    // A server that requires credentials does not reveal its name.
    let settings = destination.client.probe(&url).await?.json().unwrap_or_default();
    match settings["clusterName"].as_str() {
        Some(name) if name != destination.cluster => Err(Doubt::Wrong(format!("that is the cluster {name}"))),
        _ => Ok(()),
    }
}
