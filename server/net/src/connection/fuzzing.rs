//! The entry points of the fuzz target that covers the frame decoder and the connection.
//!
//! An input is a list of steps with a separator between them, so that a mutation that changes the length of
//! one step leaves the others intact. The first byte of a step selects one of two connections and an action.
#![allow(clippy::disallowed_methods, reason = "it waits for the broker's threads")]

use std::io::IoSlice;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use folio_broker::{BrokerBuilder, wait};
use folio_service::catalog::Key;
use folio_service::config::Settings;
use folio_service::names::TopicName;
use folio_service::security::Security;
use folio_service::service::Service;
use folio_service::topics::partitions::PARTITIONS;
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, command};
use folio_wire::{Entry, message};

use super::generate::Random;
use super::{Client, Connection};

const STEP_SEPARATOR: [u8; 2] = [0xfe, 0xfe];
const PAYLOAD_SEPARATOR: [u8; 2] = [0xfd, 0xfd];

/// Sends the rest of the step as it is.
const BYTES: u8 = 0;
/// Sends a command and its payload with the right sizes before them.
const FRAME: u8 = 1;
/// Like [`FRAME`], and then waits for all responses.
const REQUEST: u8 = 2;
const TIMER: u8 = 3;
/// Stops the connection as a shutdown does.
const DRAIN: u8 = 4;
/// Replaces the connection with one that has yet to send `CONNECT`.
const RECONNECT: u8 = 5;
const ACTIONS: u8 = 6;

/// Runs the steps in `data` against a new in-memory server.
///
/// # Panics
/// Panics if a response is malformed, a request gets none, or a producer or consumer outlives its connection.
pub fn connection(data: &[u8]) {
    let service = start_service();
    let mut peers = [Peer::connect(&service), Peer::connect(&service)];
    let mut rest = data;
    while !rest.is_empty() {
        let step;
        (step, rest) = split_once(rest, STEP_SEPARATOR);
        let Some((&selector, bytes)) = step.split_first() else { continue };
        let (peer, action) = (&mut peers[usize::from(selector & 1)], selector / 2 % ACTIONS);
        if action == RECONNECT {
            *peer = Peer::new(&service);
        } else if !peer.act(action, bytes) {
            *peer = Peer::connect(&service);
        }
    }
    drop(peers);
    spin_until("the totals are 0", || service.producers.get() + service.consumers.get() == 0);
    wait(service.topics.close()).expect("an in-memory store cannot fail");
}

/// Returns an input in which two clients publish, consume and send random commands.
pub fn connection_seed(seed: u64) -> Vec<u8> {
    let (mut random, mut input) = (Random(seed), Vec::new());
    let mut push = |selector: u8, command: &Command, payload: &[u8]| {
        let mut frame = Vec::new();
        command.encode_frame(payload.len(), &mut frame);
        let (command, separator) = match selector / 2 {
            BYTES => (&frame[..], &[][..]),
            _ => (&frame[8..], &PAYLOAD_SEPARATOR[..]),
        };
        input.extend([&[selector], command, separator, payload, &STEP_SEPARATOR].concat());
    };
    let topic = random.topic().to_owned();
    let subscribe = message!(command::Subscribe {
        topic: topic.clone(),
        subscription: "a".to_owned(),
        subscription_type: random.pick(&[0, 1, 2, 3]),
    });
    push(2 * REQUEST, &Command::Producer(message!(command::Producer { topic })), &[]);
    push(2 * REQUEST + 1, &Command::Subscribe(subscribe), &[]);
    push(2 * REQUEST + 1, &Command::Flow(message!(command::Flow { permits: 5 })), &[]);
    for id in 0..12 {
        let selector = 2 * random.pick(&[BYTES, FRAME, REQUEST, REQUEST]);
        let entry = random.entry(id);
        if id % 3 == 0 && entry.len() < 200 {
            push(selector, &Command::Send(message!(command::Send { sequence_id: id })), &entry);
        } else {
            push(selector + random.pick(&[0, 1]), &random.command(id, &[]).0, &[]);
        }
    }
    input.push(2 * random.pick(&[TIMER, DRAIN, RECONNECT]));
    input
}

