//! The client's side of the TLS handshake.

use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::{fmt, io};

use folio_trust::{ServerVerifier, Trusted};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::error::Error;

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// The certificates that a server's must be among, or be signed by. Defaults to those that the system trusts.
#[derive(Clone, Default)]
pub(crate) struct Trust(Option<Arc<ServerVerifier>>);

impl Trust {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let unusable = |problem| Error::TrustFile { path: path.to_owned(), problem };
        let contents = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
        let trusted = Trusted::parse(&contents, path).map_err(unusable)?;
        Ok(Self(Some(Arc::new(ServerVerifier::new(trusted)))))
    }

    pub(crate) async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        // Named, because the program may have enabled another provider too.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(io::Error::other)?;
        let builder = match self.0.clone() {
            Some(verifier) => builder.dangerous().with_custom_certificate_verifier(verifier),
            None => builder.with_root_certificates(Arc::clone(&SYSTEM_ROOTS)),
        };

        let config = builder.with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket).await;
        handshake.map_err(|error| io::Error::new(error.kind(), format!("the TLS handshake failed: {error}")))
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "File" } else { "System" })
    }
}
