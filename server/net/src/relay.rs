//! Relays a client's connection to the broker of this cluster that its `CONNECT` names.
//!
//! After the handshake, the relay only copies bytes, so the other broker does all the rest: permissions, token
//! refresh, keep-alive and flow control. Each direction has one buffer, which is written before more is read.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use folio_service::cluster::Urls;
use folio_service::limits::SMALL_FRAME_BYTES;
use folio_service::memory::{Admitted, RELAY_BUFFER_BYTES};
use folio_service::refusal::Refusal;
use folio_service::service::Service;
use folio_service::service::peers::relay::{DIAL_TIMEOUT, Protocol};
use folio_service::transport::Stream;
use folio_wire::message;
use folio_wire::protocol::{Command, Frame, command};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, Handover, NO_REQUEST, RELAY_METHOD};
use crate::linger::linger;

const RELAY_VERSION: &str = concat!("Folio relay ", env!("CARGO_PKG_VERSION"));
/// How long the other broker has for its last receipts, once its input has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long output is still copied from a broker that has left, which a stopping one does before it closes.
const DEPARTURE_GRACE: Duration = Duration::from_secs(1);
/// The keep-alive intervals without any traffic that end a relay. The other broker pings within two, even while
/// it has paused reading.
const MAX_IDLE_INTERVALS: u32 = 3;

/// The connection to the other broker.
struct Upstream {
    stream: Stream,
    broker: Urls,
    /// What the client has sent after its `CONNECT`.
    input: Vec<u8>,
    /// What the broker has sent for the client, starting with the answer to that `CONNECT`.
    output: BytesMut,
    _admitted: Admitted,
}

/// Relays `client` until either side closes. `connection` only receives the server's request to stop.
///
/// Returns `handover` if this broker must serve the client itself.
pub(crate) async fn serve(
    client: &mut Stream,
    connection: &mut Connection,
    handover: Handover,
) -> Option<Handover> {
    let service = Arc::clone(connection.service());
    let address = connection.client_address();
    let named: String = handover.connect.proxy_to_broker_url().chars().take(300).collect();

    let opened = match service.peers.relay_target(handover.connect.proxy_to_broker_url()).await {
        Ok(None) => return Some(handover),
        Ok(Some(broker)) => timeout(DIAL_TIMEOUT, Box::pin(open(&service, broker, handover)))
            .await
            .unwrap_or_else(|_| Err(Refusal::temporary("it did not respond in time"))),
        Err(refusal) => Err(refusal),
    };
    match opened {
        Ok(upstream) => {
            let reason = copy_both(&service, client, upstream, connection).await;
            tracing::debug!(client = %address, broker = named, reason, "relayed connection closed");
        }
        Err(Refusal { message, .. }) => {
            // Always temporary, because the client's next lookup may name another broker.
            let refusal = Refusal::temporary(format!("cannot relay to the broker {named:?}: {message}"));
            tracing::info!(client = %address, error = refusal.message, "client rejected");
            let _sent = timeout(DRAIN_TIMEOUT, send(client, &refusal.into_command(NO_REQUEST))).await;
        }
    }
    linger(client).await;
    None
}

/// Connects to `broker`, and introduces the client.
async fn open(service: &Service, broker: Urls, handover: Handover) -> Result<Upstream, Refusal> {
    let Handover { origin, connect, input, .. } = handover;
    let endpoint = service.peers.endpoint(&broker, Protocol::Binary, &origin)?;
    let admitted = service.admit_relay(endpoint.has_tls)?;
    let mut stream = service.peers.dial(&endpoint).await?;

    let greeting = command::Connect::new(RELAY_VERSION, Some((RELAY_METHOD, Vec::new())));
    send(&mut stream, &Command::Connect(greeting)).await.map_err(Refusal::temporary)?;
    let mut output = BytesMut::new();
    read_frame(&mut stream, &mut output).await?;
    let challenge = take_challenge(&mut output)?;

    let connect = connect.encode_to_vec();
    let introduction = service.peers.introduce(&challenge, &origin, &connect).await?;
    let data = Some([introduction.as_bytes(), b"\n", &connect].concat());
    let response = message!(command::AuthResponse { response: Some(message!(command::AuthData { data })) });
    send(&mut stream, &Command::AuthResponse(response)).await.map_err(Refusal::temporary)?;

    // The broker accepts no other command before it has answered, but the client may already have sent some.
    read_frame(&mut stream, &mut output).await?;
    Ok(Upstream { stream, broker, input, output, _admitted: admitted })
}