/// Starts a service that has the partitioned topic `parts`, with deduplication.
fn start_service() -> Arc<Service> {
    let settings = Settings::default();
    let security = Security::new(&settings.security, false).expect("the defaults are valid");
    let service =
        Service::start(settings, security, None, |broker: BrokerBuilder| broker.threads(1).in_memory());
    let service = service.expect("the defaults are valid");
    let key = Key::topic(&TopicName::parse("parts").expect("the name is valid"));
    let stored = service.catalog.update(&key, |record| {
        record.set(PARTITIONS, 1);
        record.set("deduplication", true);
    });
    wait(stored).expect("an in-memory store cannot fail");
    service
}

/// Returns the bytes before and after the first `separator`.
fn split_once(bytes: &[u8], separator: [u8; 2]) -> (&[u8], &[u8]) {
    let found = bytes.windows(2).position(|pair| pair == separator);
    found.map_or((bytes, &[]), |at| (&bytes[..at], &bytes[at + 2..]))
}

fn spin_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

struct Peer {
    connection: Connection,
    /// The start of an incomplete response.
    output: Vec<u8>,
}

impl Peer {
    fn new(service: &Arc<Service>) -> Self {
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let connection = Connection::new(Arc::clone(service), Client::new(address, address, false));
        Self { connection, output: Vec::new() }
    }

    fn connect(service: &Arc<Service>) -> Self {
        let (mut peer, mut frame) = (Self::new(service), Vec::new());
        Command::Connect(command::Connect::default()).encode_frame(0, &mut frame);
        assert!(peer.act(BYTES, &frame), "the handshake failed");
        peer
    }

    /// Performs `action`. Returns `false` if the connection is closed.
    fn act(&mut self, action: u8, bytes: &[u8]) -> bool {
        match action {
            BYTES => !self.connection.wants_input() || self.connection.receive(bytes).is_ok(),
            FRAME => {
                let (command, payload) = split_once(bytes, PAYLOAD_SEPARATOR);
                let [total, size] = [4 + command.len() + payload.len(), command.len()]
                    .map(|size| u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes());
                self.act(BYTES, &[&total, &size, command, payload].concat())
            }
            REQUEST => {
                let is_open = self.act(FRAME, bytes);
                if is_open {
                    self.poll_until("every request is answered", |connection| {
                        connection.requests + connection.unanswered + connection.output.len() == 0
                    });
                    assert!(self.output.is_empty(), "the output ends inside a frame");
                }
                is_open
            }
            TIMER => self.connection.on_timer(false).is_ok(),
            _ => {
                self.connection.mailbox().drain();
                self.poll_until("the connection is drained", Connection::is_drained);
                false
            }
        }
    }

    /// Lets the connection handle its events, and decodes its output, until `condition` holds.
    fn poll_until(&mut self, what: &str, condition: fn(&Connection) -> bool) {
        spin_until(what, || {
            self.connection.handle_events(Waker::noop());
            let (output, mut slices) = (self.connection.output(), [IoSlice::new(&[]); 64]);
            let (count, start) = (output.slices(&mut slices), self.output.len());
            for slice in &slices[..count] {
                self.output.extend_from_slice(slice);
            }
            output.advance(self.output.len() - start);
            let mut rest = &self.output[..];
            while let Some((frame, after)) = Frame::split(rest, MAX_FRAME_BYTES).expect("a malformed frame") {
                let is_message = matches!(frame.decode().expect("a malformed command"), Command::Message(_));
                assert_eq!(Entry::parse(frame.payload).is_ok(), is_message);
                rest = after;
            }
            self.output = rest.to_vec();
            condition(&self.connection)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A short run of the fuzz target.
    #[test]
    fn seeds_and_their_mutations_get_well_formed_responses() {
        for seed in 0..10 {
            let mut input = connection_seed(seed);
            connection(&input);
            let index = Random(seed).below(input.len());
            input[index] ^= 0x81;
            connection(&input);
        }
    }
}
