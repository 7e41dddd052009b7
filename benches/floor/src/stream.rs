//! A non-blocking socket, with or without TLS.

use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};

/// Reads a server's certificate and key from PEM files.
pub(crate) fn tls_config(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, Box<dyn Error>> {
    let chain = vec![CertificateDer::from_pem_file(certificate)?];
    let key = PrivateKeyDer::from_pem_file(key)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_no_client_auth().with_single_cert(chain, key)?))
}

/// Turns the error of a socket that is not ready into `None`.
fn if_ready(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) struct Stream {
    socket: TcpStream,
    tls: Option<Box<ServerConnection>>,
}

impl Stream {
    pub(crate) fn new(socket: TcpStream, config: Option<&Arc<ServerConfig>>) -> io::Result<Self> {
        let tls = config.map(|config| ServerConnection::new(Arc::clone(config)));
        Ok(Self { socket, tls: tls.transpose().map_err(io::Error::other)?.map(Box::new) })
    }

    /// Returns `true` if a read that does not fill its buffer may still leave input.
    pub(crate) fn buffers_input(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns `true` if encrypted output waits for the socket.
    pub(crate) fn has_output(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Returns the number of bytes read, which is 0 if there are none yet. Fails at the end of the input.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = match &mut self.tls {
            None => if_ready(self.socket.read(buffer))?,
            Some(tls) => loop {
                let decrypted = if_ready(tls.reader().read(buffer))?;
                if decrypted.is_some() || if_ready(tls.read_tls(&mut self.socket))?.is_none() {
                    break decrypted;
                }
                tls.process_new_packets().map_err(io::Error::other)?;
            },
        };
        match read {
            Some(0) => Err(ErrorKind::UnexpectedEof.into()),
            read => Ok(read.unwrap_or(0)),
        }
    }

    /// Writes as much as the socket takes, and returns the number of bytes. The socket reports when it has room again.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return Ok(if_ready(self.socket.write(bytes))?.unwrap_or(0)) };
        let mut written = 0;
        loop {
            written += tls.writer().write(&bytes[written..])?;
            if !tls.wants_write() || if_ready(tls.write_tls(&mut self.socket))?.is_none() {
                return Ok(written);
            }
        }
    }
}
