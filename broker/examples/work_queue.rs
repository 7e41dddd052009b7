//! A work queue with retries and a dead-letter topic, built on a `Shared` subscription and tokio tasks.
//!
//! Each job goes to a worker that has capacity. A failed job is negatively acknowledged and redelivered after
//! a short delay, possibly to another worker. After three redeliveries, it is moved to a dead-letter topic.
//! If a worker crashes, its jobs are redelivered to the others.
//!
//! Usage: `work_queue [jobs]`

use std::time::Duration;

use folio_broker::client::Consumer;
use folio_broker::{Broker, Error};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let jobs: u64 = std::env::args().nth(1).map_or(Ok(2_000), |jobs| jobs.parse())?;
    let broker = Broker::in_memory()?; // `Broker::open("data")` stores the queue on disk.

    let worker = broker
        .consumer("jobs", "workers")
        .shared()
        .queue_size(50)
        .negative_ack_delay(Duration::from_millis(5))
        .dead_letter_to("dead-letters", 3);
    let crashing = worker.clone().await?;
    let mut workers = Vec::new();
    for _ in 0..3 {
        workers.push(tokio::spawn(run_worker(worker.clone().await?)));
    }

    let producer = broker.producer("jobs").await?;
    for job in 0..jobs {
        producer.message(format!("job {job}")).sequence_id(job).enqueue().await?;
    }
    producer.flush().await?;
    // This worker leaves without processing the jobs that it has prefetched.
    drop(crashing);
    // The workers' streams end once every job of the terminated topic is acknowledged.
    broker.terminate_topic("jobs").await?;
    let mut done = 0;
    for worker in workers {
        done += worker.await??;
    }

    let failed = broker.consumer("dead-letters", "workers").await?.backlog().await?;
    println!("{jobs} jobs: {done} done, {failed} dead-lettered");
    broker.close().await?;
    if (done, failed) == (jobs - jobs.div_ceil(100), jobs.div_ceil(100)) {
        Ok(())
    } else {
        Err("expected each job to be completed or dead-lettered exactly once".into())
    }
}

/// Simulates a job and returns `true` on success. Every 10th job fails once, and every 100th always fails.
fn try_process(job: u64, redeliveries: u32) -> bool {
    !job.is_multiple_of(100) && (!job.is_multiple_of(10) || redeliveries > 0)
}

/// Processes jobs until the topic ends, and returns how many it completed.
async fn run_worker(mut consumer: Consumer) -> Result<u64, Error> {
    let mut done = 0;
    while let Some(job) = consumer.next().await {
        let job = job?;
        if try_process(job.number, job.redeliveries) {
            consumer.acknowledge(&job)?;
            done += 1;
        } else {
            consumer.negative_acknowledge(&job);
        }
    }
    Ok(done)
}
