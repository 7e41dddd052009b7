//! Accepts and opens TLS connections.

mod advice;
mod clients;
mod keys;
mod unverified;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use folio_trust::{ServerVerifier, Trusted};
use futures_util::future::BoxFuture;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use simple_asn1::{ASN1Block, oid};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::clients::ClientVerifier;
use super::warnings::WarningLimit;
use super::{SecuritySettings, pem, validate_role};
use crate::transport::Stream;

pub use self::advice::explain_certificate_error;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The server's certificate and key, and the certificates that it trusts for clients.
pub struct ServerTls {
    settings: SecuritySettings,
    files: Mutex<LoadedFiles>,
    refusal_warnings: WarningLimit,
    issuer_warnings: WarningLimit,
}

/// What the certificate, key and trust files held when they were last read.
#[derive(Clone)]
struct LoadedFiles {
    config: Arc<ServerConfig>,
    /// `None` without a trust file.
    clients: Option<Arc<ClientVerifier>>,
}

impl ServerTls {
    pub(super) fn new(settings: &SecuritySettings) -> Result<Self, String> {
        Ok(Self {
            files: Mutex::new(load_files(settings)?),
            settings: settings.clone(),
            refusal_warnings: WarningLimit::new(),
            issuer_warnings: WarningLimit::new(),
        })
    }

    /// Logs a failed handshake. A refused certificate is a warning, because its client learns only an alert code.
    fn log_failure(&self, client: Option<SocketAddr>, error: &io::Error) {
        let client = client.map(tracing::field::display);
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        let error = advice::explain_client_error(&error.to_string());

        if matches!(cause, Some(rustls::Error::InvalidCertificate(_))) && self.refusal_warnings.try_acquire()
        {
            tracing::warn!(client, %error, "refused a client's certificate; `--log info` shows every refusal");
        } else {
            tracing::info!(client, %error, "TLS handshake failed");
        }
    }

    fn warn_of_issuer(&self, client: Option<SocketAddr>, role: Option<&str>) {
        if self.issuer_warnings.try_acquire() {
            tracing::warn!(
                client = client.map(tracing::field::display),
                role,
                "this client's certificate is an issuer in `tlsTrustCertsFilePath`, so the client can sign one for any \
                 role; reissue it with `basicConstraints=critical,CA:FALSE`"
            );
        }
    }

    /// Reloads the files periodically, so that they can be renewed without a restart.
    pub async fn refresh(self: Arc<Self>) {
        loop {
            sleep(self.settings.tls_refresh).await;
            match load_files(&self.settings) {
                Ok(files) => *self.files.lock() = files,
                Err(error) => tracing::warn!(error, "cannot reload the certificate; using the previous one"),
            }
        }
    }
}

/// The common name in a client's verified certificate, or `None` if it has none that is a valid role.
#[derive(Clone)]
pub struct CommonName(pub Option<Arc<str>>);

/// Performs the server's side of the handshake, if the listener has `tls`.
///
/// Also returns the common name in the client's certificate, if it has presented one.
pub fn accept(
    tls: Option<Arc<ServerTls>>,
    socket: TcpStream,
) -> BoxFuture<'static, Option<(Stream, Option<CommonName>)>> {
    Box::pin(async move {
        let Some(tls) = tls else { return Some((Box::new(socket) as Stream, None)) };
        let client = socket.peer_addr().ok();
        let LoadedFiles { config, clients } = tls.files.lock().clone();
        let acceptor = TlsAcceptor::from(config);

        // Boxed, so that the tasks of plain connections do not reserve space for the handshake.
        let handshake = Box::pin(timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket))).await;
        match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => {
                let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let name = certificate.map(common_name);
                if clients
                    .zip(certificate)
                    .is_some_and(|(clients, certificate)| clients.is_issuer(certificate))
                {
                    tls.warn_of_issuer(client, name.as_ref().and_then(Option::as_deref));
                }
                Some((Box::new(stream), name.map(CommonName)))
            }
            Err(error) => {
                tls.log_failure(client, &error);
                None
            }
        }
    })
}

/// Returns the most specific common name in the subject of a verified certificate, if it is a valid role.
fn common_name(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    // Only webpki's parser of trust anchors reads version 1.
    let parsed = webpki::anchor_from_trusted_cert(certificate).ok()?;
    let subject = simple_asn1::from_der(&parsed.subject).ok()?;
    let attributes = subject.iter().flat_map(|block| match block {
        ASN1Block::Set(_, attributes) => &attributes[..],
        _ => &[],
    });
    let value = attributes.rev().find_map(|attribute| match attribute {
        ASN1Block::Sequence(_, fields) => match &fields[..] {
            [ASN1Block::ObjectIdentifier(_, id), value] if *id == oid!(2, 5, 4, 3) => Some(value),
            _ => None,
        },
        _ => None,
    });
    match value? {
        ASN1Block::UTF8String(_, name)
        | ASN1Block::PrintableString(_, name)
        | ASN1Block::TeletexString(_, name)
        | ASN1Block::IA5String(_, name) => validate_role(name).ok().map(|()| name.as_str().into()),
        _ => None,
    }
}

/// The client's side of TLS connections.
pub struct ClientTls(TlsConnector);

impl ClientTls {
    /// Trusts the certificates in the file `trust`, or else those that the system trusts.
    ///
    /// `identity` has the files of a certificate and its key, for the servers that ask for one.
    pub(super) fn new(trust: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<Self, String> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let builder = if let Some(path) = trust {
            let verifier = ServerVerifier::new(read_trusted(path)?);
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            builder.with_root_certificates(roots)
        };

        let config = match identity {
            Some((chain, key)) => builder.with_client_cert_resolver(keys::load_identity(chain, key)?),
            None => builder.with_no_client_auth(),
        };
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Performs the handshake with `host`. An error of TLS itself has the kind `InvalidData`.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Stream> {
        let name =
            ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        match timeout(HANDSHAKE_TIMEOUT, self.0.connect(name, socket)).await? {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(io::Error::new(error.kind(), explain_certificate_error(&error.to_string()))),
        }
    }
}

/// Names the provider, because a program that embeds the server may have enabled another one too.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn read_trusted(path: &Path) -> Result<Trusted, String> {
    Trusted::parse(&pem::read(path)?, path)
        .map_err(|problem| format!("cannot use {}: {problem}", path.display()))
}

fn load_files(settings: &SecuritySettings) -> Result<LoadedFiles, String> {
    let (Some(chain_path), Some(key_path)) = (&settings.tls_certificate, &settings.tls_key) else {
        return Err("a TLS port needs `tlsCertificateFilePath` and `tlsKeyFilePath`".to_owned());
    };
    let identity = keys::load_identity(chain_path, key_path)?;

    let clients = match &settings.tls_trust {
        Some(path) => Some(Arc::new(ClientVerifier::new(path, settings.requires_client_certificate)?)),
        None => None,
    };
    let verifier = match clients.clone() {
        Some(clients) => clients,
        None => WebPkiClientVerifier::no_client_auth(),
    };

    let versions = if settings.allows_tls12 { rustls::DEFAULT_VERSIONS } else { &[&rustls::version::TLS13] };
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .map_err(|error| error.to_string())?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity);
    Ok(LoadedFiles { config: Arc::new(config), clients })
}
