//! A simulated transport between a replicator and a broker, which the test steps and breaks.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_broker::{
    Message, RemoteConnector, RemoteError, RemoteListener, RemoteProducer, ReplicationStream,
};
use folio_ledger::{Answer, Done, Position};
use folio_sync::{Arc, Mutex};

use crate::support::inject_panic;

type Connected = Done<Box<dyn RemoteProducer>, RemoteError>;

pub(crate) enum Response {
    Acknowledged(Position),
    Failed(RemoteError),
}

/// One attempt to connect, and the connection that results from it.
pub(crate) struct Link {
    pub(crate) source: Arc<dyn RemoteListener>,
    /// The request to connect, until the destination receives it.
    pub(crate) request: Option<(ReplicationStream, Connected)>,
    /// The destination's reply, until the source receives it.
    pub(crate) reply: Option<(Result<Option<Position>, RemoteError>, Connected)>,
    pub(crate) destination: Option<Box<dyn RemoteProducer>>,
    pub(crate) batches: VecDeque<Vec<Message>>,
    pub(crate) responses: VecDeque<Response>,
    /// Whether the source holds the producer.
    pub(crate) is_open: bool,
    /// Whether the source has been notified of a failure.
    pub(crate) has_failed: bool,
    pub(crate) sent: Vec<Position>,
    pub(crate) acknowledged: Option<Position>,
    /// The highest position that any link had acknowledged to the source when this one first sent.
    pub(crate) acknowledged_before: Option<Position>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) links: Vec<Link>,
    pub(crate) sends: u64,
    pub(crate) panics_on_send: bool,
    pub(crate) is_congested: bool,
    /// Runs inside the next `send`.
    pub(crate) during_send: Option<Box<dyn FnOnce() + Send>>,
    is_sending: bool,
    /// Broken invariants. A panic in a callback would be caught by the replicator.
    pub(crate) violations: Vec<&'static str>,
}

#[derive(Clone, Default)]
pub(crate) struct Network(pub(crate) Arc<Mutex<State>>);

impl Network {
    /// Delivers the next request, reply or batch of a link. Returns `false` if it has none.
    pub(crate) fn forward(&self, index: usize, destination: &impl RemoteConnector) -> bool {
        let mut state = self.0.lock();
        let link = &mut state.links[index];
        if let Some((stream, done)) = link.request.take() {
            drop(state);
            let network = self.clone();
            let connected = destination.connect(&stream, Box::new(Responder(self.clone(), index)));
            connected.on_complete(move |result| {
                let link = &mut network.0.lock().links[index];
                let last = result.map(|producer| link.destination.insert(producer).last_position());
                link.reply = Some((last, done));
            });
        } else if let Some((result, done)) = link.reply.take() {
            link.is_open = result.is_ok();
            drop(state);
            done.complete(result.map(|last| Box::new(Sender { network: self.clone(), index, last }) as _));
        } else if let Some(batch) = link.batches.pop_front() {
            let Some(mut producer) = link.destination.take() else { return true };
            drop(state);
            producer.send(batch);
            self.0.lock().links[index].destination = Some(producer);
        } else {
            return false;
        }
        true
    }

    /// Delivers the next response of a link to the source. Returns `false` if it has none.
    pub(crate) fn respond(&self, index: usize) -> bool {
        let mut state = self.0.lock();
        let link = &mut state.links[index];
        let (Some(response), source) = (link.responses.pop_front(), Arc::clone(&link.source)) else {
            return false;
        };
        match response {
            Response::Acknowledged(position) => {
                link.acknowledged = link.acknowledged.max(Some(position));
                drop(state);
                source.acknowledged(position);
            }
            Response::Failed(error) => {
                link.has_failed = true;
                drop(state);
                source.failed(error);
            }
        }
        true
    }

    /// Breaks a link: batches and responses in transit are lost, and the source learns of it later.
    pub(crate) fn cut(&self, index: usize) {
        let mut state = self.0.lock();
        let link = &mut state.links[index];
        link.responses = [Response::Failed(RemoteError::retryable("connection reset"))].into();
        let producer = link.destination.take();
        drop(state);
        drop(producer);
    }
}

impl RemoteConnector for Network {
    fn connect(
        &self,
        stream: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError> {
        folio_ledger::ask(|done| {
            self.0.lock().links.push(Link {
                source: listener.into(),
                request: Some((stream.clone(), done)),
                reply: None,
                destination: None,
                batches: VecDeque::new(),
                responses: VecDeque::new(),
                is_open: false,
                has_failed: false,
                sent: Vec::new(),
                acknowledged: None,
                acknowledged_before: None,
            });
        })
    }
}

struct Responder(Network, usize);

impl RemoteListener for Responder {
    fn acknowledged(&self, position: Position) {
        self.0.0.lock().links[self.1].responses.push_back(Response::Acknowledged(position));
    }

    fn failed(&self, error: RemoteError) {
        self.0.0.lock().links[self.1].responses.push_back(Response::Failed(error));
    }
}

struct Sender {
    network: Network,
    index: usize,
    last: Option<Position>,
}

impl RemoteProducer for Sender {
    fn send(&mut self, entries: Vec<Message>) {
        let mut state = self.network.0.lock();
        if std::mem::take(&mut state.panics_on_send) {
            inject_panic();
        }
        if std::mem::replace(&mut state.is_sending, true) {
            state.violations.push("`send` was called within `send`");
        }
        state.sends += 1;
        let acknowledged = state.links.iter().filter_map(|link| link.acknowledged).max();
        let link = &mut state.links[self.index];
        if link.sent.is_empty() {
            link.acknowledged_before = acknowledged;
        }
        link.sent.extend(entries.iter().map(|entry| entry.position));
        let copy = |entry: &Message| Message::new(entry.position, Bytes::copy_from_slice(&entry.payload));
        link.batches.push_back(entries.iter().map(copy).collect());
        let hook = state.during_send.take();
        drop(state);
        if let Some(hook) = hook {
            hook();
        }
        self.network.0.lock().is_sending = false;
    }

    fn last_position(&self) -> Option<Position> {
        self.last
    }

    fn is_writable(&self) -> bool {
        !self.network.0.lock().is_congested
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        // What is in transit may still arrive, even after a newer link has connected.
        self.network.0.lock().links[self.index].is_open = false;
    }
}
