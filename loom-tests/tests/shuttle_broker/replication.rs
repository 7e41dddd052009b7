//! A replicator's turn against acknowledgements, read completions and termination.

use std::sync::Mutex as StdMutex;

use bytes::Bytes;
use folio_broker::{
    Message, PayloadFormat, ProducerOptions, Publish, RemoteConnector, RemoteError, RemoteListener,
    RemoteOptions, RemoteProducer, ReplicationStream, Topic,
};
use folio_ledger::{Answer, Done, Policy, Position};
use folio_sync::test_util::{shuttle_check, spurious_every};
use folio_sync::{Arc, Mutex, thread};
use folio_wire::{Entry, Metadata};

use super::fixture::{Fixture, NO_ROLLOVER, PublishCounter, SCHEDULES, block_on};

const ENTRIES: u64 = 4;

/// A remote whose acknowledgements the test's thread sends.
#[derive(Clone)]
struct Remote {
    state: Arc<Mutex<RemoteState>>,
    test_thread: thread::Thread,
    /// The number of producers that have not been dropped.
    open: Arc<StdMutex<usize>>,
}

#[derive(Default)]
struct RemoteState {
    listener: Option<Arc<Box<dyn RemoteListener>>>,
    sent: Vec<Position>,
}

impl Remote {
    /// Blocks until `count` entries have been sent. A lost wake-up shows as a deadlock.
    fn wait_for(&self, count: usize) -> (Arc<Box<dyn RemoteListener>>, Position) {
        loop {
            let state = self.state.lock();
            if let (Some(listener), Some(position)) = (&state.listener, state.sent.get(count - 1)) {
                return (Arc::clone(listener), *position);
            }
            drop(state);
            thread::park();
        }
    }

    fn sent(&self) -> Vec<i64> {
        self.state.lock().sent.iter().map(|position| position.entry).collect()
    }
}

impl RemoteConnector for Remote {
    fn connect(
        &self,
        _: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError> {
        folio_ledger::ask(|done: Done<Box<dyn RemoteProducer>, _>| {
            let previous = self.state.lock().listener.replace(Arc::new(listener));
            drop(previous);
            *self.open.lock().unwrap() += 1;
            done.complete(Ok(Box::new(Connection(self.clone()))));
        })
    }
}

struct Connection(Remote);

impl RemoteProducer for Connection {
    fn send(&mut self, entries: Vec<Message>) {
        self.0.state.lock().sent.extend(entries.iter().map(|entry| entry.position));
        self.0.test_thread.unpark();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        *self.0.open.lock().unwrap() -= 1;
    }
}

/// Opens a topic that replicates one entry per read, and starts a thread that publishes to it.
fn replicate(
    fixture: &Fixture,
    max_pending: usize,
    step_budget: u32,
) -> (Topic, Remote, thread::JoinHandle<()>) {
    let mut options = fixture.broker.options();
    options.topic.contents = PayloadFormat::Entries;
    fixture.broker.set_options(options).unwrap();
    let remote = Remote { state: Arc::default(), test_thread: thread::current(), open: Arc::default() };
    fixture.broker.register_cluster("eu", remote.clone());
    let topic = block_on(fixture.broker.topic("orders")).unwrap();
    let mut options = RemoteOptions::geo("us", "eu");
    (options.max_pending, options.read_batch, options.step_budget) = (max_pending, 1, step_budget);
    block_on(topic.add_remote(options)).unwrap();
    let mut producer =
        block_on(topic.producer(ProducerOptions::default(), PublishCounter::default())).unwrap();
    let publisher = thread::spawn(move || {
        for sequence in 0..ENTRIES {
            let entry = Entry::new(Metadata::new("one", sequence, 0), b"").encode().unwrap();
            let _backpressure = producer.publish(Publish::new(sequence, Bytes::from(entry)));
        }
    });
    (topic, remote, publisher)
}

/// With a full window, only an acknowledgement wakes the replicator, so none may be lost.
#[test]
fn acknowledgement_races_the_end_of_a_turn() {
    for (completion, max_pending, step_budget) in
        [(Policy::Inline, 1, 64), (Policy::Inline, 1, 1), (Policy::Affine, 2, 64)]
    {
        shuttle_check("acknowledge, end of turn", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(completion, NO_ROLLOVER);
            let (topic, remote, publisher) = replicate(&fixture, max_pending, step_budget);
            for count in 1..=4 {
                let (listener, position) = remote.wait_for(count);
                listener.acknowledged(position);
            }
            publisher.join().unwrap();
            block_on(topic.pause_remote("eu")).unwrap();
            assert_eq!((remote.sent(), topic.remote("eu").unwrap().backlog), (vec![0, 1, 2, 3], 0));
            drop((topic, remote));
            fixture.shut_down();
        });
    }
}

/// A read or an acknowledgement that completes during termination affects no later replicator.
#[test]
fn termination_races_late_completions() {
    for completion in [Policy::Inline, Policy::Affine] {
        shuttle_check("terminate, complete", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(completion, NO_ROLLOVER);
            let (topic, remote, publisher) = replicate(&fixture, 10, 64);
            let (listener, first) = remote.wait_for(1);
            let acknowledger = thread::spawn(move || listener.acknowledged(first));
            block_on(topic.pause_remote("eu")).unwrap();
            let before = remote.sent();
            assert!(before.iter().copied().eq((0..).take(before.len())));
            assert_eq!((*remote.open.lock().unwrap(), topic.ledger().cursors()[0].is_open), (0, false));
            let resumes_at = topic.ledger().cursors()[0].mark_deleted.entry;
            publisher.join().unwrap();
            assert_eq!(remote.sent(), before, "entries were sent after the pause");
            block_on(topic.resume_remote("eu")).unwrap();
            let expected = [before, (resumes_at..4).collect()].concat();
            remote.wait_for(expected.len());
            acknowledger.join().unwrap();
            assert!(resumes_at <= 1, "an entry was skipped");
            assert_eq!(remote.sent(), expected);
            drop((topic, remote));
            fixture.shut_down();
        });
    }
}
