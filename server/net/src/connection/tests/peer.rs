//! The client's side of a connection, which checks every response against what it has sent.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Waker;

use bytes::BufMut;
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_test_support::wait_until;
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, command};
use folio_wire::{Entry, message};

use super::Counts;
use crate::connection::generate::Random;
use crate::connection::{Connection, Violation};

/// The `SEND`s with one producer ID.
#[derive(Default)]
struct Sends {
    unanswered: VecDeque<u64>,
    /// Whether a `SEND` was answered since the producer was last closed. If so, none may be skipped.
    is_contiguous: bool,
    is_open: bool,
}

pub(super) struct Peer {
    pub(super) connection: Connection,
    pub(super) is_closed: bool,
    /// Whether the input was mutated, so that the responses are unpredictable.
    is_mutated: bool,
    /// The bytes that the connection has yet to receive.
    input: Vec<u8>,
    /// The start of an incomplete response.
    output: Vec<u8>,
    /// The last request ID or sequence ID. They are unique.
    last_id: u64,
    requests: BTreeMap<u64, Command>,
    /// The requests of producers that wait for exclusive access.
    waiting: Vec<u64>,
    producers: BTreeMap<u64, Sends>,
    message_ids: Vec<command::MessageId>,
}

impl Peer {
    pub(super) fn new(service: &Arc<Service>) -> Self {
        let (mut input, address) = (Vec::new(), (Ipv4Addr::LOCALHOST, 0).into());
        Command::Connect(command::Connect::default()).encode_frame(0, &mut input);
        Self {
            connection: Connection::new(Arc::clone(service), Client::new(address, address, false)),
            is_closed: false,
            is_mutated: false,
            input,
            output: Vec::new(),
            last_id: 0,
            requests: BTreeMap::new(),
            waiting: Vec::new(),
            producers: BTreeMap::new(),
            message_ids: Vec::new(),
        }
    }

    /// Appends a random command to the input.
    pub(super) fn generate(&mut self, random: &mut Random) {
        self.last_id += 1;
        let producer_id = random.pick(&[0, 1, u64::MAX]);
        let sends = self.producers.entry(producer_id).or_default();
        if sends.is_open && random.below(3) > 0 || random.below(500) == 0 {
            let (sequence_id, entry) = (self.last_id, random.entry(self.last_id));
            sends.unanswered.push_back(sequence_id);
            let send = Command::Send(message!(command::Send { producer_id, sequence_id }));
            send.encode_frame(entry.len(), &mut self.input);
            return self.input.extend(entry);
        }
        let (command, needs_response) = random.command(self.last_id, &self.message_ids);
        command.encode_frame(0, &mut self.input);
        if let Command::CloseProducer(close) = &command {
            self.producers.entry(close.producer_id).or_default().is_open = false;
        }
        if needs_response {
            self.requests.insert(self.last_id, command);
        }
    }

    /// Changes a byte of the input, and closes the connection after the responses.
    pub(super) fn mutate(&mut self, random: &mut Random, counts: &mut Counts) {
        self.generate(random);
        let index = random.below(self.input.len().min(200));
        self.input[index] ^= random.pick(&[1, 2, 8, 0x80, 0xff]);
        self.is_mutated = true;
        counts.add("mutation");
        self.settle(counts);
        self.is_closed = true;
    }

    /// Passes up to `bytes` of input to the connection, if it is reading.
    pub(super) fn feed(&mut self, bytes: usize, counts: &mut Counts) {
        if self.is_closed || !self.connection.wants_input() {
            return;
        }

        let bytes = bytes.min(self.input.len());
        let result = if let Some(mut buffer) = self.connection.own_buffer() {
            counts.add("own-buffer");
            buffer.put_slice(self.input.drain(..bytes.min(buffer.remaining_mut())).as_slice());
            self.connection.receive_in_place()
        } else {
            self.connection.receive(self.input.drain(..bytes).as_slice())
        };
        if let Err(violation) = result {
            assert!(self.is_mutated || matches!(violation, Violation::UnknownProducer(_)), "{violation}");
            counts.add("violation");
            self.is_closed = true;
        } else if self.connection.partial_frame().is_some() {
            counts.add("split");
        }
    }

