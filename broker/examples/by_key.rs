//! Processes sensor readings in order per sensor with a `Key_Shared` subscription, while workers join and
//! leave.
//!
//! Each worker receives all readings of the sensors assigned to it. A new worker takes over a sensor only
//! after the previous worker has acknowledged that sensor's delivered readings. When a worker leaves or
//! crashes, the others resume from its unacknowledged readings. Per-sensor state therefore needs neither a
//! lock nor reordering.
//!
//! The workers are threads, which block with `wait` and need no async runtime.
//!
//! Usage: `by_key [readings]`
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example uses the standard library's threads and clock"
)]

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use folio_broker::{Broker, wait};

const SENSORS: usize = 100;
/// Number of readings that a worker processes before it leaves.
const READINGS_PER_WORKER: usize = 400;

type BoxError = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), BoxError> {
    let readings: u64 = std::env::args().nth(1).map_or(Ok(10_000), |readings| readings.parse())?;
    let broker = Broker::in_memory()?; // `Broker::open("data")` stores the readings on disk.
    // Create the subscription that the workers join.
    drop(wait(broker.consumer("readings", "counts"))?);

    // Readings processed per sensor. Each reading carries its index, so gaps and reordering are detected.
    let counts: Arc<Vec<AtomicU64>> = Arc::new((0..SENSORS).map(|_| AtomicU64::new(0)).collect());
    let (exit_tx, exit_rx) = mpsc::channel();
    let mut workers = 0;
    let mut spawn_worker = || {
        workers += 1;
        let (broker, counts, exit_tx, name) =
            (broker.clone(), Arc::clone(&counts), exit_tx.clone(), workers.to_string());
        thread::spawn(move || exit_tx.send(run_worker(&broker, &name, &counts)).unwrap_or_default());
    };
    (0..3).for_each(|_| spawn_worker());

    let producer = wait(broker.producer("readings"))?;
    for number in 0..readings {
        let (sensor, number) = (number % SENSORS as u64, number / SENSORS as u64);
        wait(producer.message(format!("{sensor} {number}")).key(sensor.to_string()).enqueue())?;
    }
    wait(producer.flush())?;
    wait(broker.terminate_topic("readings"))?;
    let mut running = 3;
    while running > 0 {
        if exit_rx.recv()?? {
            running -= 1;
        } else {
            spawn_worker();
        }
    }
    let total: u64 = counts.iter().map(|count| count.load(Ordering::Relaxed)).sum();
    println!(
        "{readings} readings of {SENSORS} sensors, {workers} workers: {total} counted, in order per sensor"
    );

    wait(broker.close())?;
    if total == readings { Ok(()) } else { Err("expected each reading to be counted exactly once".into()) }
}

/// Processes up to `READINGS_PER_WORKER` readings. Returns `true` if it reached the end of the topic.
fn run_worker(broker: &Broker, name: &str, counts: &[AtomicU64]) -> Result<bool, BoxError> {
    let mut consumer = wait(broker.consumer("readings", "counts").key_shared().name(name).queue_size(100))?;
    for _ in 0..READINGS_PER_WORKER {
        let Some(reading) = wait(consumer.next()).transpose()? else { return Ok(true) };
        let (sensor, number) = std::str::from_utf8(&reading.payload)?
            .split_once(' ')
            .ok_or("malformed reading: expected a space")?;
        let (sensor, number): (usize, u64) = (sensor.parse()?, number.parse()?);
        // No other worker holds this key, so a separate load and store cannot race.
        let expected = counts[sensor].load(Ordering::Relaxed);
        if expected != number {
            return Err(format!("sensor {sensor}: expected reading {expected}, got {number}").into());
        }
        counts[sensor].store(expected + 1, Ordering::Relaxed);
        consumer.acknowledge(&reading)?;
    }
    Ok(false)
}
