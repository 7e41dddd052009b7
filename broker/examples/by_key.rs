//! Readings of many sensors are added up, those of each sensor in order, while workers come and go.
//!
//! The workers share the sensors: each has some of them, and gets all their readings. When one comes, some sensors become its own, but not before the worker that had them is done with what it has; when one leaves, or dies,
//! others have its sensors, and begin with what it was not done with. So a sum needs no lock of its own, and no look at what came before.
//!
//! usage: `by_key` [readings]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example uses the standard library's threads and clock"
)]

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use folio_broker::client::{
    Consumer, ConsumerSettings, Outgoing, Producer, ProducerSettings, ReceiveError, ask, wait,
};
use folio_broker::{Broker, BrokerOptions, BrokerParts, KeyShared, SubscriptionType};
use folio_executor::OrderedExecutor;
use folio_ledger::CacheOptions;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};

const SENSORS: usize = 100;
/// How many readings a worker adds up before it leaves.
const SHIFT: usize = 400;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let readings: u64 = std::env::args().nth(1).map_or(Ok(10_000), |readings| readings.parse())?;
    let pool = OrderedExecutor::builder().threads(2).build()?;
    // In memory; `FileStorage` and `RedbMetadata` make it last.
    let parts =
        BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
    let mut options = BrokerOptions::default();
    // Readings may come before the first worker.
    (options.topic.ledger.retention_time, options.topic.ledger.retention_bytes) = (None, None);
    let broker = Broker::new(options, parts)?;

    // How many readings of each sensor are added up: as each says its number, it is seen if one is missing or overtaken.
    let sums: Arc<Vec<AtomicU64>> = Arc::new((0..SENSORS).map(|_| AtomicU64::new(0)).collect());
    let (leaves, ends) = mpsc::channel();
    let mut workers = 0;
    let mut hire = || {
        workers += 1;
        let (broker, sums, leaves, name) =
            (broker.clone(), Arc::clone(&sums), leaves.clone(), workers.to_string());
        thread::spawn(move || leaves.send(add_up(&broker, &name, &sums)).unwrap_or_default());
    };
    (0..3).for_each(|_| hire());

    let field = Producer::new(&broker, "readings", ProducerSettings::default());
    let mut sent = Vec::new();
    for number in 0..readings {
        let (sensor, number) = (number % SENSORS as u64, number / SENSORS as u64);
        wait(field.room());
        sent.push(field.send_message(Outgoing::new(format!("{sensor} {number}")).keyed(sensor.to_string()))?);
    }
    for reading in sent {
        wait(reading)?;
    }
    let topic = wait(ask(|done| broker.topic("readings", done)))?;
    wait(ask(|done| topic.terminate(done)))?;
    let mut working = 3;
    while working > 0 {
        if ends.recv()?? {
            working -= 1;
        } else {
            hire();
        }
    }
    let all: u64 = sums.iter().map(|sum| sum.load(Ordering::Relaxed)).sum();
    println!(
        "{readings} readings of {SENSORS} sensors, {workers} workers: {all} added up, each sensor's in order"
    );

    drop((field, topic));
    wait(ask(|done| broker.shutdown(done)))?;
    drop(broker);
    let _left = pool.join();
    if all == readings { Ok(()) } else { Err("each reading is added up once".into()) }
}

/// Adds up readings until its shift is over, or there are no more; whether these have ended.
fn add_up(broker: &Broker, name: &str, sums: &[AtomicU64]) -> Result<bool, Failure> {
    let mut settings = ConsumerSettings::new(SubscriptionType::KeyShared(KeyShared::default()));
    name.clone_into(&mut settings.consumer.name);
    settings.queue = 100;
    let readings = Consumer::join(broker, "readings", "sums", settings);
    for _ in 0..SHIFT {
        let reading = match wait(readings.receive()) {
            Ok(reading) => reading,
            Err(ReceiveError::Ended) => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        let (sensor, number) =
            std::str::from_utf8(&reading.payload)?.split_once(' ').ok_or("a reading has both")?;
        let (sensor, number): (usize, u64) = (sensor.parse()?, number.parse()?);
        // Nobody else has this sensor now.
        let before = sums[sensor].load(Ordering::Relaxed);
        if before != number {
            return Err(format!("reading {number} of sensor {sensor} comes after {before}").into());
        }
        sums[sensor].store(before + 1, Ordering::Relaxed);
        readings.acknowledge(&reading)?;
    }
    Ok(false)
}
