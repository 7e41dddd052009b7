//! Drives the async API on a broker whose executors and clock the test controls.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use folio_broker::client::{Consumer, Producer, Received};
use folio_broker::{Error, ErrorKind, Position, Published, TopicOptions};

use crate::support::node::TestNode;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_hours(1);

/// Returns a broker with default options that the builder has started.
pub(crate) fn broker() -> TestNode {
    TestNode::built(TopicOptions::default())
}

impl TestNode {
    /// Polls `future` and runs the broker until neither makes progress. No time passes.
    pub(crate) fn poll<F: Future>(&self, mut future: Pin<&mut F>) -> Poll<F::Output> {
        loop {
            let poll = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if poll.is_ready() || self.worker.queued() + self.dispatcher.queued() == 0 {
                return poll;
            }
            while self.worker.run_all() + self.dispatcher.run_all() > 0 {}
        }
    }

    /// Returns the output of a future that must complete without time passing.
    #[track_caller]
    pub(crate) fn done<F: IntoFuture>(&self, future: F) -> F::Output {
        match self.poll(pin!(future.into_future())) {
            Poll::Ready(output) => output,
            Poll::Pending => panic!("the future is still pending"),
        }
    }

    #[track_caller]
    pub(crate) fn ok<T, E: std::fmt::Debug>(&self, future: impl IntoFuture<Output = Result<T, E>>) -> T {
        self.done(future).unwrap()
    }

    #[track_caller]
    pub(crate) fn error<T>(&self, future: impl IntoFuture<Output = Result<T, Error>>) -> Error {
        self.done(future).err().expect("the operation should fail")
    }

    #[track_caller]
    pub(crate) fn error_kind<T>(&self, future: impl IntoFuture<Output = Result<T, Error>>) -> ErrorKind {
        self.error(future).kind()
    }

    /// Lets `time` pass in steps, so that timers which set other timers all fire.
    pub(crate) fn pass(&self, time: Duration, step: Duration) {
        for _ in 0..time.as_nanos().div_ceil(step.as_nanos()) {
            self.timers.advance(step);
            while self.worker.run_all() + self.dispatcher.run_all() > 0 {}
        }
    }

    pub(crate) fn producer(&self) -> Producer {
        self.ok(self.broker.producer("orders"))
    }

    pub(crate) fn consumer(&self) -> Consumer {
        self.ok(self.broker.consumer("orders", "billing"))
    }

    /// Stores one message, and returns its position.
    #[track_caller]
    pub(crate) fn send(&self, producer: &Producer, payload: impl Into<Bytes>) -> Position {
        match self.ok(producer.message(payload).send()) {
            Published::At(position) => position,
            Published::Duplicate => panic!("the message is a duplicate"),
        }
    }

    /// Stores one message in a ledger of its own, and leaves the topic closed.
    pub(crate) fn send_and_unload(&self, topic: &str, payload: impl Into<Bytes>) {
        self.send(&self.ok(self.broker.producer(topic)), payload);
        // The dropped producer must disconnect first, or it would open the topic again.
        self.run();
        self.ok(self.broker.unload_topic(topic));
    }

    /// Stores a message for each number.
    pub(crate) fn send_numbers(&self, producer: &Producer, numbers: std::ops::Range<u32>) {
        for number in numbers {
            self.ok(producer.message(number.to_string()).enqueue());
        }
        self.ok(producer.flush());
    }

    /// Receives what is available without acknowledging it.
    #[track_caller]
    pub(crate) fn available(&self, consumer: &Consumer) -> Vec<Received> {
        let mut messages = Vec::new();
        while let Poll::Ready(message) = self.poll(pin!(consumer.receive())) {
            messages.push(message.unwrap());
        }
        messages
    }

    /// Receives and acknowledges what is available, and returns the payloads.
    #[track_caller]
    pub(crate) fn drain(&self, consumer: &Consumer) -> Vec<String> {
        let mut all = Vec::new();
        while let Poll::Ready(message) = self.poll(pin!(consumer.receive())) {
            let message = message.unwrap();
            consumer.acknowledge(&message).unwrap();
            all.extend(payloads(&[message]));
        }
        all
    }

    /// Closes the broker, and starts another on the same stores at the same wall-clock time.
    pub(crate) fn restart(self) -> Self {
        self.ok(self.broker.close());
        self.next_at_same_time()
    }

    /// Starts another broker on the same stores at the same wall-clock time, as if this one had crashed.
    pub(crate) fn next_at_same_time(&self) -> Self {
        let next = self.successor();
        next.clock.set_wall(folio_sync::time::Clock::wall(&self.clock));
        next
    }

    /// Moves the wall clock forward without firing timers.
    pub(crate) fn jump(&self, time: Duration) {
        self.clock.set_wall(folio_sync::time::Clock::wall(&self.clock) + time);
    }
}

pub(crate) fn payloads(messages: &[Received]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
}
