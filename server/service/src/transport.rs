//! A TCP connection, with or without TLS, or a pipe within the process, and the client at its other end.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

/// The other end of a connection.
#[derive(Debug)]
pub struct Client {
    pub address: SocketAddr,
    /// The address at which the client reached the server.
    pub server_address: SocketAddr,
    pub has_tls: bool,
    /// The name and version of the client library.
    pub version: String,
    /// `None` if authentication is disabled.
    pub role: Option<Arc<str>>,
}

impl Client {
    pub fn new(address: SocketAddr, server_address: SocketAddr, has_tls: bool) -> Self {
        Self { address, server_address, has_tls, version: String::new(), role: None }
    }
}

/// A connection. With TLS, written bytes may stay in a buffer until it is flushed.
pub type Stream = Box<dyn Transport>;

pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns `None` for a pipe.
    fn socket(&mut self) -> Option<&mut TcpStream>;

    /// Makes the current runtime poll the socket. After a failure, the previous runtime still does.
    fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let Some(socket) = self.socket() else { return Ok(()) };
        let duplicate = socket2::SockRef::from(&*socket).try_clone()?;
        duplicate.set_nonblocking(true)?;
        *socket = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }
}

impl Transport for TcpStream {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        Some(self)
    }
}

impl Transport for server::TlsStream<TcpStream> {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        Some(self.get_mut().0)
    }
}

impl Transport for client::TlsStream<TcpStream> {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        Some(self.get_mut().0)
    }
}
