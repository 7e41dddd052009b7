//! The steps of a running replicator: connect, read, send and acknowledge.

use std::time::Duration;

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{ManagedCursor, Position, ReadBounds, ReadError, Wait};
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;
use folio_sync::unwind::{self, contained, drop_all};
use folio_sync::{Arc, Mutex};
use folio_turn::Next;

use super::confirmed::{Confirmed, Loss};
use super::filter::{EntryFilter, without_transaction};
use super::gaps::{Gaps, has_expired};
use super::mailbox::Events;
use super::priority::Priority;
use super::throttle::Throttle;
use super::window::Window;
use super::{
    Check, Divergence, Mailbox, Progress, RemoteProducer, RemoteState, ReplicationStream, ReplicatorContext,
    ReplicatorParts,
};
use crate::consumer::Message;
use crate::error::{CloseReason, RemoteError, ReplicationError};
use crate::options::RemoteOptions;
use crate::stall::throttled_until;
use crate::util::retry::{Backoff, cancel, schedule};

const CONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
/// The age at which a connection resets the backoff, even if nothing was acknowledged on it.
const STABLE_AFTER: Duration = Duration::from_secs(10);
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Maximum number of bytes per read, unless the first entry alone is larger.
const MAX_READ_BYTES: u64 = 5 << 20;

/// The result of an operation whose failure terminates the replicator.
type Fatal<T = ()> = Result<T, ReplicationError>;

enum Connection {
    Closed,
    Opening {
        is_listener_dropped: bool,
    },
    Open {
        producer: Box<dyn RemoteProducer>,
        since: Instant,
    },
    /// Closed, while the cursor moves back to the entries that the remote has lost.
    Resetting(Loss),
}

/// A read that is in flight.
struct PendingRead {
    start: Position,
    /// Whether its connection has failed, so that the entries must be dropped.
    is_cancelled: bool,
}

/// The state of a running replicator, accessed only by the owner of its turn.
pub(super) struct Pump {
    context: Arc<ReplicatorContext>,
    options: RemoteOptions,
    stream: ReplicationStream,
    filter: EntryFilter,
    cursor: ManagedCursor,
    mailbox: Arc<Mailbox>,
    progress: Arc<Mutex<Progress>>,
    check: Check,
    connection: Connection,
    window: Window,
    confirmed: Confirmed,
    /// Whether the remote reports its position, without which `confirmed` is not maintained.
    tracks_position: bool,
    gaps: Gaps,
    throttle: Throttle,
    priority: Priority,
    read: Option<PendingRead>,
    must_rewind: bool,
    /// Adaptive limit on the entries per read. Drops to 1 after a failure and doubles after each success.
    batch_size: usize,
    /// The timer that ends a backoff or a wait for the rate limit.
    timer: Option<TimerId>,
    /// Whether an acknowledgement has arrived since the last read began. It allows a read before the timer.
    may_retry_early: bool,
    connect_backoff: Backoff,
    read_backoff: Backoff,
}

impl Pump {
    pub(super) fn new(parts: ReplicatorParts) -> Self {
        let ReplicatorParts { context, options, stream_id, cursor, mailbox, progress, check } = parts;
        cursor.keep_entries_in_flight();
        let topic = options.shadow_topic.as_ref().unwrap_or(&context.topic);
        let mut stream = ReplicationStream::new(stream_id, &options.local_cluster, topic);
        stream.shadow_of = options.shadow_topic.is_some().then(|| context.topic.clone());
        if options.is_rate_relative {
            (context.enable_meter)();
        }
        Self {
            filter: EntryFilter::new(&options, &context.topic),
            throttle: Throttle::new(options.rate, context.clock.now()),
            connection: Connection::Closed,
            window: Window::default(),
            confirmed: Confirmed::decode(&cursor.mark_properties(), stream_id),
            tracks_position: false,
            gaps: Gaps::default(),
            priority: Priority::CatchingUp,
            read: None,
            must_rewind: false,
            batch_size: usize::MAX,
            timer: None,
            may_retry_early: false,
            connect_backoff: CONNECT_BACKOFF,
            read_backoff: READ_BACKOFF,
            context,
            options,
            stream,
            cursor,
            mailbox,
            progress,
            check,
        }
    }

