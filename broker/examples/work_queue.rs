//! A work queue with retries and a dead-letter topic, built on a `Shared` subscription.
//!
//! Each job goes to a worker that has capacity. A failed job is negatively acknowledged and redelivered after
//! a short delay, possibly to another worker. Once its redelivery count reaches a limit, it is moved to a
//! dead-letter topic. If a worker crashes, its jobs are redelivered to the others.
//!
//! Usage: `work_queue [jobs]`
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example uses the standard library's threads and clock"
)]

use std::error::Error;
use std::thread;
use std::time::Duration;

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, ReceiveError, ask, wait};
use folio_broker::{Broker, BrokerOptions, BrokerParts, SubscriptionType};
use folio_executor::OrderedExecutor;
use folio_ledger::CacheOptions;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};

/// Number of times a job is redelivered before it is moved to the dead-letter topic.
const MAX_REDELIVERIES: u32 = 3;

type BoxError = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), BoxError> {
    let jobs: usize = std::env::args().nth(1).map_or(Ok(2_000), |jobs| jobs.parse())?;
    let pool = OrderedExecutor::builder().threads(2).build()?;
    // Use `FileStorage` and `RedbMetadata` instead for durable storage.
    let parts =
        BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
    let mut options = BrokerOptions::default();
    // Retain all messages, because the subscription to the dead-letter topic is created last.
    (options.topic.ledger.retention_time, options.topic.ledger.retention_bytes) = (None, None);
    let broker = Broker::new(options, parts)?;

    let workers: Vec<_> = (0..4)
        .map(|number| {
            let broker = broker.clone();
            // Worker 0 simulates a crash: it exits without processing any job.
            thread::spawn(move || run_worker(&broker, if number == 0 { 0 } else { usize::MAX }))
        })
        .collect();
    let producer = Producer::new(&broker, "jobs", ProducerSettings::default());
    let mut sent = Vec::new();
    for job in 0..jobs {
        wait(producer.room());
        sent.push(producer.send(job.to_string())?);
    }
    for job in sent {
        wait(job)?;
    }
    terminate(&broker, "jobs")?;
    let mut done = 0;
    for worker in workers {
        done += worker.join().map_err(|_| "a worker panicked")??;
    }

    terminate(&broker, "dead-letters")?;
    let dead_letters =
        Consumer::join(&broker, "dead-letters", "audit", ConsumerSettings::new(SubscriptionType::Exclusive));
    let mut failed = 0;
    while let Ok(job) = wait(dead_letters.receive()) {
        dead_letters.acknowledge(&job)?;
        failed += 1;
    }
    println!("{jobs} jobs: {done} done, {failed} dead-lettered");

    drop((producer, dead_letters));
    wait(ask(|done| broker.shutdown(done)))?;
    drop(broker);
    let _unfinished = pool.join();
    if (done, failed) == (jobs - jobs.div_ceil(100), jobs.div_ceil(100)) {
        Ok(())
    } else {
        Err("expected each job to be completed or dead-lettered exactly once".into())
    }
}

/// Simulates a job and returns `true` on success. Every 10th job fails once, and every 100th always fails.
fn try_process(job: usize, redeliveries: u32) -> bool {
    !job.is_multiple_of(100) && (!job.is_multiple_of(10) || redeliveries > 0)
}

/// Completes up to `max_jobs` jobs, and returns how many it completed.
fn run_worker(broker: &Broker, max_jobs: usize) -> Result<usize, BoxError> {
    let mut settings = ConsumerSettings::new(SubscriptionType::Shared);
    (settings.queue, settings.retry_after) = (50, Duration::from_millis(5));
    let consumer = Consumer::join(broker, "jobs", "workers", settings);
    let mut dead_letters = None;
    let mut done = 0;
    while done < max_jobs {
        let job = match wait(consumer.receive()) {
            Ok(job) => job,
            Err(ReceiveError::Ended) => break,
            Err(error) => return Err(error.into()),
        };
        let number = std::str::from_utf8(&job.payload)?.parse()?;
        if try_process(number, job.redeliveries) {
            done += 1;
        } else if job.redeliveries < MAX_REDELIVERIES {
            consumer.negative_acknowledge(&job);
            continue;
        } else {
            let dead_letters = dead_letters
                .get_or_insert_with(|| Producer::new(broker, "dead-letters", ProducerSettings::default()));
            // Acknowledge the job only after the dead-letter topic has stored it.
            wait(dead_letters.send(job.payload.clone())?)?;
        }
        consumer.acknowledge(&job)?;
    }
    Ok(done)
}

/// Terminates `topic`, so that its consumers stop after the last message.
fn terminate(broker: &Broker, topic: &str) -> Result<(), BoxError> {
    let topic = wait(ask(|done| broker.topic(topic, done)))?;
    wait(ask(|done| topic.terminate(done)))?;
    Ok(())
}
