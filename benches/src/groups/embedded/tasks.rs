//! The workload on the async client API.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};

use folio_broker::client::{Consumer, Producer};
use folio_broker::{Broker, Error};

use super::{PAYLOAD, SUBSCRIPTION, TOPIC, Workload, keys};
use crate::runner::{Mark, Sample, sample_between};

pub(super) fn run(broker: &Broker, workload: Workload) -> Sample {
    let runtime = tokio::runtime::Builder::new_multi_thread().build().expect("the runtime should start");
    let (finished, all_received) = channel();
    let (remaining, keys) = (Arc::new(AtomicU64::new(workload.messages)), Arc::new(keys()));
    let connect = async {
        for _ in 0..workload.consumers {
            let builder = broker.consumer(TOPIC, SUBSCRIPTION);
            let consumer = if workload.consumers > 1 { builder.key_shared() } else { builder }.await?;
            tokio::spawn(consume(consumer, Arc::clone(&remaining), finished.clone()));
        }
        let mut producers = Vec::new();
        for _ in 0..workload.producers {
            producers.push(broker.producer(TOPIC).await?);
        }
        Ok::<_, Error>(producers)
    };
    let producers = runtime.block_on(connect).expect("the clients should connect");
    drop(finished);
    let senders = workload.senders.unwrap_or(1);
    let messages = workload.messages / workload.producers / senders;
    let start = Mark::now();
    let tasks: Vec<_> = (0..senders)
        .flat_map(|_| producers.iter().cloned())
        .map(|producer| {
            runtime.spawn(produce(producer, Arc::clone(&keys), messages, workload.senders.is_some()))
        })
        .collect();
    for task in tasks {
        runtime.block_on(task).expect("the task should not panic").expect("the sends should succeed");
    }
    all_received.recv().expect("the consumers should not fail");
    sample_between(start, Mark::now(), workload.messages)
}

async fn produce(
    producer: Producer,
    keys: Arc<Vec<String>>,
    messages: u64,
    waits: bool,
) -> Result<(), Error> {
    for (_, key) in (0..messages).zip(keys.iter().cycle()) {
        let message = producer.message(PAYLOAD).key(key);
        if waits {
            message.send().await?;
        } else {
            message.enqueue().await?;
        }
    }
    Ok(producer.flush().await?)
}

async fn consume(
    mut consumer: Consumer,
    remaining: Arc<AtomicU64>,
    finished: Sender<()>,
) -> Result<(), Error> {
    while let Some(message) = consumer.next().await {
        let message = message?;
        black_box((&message.key, &message.payload));
        consumer.acknowledge(&message)?;
        if remaining.fetch_sub(1, Ordering::Relaxed) == 1 {
            finished.send(()).expect("the trial should be waiting");
        }
    }
    Ok(())
}
