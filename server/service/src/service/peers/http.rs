//! Sends a call to the admin port of another broker.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use folio_wire::protocol::command::ErrorCode;
use http::request::Builder;
use http::{Method, Request, StatusCode, Uri, header};
use serde_json::Value;
use tokio::time::timeout;

use super::links::Reservation;
use super::{Call, Outcome, Peers};
use crate::cluster::Urls;
use crate::security::Login;
use crate::security::http::{Cause, ConnectError, Connection, is_https, read_body};
use crate::service::steps::Step;

/// The path that receives the calls of other brokers.
pub const PEER_ROUTE: &str = "/folio/v1/peer";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_REPLY_BYTES: usize = 256 << 20;

/// Returns the HTTPS URL if TLS is preferred or is the only choice, and otherwise the HTTP URL.
fn choose_url(urls: &Urls, prefers_tls: bool) -> Option<&str> {
    let (plain, tls) = (urls.http.as_deref(), urls.https.as_deref());
    if prefers_tls { tls.or(plain) } else { plain.or(tls) }
}

/// Returns `true` for a failure that repeating the call would not help, such as an untrusted certificate.
fn is_tls_error(cause: &Cause) -> bool {
    let Some(ConnectError::Tls(error)) = cause.downcast_ref() else { return false };
    error.kind() == ErrorKind::InvalidData
}

/// Converts a response that has no outcomes.
fn failure(status: StatusCode, body: &[u8]) -> Outcome {
    let reason = serde_json::from_slice::<Value>(body).ok();
    let reason = reason.as_ref().and_then(|body| body["reason"].as_str()).unwrap_or("unexpected response");
    // The client's token is not at fault if the other broker rejects the signature.
    let code = if status == StatusCode::SERVICE_UNAVAILABLE {
        ErrorCode::ServiceNotReady
    } else {
        ErrorCode::Unknown
    };
    Outcome::Failed(code.into(), format!("{reason} (status {})", status.as_u16()))
}

impl Peers {
    /// Sends `call` once, and returns exactly `count` outcomes.
    pub(super) async fn call(&self, urls: &Urls, call: &Call, count: usize) -> Vec<Outcome> {
        let response = tokio::select! {
            response = timeout(CALL_TIMEOUT, self.exchange(urls, call)) => {
                response.unwrap_or_else(|elapsed| Err(elapsed.into()))
            }
            () = self.departure(urls) => Err("it has left the cluster".into()),
        };
        let outcome = match response {
            Ok((StatusCode::OK, body)) => {
                let parse = move || serde_json::from_slice::<Vec<Outcome>>(&body);
                match tokio::task::spawn_blocking(parse).await {
                    Ok(Ok(outcomes)) if outcomes.len() == count => return outcomes,
                    _ => failure(StatusCode::OK, &[]),
                }
            }
            Ok((status, body)) => failure(status, &body),
            Err(cause) if is_tls_error(&cause) => {
                Outcome::Failed(ErrorCode::Unknown.into(), format!("TLS failed: {cause}"))
            }
            Err(cause) => Outcome::Retry(format!("no response: {cause}")),
        };
        vec![outcome; count]
    }

    async fn exchange(&self, urls: &Urls, call: &Call) -> Result<(StatusCode, Bytes), Cause> {
        let security = &self.topics.live.current().security;
        if security.requires_peer_tls && urls.https.is_none() {
            return Err("`brokerClientTlsEnabled` is set, but it has no `webServicePortTls`".into());
        }
        let prefers_tls = security.requires_peer_tls
            || security.peer_trust.is_some()
            || self.topics.settings.http.plain.is_none();
        let base: Uri = choose_url(urls, prefers_tls).ok_or("it has no admin port")?.parse()?;
        let authority = base.authority().ok_or("its URL has no host")?;
        let scheme = base.scheme_str().unwrap_or("http");
        let url: Uri = format!("{scheme}://{authority}{PEER_ROUTE}").parse()?;

        // Each commit makes such a call, so a connection for each would use up the local ports.
        let is_frequent = matches!(call, Call::Steps { step: Step::ResolveTransaction(_), .. });
        let turn = if is_frequent { Some(self.links.turn(&url).await) } else { None };
        let mut link = match turn.as_ref().and_then(Reservation::take_idle) {
            Some(link) => link,
            None => self.connect(&url).await?,
        };
        let mut send = async |request: Builder, body: Vec<u8>| -> Result<_, Cause> {
            let response = link.send(request, body.into()).await?;
            let status = response.status();
            Ok((status, read_body(response.into_body(), MAX_REPLY_BYTES).await?))
        };

        let (status, challenge) = send(Request::builder(), Vec::new()).await?;
        if status != StatusCode::OK {
            return Ok((status, challenge));
        }

        let challenge = serde_json::from_slice(&challenge)?;
        let body = serde_json::to_vec(call)?;
        let signature = self.signatures.sign(self.topics.metadata(), challenge, &body).await;
        let signature = signature.map_err(|refusal| refusal.message)?;
        let request = Request::builder().method(Method::POST).header(header::AUTHORIZATION, signature);
        let response = send(request, body).await?;

        if let Some(turn) = turn {
            turn.finish(link);
        }
        Ok(response)
    }

    async fn connect(&self, url: &Uri) -> Result<Connection, Cause> {
        let security = &self.topics.live.current().security;
        let tls = if is_https(url) { Some(Login::for_peers(security)?.tls(security, None)?) } else { None };
        Ok(Connection::open(url, tls.as_ref(), Some(CONNECT_TIMEOUT)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_used_if_it_is_preferred_or_the_only_choice() {
        let urls = |http: bool, https: bool| Urls {
            http: http.then(|| "plain".to_owned()),
            https: https.then(|| "tls".to_owned()),
            ..Urls::default()
        };
        assert_eq!(choose_url(&urls(true, true), false), Some("plain"));
        assert_eq!(choose_url(&urls(true, true), true), Some("tls"));
        assert_eq!(choose_url(&urls(false, true), false), Some("tls"));
        assert_eq!(choose_url(&urls(true, false), true), Some("plain"));
    }
}