    /// Lets the connection handle its events, and checks up to `bytes` of its output.
    pub(super) fn poll(&mut self, bytes: usize, counts: &mut Counts) {
        self.connection.handle_events(Waker::noop());
        let (output, mut slices) = (self.connection.output(), [IoSlice::new(&[]); 64]);
        let (count, start) = (output.slices(&mut slices), self.output.len());
        for slice in &slices[..count] {
            self.output.extend_from_slice(&slice[..slice.len().min(bytes - (self.output.len() - start))]);
        }
        output.advance(self.output.len() - start);
        let received = std::mem::take(&mut self.output);
        let mut rest = &received[..];
        while let Some((frame, after)) = Frame::split(rest, MAX_FRAME_BYTES).unwrap() {
            self.check(frame, counts);
            rest = after;
        }
        self.output = rest.to_vec();
    }

    /// Sends all input, and waits until every request and `SEND` has its response.
    pub(super) fn settle(&mut self, counts: &mut Counts) {
        wait_until("every request is answered", || {
            self.feed(usize::MAX, counts);
            if self.is_closed {
                return true;
            }
            self.poll(usize::MAX, counts);
            let connection = &mut self.connection;
            let is_idle = connection.requests + connection.unanswered + connection.output().len() == 0;
            let is_answered = self.requests.keys().all(|id| self.waiting.contains(id))
                && self
                    .producers
                    .values()
                    .all(|sends| !sends.is_open || !sends.is_contiguous || sends.unanswered.is_empty());
            is_idle && self.input.is_empty() && (is_answered || self.is_mutated)
        });
        assert!(self.is_closed || self.output.is_empty(), "the output ends inside a frame");
    }

    /// Stops the connection as a shutdown does, with messages in flight.
    pub(super) fn drain(&mut self, counts: &mut Counts) {
        self.feed(usize::MAX, counts);
        self.connection.mailbox().drain();
        wait_until("the connection is drained", || {
            self.poll(usize::MAX, counts);
            self.connection.is_drained()
        });
        assert_eq!((self.connection.unanswered, self.connection.paused_producers), (0, 0));
        counts.add("drain");
        self.is_closed = true;
    }

    fn check(&mut self, frame: Frame<'_>, counts: &mut Counts) {
        let response = frame.decode().unwrap();
        counts.add(format!("{response:?}").split('(').next().unwrap());
        assert_eq!(Entry::parse(frame.payload).is_ok(), matches!(response, Command::Message(_)));
        if self.is_mutated {
            return;
        }
        let is_error = matches!(response, Command::Error(_));
        let request_id = match response {
            Command::SendReceipt(receipt) => {
                if receipt.message_id.unwrap().entry < 0 {
                    counts.add("duplicate");
                }
                return self.check_order(receipt.producer_id, receipt.sequence_id);
            }
            Command::SendError(error) => return self.check_order(error.producer_id, error.sequence_id),
            Command::Message(message) => return self.message_ids.push(message.message_id),
            Command::CloseProducer(close) => return self.on_closed(close.producer_id),
            // A waiting producer may never get its second response.
            Command::ProducerSuccess(success) if !success.producer_ready() => {
                return self.waiting.push(success.request_id);
            }
            Command::ProducerSuccess(response) => response.request_id,
            Command::Success(response) => response.request_id,
            Command::Error(response) => response.request_id,
            Command::AckResponse(response) => response.request_id(),
            Command::ConsumerStatsResponse(response) => response.request_id,
            Command::GetLastMessageIdResponse(response) => response.request_id,
            Command::GetTopicsResponse(response) => response.request_id,
            Command::LookupResponse(response) => response.request_id,
            Command::NewTxnResponse(response) => response.request_id,
            Command::PartitionedMetadataResponse(response) => response.request_id,
            Command::WatchTopicsSuccess(response) => response.request_id,
            _ => return,
        };
        match self.requests.remove(&request_id).expect("a response needs an unanswered request") {
            Command::Producer(request) if !is_error => {
                self.producers.entry(request.producer_id).or_default().is_open = true;
            }
            Command::CloseProducer(request) => self.on_closed(request.producer_id),
            _ => {}
        }
    }

    fn on_closed(&mut self, producer_id: u64) {
        let sends = self.producers.entry(producer_id).or_default();
        (sends.is_open, sends.is_contiguous) = (false, false);
    }

    fn check_order(&mut self, producer_id: u64, sequence_id: u64) {
        let sends = self.producers.get_mut(&producer_id).unwrap();
        let index =
            sends.unanswered.binary_search(&sequence_id).expect("a response is repeated or out of order");
        assert!(index == 0 || !sends.is_contiguous, "{sequence_id} overtook {:?}", sends.unanswered);
        sends.unanswered.drain(..=index);
        sends.is_contiguous = true;
    }
}
