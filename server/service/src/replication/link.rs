//! The connection to a broker of another cluster, which all streams to that broker share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use folio_sync::Mutex;
use folio_wire::message;
use folio_wire::protocol::{Command, FrameError, MAX_MESSAGE_BYTES, command};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Cluster;
use super::cluster::Address;
use crate::config::Settings;
use crate::limits::Total;
use crate::security::Login;
use crate::transport::Stream;

/// The start of a replicator's client version.
pub const REPLICATOR_NAME: &str = "Folio replicator";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a frame from the destination, which sends no messages.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The number of buffers that wait for the socket, at which streams wait too.
const MAX_QUEUED_WRITES: usize = 16;
/// The type of Pulsar's `TOPIC_MIGRATED` command, whose first field is the producer's ID.
const TOPIC_MIGRATED: i32 = 68;

/// What the destination reports about a stream.
pub(super) enum Report {
    Receipt(command::SendReceipt),
    Refused(command::SendError),
    /// The producer or the connection is closed, for this reason.
    Closed(String),
}

/// The reports of one stream, in order. There is one for each entry in flight at most, and then the stream ends.
pub(super) struct Reports(mpsc::UnboundedReceiver<Report>);

impl Reports {
    /// Waits for the next report. This is cancel-safe.
    pub(super) async fn next(&mut self) -> Report {
        self.0.recv().await.unwrap_or_else(|| Report::Closed("the stream is closed".to_owned()))
    }
}

/// The receivers of responses, by request ID and by producer ID.
#[derive(Default)]
struct Routes {
    next_id: u64,
    requests: BTreeMap<u64, oneshot::Sender<Command>>,
    streams: BTreeMap<u64, mpsc::UnboundedSender<Report>>,
    /// The reason why the link has ended.
    error: Option<String>,
}

/// An established connection. It is closed when the last stream drops it.
pub(super) struct Link {
    pub(super) address: Address,
    /// Whether a Folio server has answered the handshake, rather than Pulsar's broker or proxy.
    pub(super) is_folio: bool,
    /// Whether the destination tells a missing topic from one without partitions, and does not create it (PIP-344).
    pub(super) reports_missing_topics: bool,
    pub(super) cluster: Cluster,
    pub(super) settings: Arc<Settings>,
    output: mpsc::Sender<Vec<u8>>,
    routes: Mutex<Routes>,
    /// The `maxMessageSize` that the destination has announced.
    pub(super) max_message_bytes: usize,
    /// The bytes that streams have accepted, and that the destination has not acknowledged.
    pub(super) in_flight: Total,
}

pub(super) fn frame(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_frame(0, &mut bytes);
    bytes
}

