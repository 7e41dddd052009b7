//! The admin API of one side.

use std::fmt;
use std::time::Duration;

use folio_service::names::TopicName;
use futures_util::future::LocalBoxFuture;
use percent_encoding::utf8_percent_encode;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::POLL_INTERVAL;
use crate::cli::call::{Failure, RESERVED};
use crate::cli::http::{Client, Response};
use crate::cli::print::plain;

pub(in crate::cli) const RUNTIME_SETTINGS: &str = "brokers/configuration/runtime";

/// The pauses between attempts double, and together outlast the failover of a broker.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// How often a changed value is read back. Another broker of a cluster may not have it at once.
const MAX_READS: usize = 12;
/// The most characters to show of a server's reason. Pulsar's can include a stack trace.
const MAX_REASON_CHARS: usize = 400;

pub(in crate::cli) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(in crate::cli) struct Error {
    /// The status of the response, if a server has refused a request.
    pub(in crate::cli) status: Option<u16>,
    text: String,
}

impl Error {
    pub(in crate::cli) fn new(text: impl Into<String>) -> Self {
        Self { status: None, text: text.into() }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

pub(in crate::cli) fn encode(segment: &str) -> String {
    utf8_percent_encode(segment, RESERVED).to_string()
}

pub(in crate::cli) fn topic_path(topic: &TopicName) -> String {
    let domain = if topic.is_persistent { "persistent" } else { "non-persistent" };
    format!("{domain}/{}/{}", topic.namespace, encode(&topic.local))
}

pub(in crate::cli) fn subscription_path(topic: &TopicName, subscription: &str) -> String {
    // The servers decode the name twice.
    format!("{}/subscription/{}", topic_path(topic), encode(&encode(subscription)))
}

/// Sends requests to paths below `/admin/v2/`.
pub(in crate::cli) struct Api<'a> {
    /// `Pulsar` or `Folio`.
    pub(in crate::cli) name: &'static str,
    pub(in crate::cli) cluster: String,
    pub(in crate::cli) client: &'a Client,
    /// The settings at the start of the command. They can contain secrets.
    settings: Value,
}

impl<'a> Api<'a> {
    /// Reads the server's settings. The request is not repeated, so a wrong address is reported at once.
    pub(in crate::cli) async fn connect(name: &'static str, client: &'a Client) -> Result<Self> {
        let mut api = Self { name, cluster: String::new(), client, settings: Value::Null };
        let response = api.send_once("GET", RUNTIME_SETTINGS, &Value::Null).await?;

        api.settings = api.parse(RUNTIME_SETTINGS, &response)?;
        api.cluster =
            api.setting("clusterName").ok_or_else(|| Error::new(format!("{name} has no `clusterName`")))?;
        Ok(api)
    }

    pub(in crate::cli) fn setting(&self, name: &str) -> Option<String> {
        self.settings.get(name).map(plain)
    }

    pub(in crate::cli) fn is_enabled(&self, setting: &str) -> bool {
        self.setting(setting).is_some_and(|value| value == "true")
    }

    /// Returns 0 if the server lacks `setting`.
    pub(in crate::cli) fn number(&self, setting: &str) -> i64 {
        self.setting(setting).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Returns the port in `setting`, which Pulsar may print as `Optional[6650]`.
    pub(super) fn port(&self, setting: &str) -> Option<u16> {
        self.setting(setting)?.trim_matches(|character: char| !character.is_ascii_digit()).parse().ok()
    }

    /// Like [`get`](Self::get), but does not repeat the request.
    pub(super) async fn get_once<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.parse(path, &Box::pin(self.send_once("GET", path, &Value::Null)).await?)
    }

    pub(super) async fn send_once(&self, method: &str, path: &str, body: &Value) -> Result<Response> {
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let result =
            self.client.request(method, &format!("/admin/v2/{path}"), "application/json", text).await;

        result.map_err(|failure| match failure {
            Failure::Refused(status, mut reason) => {
                // A server may quote the body that it refuses.
                if let Some(secret) =
                    body["authenticationParameters"].as_str().filter(|text| !text.is_empty())
                {
                    reason = reason.replace(secret.trim_start_matches("token:"), "<secret>");
                }
                let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
                let status = status.as_u16();
                let text = format!(
                    "{} answered {method} {path} with {status}: {reason:.MAX_REASON_CHARS$}",
                    self.name
                );
                Error { status: Some(status), text }
            }
            Failure::Other(cause) => {
                Error::new(format!("{}: {}", self.name, cause.replace("--request-timeout", "--timeout")))
            }
            other => Error::new(other.to_string()),
        })
    }

    /// Sends a request, and repeats it after a failure that may be temporary. It has no body if `body` is `null`.
    pub(in crate::cli) fn send<'r>(
        &'r self,
        method: &'r str,
        path: &'r str,
        body: &'r Value,
    ) -> LocalBoxFuture<'r, Result<Response>> {
        Box::pin(async move {
            let mut pause = FIRST_PAUSE;
            loop {
                match self.send_once(method, path, body).await {
                    Err(Error { status: None | Some(429 | 500 | 502..=504), .. }) if pause <= MAX_PAUSE => {}
                    result => return result,
                }
                tokio::time::sleep(pause).await;
                pause *= 2;
            }
        })
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, response: &Response) -> Result<T> {
        let body: &[u8] = if response.body.is_empty() { b"null" } else { &response.body };
        serde_json::from_slice(body).map_err(|error| {
            Error::new(format!("{} sent an unexpected response to {path}: {error}", self.name))
        })
    }

    pub(in crate::cli) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.parse(path, &self.send("GET", path, &Value::Null).await?)
    }

    /// Like [`get`](Self::get), but returns the default for status 404 or an empty response.
    pub(in crate::cli) async fn find<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T> {
        match self.get::<Option<T>>(path).await {
            Err(Error { status: Some(404), .. }) => Ok(T::default()),
            result => result.map(Option::unwrap_or_default),
        }
    }

    /// Reads `path` after a change. Returns `false` if its value does not become right within a few seconds.
    pub(in crate::cli) async fn read_back(
        &self,
        path: &str,
        is_right: &dyn Fn(&Value) -> bool,
    ) -> Result<bool> {
        for _ in 0..MAX_READS {
            if is_right(&self.find(path).await?) {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    pub(in crate::cli) async fn post<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T> {
        self.parse(path, &self.send("POST", path, body).await?)
    }
}
