//! A TCP connection, with or without TLS.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

/// A connection. With TLS, written bytes may stay in a buffer until it is flushed.
pub(crate) type Stream = Box<dyn Transport>;

pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {
    fn socket(&mut self) -> &mut TcpStream;

    /// Makes the current runtime poll the socket. After a failure, the previous runtime still does.
    fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let duplicate = socket2::SockRef::from(&*self.socket()).try_clone()?;
        duplicate.set_nonblocking(true)?;
        *self.socket() = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }
}

impl Transport for TcpStream {
    fn socket(&mut self) -> &mut TcpStream {
        self
    }
}

impl Transport for server::TlsStream<TcpStream> {
    fn socket(&mut self) -> &mut TcpStream {
        self.get_mut().0
    }
}

impl Transport for client::TlsStream<TcpStream> {
    fn socket(&mut self) -> &mut TcpStream {
        self.get_mut().0
    }
}
