//! Tests the producers of a connection with an order of events, or a store, that a socket test cannot arrange.

use std::io::IoSlice;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Waker;

use folio_broker::ledger::storage::{Append, Appended, Done, LogStorage, MemoryMetadata, MemoryStorage};
use folio_broker::{ledger as folio_ledger, wait};
use folio_service::config::Settings;
use folio_service::limits::Limits;
use folio_service::security::Security;
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_sync::Mutex;
use folio_test_support::{forward_log_storage, wait_until};
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, command};
use folio_wire::{Entry, Metadata, message};

use crate::connection::Connection;
use crate::connection::mailbox::ProducerEvent;

type HeldAppend = (Append, Done<Appended>);

/// A log that does not answer appends while `held` is set.
#[derive(Default)]
struct SlowLog {
    log: MemoryStorage,
    held: Mutex<Option<Vec<HeldAppend>>>,
}

impl LogStorage for SlowLog {
    forward_log_storage!(self.log => capabilities, create, read, last_confirmed, close, recover, delete, list);

    fn append(&self, append: Append, done: Done<Appended>) {
        let mut held = self.held.lock();
        match &mut *held {
            Some(held) => held.push((append, done)),
            None => self.log.append(append, done),
        }
    }
}

/// Returns a connection that has requested a producer, and has handled no event yet.
fn connect(limits: Limits, log: &Arc<SlowLog>) -> Connection {
    let mut settings = Settings::default();
    settings.limits = limits;
    let security = Security::new(&settings.security, false).unwrap();
    let open =
        |broker: folio_broker::BrokerBuilder| broker.with_stores(Arc::clone(log), MemoryMetadata::new());
    let service = Service::start(settings, security, None, open).unwrap();
    let (address, mut input) = ((Ipv4Addr::LOCALHOST, 0).into(), Vec::new());
    let mut connection = Connection::new(service, Client::new(address, address, false));
    Command::Connect(command::Connect::default()).encode_frame(0, &mut input);
    Command::Producer(message!(command::Producer { topic: "orders".to_owned() })).encode_frame(0, &mut input);
    connection.receive(&input).unwrap();
    connection
}

/// Handles events until the connection has written `count` commands, and returns those.
fn responses(connection: &mut Connection, count: usize) -> Vec<Command> {
    let mut commands = Vec::new();
    wait_until("the connection has responded", || {
        connection.handle_events(Waker::noop());
        let (output, mut bytes) = (connection.output(), Vec::new());
        while output.len() > 0 {
            let mut slices = [IoSlice::new(&[])];
            output.slices(&mut slices);
            let written = slices[0].len();
            bytes.extend_from_slice(&slices[0]);
            output.advance(written);
        }
        let mut rest = &bytes[..];
        while let Some((frame, after)) = Frame::split(rest, MAX_FRAME_BYTES).unwrap() {
            commands.push(frame.decode().unwrap());
            rest = after;
        }
        commands.len() >= count
    });
    commands
}

#[test]
fn a_close_that_overtakes_the_creation_reaches_an_idle_producer() {
    let mut connection = connect(Limits::default(), &Arc::default());
    let key = connection.producers[&0].listener.key;
    connection.on_producer_event(key, ProducerEvent::Closed);
    let responses = responses(&mut connection, 3);
    assert!(
        matches!(responses[1..], [Command::ProducerSuccess(_), Command::CloseProducer(_)]),
        "{responses:?}"
    );
    wait(connection.service.topics.close()).unwrap();
}

#[test]
fn reading_pauses_at_the_byte_limit_while_the_store_is_slow() {
    let mut limits = Limits::default();
    limits.max_message_bytes = 100_000;
    limits.max_buffered_bytes = 1_000_000;
    assert_eq!(messages_until_reading_pauses(limits, 90_000), 12, "the twelfth message exceeds the limit");
}

#[test]
fn one_connection_cannot_fill_the_publish_buffer_with_large_messages() {
    assert_eq!(messages_until_reading_pauses(Limits::default(), 4 << 20), 7);
}

/// Publishes to a store that does not answer until reading pauses, and checks that reading then resumes.
fn messages_until_reading_pauses(limits: Limits, size: usize) -> usize {
    let log = Arc::new(SlowLog::default());
    let mut connection = connect(limits, &log);
    responses(&mut connection, 2);
    *log.held.lock() = Some(Vec::new());
    let mut sequence_id = 0;
    while connection.wants_input() && sequence_id < 100 {
        let entry = Entry::new(Metadata::new("producer", sequence_id, 1), &vec![7; size]).encode().unwrap();
        let mut frame = Vec::new();
        Command::Send(message!(command::Send { sequence_id })).encode_frame(entry.len(), &mut frame);
        connection.receive(&[frame, entry].concat()).unwrap();
        connection.handle_events(Waker::noop());
        sequence_id += 1;
    }
    let count = sequence_id.try_into().unwrap();

    {
        let mut held = log.held.lock();
        for (append, done) in held.take().unwrap() {
            log.log.append(append, done);
        }
    }
    let receipts = responses(&mut connection, count);
    assert!(receipts.iter().all(|receipt| matches!(receipt, Command::SendReceipt(_))), "{receipts:?}");
    wait_until("reading resumes", || {
        connection.handle_events(Waker::noop());
        connection.wants_input()
    });
    assert_eq!(connection.unanswered, 0);
    wait(connection.service.topics.close()).unwrap();
    count
}