    /// Applies `events`, then sends one batch, connects, or starts one read. Returns `None` to stop.
    pub(super) fn step(&mut self, mut events: Events) -> Fatal<Option<Next>> {
        let acknowledged = events.acked.map_or(Ok(()), |position| self.on_acknowledged(position));
        if events.must_stop {
            return Ok(None);
        }
        acknowledged?;
        self.check_ledger()?;
        if events.is_timer_due {
            self.timer = None;
        }
        if let Some(persisted) = events.checked.take() {
            persisted.map_err(ReplicationError::stored)?;
            self.check = Check::Persisted;
        }
        if let Some(reset) = events.reset.take() {
            reset.map_err(ReplicationError::stored)?;
            self.on_reset()?;
        }
        self.update_connection(&mut events)?;
        if let Some(result) = events.read.take() {
            self.on_read(result)?;
            return Ok(Some(Next::Again));
        }
        if self.read.is_some() {
            return Ok(Some(Next::Wait));
        }
        match self.connection {
            Connection::Open { .. } if !matches!(self.check, Check::Persisted) => {
                if let Check::Due(persist) = std::mem::replace(&mut self.check, Check::Persisting) {
                    persist(Mailbox::check_callback(&self.mailbox));
                }
                Ok(Some(Next::Idle))
            }
            Connection::Open { .. } if self.gaps.must_reconnect() => {
                self.reconnect_after_gap().map(|()| Some(Next::Idle))
            }
            Connection::Open { .. } if self.timer.is_none() || self.may_retry_early => {
                self.read_more().map(Some)
            }
            Connection::Closed if self.timer.is_none() => self.connect().map(|()| Some(Next::Idle)),
            _ => Ok(Some(Next::Idle)),
        }
    }

    /// Cancels the timer, and closes the connection and the cursor.
    pub(super) fn close(mut self) {
        self.cancel_timer();
        self.close_connection();
    }

    fn check_ledger(&self) -> Fatal {
        CloseReason::for_closed_ledger(self.cursor.ledger_state())
            .map_or(Ok(()), |reason| Err(ReplicationError::Closed(reason)))
    }

    fn connect(&mut self) -> Fatal {
        let Some(connector) = self.context.clusters.get(&self.options.cluster) else {
            return self.reconnect_later(ReplicationError::UnknownCluster(self.options.cluster.clone()));
        };
        self.connection = Connection::Opening { is_listener_dropped: false };
        let max_sent = self.progress.lock().max_sent;
        let (listener, done) = Mailbox::begin_connection(&self.mailbox, max_sent, self.confirmed.last);
        // A panic drops `done`, which fails the attempt.
        contained(|| connector.connect(&self.stream, listener).on_complete(|result| done.complete(result)));
        Ok(())
    }

    /// Replaces the connection once nothing is in flight, which is when the cursor passes the gap.
    fn reconnect_after_gap(&mut self) -> Fatal {
        if self.window.len() > 0 {
            // Writes must not stay paused while the replicator waits for the remote.
            self.priority = Priority::CatchingUp;
            return Ok(());
        }

        self.cancel_timer();
        self.close_connection();
        self.progress.lock().state = RemoteState::Connecting;
        self.cursor.rewind();
        self.connect()
    }

    fn update_connection(&mut self, events: &mut Events) -> Fatal {
        if let Some(error) = events.failed.take() {
            return self.on_failed(error);
        }
        if let Connection::Opening { is_listener_dropped } = &mut self.connection {
            *is_listener_dropped |= events.is_listener_dropped;
            events.is_listener_dropped = *is_listener_dropped;
            let Some(producer) = events.connected.take() else { return Ok(()) };
            self.on_connected(producer)?;
        }
        if events.is_listener_dropped && matches!(self.connection, Connection::Open { .. }) {
            return self.on_failed(RemoteError::retryable("the connection dropped its listener"));
        }
        Ok(())
    }

