//! Jobs are shared out to workers, come again when they fail, and are put aside when they have failed too often.
//!
//! Whoever has time gets the next job. A worker that cannot do one gives it back, and it comes again a little later, perhaps to another one; with it comes how often that was so. One that nobody can do goes to
//! a topic of its own, where somebody may look at it. A worker that dies leaves its jobs to the others.
//!
//! usage: `work_queue` [jobs]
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

/// How often a job comes again before it is put aside.
const TRIES: u32 = 3;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let jobs: usize = std::env::args().nth(1).map_or(Ok(2_000), |jobs| jobs.parse())?;
    let pool = OrderedExecutor::builder().threads(2).build()?;
    // In memory; `FileStorage` and `RedbMetadata` make it last.
    let parts =
        BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
    let mut options = BrokerOptions::default();
    // What was put aside is there until somebody looks.
    (options.topic.ledger.retention_time, options.topic.ledger.retention_bytes) = (None, None);
    let broker = Broker::new(options, parts)?;

    let workers: Vec<_> = (0..4)
        .map(|number| {
            let broker = broker.clone();
            // One of them dies before it has done anything of what it was given.
            thread::spawn(move || work(&broker, if number == 0 { 0 } else { usize::MAX }))
        })
        .collect();
    let office = Producer::new(&broker, "jobs", ProducerSettings::default());
    let mut sent = Vec::new();
    for job in 0..jobs {
        wait(office.room());
        sent.push(office.send(job.to_string())?);
    }
    for job in sent {
        wait(job)?;
    }
    end(&broker, "jobs")?;
    let mut done = 0;
    for worker in workers {
        done += worker.join().map_err(|_| "a worker panicked")??;
    }

    end(&broker, "hopeless jobs")?;
    let hopeless = Consumer::join(
        &broker,
        "hopeless jobs",
        "office",
        ConsumerSettings::new(SubscriptionType::Exclusive),
    );
    let mut aside = 0;
    while let Ok(job) = wait(hopeless.receive()) {
        hopeless.acknowledge(&job)?;
        aside += 1;
    }
    println!("{jobs} jobs: {done} done, {aside} put aside");

    drop((office, hopeless));
    wait(ask(|done| broker.shutdown(done)))?;
    drop(broker);
    let _left = pool.join();
    if (done, aside) == (jobs - jobs.div_ceil(100), jobs.div_ceil(100)) {
        Ok(())
    } else {
        Err("each job is done once, or put aside".into())
    }
}

/// Whether a job can be done: every tenth only by the second try, every hundredth never.
fn is_possible(job: usize, redeliveries: u32) -> bool {
    !job.is_multiple_of(100) && (!job.is_multiple_of(10) || redeliveries > 0)
}

/// Does so many jobs, if there are as many; how many it has done.
fn work(broker: &Broker, most: usize) -> Result<usize, Failure> {
    let mut settings = ConsumerSettings::new(SubscriptionType::Shared);
    (settings.queue, settings.retry_after) = (50, Duration::from_millis(5));
    let jobs = Consumer::join(broker, "jobs", "workers", settings);
    let mut aside = None;
    let mut done = 0;
    while done < most {
        let job = match wait(jobs.receive()) {
            Ok(job) => job,
            Err(ReceiveError::Ended) => break,
            Err(error) => return Err(error.into()),
        };
        let number = std::str::from_utf8(&job.payload)?.parse()?;
        if is_possible(number, job.redeliveries) {
            done += 1;
        } else if job.redeliveries < TRIES {
            jobs.negative_acknowledge(&job);
            continue;
        } else {
            let aside = aside
                .get_or_insert_with(|| Producer::new(broker, "hopeless jobs", ProducerSettings::default()));
            // Only what is there is done with here.
            wait(aside.send(job.payload.clone())?)?;
        }
        jobs.acknowledge(&job)?;
    }
    Ok(done)
}

/// Lets nothing more come to a topic.
fn end(broker: &Broker, topic: &str) -> Result<(), Failure> {
    let topic = wait(ask(|done| broker.topic(topic, done)))?;
    wait(ask(|done| topic.terminate(done)))?;
    Ok(())
}
