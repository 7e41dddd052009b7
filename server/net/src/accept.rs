//! Accepts connections, and drains them when the server stops.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use folio_service::config::Listeners;
use folio_service::error::Error;
use folio_service::refusal::Refusal;
use folio_service::security::Principal;
use folio_service::security::may_revoke;
use folio_service::security::tls::{self, ServerTls};
use folio_service::service::Service;
use folio_service::transport::Client;
use futures_util::future::LocalBoxFuture;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, Mailbox};
use crate::pipe::Pipe;
use crate::socket;

/// How long a stopping server waits for its clients to take their last responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const BACKLOG: u32 = 4_096;

/// A request for a connection within the process.
pub struct Arrival {
    client: Client,
    principal: Principal,
    reply: oneshot::Sender<Result<Pipe, Refusal>>,
}

/// Opens connections within the process, which are limited, checked and drained like those of the ports.
#[derive(Clone)]
pub struct Entrance(mpsc::UnboundedSender<Arrival>);

impl Entrance {
    /// Returns an entrance, and the receiver to pass to [`serve`].
    pub fn new() -> (Self, mpsc::UnboundedReceiver<Arrival>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// Opens a connection for a client that has been authenticated as `principal`.
    pub(crate) async fn connect(&self, client: Client, principal: Principal) -> Result<Pipe, Refusal> {
        let (reply, replied) = oneshot::channel();
        let _sent = self.0.send(Arrival { client, principal, reply });
        replied.await.unwrap_or_else(|_| Err(Refusal::temporary("the server is stopping")))
    }

    /// Returns `true` once the server is stopping.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// The open listeners of one protocol.
pub struct Ports {
    plain: Option<TcpListener>,
    tls: Option<(TcpListener, Arc<ServerTls>)>,
}

impl Ports {
    /// Opens the listeners, and replaces each of `addresses` with the one that was bound.
    pub fn bind(addresses: &mut Listeners, tls: Option<Arc<ServerTls>>) -> Result<Self, Error> {
        let open = |address: &mut SocketAddr| {
            let bound = bind(*address).and_then(|listener| Ok((listener.local_addr()?, listener)));
            let listener;
            (*address, listener) = bound.map_err(|error| Error::Listen(*address, error))?;
            Ok::<_, Error>(listener)
        };
        let plain = addresses.plain.as_mut().map(open).transpose()?;
        Ok(Self { plain, tls: addresses.tls.as_mut().map(open).transpose()?.zip(tls) })
    }

    /// Returns the next connection, with the certificate if it needs a TLS handshake. Cancel safe.
    pub async fn next(&self) -> (TcpStream, Option<Arc<ServerTls>>) {
        tokio::select! {
            Some(socket) = async { Some(next(self.plain.as_ref()?).await) } => (socket, None),
            Some((socket, tls)) = async {
                let (listener, tls) = self.tls.as_ref()?;
                Some((next(listener).await, tls))
            } => (socket, Some(Arc::clone(tls))),
            else => std::future::pending().await,
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Allows a restart while old connections linger. On Windows, it would allow two servers on one port.
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Returns the next connection. Failures, such as a lack of file descriptors, are logged and retried.
async fn next(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if stream.set_nodelay(true).is_ok() => {
                // Otherwise the kernel queues megabytes for a slow client, and reports its progress as rarely.
                #[cfg(target_os = "linux")]
                let _limited = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(128 << 10);
                return stream;
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Serves the binary protocol on `ports` and to `arrivals` until `stop` completes. Consumers run on `consuming`.
///
/// `stop` returns whether the messages in flight can still be stored, so that their receipts are awaited.
pub fn serve(
    ports: Ports,
    arrivals: mpsc::UnboundedReceiver<Arrival>,
    service: Arc<Service>,
    consuming: Handle,
    stop: LocalBoxFuture<'_, bool>,
) -> LocalBoxFuture<'_, ()> {
    // Without the box, all connections would be compiled in the calling crate, which is not optimised for speed.
    Box::pin(accept_and_drain(ports, arrivals, service, consuming, stop))
}

async fn accept_and_drain(
    ports: Ports,
    mut arrivals: mpsc::UnboundedReceiver<Arrival>,
    service: Arc<Service>,
    consuming: Handle,
    mut stop: LocalBoxFuture<'_, bool>,
) {
    let (mut tasks, mut mailboxes) = (JoinSet::new(), HashMap::<_, Arc<Mailbox>>::new());
    let mut revocations = service.catalog.changes_where(may_revoke);
    let mut is_full = false;

    let can_drain = loop {
        tokio::select! {
            biased;
            can_drain = &mut stop => break can_drain,
            () = service.member.lease_lost() => mailboxes.values().for_each(|mailbox| mailbox.abort()),
            Some(ended) = tasks.join_next_with_id() => {
                mailboxes.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
            }
            Ok(()) = revocations.changed(), if service.settings.security.is_authorizing() => {
                for mailbox in mailboxes.values() {
                    mailbox.check_permissions();
                }
            }
            Some(Arrival { client, principal, reply }) = arrivals.recv() => {
                let admitted = match service.admit_connection(false) {
                    Ok(admitted) => admitted,
                    Err(refusal) => {
                        let _sent = reply.send(Err(Refusal::temporary(refusal.message)));
                        continue;
                    }
                };
                let [near, far] = Pipe::pair();
                if reply.send(Ok(far)).is_ok() {
                    let mut connection = Connection::new(Arc::clone(&service), client);
                    connection.set_principal(principal);
                    let mailbox = Arc::clone(connection.mailbox());
                    let served = socket::serve(Box::new(near), connection, admitted, consuming.clone());
                    mailboxes.insert(tasks.spawn(served).id(), mailbox);
                }
            }
            (stream, tls) = ports.next() => {
                let Ok(address) = stream.peer_addr() else { continue };
                let admitted = service.admit_connection_from(address.ip(), tls.is_some());
                let was_full = std::mem::replace(&mut is_full, admitted.is_err());
                let admitted = match admitted {
                    Ok(admitted) => admitted,
                    Err(refusal) => {
                        refuse(stream, refusal, !was_full);
                        continue;
                    }
                };
                if let Ok(server_address) = stream.local_addr() {
                    let client = Client::new(address, server_address, tls.is_some());
                    let mut connection = Connection::new(Arc::clone(&service), client);
                    let mailbox = Arc::clone(connection.mailbox());
                    let consuming = consuming.clone();
                    let task = tasks.spawn(async move {
                        if let Some((stream, name)) = tls::accept(tls, stream).await {
                            connection.set_common_name(name);
                            socket::serve(stream, connection, admitted, consuming).await;
                        }
                    });
                    mailboxes.insert(task.id(), mailbox);
                }
            }
        }
    };
    drop((ports, arrivals));
    for mailbox in mailboxes.values() {
        if can_drain { mailbox.drain() } else { mailbox.abort() }
    }
    let _drained = timeout(DRAIN_TIMEOUT, async { while tasks.join_next().await.is_some() {} }).await;
    tasks.shutdown().await;
}

/// Closes a connection that was not admitted, after an attempt to send the reason.
fn refuse(stream: TcpStream, refusal: Refusal, should_log: bool) {
    if should_log {
        tracing::warn!("{}", refusal.message);
    }
    let mut frame = Vec::new();
    refusal.into_command(u64::MAX).encode_frame(0, &mut frame);
    let _sent = stream.into_std().and_then(|mut stream| io::Write::write(&mut stream, &frame));
}
