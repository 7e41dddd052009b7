//! The connection to one etcd member, with its TLS settings and authentication token.

use std::time::Duration;

use folio_sync::atomic::{AtomicBool, Ordering};
use http::uri::PathAndQuery;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::failover::Failure;
use super::proto::{AuthenticateRequest, Call};
use super::status::{classify, is_connection_rejected, needs_new_token};
use crate::error::{Error, root_cause};
use crate::kv::KvError;
use crate::options::{EtcdOptions, Secret, Url, read_pem};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// By default, etcd drops a client that pings more often than every 5 seconds, or while it has no request.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// How long a refused password is not tried again. Each check costs etcd a bcrypt hash.
const LOGIN_PAUSE: Duration = Duration::from_secs(1);
/// How often one call replaces its token. Every change to a user or role can invalidate it.
const MAX_LOGINS: usize = 3;

pub(super) struct Member {
    pub(super) url: String,
    channel: Channel,
    credentials: Option<(String, Secret)>,
    /// Each member has its own, so that a login at a member that hangs does not delay the others.
    login: tokio::sync::Mutex<Login>,
    has_answered: AtomicBool,
}

#[derive(Default)]
struct Login {
    /// The number of successful logins.
    count: u64,
    /// `None` if etcd has authentication disabled.
    token: Option<AsciiMetadataValue>,
    refusal: Option<(Instant, KvError)>,
}

impl Member {
    /// Validates the settings of one endpoint. The first request opens the connection.
    pub(super) fn new(url: &Url, options: &EtcdOptions) -> Result<Self, Error> {
        let parsed = url.parse_http("etcd endpoint")?;
        let invalid = |problem: &str| Error::Config(format!("the etcd endpoint {url:?} {problem}"));
        if parsed.path() != "/" {
            return Err(invalid("must not have a path"));
        }
        let url = parsed.origin().ascii_serialization();
        let mut endpoint = Endpoint::from_shared(url.clone())
            .map_err(|error| invalid(&format!("is invalid: {}", root_cause(&error))))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(false);
        if parsed.scheme() == "https" {
            // A certificate names an IPv6 address without its brackets.
            let host = parsed.host_str().unwrap_or_default().trim_matches(['[', ']']);
            endpoint = endpoint.tls_config(tls_config(options)?.domain_name(host)).map_err(|error| {
                Error::Config(format!("cannot use the TLS certificates for etcd: {}", root_cause(&error)))
            })?;
        } else if options.trusted_certificates.is_some() || options.client_certificate.is_some() {
            return Err(invalid("must start with https://, because TLS certificates are set for etcd"));
        }
        let credentials = options.credentials.clone();
        Ok(Self {
            url,
            channel: endpoint.connect_lazy(),
            credentials,
            login: tokio::sync::Mutex::default(),
            has_answered: AtomicBool::new(false),
        })
    }

    /// Sends a request, and sends it again only if etcd has rejected its token. Has no deadline.
    pub(super) async fn call<C: Call>(&self, request: &C) -> Result<C::Response, Failure> {
        let (mut rejected, mut logins) = (0, 0);
        loop {
            let (count, token) = self.token(rejected).await?;
            match self.send(request.clone(), token).await {
                Err(status) if self.credentials.is_some() && needs_new_token(&status) => {
                    (rejected, logins) = (count, logins + 1);
                    if logins == MAX_LOGINS {
                        return Err(Failure::NotApplied(status.message().to_owned()));
                    }
                }
                result => return result.map_err(|status| self.failure(&status)),
            }
        }
    }

    /// Returns the token of a login after the one numbered `rejected`, with that login's number.
    async fn token(&self, rejected: u64) -> Result<(u64, Option<AsciiMetadataValue>), Failure> {
        let Some((name, password)) = &self.credentials else { return Ok((0, None)) };
        let mut login = self.login.lock().await;
        if login.count > rejected {
            return Ok((login.count, login.token.clone()));
        }
        if let Some((_, error)) = login.refusal.as_ref().filter(|(at, _)| at.elapsed() < LOGIN_PAUSE) {
            return Err(Failure::Refused(error.clone()));
        }
        let request = AuthenticateRequest { name: name.clone(), password: password.0.clone() };
        login.token = match self.send(request, None).await {
            Ok(response) => {
                let mut token = AsciiMetadataValue::try_from(response.token)
                    .map_err(|_| Failure::NotApplied("the server sent an invalid token".to_owned()))?;
                token.set_sensitive(true);
                Some(token)
            }
            // Continuing lets an operator give the brokers their password first, and then enable authentication.
            Err(status) if status.message().contains("authentication is not enabled") => {
                tracing::warn!(
                    member = self.url,
                    "etcd has authentication disabled, and ignores the password"
                );
                None
            }
            Err(status) => {
                return Err(match self.failure(&status) {
                    Failure::Refused(error) => {
                        login.refusal = Some((Instant::now(), error.clone()));
                        Failure::Refused(error)
                    }
                    Failure::NotApplied(cause) | Failure::Uncertain(cause) => Failure::NotApplied(cause),
                });
            }
        };
        login.count += 1;
        Ok((login.count, login.token.clone()))
    }

    async fn send<C: Call>(
        &self,
        message: C,
        token: Option<AsciiMetadataValue>,
    ) -> Result<C::Response, Status> {
        let mut request = Request::new(message);
        // With this header, a member without a leader refuses the request instead of holding it.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let response = grpc.unary(request, PathAndQuery::from_static(C::PATH), ProstCodec::default()).await?;
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(response.into_inner())
    }

    /// Classifies an error, and adds the likely reason if the member has rejected every connection.
    fn failure(&self, status: &Status) -> Failure {
        let mut failure = classify(status);
        if let Failure::NotApplied(cause) | Failure::Uncertain(cause) = &mut failure
            && !self.has_answered.load(Ordering::Relaxed)
            && is_connection_rejected(status)
        {
            cause.push_str(if self.url.starts_with("https") {
                " (check the client certificate, and that etcd serves TLS on this port)"
            } else {
                " (check that this is etcd's client port, and whether it requires https://)"
            });
        }
        failure
    }
}

fn tls_config(options: &EtcdOptions) -> Result<ClientTlsConfig, Error> {
    let mut config = ClientTlsConfig::new().timeout(CONNECT_TIMEOUT);
    config = match &options.trusted_certificates {
        Some(path) => config.ca_certificate(Certificate::from_pem(read_pem(path, "CERTIFICATE")?)),
        None => config.with_native_roots(),
    };
    if let Some((chain, key)) = &options.client_certificate {
        let (chain, key) = (read_pem(chain, "CERTIFICATE")?, read_pem(key, "PRIVATE KEY")?);
        config = config.identity(Identity::from_pem(chain, key));
    }
    Ok(config)
}
