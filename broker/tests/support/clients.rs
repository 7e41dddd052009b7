//! Clients of a house: what they send and receive.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use folio_broker::client::{Consumer, ConsumerSettings};
use folio_broker::{Deduplication, SubscriptionType, TopicOptions};

use super::house::{House, kept};

/// Counts how often it is woken.
#[derive(Default)]
pub(crate) struct Alarm(pub(crate) AtomicUsize);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Options of topics that keep all of their messages, each once.
pub(crate) fn once() -> TopicOptions {
    let mut options = kept();
    options.deduplication = Some(Deduplication::default());
    options
}

/// What a future says now.
pub(crate) fn look<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// One that is alone, with room for so many messages.
pub(crate) fn consumer(house: &House, queue: u32) -> Consumer {
    let mut settings = ConsumerSettings::new(SubscriptionType::Exclusive);
    settings.queue = queue;
    Consumer::join(&house.broker, "orders", "billing", settings)
}

/// Receives and acknowledges all that there is.
pub(crate) fn receive(house: &House, consumer: &Consumer) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        house.run();
        let Some(message) = consumer.try_receive().expect("it goes on") else { return all };
        consumer.acknowledge(&message).expect("it is still there");
        all.push(String::from_utf8(message.payload.to_vec()).expect("it is text"));
    }
}

pub(crate) fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}