    fn on_connected(&mut self, producer: Box<dyn RemoteProducer>) -> Fatal {
        self.connection = Connection::Open { producer, since: self.context.clock.now() };
        let Some(last_position) = self.call_producer(|producer| producer.last_position())? else {
            return Ok(());
        };
        let Some(tracks_gaps) = self.call_producer(|producer| producer.tracks_gaps())? else { return Ok(()) };
        let Some(tracks_position) = self.call_producer(|producer| producer.tracks_position())? else {
            return Ok(());
        };

        self.tracks_position = tracks_position || last_position.is_some();
        if let Some(loss) = self.confirmed.loss(last_position).filter(|_| self.tracks_position) {
            self.close_connection();
            self.connection = Connection::Resetting(loss);
            self.cursor.reset_then(loss.first, Mailbox::reset_callback(&self.mailbox));
            return Ok(());
        }
        self.gaps.on_connected(tracks_gaps, self.context.clock.now());

        let is_foreign = last_position.is_some_and(|last| self.is_foreign(last));
        let mut progress = self.progress.lock();
        if let Some(position) = last_position.filter(|last| is_foreign || *last > progress.max_sent) {
            if progress.divergence == Divergence::NewStream {
                let cause = format!("its `last_position` is {position}, although the stream is new");
                return Err(ReplicationError::Remote(RemoteError::permanent(cause)));
            }
            // The remote would discard new entries as duplicates.
            progress.divergence = Divergence::Detected;
            return Err(ReplicationError::Diverged);
        }
        (progress.state, progress.divergence) = (RemoteState::Connected, Divergence::None);
        drop(progress);
        tracing::info!(topic = self.context.topic, remote = self.options.name(), "remote connected");
        Ok(())
    }

    /// Reports the lost entries that the cursor could not return to, and allows the next connection.
    fn on_reset(&mut self) -> Fatal {
        let Connection::Resetting(Loss { stored, first, last }) = self.connection else { return Ok(()) };
        let topic = &self.context.topic;
        let remote = self.options.name();
        tracing::warn!(topic, remote, %first, %last, "the remote has lost entries; sending the retained ones again");

        // `first` is not an entry if `stored` is the last of its ledger.
        let end = self.cursor.first_unacked();
        if end > first && !stored.is_some_and(|stored| self.cursor.contains(stored)) {
            tracing::error!(topic, remote, %first, %end, "cannot fill a gap at the remote: its entries are trimmed");
            self.progress.lock().gap = Some(first..end);
        }

        self.connection = Connection::Closed;
        self.set_confirmed(Confirmed { last: stored, ..self.confirmed })
    }

    /// Replaces the range of acknowledged entries, without moving the cursor.
    fn set_confirmed(&mut self, confirmed: Confirmed) -> Fatal {
        self.confirmed = confirmed;
        let stored =
            self.cursor.mark_delete_with(self.cursor.first_unacked(), confirmed.encode(self.stream.id));
        stored.map(drop).map_err(ReplicationError::stored)
    }

    /// Returns `true` if the remote's position `last` is after unacknowledged entries, in a ledger that is not ours.
    ///
    /// Another copy of this store, such as a repaired one, has then continued the stream. It may lack those entries.
    fn is_foreign(&self, last: Position) -> bool {
        // In this order, a ledger that is acknowledged and trimmed meanwhile does not count.
        !self.cursor.contains(Position { entry: 0, ..last }) && self.cursor.first_unacked() < last
    }

    /// Calls the producer. Returns `None` if there is none, or if it panics, which fails the connection.
    fn call_producer<R>(&mut self, call: impl FnOnce(&mut dyn RemoteProducer) -> R) -> Fatal<Option<R>> {
        let Connection::Open { producer, .. } = &mut self.connection else { return Ok(None) };
        match unwind::catch(|| call(&mut **producer)) {
            Ok(result) => Ok(Some(result)),
            Err(payload) => {
                let error =
                    RemoteError::retryable(format!("its producer panicked: {}", unwind::message(&*payload)));
                unwind::discard(payload);
                self.on_failed(error).map(|()| None)
            }
        }
    }

    fn on_failed(&mut self, error: RemoteError) -> Fatal {
        if !error.is_retryable() {
            return Err(ReplicationError::Remote(error));
        }
        if error.is_deletion() {
            self.set_confirmed(Confirmed::default())?;
        }
        if let Connection::Open { since, .. } = self.connection
            && self.context.clock.now().since(since) >= STABLE_AFTER
        {
            self.connect_backoff.reset();
        }
        self.close_connection();
        self.progress.lock().state = RemoteState::Connecting;
        if let Some(read) = &mut self.read {
            read.is_cancelled = true;
        }
        self.must_rewind = true;
        self.reconnect_later(ReplicationError::Remote(error))
    }

    fn close_connection(&mut self) {
        self.mailbox.end_connection();
        let connection = std::mem::replace(&mut self.connection, Connection::Closed);
        contained(|| drop(connection));
        (self.window, self.priority) = (Window::default(), Priority::CatchingUp);
        let mut progress = self.progress.lock();
        (progress.in_flight, progress.read_error, progress.throttled_until) = (0, None, Instant::ORIGIN);
    }

