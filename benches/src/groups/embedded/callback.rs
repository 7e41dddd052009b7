//! The workload on the callback API.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Barrier, OnceLock, Weak};
use std::thread::{self, Thread};
use std::time::{SystemTime, UNIX_EPOCH};

use folio_broker::{
    Backpressure, Batch, Broker, Consumer, ConsumerHandle, ConsumerOptions, KeyShared, ProducerListener,
    ProducerOptions, Publish, PublishError, Published, Stored, SubscriptionOptions, SubscriptionType, Topic,
    WriteStatus,
};
use folio_sync::time::Instant;
use folio_wire::{Entry, Metadata};

use super::{PAYLOAD, QUEUE, SUBSCRIPTION, TOPIC, Workload, keys};
use crate::fixtures::answer;
use crate::runner::{Mark, Sample, sample_between};

pub(super) fn run(broker: &Broker, workload: Workload) -> Sample {
    let topic = answer(broker.topic(TOPIC));
    let kind = match workload.consumers {
        1 => SubscriptionType::Exclusive,
        _ => SubscriptionType::KeyShared(KeyShared::default()),
    };
    let subscription = answer(topic.subscribe(SUBSCRIPTION, SubscriptionOptions::new(kind)));
    let ((finished, all_received), remaining) = (channel(), Arc::new(AtomicU64::new(workload.messages)));
    let attach = |_| {
        let (remaining, finished) = (Arc::clone(&remaining), finished.clone());
        let receiver = Arc::new(Receiver { handle: OnceLock::new(), remaining, finished });
        let handle = subscription.consumer(ConsumerOptions::default(), Arc::clone(&receiver));
        let handle = Arc::new(handle.expect("the subscription should accept the consumer"));
        receiver.handle.get_or_init(|| Arc::downgrade(&handle));
        handle.flow(QUEUE);
        handle
    };
    let _handles: Vec<_> = (0..workload.consumers).map(attach).collect();
    let connected = Barrier::new(usize::try_from(workload.producers + 1).expect("there are few producers"));
    let start = thread::scope(|scope| {
        for _ in 0..workload.producers {
            scope.spawn(|| produce(&topic, workload, &connected));
        }
        connected.wait();
        Mark::now()
    });
    all_received.recv().expect("the consumers should not fail");
    sample_between(start, Mark::now(), workload.messages)
}

fn produce(topic: &Topic, workload: Workload, connected: &Barrier) {
    let receipts = Arc::new(Receipts {
        stored: AtomicU64::new(0),
        is_resumed: AtomicBool::new(false),
        sender: thread::current(),
    });
    let mut producer = answer(topic.producer(ProducerOptions::default(), Arc::clone(&receipts)));
    let (messages, keys) = (workload.messages / workload.producers, keys());
    let wait_for_receipts = |count| {
        while receipts.stored.load(Ordering::Acquire) < count {
            thread::park();
        }
    };
    connected.wait();
    for (sequence_id, key) in (0..messages).zip(keys.iter().cycle()) {
        if let Some(in_flight) = workload.senders {
            wait_for_receipts((sequence_id + 1).saturating_sub(in_flight));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut metadata = Metadata::new(producer.name(), sequence_id, now.as_secs() * 1_000);
        metadata.partition_key = Some(key.as_bytes());
        let entry = Entry::new(metadata, &PAYLOAD).encode().expect("the metadata should be valid");
        if producer.publish(Publish::new(sequence_id, entry.into())) == Backpressure::Wait {
            while !receipts.is_resumed.swap(false, Ordering::Acquire) {
                thread::park();
            }
        }
    }
    wait_for_receipts(messages);
}

struct Receipts {
    stored: AtomicU64,
    is_resumed: AtomicBool,
    sender: Thread,
}

impl Receipts {
    fn add(&self, count: u64) {
        self.stored.fetch_add(count, Ordering::Release);
        self.sender.unpark();
    }
}

impl ProducerListener for Receipts {
    fn published(&self, _sequence_id: u64, result: Result<Published, PublishError>, _at: Instant) {
        result.expect("the publish should succeed");
        self.add(1);
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, _at: Instant) {
        self.add(stored.count() as u64);
    }

    fn resumed(&self) {
        self.is_resumed.store(true, Ordering::Release);
        self.sender.unpark();
    }
}

struct Receiver {
    handle: OnceLock<Weak<ConsumerHandle>>,
    remaining: Arc<AtomicU64>,
    finished: Sender<()>,
}

impl Consumer for Receiver {
    fn deliver(&self, Batch { messages, permits, .. }: Batch<'_>) -> WriteStatus {
        let handle = self.handle.get().and_then(Weak::upgrade).expect("the handle is set before `flow`");
        for message in messages.iter() {
            let entry = Entry::parse_trusted(&message.payload).expect("the entry should be valid");
            black_box((entry.metadata.partition_key, entry.payload));
        }
        let positions: Vec<_> = messages.iter().map(|message| message.position).collect();
        handle.acknowledge(&positions).expect("the acknowledgement should succeed");
        handle.flow(permits);
        if self.remaining.fetch_sub(permits.into(), Ordering::Relaxed) == u64::from(permits) {
            self.finished.send(()).expect("the trial should be waiting");
        }
        WriteStatus::On
    }
}
