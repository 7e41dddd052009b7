//! The client's side of the TLS handshake.

use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::{fmt, io};

use folio_trust::{ServerVerifier, Trusted};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, ServerName};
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
        let text = std::fs::read(path);
        let parse = |mut bytes: Vec<u8>| {
            // PEM is ASCII, so this removes byte order marks and converts UTF-16. The parser accepts neither.
            bytes.retain(|byte| byte.is_ascii() && *byte != 0);
            CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>()
        };
        let certificates = text.map_err(pem::Error::Io).and_then(parse);
        let problem = match certificates.map(|certificates| Trusted::new(certificates, path)) {
            Ok(trusted) if !trusted.is_empty() => {
                return Ok(Self(Some(Arc::new(ServerVerifier::new(trusted)))));
            }
            Err(pem::Error::Io(error)) => error.to_string(),
            // The parser's text can quote a line, which may be part of a key.
            _ => "it does not contain a certificate in PEM format".to_owned(),
        };
        Err(Error::TrustFile { path: path.to_owned(), problem })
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
