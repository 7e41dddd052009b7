//! Drives one [`Connection`] on a socket.

mod lend;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use folio_executor::inline;
use folio_service::limits::{SMALL_FRAME_BYTES, Share};
use folio_service::memory::{Admitted, Buffers, Claim, Claimant};
use folio_service::transport::Stream;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep};

use self::lend::{Flush, Lender, Reclaimed};
use crate::connection::{Connection, Violation};
use crate::linger::linger;
use crate::relay;

/// The number of reads after which a connection yields to the others.
const READS_PER_TURN: usize = 2;
/// The number of jobs that a connection's turn may run for idle workers and connections.
const INLINE_JOBS_PER_TURN: usize = 16;
/// A turn that receives more frames than this runs none. The workers then batch the messages of many connections.
const INLINE_FRAMES: u64 = 12;
const MAX_SLICES: usize = 256;
/// A connection that holds buffers is stalled if it transfers fewer than [`MIN_PROGRESS_BYTES`] in this time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const MIN_PROGRESS_BYTES: usize = 64 << 10;
/// The stalled seconds after which a slow client loses its claim. A socket's buffer makes its progress seem uneven.
const MAX_STALLS_WITH_CLAIM: u8 = 5;

thread_local! {
    /// Shared by the connections of a thread, so that an idle connection has no read buffer.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; SMALL_FRAME_BYTES]);
}

/// The buffer space for the frame that a connection is receiving.
enum Reservation {
    None,
    Waiting(BoxFuture<'static, OwnedSemaphorePermit>),
    Held(OwnedSemaphorePermit),
}

#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the client closed the connection")]
    ByClient,
    #[error("the server is stopping")]
    Drained,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Violation(#[from] Violation),
    #[error("the client is stalled while the server's buffers are full")]
    Stalled,
    #[error("the client reads too slowly while the server's buffers are full")]
    Slow,
}

struct Driver {
    stream: Stream,
    connection: Connection,
    keep_alive: Pin<Box<Sleep>>,
    /// Set if the client's token expires.
    token_timer: Option<Pin<Box<Sleep>>>,
    reservation: Reservation,
    /// The reservation of the previous frame, retained while the broker has no capacity for it.
    storing: Option<OwnedSemaphorePermit>,
    /// This connection's part of the blocked output, while its socket is full.
    blocked: Option<Share>,
    /// Set if that output has lasted for a second, and at the current rate will last for another.
    slow: Option<Claim>,
    /// The number of consecutive seconds in which the client has read too little of that output.
    stalls: u8,
    /// Set while the connection has a reservation or blocked output.
    stall_timer: Option<Pin<Box<Sleep>>>,
    /// The bytes read and written since `stall_timer` was set.
    progress: usize,
    /// Whether all output has reached the socket. TLS has a buffer of its own.
    is_flushed: bool,
    admitted: Admitted,
}

/// Serves `connection` until either side closes it.
///
/// Once it has a consumer, it moves to the runtime `consuming`. Otherwise it would get one turn for each turn
/// of every producer's connection, and fall behind many producers.
pub(crate) async fn serve(stream: Stream, connection: Connection, admitted: Admitted, consuming: Handle) {
    let driver = Box::new(Driver {
        stream,
        connection,
        keep_alive: Box::pin(sleep(STALL_TIMEOUT)),
        token_timer: None,
        reservation: Reservation::None,
        storing: None,
        blocked: None,
        slow: None,
        stalls: 0,
        stall_timer: None,
        progress: 0,
        is_flushed: true,
        admitted,
    });
    let must_move = |connection: &Connection| connection.has_consumers() || connection.is_handed_over();
    let Some(mut driver) = run(driver, must_move).await else { return };
    if driver.connection.is_handed_over() {
        // Boxed, so that the tasks of other connections have no space for it.
        let Some(returned) = Box::pin(relay_or_run(driver)).await else { return };
        driver = returned;
    }

    let moved = consuming.spawn(async move {
        // The timers stay with the other runtime.
        if let Err(error) = driver.stream.move_to_current_runtime() {
            tracing::debug!(%error, "cannot move a consumer's socket to the delivery threads");
        }
        run(driver, |_| false).await;
    });
    let _ended = moved.await;
}

/// Relays a client that has named another broker. If the relay declines, serves it until it has a consumer.
async fn relay_or_run(mut driver: Box<Driver>) -> Option<Box<Driver>> {
    let handover = driver.connection.take_handover()?;
    driver.reservation = Reservation::None;
    let handover = relay::serve(&mut driver.stream, &mut driver.connection, handover).await?;

    if let Err(violation) = driver.connection.take_back(handover) {
        close(driver, violation.into()).await;
        return None;
    }
    driver.reserve_next_frame();
    run(driver, Connection::has_consumers).await
}

/// Polls `driver` until its connection is closed, or returns it once `should_return` is `true`.
async fn run(driver: Box<Driver>, should_return: fn(&Connection) -> bool) -> Option<Box<Driver>> {
    let mut lender = Lender::new(driver);
    let ended = poll_fn(|context| {
        // The turn itself counts as the first job, and decides how many may follow.
        let jobs = Cell::new(1_usize);
        let has_time = || jobs.replace(jobs.get().saturating_sub(1)) > 0;
        inline::scope(has_time, || {
            let (driver, mailbox_waker) = match lender.reclaim(context.waker()) {
                Reclaimed::Here(driver, mailbox_waker) => (driver, mailbox_waker),
                Reclaimed::Borrowed => return Poll::Pending,
                Reclaimed::Lost => return Poll::Ready(None),
            };
            let earlier_frames = driver.connection.received_frames();
            match driver.poll(context, mailbox_waker) {
                Ok(()) if !should_return(&driver.connection) => {
                    let frames = driver.connection.received_frames() - earlier_frames;
                    jobs.set(if frames <= INLINE_FRAMES { INLINE_JOBS_PER_TURN } else { 0 });
                }
                result => return Poll::Ready(result.err()),
            }
            if driver.waits_only_for_input() {
                lender.lend();
            }
            Poll::Pending
        })
    });
    let (reason, driver) = (ended.await, lender.into_inner()?);
    let Some(reason) = reason else { return Some(driver) };
    close(driver, reason).await;
    None
}

async fn close(mut driver: Box<Driver>, reason: End) {
    let client = tracing::field::display(driver.connection.client_address());
    match reason {
        End::Violation(_) | End::Stalled | End::Slow if driver.connection.is_established() => {
            tracing::warn!(client, %reason, "connection closed");
        }
        _ => tracing::debug!(client, %reason, "connection closed"),
    }
    if matches!(reason, End::Drained) {
        linger(&mut driver.stream).await;
    }
}

impl Flush for Box<Driver> {
    /// Writes receipts and messages. It uses no timer, because the runtime may have shut down.
    fn flush(&mut self, mailbox_waker: &Waker) -> bool {
        // The task takes over after an error or a full socket, and its own attempt meets the same.
        let mut context = Context::from_waker(Waker::noop());
        if !self.waits_only_for_input() || !self.connection.handle_output_events() {
            return false;
        }
        // The second call flushes, unless the first has left output.
        (0..2).all(|_| self.write(&mut context).is_ok())
            && self.waits_only_for_input()
            && self.connection.await_events(mailbox_waker)
    }
}

impl Driver {
    /// Returns `true` if no receipt or delivery, once written, can let the task do more than it could before.
    fn waits_only_for_input(&self) -> bool {
        self.is_flushed && self.storing.is_none() && self.connection.waits_only_for_input()
    }