    fn reconnect_later(&mut self, error: ReplicationError) -> Fatal {
        let delay = self.connect_backoff.next_delay();
        self.cancel_timer();
        self.retry_later(delay, error)
    }

    fn retry_later(&mut self, retry_in: Duration, error: ReplicationError) -> Fatal {
        let (topic, remote) = (&self.context.topic, self.options.name());
        tracing::warn!(topic, remote, %error, ?retry_in, "replication failed");
        self.progress.lock().last_error = Some(error);
        self.set_timer(retry_in)
    }

    fn set_timer(&mut self, delay: Duration) -> Fatal {
        let (mailbox, timer) = (Arc::clone(&self.mailbox), self.mailbox.end_timer());
        self.timer = schedule(&*self.context.timers, delay, move || mailbox.timer_fired(timer));
        self.timer.map(drop).ok_or_else(|| ReplicationError::Interrupted("its timer was rejected".to_owned()))
    }

    fn cancel_timer(&mut self) {
        if let Some(timer) = self.timer.take() {
            self.mailbox.end_timer();
            cancel(&*self.context.timers, timer);
        }
    }

    /// Starts a read if there are entries, and the window and the rate limit allow it.
    fn read_more(&mut self) -> Fatal<Next> {
        if std::mem::take(&mut self.must_rewind) {
            self.cursor.rewind();
        }
        if self.cursor.wait() != Wait::More {
            self.priority = Priority::Waiting;
            return self.check_ledger().map(|()| Next::Idle);
        }
        let (start, max_position) =
            (self.cursor.position(), self.context.delivery_limits.reads().max_position);
        if start > max_position {
            self.priority = Priority::CatchingUp;
            return Ok(Next::Idle);
        }
        let limits = self.read_limits()?;
        let needs_cpu = limits.is_some()
            || self.timer.is_none() && self.call_producer(|producer| producer.needs_cpu())? == Some(true);
        if self.priority.update(&self.cursor, self.context.clock.now(), needs_cpu) {
            self.progress.lock().write_pauses += 1;
        }
        let Some((max_entries, max_bytes)) = limits else { return Ok(Next::Idle) };
        self.may_retry_early = false;
        self.read = Some(PendingRead { start, is_cancelled: false });
        let bounds = ReadBounds { max_entries, max_bytes, max_position };
        self.cursor.read(bounds, Vec::new(), Mailbox::read_callback(&self.mailbox));
        Ok(Next::Again)
    }

    /// Returns the entries and bytes that may be read, or `None` to wait for an acknowledgement or the timer.
    fn read_limits(&mut self) -> Fatal<Option<(usize, u64)>> {
        let Some(is_writable) = self.call_producer(|producer| producer.is_writable())? else {
            return Ok(None);
        };
        let max_pending = if is_writable { self.options.max_pending } else { 1 };
        let entries =
            max_pending.saturating_sub(self.window.len()).min(self.options.read_batch).min(self.batch_size);
        let bytes = self.options.max_pending_bytes.saturating_sub(self.window.bytes()).min(MAX_READ_BYTES);
        if entries == 0 || bytes == 0 {
            return Ok(None);
        }
        match self.rate_allowance() {
            Ok((messages, rate_bytes)) => {
                Ok(Some((entries.min(messages.try_into().unwrap_or(usize::MAX)), bytes.min(rate_bytes))))
            }
            Err(_) if self.timer.is_some() => Ok(None),
            Err(delay) => {
                self.progress.lock().throttled_until = throttled_until(self.context.clock.now(), delay);
                self.set_timer(delay).map(|()| None)
            }
        }
    }

    /// Returns the messages and bytes that the rate allows now, or else how long to wait.
    fn rate_allowance(&mut self) -> Result<(u64, u64), Duration> {
        let now = self.context.clock.now();
        let published = self.options.is_rate_relative.then(|| self.context.delivery_limits.published(now));
        self.throttle.available(now, published.unwrap_or_default())
    }

