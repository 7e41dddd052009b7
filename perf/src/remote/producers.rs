//! The TCP connections of one producer thread.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use folio_broker::Publish;
use folio_client::{Producer, Receipt};
use folio_sync::time::Clock;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::{Session, runtime};
use crate::payload::KeyFormat;
use crate::producers::{Hears, Transport};
use crate::run::RunError;

/// The longest wait for receipts with a `rate`, which is how late a message can be sent.
const PACED_TICK: Duration = Duration::from_millis(1);
/// The longest wait for receipts without one, which is how late a stop request can be seen.
const TICK: Duration = Duration::from_millis(20);

/// Queues the index of a connection that needs to be polled.
struct ReadyWaker {
    index: usize,
    ready: UnboundedSender<usize>,
}

impl Wake for ReadyWaker {
    fn wake(self: Arc<Self>) {
        // The receiver is gone only if the transport is being dropped.
        let _sent = self.ready.send(self.index);
    }
}

struct Connection {
    producer: Producer,
    listener: Hears,
    waker: Waker,
}

/// Publishes over one connection per producer. Its event loop runs only while the driver waits.
pub(super) struct TcpTransport {
    session: Arc<Session>,
    connections: Vec<Connection>,
    wakes: UnboundedSender<usize>,
    woken: UnboundedReceiver<usize>,
    /// Reused buffers for the indexes of woken connections and for the receipts of one.
    ready: Vec<usize>,
    receipts: Vec<Receipt>,
    tick: Interval,
    runtime: Runtime,
}

impl TcpTransport {
    pub(super) fn new(session: &Arc<Session>) -> Result<Self, RunError> {
        let runtime = runtime()?;
        let period = if session.around.settings.rate.is_some() { PACED_TICK } else { TICK };
        let mut tick = runtime.block_on(async { interval(period) });
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (wakes, woken) = unbounded_channel();
        let (connections, ready, receipts) = (Vec::new(), Vec::new(), Vec::new());
        Ok(Self { session: Arc::clone(session), connections, wakes, woken, ready, receipts, tick, runtime })
    }

    /// Writes the queued entries of a connection, and passes its receipts to the listener.
    fn serve(&mut self, index: usize) {
        let Connection { producer, listener, waker } = &mut self.connections[index];
        let mut cx = Context::from_waker(waker);
        while let Poll::Ready(result) = producer.poll_receipts(&mut cx, &mut self.receipts) {
            if let Err(error) = result {
                return self.session.fail(producer.name(), &error);
            }
            let sequences = self.receipts.drain(..).map(|receipt| receipt.sequence_id);
            listener.complete(sequences, self.session.around.clock.now());
        }
    }

    fn serve_woken(&mut self) {
        while let Ok(index) = self.woken.try_recv() {
            self.ready.push(index);
        }
        for at in 0..self.ready.len() {
            self.serve(self.ready[at]);
        }
        self.ready.clear();
    }
}

impl Transport for TcpTransport {
    fn create_producer(&mut self, name: &str, topic: usize, listener: Hears) -> Result<(), RunError> {
        let builder = self.session.client.producer(&self.session.topic(topic)).name(name);
        let created = self.runtime.block_on(builder.create());
        let producer = created.map_err(|error| RunError::Server(format!("cannot create {name}: {error}")))?;
        let index = self.connections.len();
        let waker = Waker::from(Arc::new(ReadyWaker { index, ready: self.wakes.clone() }));
        self.connections.push(Connection { producer, listener, waker });
        // Register the waker, and answer the pings that earlier connections get during a long setup.
        self.serve(index);
        self.serve_woken();
        Ok(())
    }

    fn publish(&mut self, index: usize, entries: &mut Vec<Publish>) {
        let producer = &mut self.connections[index].producer;
        for entry in entries.drain(..) {
            if let Err(error) = producer.send(entry.sequence, &entry.payload) {
                self.session.fail(producer.name(), &error);
            }
        }
        self.serve(index);
    }

    /// Blocks until a connection is ready or the timer ticks, unless the last pass made progress.
    fn wait(&mut self, idle: u32) {
        if idle == 0 {
            return self.keep_alive();
        }
        self.runtime.block_on(poll_fn(|cx| {
            if let Poll::Ready(index) = self.woken.poll_recv(cx) {
                self.ready.extend(index);
                return Poll::Ready(());
            }
            self.tick.poll_tick(cx).map(drop)
        }));
        self.serve_woken();
    }

    fn keep_alive(&mut self) {
        // Yielding makes the runtime check its sockets and timers without blocking.
        self.runtime.block_on(tokio::task::yield_now());
        self.serve_woken();
    }

    fn unread(&self, _topic: usize) -> u64 {
        0
    }

    fn key_format(&self) -> KeyFormat {
        KeyFormat::Text
    }

    fn takes_turns(&self) -> bool {
        true
    }
}