    /// Makes all possible progress, and arranges for the task or `mailbox_waker` to be woken for more.
    fn poll(&mut self, context: &mut Context<'_>, mailbox_waker: &Waker) -> Result<(), End> {
        let mut turns = 0;
        loop {
            let bytes = self.read(context)?;
            let has_events = self.connection.handle_events(mailbox_waker);
            if self.connection.is_from_broker() {
                // The socket's address is that of the broker which has admitted the client.
                self.admitted.release_address();
            }
            let has_written = self.write(context)?;
            if self.connection.is_drained() {
                return Err(End::Drained);
            }
            if !(self.poll_timers(context)? || bytes > 0 || has_events || has_written) {
                return Ok(());
            }
            turns += 1;
            if turns > READS_PER_TURN {
                context.waker().wake_by_ref();
                return Ok(());
            }
        }
    }

    /// Reads once, unless input is paused. Returns the number of bytes.
    fn read(&mut self, context: &mut Context<'_>) -> Result<usize, End> {
        if !self.connection.is_waiting_for_broker() {
            self.storing = None;
        }
        if let Reservation::Waiting(waiting) = &mut self.reservation {
            let Poll::Ready(permit) = waiting.as_mut().poll(context) else { return Ok(0) };
            self.reservation = Reservation::Held(permit);
        }
        if !self.connection.wants_input() {
            return Ok(0);
        }
        let missing = self.connection.partial_frame().map_or(0, |(received, size)| size - received);
        let bytes = match self.poll_receive(context)? {
            Poll::Pending => 0,
            // A relay that is stopping still passes receipts on, so that its client resends nothing stored.
            Poll::Ready(0) if self.connection.is_relayed() => {
                self.connection.mailbox().drain();
                0
            }
            Poll::Ready(0) => return Err(End::ByClient),
            Poll::Ready(bytes) => bytes,
        };
        self.progress = self.progress.saturating_add(bytes);
        if bytes > 0 && bytes >= missing {
            self.reserve_next_frame();
        }
        Ok(bytes)
    }

    /// Passes one read to the connection. Returns its size, which is 0 at the end of the stream.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, End>> {
        if let Some(mut buffer) = self.connection.own_buffer() {
            let bytes = ready!(pin!(self.stream.read_buf(&mut buffer)).poll(context))?;
            self.connection.receive_in_place()?;
            return Poll::Ready(Ok(bytes));
        }