    fn on_read(&mut self, result: Result<Vec<Message>, ReadError>) -> Fatal {
        let Some(PendingRead { start, is_cancelled: false }) = self.read.take() else {
            drop_all(result.into_iter().flatten());
            return Ok(());
        };
        match result {
            Ok(entries) => {
                self.cancel_timer();
                self.read_backoff.halve();
                self.progress.lock().read_error = None;
                self.batch_size = self.batch_size.saturating_mul(2);
                self.send(entries)
            }
            Err(error @ (ReadError::Closed | ReadError::Fenced)) => Err(ReplicationError::Read(error)),
            Err(error) => {
                // The read may have advanced the cursor before its result was lost.
                self.cursor.seek(start);
                self.progress.lock().read_error = Some(error.clone());
                (self.batch_size, self.priority) = (1, Priority::CatchingUp);
                if self.timer.is_some() {
                    return Ok(());
                }
                let delay = self.read_backoff.next_delay();
                self.retry_later(delay, ReplicationError::Read(error))
            }
        }
    }

    /// Sends the entries that the remote receives, and skips the others.
    fn send(&mut self, mut entries: Vec<Message>) -> Fatal {
        let aborted = self.context.delivery_limits.remove_uncommitted(&self.cursor, &mut entries);
        let last = entries.last().map(|entry| entry.position).max(aborted.last().copied());
        let Some(mut last) = last else { return Ok(()) };
        let expiry = self.context.delivery_limits.expiry(&*self.context.clock);
        let cutoff_ms = expiry.map_or(0, |expiry| expiry.cutoff_ms);
        let now = self.context.clock.now();
        let expired_before_ms = self.gaps.limit(&mut entries, &mut last, &self.filter, cutoff_ms, now);

        let (mut messages, mut malformed, bytes_before) = (0, 0_u64, self.window.bytes());
        let select = |entry: Message| {
            match folio_wire::Entry::parse_trusted(&entry.payload).map(|parsed| parsed.metadata) {
                Ok(metadata)
                    if !has_expired(&metadata, expired_before_ms) && self.filter.passes(&metadata) =>
                {
                    messages += u64::from(metadata.messages());
                    self.window.push(entry.position, entry.payload.len());
                    if metadata.txn_least_bits.is_some() {
                        return Some(without_transaction(&entry));
                    }
                    // A slow remote must not hold the read permits that consumers need.
                    return Some(entry.detach());
                }
                Ok(_) => {}
                Err(_) => malformed += 1,
            }
            contained(|| drop(entry));
            None
        };
        let selected: Vec<_> = entries.into_iter().filter_map(select).collect();
        self.window.advance(last);
        self.throttle.charge(messages, self.window.bytes() - bytes_before);
        if self.options.is_rate_relative {
            // The credit for these messages must pay for them before it expires.
            let _allowance = self.rate_allowance();
        }
        if malformed > 0 {
            let (topic, remote) = (&self.context.topic, self.options.name());
            tracing::warn!(topic, remote, entries = malformed, "skipped malformed entries");
        }
        let mut progress = self.progress.lock();
        if progress.in_flight == 0 {
            progress.waiting_since = now;
        }
        (progress.max_sent, progress.in_flight) = (progress.max_sent.max(last), self.window.len() as u64);
        drop(progress);
        if selected.is_empty() {
            return self.advance_cursor(0);
        }
        self.call_producer(|producer| producer.send(selected)).map(drop)
    }

    fn on_acknowledged(&mut self, position: Position) -> Fatal {
        let Some((first, last)) = self.window.range_up_to(position) else { return Ok(()) };
        if self.tracks_position {
            self.confirmed = Confirmed { first: self.confirmed.first.or(Some(first)), last: Some(last) };
        }

        let (entries, bytes) = self.window.acknowledge(position);
        self.may_retry_early = true;
        self.connect_backoff.reset();
        let now = self.context.clock.now();
        let mut progress = self.progress.lock();
        progress.record_replicated((entries, bytes), now);
        progress.in_flight = self.window.len() as u64;
        drop(progress);
        self.advance_cursor(entries)
    }

    /// Moves the cursor past the entries that need not be sent again, of which `replicated` were sent.
    fn advance_cursor(&mut self, replicated: u64) -> Fatal {
        let Some(end) = self.window.first_needed() else { return Ok(()) };
        let passed = if replicated > 0 && self.tracks_position {
            self.cursor.mark_delete_with(end, self.confirmed.encode(self.stream.id))
        } else {
            self.cursor.mark_delete(end)
        };
        let passed = passed.map_err(ReplicationError::stored)?;
        self.progress.lock().skipped += passed.saturating_sub(replicated);
        Ok(())
    }
}
