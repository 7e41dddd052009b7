//! Produces the responses that cover all topics, without delaying the network threads.
//!
//! Each report runs on its own thread, at a low priority on Linux. It is sent in chunks as it is rendered, so
//! the server holds little of it, and a network thread never writes much at once.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use folio_service::service::Service;
use folio_service::stats::ServerSnapshot;
use hyper::body::Frame;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use crate::admin::Failure;

/// The number of reports in progress at which further ones wait. A stalled client cannot block the other.
const MAX_RUNNING: usize = 2;
/// The number of running and waiting reports at which further ones are refused.
const MAX_ADMITTED: usize = 8;
/// How long a report waits for its turn.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// How long a client may take to read a report.
const MAX_TRANSFER: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 32 << 10;
const QUEUED_CHUNKS: usize = 4;

/// A queue of reports. Clones share it.
#[derive(Clone)]
pub(in crate::admin) struct Reports {
    admitted: Arc<Semaphore>,
    running: Arc<Semaphore>,
    has_backlog_ages: bool,
}

impl Default for Reports {
    fn default() -> Self {
        Self {
            admitted: Arc::new(Semaphore::new(MAX_ADMITTED)),
            running: Arc::new(Semaphore::new(MAX_RUNNING)),
            has_backlog_ages: false,
        }
    }
}

impl Reports {
    /// Returns a queue of reports that also have the ages of backlogs, which can cost reads.
    pub(super) fn with_backlog_ages() -> Self {
        Self { has_backlog_ages: true, ..Self::default() }
    }

    /// Waits for a turn, and returns a body with what `render` writes about a new snapshot.
    pub(in crate::admin) async fn start(
        self,
        service: Arc<Service>,
        render: impl FnOnce(&ServerSnapshot, &mut ChunkWriter) -> io::Result<()> + Send + 'static,
    ) -> Result<Body, Failure> {
        let busy = || {
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, "too many requests for all topics are in progress")
        };
        let admitted = self.admitted.try_acquire_owned().map_err(|_| busy())?;
        let running = timeout(MAX_WAIT, self.running.acquire_owned()).await.map_err(|_| busy())?;
        let ((sender, receiver), runtime) = (mpsc::channel(QUEUED_CHUNKS), Handle::current());
        let run = move || {
            lower_priority();
            let mut snapshot = ServerSnapshot::take(&service.stats, &service.topics, service.memory_report());
            if self.has_backlog_ages {
                snapshot.add_backlog_ages(&service.stats, &service.topics);
            }
            drop(service);
            let deadline = Instant::now() + MAX_TRANSFER;
            let mut writer =
                ChunkWriter { buffer: Vec::with_capacity(CHUNK_BYTES), sender, runtime, deadline };
            let rendered = render(&snapshot, &mut writer).and_then(|()| writer.flush());
            drop((snapshot, running, admitted));
            if let Err(error) = rendered.and_then(|()| writer.send(None)) {
                tracing::debug!(%error, "report not sent");
            }
        };
        let spawned = thread::Builder::new().name("folio-report".to_owned()).spawn(run);
        spawned.map_err(|error| {
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, format!("cannot start a thread: {error}"))
        })?;
        Ok(Body::new(ChunkBody(receiver)))
    }
}

/// Lets the other threads run first. Only on Linux does this call affect just the calling thread.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    let _optional = rustix::process::nice(10);
}

/// Passes what is written to a [`ChunkBody`], and blocks while the client is not reading.
pub(in crate::admin) struct ChunkWriter {
    buffer: Vec<u8>,
    /// `None` marks the end of a complete body.
    sender: mpsc::Sender<Option<Bytes>>,
    runtime: Handle,
    deadline: Instant,
}

impl ChunkWriter {
    fn send(&self, chunk: Option<Bytes>) -> io::Result<()> {
        let sent =
            self.runtime.block_on(async { timeout_at(self.deadline, self.sender.send(chunk)).await })?;
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let length = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        self.send(Some(chunk.into()))
    }
}

/// Fails if its writer stops early, so that a client cannot take part of a report for all of it.
struct ChunkBody(mpsc::Receiver<Option<Bytes>>);

impl hyper::body::Body for ChunkBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(context).map(|received| match received {
            Some(Some(chunk)) => Some(Ok(Frame::data(chunk))),
            Some(None) => {
                // An HTTP/1.0 body ends when the connection is closed. If the end arrives between two of its
                // polls, hyper 1.13 has nothing to flush and does not close it until it is polled again.
                context.waker().wake_by_ref();
                None
            }
            None => Some(Err(io::Error::other("the report is incomplete"))),
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use axum::response::IntoResponse;
    use folio_broker::BrokerBuilder;

    use super::*;
    use folio_service::config::Settings;
    use folio_service::security::Security;

    fn service() -> Arc<Service> {
        let settings = Settings::default();
        let security = Security::new(&settings.security, false).unwrap();
        Service::start(settings, security, None, BrokerBuilder::in_memory).unwrap()
    }

    /// Writes more than the queue holds, so that the report runs until its body is read or dropped.
    fn large(_: &ServerSnapshot, out: &mut ChunkWriter) -> io::Result<()> {
        out.write_all(&vec![7; (QUEUED_CHUNKS + 2) * CHUNK_BYTES + 1])
    }

    #[tokio::test]
    async fn reports_wait_for_stalled_ones_and_are_refused_beyond_the_limit() {
        let (service, reports) = (service(), Reports::default());
        let start = || reports.clone().start(Arc::clone(&service), large);
        let mut stalled = Vec::new();
        for _ in 0..MAX_RUNNING {
            stalled.push(start().await.ok().unwrap());
        }
        let read = |_| {
            let body = start();
            tokio::spawn(async { to_bytes(body.await.ok().unwrap(), usize::MAX).await.unwrap().len() })
        };
        let waiting: Vec<_> = (MAX_RUNNING..MAX_ADMITTED).map(read).collect();
        while reports.admitted.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(start().await.into_response().status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(!waiting.iter().any(tokio::task::JoinHandle::is_finished));
        drop(stalled);
        for report in waiting {
            assert_eq!(report.await.unwrap(), (QUEUED_CHUNKS + 2) * CHUNK_BYTES + 1);
        }
    }

    #[tokio::test]
    async fn body_fails_if_the_client_misses_the_deadline() {
        let reports = Reports::default();
        let late = |server: &ServerSnapshot, out: &mut ChunkWriter| {
            out.deadline = Instant::now();
            large(server, out)
        };
        let body = reports.clone().start(service(), late).await.ok().unwrap();
        let _ended = reports.running.acquire_many(MAX_RUNNING.try_into().unwrap()).await;
        assert!(to_bytes(body, usize::MAX).await.unwrap_err().to_string().contains("incomplete"));
    }

    #[test]
    fn the_end_of_a_body_wakes_its_connection() {
        struct Wakes(mpsc::UnboundedSender<()>);

        impl std::task::Wake for Wakes {
            fn wake(self: Arc<Self>) {
                self.0.send(()).unwrap();
            }
        }

        let ((sender, receiver), (signal, mut woken)) = (mpsc::channel(1), mpsc::unbounded_channel());
        sender.try_send(None).unwrap();
        let waker = Arc::new(Wakes(signal)).into();
        let mut body = ChunkBody(receiver);
        let end = hyper::body::Body::poll_frame(Pin::new(&mut body), &mut Context::from_waker(&waker));
        assert!(matches!(end, Poll::Ready(None)));
        assert_eq!(woken.try_recv(), Ok(()));
    }
}
