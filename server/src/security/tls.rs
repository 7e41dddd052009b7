//! Accepts and opens TLS connections.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::SecuritySettings;
use crate::transport::Stream;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The server's certificate and key.
pub(crate) struct ServerTls {
    settings: SecuritySettings,
    config: Mutex<Arc<ServerConfig>>,
}

impl ServerTls {
    pub(super) fn new(settings: &SecuritySettings) -> Result<Self, String> {
        Ok(Self { config: Mutex::new(server_config(settings)?), settings: settings.clone() })
    }

    /// Reloads the certificate and key periodically, so that they can be renewed without a restart.
    pub(crate) async fn refresh(self: Arc<Self>) {
        loop {
            sleep(self.settings.tls_refresh).await;
            match server_config(&self.settings) {
                Ok(config) => *self.config.lock() = config,
                Err(error) => tracing::warn!(error, "cannot reload the certificate; using the previous one"),
            }
        }
    }
}

/// Performs the server's side of the handshake, if the listener has `tls`.
pub(crate) async fn accept(tls: Option<Arc<ServerTls>>, socket: TcpStream) -> Option<Stream> {
    let Some(tls) = tls else { return Some(Box::new(socket)) };
    let client = socket.peer_addr().ok().map(tracing::field::display);
    let acceptor = TlsAcceptor::from(Arc::clone(&tls.config.lock()));
    // Boxed, so that the tasks of plain connections do not reserve space for the handshake.
    let handshake = Box::pin(timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket))).await;
    match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => Some(Box::new(stream)),
        Err(error) => {
            tracing::info!(client, %error, "TLS handshake failed");
            None
        }
    }
}

/// Performs a client's side of the handshake with `host`.
///
/// Its certificate must be signed by one of those in the file `trust`, or else by one that the system trusts.
pub(crate) async fn connect(trust: Option<&Path>, host: &str, socket: TcpStream) -> io::Result<Stream> {
    let trusted = match trust {
        Some(path) => certificates(path).map_err(io::Error::other)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted);
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = builder.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
    let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket);
    Ok(Box::new(timeout(HANDSHAKE_TIMEOUT, handshake).await??))
}

/// Names the provider, because a program that embeds the server may have enabled another one too.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Describes a failure without the parser's text, which can quote a line of a key.
fn unreadable(what: &str, path: &Path, error: &pem::Error) -> String {
    match error {
        pem::Error::Io(error) => format!("cannot read {}: {error}", path.display()),
        _ => format!("{} does not contain {what} in PEM format", path.display()),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let found = found.and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) });
    found.map_err(|error| unreadable("a certificate", path, &error))
}

fn server_config(settings: &SecuritySettings) -> Result<Arc<ServerConfig>, String> {
    let (Some(chain_path), Some(key_path)) = (&settings.tls_certificate, &settings.tls_key) else {
        return Err("a TLS port needs `tlsCertificateFilePath` and `tlsKeyFilePath`".to_owned());
    };
    let chain = certificates(chain_path)?;
    let key = PrivateKeyDer::from_pem_file(key_path)
        .map_err(|error| unreadable("an unencrypted private key", key_path, &error))?;
    let versions = if settings.allows_tls12 { rustls::DEFAULT_VERSIONS } else { &[&rustls::version::TLS13] };
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    config.map(Arc::new).map_err(|error| {
        format!(
            "cannot use the key {} with the certificate {}: {error}",
            key_path.display(),
            chain_path.display()
        )
    })
}