        READ_BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            self.connection.receive(buffer.filled())?;
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Retires the reservation of the previous frame, and requests one if the incomplete frame is large.
    ///
    /// The whole frame is reserved at once, so connections cannot wait for each other's remaining bytes.
    fn reserve_next_frame(&mut self) {
        let next = match self.connection.partial_frame() {
            Some((_, size)) if size > SMALL_FRAME_BYTES => {
                Reservation::Waiting(self.connection.service().buffers.frames.acquire(size))
            }
            _ => Reservation::None,
        };
        if let Reservation::Held(permit) = std::mem::replace(&mut self.reservation, next) {
            self.storing = Some(permit);
        }
    }

    /// Writes once, if there is output. Returns `true` if the socket took bytes.
    fn write(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        let output = self.connection.output();
        if output.len() == 0 {
            self.blocked = None;
            self.slow = None;
            self.is_flushed = Pin::new(&mut self.stream).poll_flush(context)?.is_ready();
            return Ok(false);
        }
        self.is_flushed = false;
        let stream = Pin::new(&mut self.stream);
        let written = if let Some(bytes) = output.contiguous() {
            stream.poll_write(context, bytes)
        } else {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let count = output.slices(&mut slices);
            stream.poll_write_vectored(context, &slices[..count])
        };
        let Poll::Ready(bytes) = written? else {
            // Pipes often share a payload, and have a limit of their own in which it counts once.
            let unwritten = if self.stream.socket().is_some() { output.len() } else { 0 };
            self.blocked = Some(self.connection.service().buffers.blocked_output.add(unwritten));
            return Ok(false);
        };
        output.advance(bytes);
        self.progress = self.progress.saturating_add(bytes);
        Ok(true)
    }

    /// Handles the timers. Returns `true` if one has fired, so that they must be polled again.
    fn poll_timers(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        if let Some(duration) = self.connection.take_timer() {
            self.keep_alive.as_mut().reset(Instant::now() + duration);
        }
        if let Some(duration) = self.connection.take_token_timer() {
            self.token_timer = Some(Box::pin(sleep(duration)));
        }
        if self.token_timer.take_if(|timer| timer.as_mut().poll(context).is_ready()).is_some() {
            self.connection.on_token_timer()?;
            return Ok(true);
        }
        if self.keep_alive.as_mut().poll(context).is_ready() {
            self.connection.on_timer(matches!(self.reservation, Reservation::Waiting(_)))?;
            return Ok(true);
        }
        let is_receiving =
            matches!(self.reservation, Reservation::Held(_)) && !self.connection.is_waiting_for_broker();
        if !is_receiving && self.blocked.is_none() {
            self.stall_timer = None;
            return Ok(false);
        }
        let timer = self.stall_timer.get_or_insert_with(|| {
            self.progress = 0;
            Box::pin(sleep(STALL_TIMEOUT))
        });
        if timer.as_mut().poll(context).is_pending() {
            return Ok(false);
        }
        self.stall_timer = None;

        let has_waiters = self.connection.service().buffers.frames.waiters() > 0;
        // A session has the whole frame before it writes to its pipe, so only a busy server can delay the rest.
        let is_delayed_by_server = self.stream.socket().is_none() && self.connection.wants_input();
        if is_receiving && !is_delayed_by_server && has_waiters && self.progress < MIN_PROGRESS_BYTES {
            return Err(End::Stalled);
        }
        if self.blocked.is_some() {
            self.account_for_blocked_output()?;
        }
        Ok(true)
    }

    /// Moves output that has waited for a second from the broker's limit on reads to a limit on output.
    ///
    /// Otherwise a few slow clients would keep all others from reading. Fails if no limit has room.
    fn account_for_blocked_output(&mut self) -> Result<(), End> {
        let service = Arc::clone(self.connection.service());
        let Buffers { blocked_output, slow_output, idle_output, .. } = &service.buffers;
        let output = self.connection.output();

        if self.progress < MIN_PROGRESS_BYTES {
            output.release_held();
            self.stalls = self.stalls.saturating_add(1);
            let has_room = if self.stream.socket().is_some() {
                self.slow.take_if(|_| self.stalls >= MAX_STALLS_WITH_CLAIM);
                blocked_output.get() <= service.settings.max_stalled_bytes
            } else {
                // Many WebSocket sessions may be waiting for their turn to copy the same payload, which counts once.
                idle_output.renew(&mut self.slow, output.retained(), Claimant::Stalled)
            };
            return if has_room { Ok(()) } else { Err(End::Stalled) };
        }

        self.stalls = 0;
        if self.progress >= output.len() {
            self.slow = None;
            output.release_held();
        } else if slow_output.renew(&mut self.slow, output.retained(), Claimant::Optional) {
            output.release_held();
        } else {
            // The entries from storage keep their read permits instead. Other reads may have to wait for those.
            let has_room = slow_output.renew(&mut self.slow, output.retained_beyond_reads(), Claimant::Slow);
            return if has_room { Ok(()) } else { Err(End::Slow) };
        }
        Ok(())
    }
}