async fn send(stream: &mut Stream, command: &Command) -> io::Result<()> {
    let mut frame = Vec::new();
    command.encode_frame(0, &mut frame);
    stream.write_all(&frame).await?;
    stream.flush().await
}

/// Reads until `buffer` starts with a complete frame.
async fn read_frame(stream: &mut Stream, buffer: &mut BytesMut) -> Result<(), Refusal> {
    while Frame::split(buffer, SMALL_FRAME_BYTES).map_err(Refusal::temporary)?.is_none() {
        if stream.read_buf(buffer).await.map_err(Refusal::temporary)? == 0 {
            return Err(Refusal::temporary("it has closed the connection"));
        }
    }
    Ok(())
}

fn take_challenge(buffer: &mut BytesMut) -> Result<Vec<u8>, Refusal> {
    match Command::take_frame(buffer, SMALL_FRAME_BYTES).map_err(Refusal::temporary)? {
        Some((Command::AuthChallenge(sent), _)) => {
            Ok(sent.challenge.and_then(|it| it.data).unwrap_or_default())
        }
        Some((Command::Error(error), _)) if error.error() != command::ErrorCode::Authentication => {
            Err(Refusal::temporary(error.message))
        }
        _ => Err(Refusal::temporary("its release does not accept relayed connections; upgrade it")),
    }
}

/// Copies in both directions, and returns why that has ended.
async fn copy_both(
    service: &Service,
    client: &mut Stream,
    upstream: Upstream,
    connection: &mut Connection,
) -> &'static str {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_broker, mut to_broker) = tokio::io::split(upstream.stream);
    let has_traffic = AtomicBool::new(false);

    let requests = async {
        let reason = tokio::select! {
            _ = copy(upstream.input, &mut from_client, &mut to_broker, &has_traffic) => "the requests have ended",
            () = stopping(connection) => "the server is stopping, or has lost its lease",
        };
        // At the end of its input, the broker sends the receipts of the messages that it has read, and closes.
        let _closed = timeout(DRAIN_TIMEOUT, to_broker.shutdown()).await;
        sleep(DRAIN_TIMEOUT).await;
        reason
    };
    let departure = async {
        service.peers.departure(&upstream.broker).await;
        sleep(DEPARTURE_GRACE).await;
    };

    tokio::select! {
        reason = requests => reason,
        _ = copy(upstream.output.into(), &mut from_broker, &mut to_client, &has_traffic) => "the responses have ended",
        () = departure => "the broker has left the cluster",
        () = idle(service.limits.keep_alive, &has_traffic) => "neither side makes progress",
    }
}

/// Writes `earlier`, and then all that `source` yields.
async fn copy(
    earlier: Vec<u8>,
    source: &mut (impl AsyncRead + Unpin),
    sink: &mut (impl AsyncWrite + Unpin),
    has_traffic: &AtomicBool,
) -> io::Result<()> {
    sink.write_all(&earlier).await?;
    drop(earlier);

    let mut buffer = Vec::with_capacity(RELAY_BUFFER_BYTES);
    loop {
        // TLS has a buffer of its own.
        sink.flush().await?;
        // Relaxed: only one task uses the flag.
        has_traffic.store(true, Ordering::Relaxed);

        buffer.clear();
        if source.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
        sink.write_all(&buffer).await?;
    }
}

/// Completes when the server asks `connection` to close.
async fn stopping(connection: &mut Connection) {
    poll_fn(|context| {
        while connection.handle_events(context.waker()) {}
        if connection.is_handed_over() { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
}

/// Completes when nothing has been copied for too long.
///
/// The other broker closes a silent client, but a relay that waits to write to that client would not notice.
async fn idle(interval: Duration, has_traffic: &AtomicBool) {
    let mut idle_intervals = 0;
    while idle_intervals < MAX_IDLE_INTERVALS {
        sleep(interval).await;
        // Relaxed: only one task uses the flag.
        idle_intervals = if has_traffic.swap(false, Ordering::Relaxed) { 0 } else { idle_intervals + 1 };
    }
}