/// Returns the next command. If the future is dropped, the bytes that it has read remain in `buffer`.
async fn read(input: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> Result<Command, String> {
    loop {
        match Command::take_frame(buffer, MAX_RESPONSE_BYTES) {
            Ok(Some((command, _))) => return Ok(command),
            Ok(None) => {}
            Err(FrameError::Unsupported { kind: TOPIC_MIGRATED, request_id: Some(producer_id) }) => {
                let message = "the topic is marked as migrated there, so it accepts no copies".to_owned();
                return Ok(Command::SendError(message!(command::SendError { producer_id, message })));
            }
            Err(FrameError::Unsupported { .. }) => continue,
            Err(error) => return Err(format!("the response is not in Pulsar's binary protocol: {error}")),
        }

        buffer.reserve(4 << 10);
        if input.read_buf(buffer).await.map_err(|error| error.to_string())? == 0 {
            return Err("the destination closed the connection".to_owned());
        }
    }
}

async fn write(output: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), String> {
    output.write_all(bytes).await.and(output.flush().await).map_err(|error| error.to_string())
}

async fn open_socket(
    settings: &Settings,
    cluster: &Cluster,
    address: &Address,
    login: &Login,
) -> Result<Stream, String> {
    let failed = |error| format!("{}:{}: {error}", address.host, address.port);
    let socket = TcpStream::connect((&*address.host, address.port)).await.map_err(failed)?;
    socket.set_nodelay(true).map_err(failed)?;
    if !address.has_tls {
        return Ok(Box::new(socket));
    }
    let trust = cluster.broker_client_trust_certs_file_path.as_deref();
    login.tls(&settings.security, trust)?.connect(&address.host, socket).await.map_err(failed)
}

impl Link {
    pub(super) async fn connect(
        settings: &Arc<Settings>,
        cluster: &Cluster,
        address: &Address,
    ) -> Result<Arc<Self>, String> {
        let login = cluster.current_login(&settings.security)?;
        let mut socket = open_socket(settings, cluster, address, &login).await?;
        let mut buffer = BytesMut::new();

        let version = format!("{REPLICATOR_NAME} {}", env!("CARGO_PKG_VERSION"));
        let mut connect = command::Connect::new(&version, login.proof);
        connect.proxy_to_broker_url.clone_from(&address.relay_to);
        connect.features = Some(message!(command::Features {
            auth_refresh: Some(true),
            replication_dedup_by_position: Some(true),
        }));
        write(&mut socket, &frame(&Command::Connect(connect))).await?;
        let connected = match read(&mut socket, &mut buffer).await? {
            Command::Connected(connected) => connected,
            Command::Error(error) => return Err(error.message),
            other => return Err(format!("the handshake was answered with command type {}", other.kind())),
        };

        let max_message_bytes = connected.max_message_size.and_then(|bytes| usize::try_from(bytes).ok());
        let (output, queued) = mpsc::channel(MAX_QUEUED_WRITES);
        let link = Arc::new(Self {
            address: address.clone(),
            is_folio: connected.server_version.starts_with("Folio "),
            reports_missing_topics: connected
                .features
                .is_some_and(|features| features.metadata_without_auto_creation()),
            cluster: cluster.clone(),
            settings: Arc::clone(settings),
            output,
            routes: Mutex::default(),
            max_message_bytes: max_message_bytes.unwrap_or(MAX_MESSAGE_BYTES),
            in_flight: Total::default(),
        });
        tokio::spawn(drive(Arc::downgrade(&link), socket, buffer, queued, settings.limits.keep_alive));
        Ok(link)
    }

    pub(super) fn is_open(&self) -> bool {
        self.routes.lock().error.is_none()
    }

    fn error(&self) -> String {
        self.routes.lock().error.clone().unwrap_or_else(|| "the connection is closed".to_owned())
    }

    /// Queues complete frames for the socket.
    pub(super) async fn send(&self, frames: Vec<u8>) -> Result<(), String> {
        self.output.send(frames).await.map_err(|_| self.error())
    }

    /// Sends the frame that `encode` returns for a new request ID, and returns the response or error command.
    pub(super) async fn request(&self, encode: impl FnOnce(u64) -> Vec<u8>) -> Result<Command, String> {
        let (sender, response) = oneshot::channel();
        let id = self.add_route(|routes, id| {
            routes.requests.retain(|_, waiting| !waiting.is_closed());
            routes.requests.insert(id, sender);
        })?;
        self.send(encode(id)).await?;
        let response = timeout(REQUEST_TIMEOUT, response).await;
        response
            .map_err(|_| format!("the destination did not respond within {REQUEST_TIMEOUT:?}"))?
            .map_err(|_| self.error())
    }

    /// Returns a new producer ID, and the receiver of what the destination reports for it.
    pub(super) fn add_stream(&self) -> Result<(u64, Reports), String> {
        let (sender, reports) = mpsc::unbounded_channel();
        Ok((self.add_route(|routes, id| drop(routes.streams.insert(id, sender)))?, Reports(reports)))
    }

    pub(super) async fn close_stream(&self, producer_id: u64) {
        self.routes.lock().streams.remove(&producer_id);
        // No request has the ID of a stream, so the response is ignored.
        let close = message!(command::CloseProducer { producer_id, request_id: producer_id });
        let _already_closed = self.send(frame(&Command::CloseProducer(close))).await;
    }

    fn add_route(&self, add: impl FnOnce(&mut Routes, u64)) -> Result<u64, String> {
        let mut routes = self.routes.lock();
        if let Some(error) = &routes.error {
            return Err(error.clone());
        }
        routes.next_id += 1;
        let id = routes.next_id;
        add(&mut routes, id);
        Ok(id)
    }

    /// Queues a ping or a pong. If the queue is full, the frames in it serve the same purpose.
    fn send_sign_of_life(&self, command: &Command) {
        let _full = self.output.try_send(frame(command));
    }

    fn report(&self, producer_id: u64, report: Report) {
        if let Some(stream) = self.routes.lock().streams.get(&producer_id) {
            let _ended = stream.send(report);
        }
    }

    /// Sends the current credentials, so that the expiry of a token does not interrupt the streams.
    fn refresh_credentials(&self) {
        // Without a response, the destination closes the connection. The next attempt then reports the cause.
        let Ok(Login { proof: Some((method, data)), .. }) =
            self.cluster.current_login(&self.settings.security)
        else {
            return;
        };
        let credentials = message!(command::AuthData { method: Some(method.to_owned()), data: Some(data) });
        let response = Command::AuthResponse(message!(command::AuthResponse { response: Some(credentials) }));

        // The queue may be full, and reading must continue meanwhile.
        let output = self.output.clone();
        tokio::spawn(async move { output.send(frame(&response)).await });
    }

    fn on_command(&self, command: Command) {
        let request_id = match &command {
            Command::SendReceipt(receipt) => {
                return self.report(receipt.producer_id, Report::Receipt(receipt.clone()));
            }
            Command::SendError(error) => {
                return self.report(error.producer_id, Report::Refused(error.clone()));
            }
            Command::CloseProducer(close) => {
                let cause = "the destination closed the stream".to_owned();
                return self.report(close.producer_id, Report::Closed(cause));
            }
            Command::AuthChallenge(_) => return self.refresh_credentials(),
            Command::Ping(empty) => return self.send_sign_of_life(&Command::Pong(*empty)),
            Command::ProducerSuccess(response) => response.request_id,
            Command::GetSchemaResponse(response) => response.request_id,
            Command::GetOrCreateSchemaResponse(response) => response.request_id,
            Command::LookupResponse(response) => response.request_id,
            Command::PartitionedMetadataResponse(response) => response.request_id,
            Command::Error(response) => response.request_id,
            _ => return,
        };
        if let Some(waiting) = self.routes.lock().requests.remove(&request_id) {
            let _abandoned = waiting.send(command);
        }
    }

    fn fail(&self, error: &str) {
        let mut routes = self.routes.lock();
        routes.error = Some(error.to_owned());
        routes.requests.clear();
        for stream in routes.streams.values() {
            let _ended = stream.send(Report::Closed(error.to_owned()));
        }
    }
}

/// Reads and writes until the connection fails or the link is dropped.
async fn drive(
    link: Weak<Link>,
    socket: Stream,
    mut buffer: BytesMut,
    mut queued: mpsc::Receiver<Vec<u8>>,
    keep_alive: Duration,
) {
    let (mut input, mut output) = tokio::io::split(socket);
    let writing = async {
        while let Some(frames) = queued.recv().await {
            write(&mut output, &frames).await?;
        }
        Err::<Infallible, _>("the connection is no longer used".to_owned())
    };
    let reading = async {
        let mut is_silent = false;
        loop {
            let received = timeout(keep_alive, read(&mut input, &mut buffer)).await.ok().transpose()?;
            let link = link.upgrade().ok_or("the connection is no longer used")?;
            match (std::mem::replace(&mut is_silent, received.is_none()), received) {
                (_, Some(command)) => link.on_command(command),
                (false, None) => link.send_sign_of_life(&Command::Ping(command::Empty::default())),
                (true, None) => {
                    break Err::<Infallible, _>("the destination did not answer a ping".to_owned());
                }
            }
        }
    };
    let Err(error) = tokio::select! { ended = writing => ended, ended = reading => ended };
    if let Some(link) = link.upgrade() {
        link.fail(&error);
    }
}
