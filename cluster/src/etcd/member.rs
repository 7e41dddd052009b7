//! The connection to one etcd member, with its TLS settings and authentication token.

use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_trust::ServerVerifier;
use http::uri::PathAndQuery;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::failover::Failure;
use super::proto::{AuthenticateRequest, Call};
use super::status::{classify, is_authentication_disabled, is_connection_rejected, needs_new_token};
use crate::error::{Error, root_cause};
use crate::kv::KvError;
use crate::options::{EtcdOptions, TrustFile, Url, read_password, read_pem};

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
    /// The endpoint without its TLS settings.
    endpoint: Endpoint,
    options: EtcdOptions,
    /// The channel, and the certificates that its connections use.
    channel: Mutex<(Channel, Option<TlsFiles>)>,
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
        let endpoint = Endpoint::from_shared(url.clone())
            .map_err(|error| invalid(&format!("is invalid: {}", root_cause(&error))))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(false);
        let is_secure = parsed.scheme() == "https";
        if !is_secure && (options.trusted_certificates.is_some() || options.client_certificate.is_some()) {
            return Err(invalid("must start with https://, because TLS certificates are set for etcd"));
        }
        let files = is_secure.then(|| TlsFiles::read(options)).transpose()?;
        Ok(Self {
            url,
            channel: Mutex::new((connect(endpoint.clone(), files.as_ref())?, files)),
            endpoint,
            options: options.clone(),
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
                Err(status) if self.options.credentials.is_some() && needs_new_token(&status) => {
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
        let Some((name, password)) = &self.options.credentials else { return Ok((0, None)) };
        let mut login = self.login.lock().await;
        if login.count > rejected {
            return Ok((login.count, login.token.clone()));
        }
        if let Some((_, error)) = login.refusal.as_ref().filter(|(at, _)| at.elapsed() < LOGIN_PAUSE) {
            return Err(Failure::Refused(error.clone()));
        }

        let newer = match &self.options.password_file {
            Some(path) => read_password(path).map_err(Failure::NotApplied)?,
            None => None,
        };
        let password = newer.unwrap_or_else(|| password.0.clone());
        let request = AuthenticateRequest { name: name.clone(), password };

        login.token = match self.send(request, None).await {
            Ok(response) => {
                let mut token = AsciiMetadataValue::try_from(response.token)
                    .map_err(|_| Failure::NotApplied("the server sent an invalid token".to_owned()))?;
                token.set_sensitive(true);
                Some(token)
            }
            // Continuing lets an operator give the brokers their password first, and then enable authentication.
            Err(status) if is_authentication_disabled(&status) => {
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
        let channel = self.channel.lock().0.clone();
        let mut grpc = Grpc::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let response = grpc.unary(request, PathAndQuery::from_static(C::PATH), ProstCodec::default()).await?;
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(response.into_inner())
    }

    /// Makes the next connection use the certificate files, if they have changed and are valid.
    fn reload_certificates(&self) {
        let known = self.channel.lock().1.clone();
        if known.is_some()
            && let Ok(files) = TlsFiles::read(&self.options)
            && known.as_ref() != Some(&files)
        {
            match connect(self.endpoint.clone(), Some(&files)) {
                Ok(channel) => {
                    tracing::info!(member = self.url, "using the renewed certificates for etcd");
                    *self.channel.lock() = (channel, Some(files));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot reload the certificates for etcd; using the previous ones");
                    self.channel.lock().1 = Some(files);
                }
            }
        }
    }

    /// Classifies an error, and adds the likely reason if the member has rejected every connection.
    fn failure(&self, status: &Status) -> Failure {
        // Only an error of the connection has a source.
        if std::error::Error::source(status).is_some() {
            self.reload_certificates();
        }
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

/// The contents of the PEM files.
#[derive(Clone, PartialEq, Eq)]
struct TlsFiles {
    trusted: Option<TrustFile>,
    /// The client's certificate chain and private key.
    identity: Option<(String, String)>,
}

impl TlsFiles {
    fn read(options: &EtcdOptions) -> Result<Self, Error> {
        let trusted = options.trusted_certificates.as_deref().map(TrustFile::read);
        let identity = options.client_certificate.as_ref().map(|(chain, key)| {
            Ok::<_, Error>((read_pem(chain, "CERTIFICATE")?, read_pem(key, "PRIVATE KEY")?))
        });
        Ok(Self { trusted: trusted.transpose()?, identity: identity.transpose()? })
    }
}

/// Returns a channel that connects on its first request, with TLS if there are `files`.
fn connect(endpoint: Endpoint, files: Option<&TlsFiles>) -> Result<Channel, Error> {
    let Some(TlsFiles { trusted, identity }) = files else { return Ok(endpoint.connect_lazy()) };
    // A certificate names an IPv6 address without its brackets.
    let host = endpoint.uri().host().unwrap_or_default().trim_matches(['[', ']']);
    let mut config = ClientTlsConfig::new().timeout(CONNECT_TIMEOUT).domain_name(host);
    if let Some((chain, key)) = identity {
        config = config.identity(Identity::from_pem(chain, key));
    }

    let endpoint = match trusted {
        Some(file) => endpoint.tls_config_with_verifier(config, Arc::new(ServerVerifier::new(file.parse()?))),
        None => endpoint.tls_config(config.with_native_roots()),
    };
    let invalid =
        |error| Error::Config(format!("cannot use the TLS certificates for etcd: {}", root_cause(&error)));
    Ok(endpoint.map_err(invalid)?.connect_lazy())
}
