//! Publish latency on one topic while a consumer on the same worker drains another from a slow disk.

use std::error::Error;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, wait};
use folio_broker::{Broker, BrokerOptions, BrokerParts, SubscriptionType};
use folio_executor::OrderedExecutor;
use folio_ledger::CacheOptions;
use folio_ledger::storage::layer::{Directory, Hold, Mode, RealDirectory, RealFile, RealLock, StoreFile};
use folio_ledger::storage::{FileOptions, FileStorage, METADATA_FILE, RedbMetadata, RedbOptions};
use tempfile::TempDir;

const MESSAGES: usize = 300_000;
const PAYLOAD: &[u8] = &[7; 128];
const READ_DELAY: Duration = Duration::from_millis(5);
const ROUNDS: usize = 9;
const MAX_RATIO: f64 = 3.0;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Runs the benchmark in a temporary directory under `parent`.
///
/// Returns exit code 1 if the reader more than triples the p99 publish latency, and 2 on an error.
pub fn run(parent: &Path) -> ExitCode {
    let ratio = TempDir::with_prefix_in("folio-cold-read-", parent).map_err(Into::into).and_then(|folder| {
        let ratio = measure(folder.path());
        folder.close()?;
        ratio
    });
    match ratio {
        Ok(ratio) => ExitCode::from(u8::from(ratio > MAX_RATIO)),
        Err(error) => {
            eprintln!("{}: {error}", parent.display());
            ExitCode::from(2)
        }
    }
}

fn measure(folder: &Path) -> Outcome<f64> {
    let (log, _) = FileStorage::open(Slow(RealDirectory::new(folder)), FileOptions::default())?;
    let metadata = RedbMetadata::open(folder.join(METADATA_FILE), &RedbOptions::default())?;
    let pool = OrderedExecutor::builder().threads(1).build()?;
    let parts = BrokerParts::ordered(&pool, log, metadata, CacheOptions::default())?;
    let broker = Broker::new(BrokerOptions::default(), parts)?;
    let join = |name: &str| {
        Consumer::join(&broker, "backlog", name, ConsumerSettings::new(SubscriptionType::Exclusive))
    };

    wait(join("retains the backlog").joined())?;
    let filler = Producer::new(
        &broker,
        "backlog",
        ProducerSettings { max_pending: MESSAGES, ..ProducerSettings::default() },
    );
    (0..MESSAGES).try_for_each(|_| filler.send(PAYLOAD).map(drop))?;
    wait(filler.flush())?;
    drop(filler);

    let producer = Producer::new(&broker, "other", ProducerSettings::default());
    wait(producer.send(PAYLOAD)?)?;
    let (mut with, mut without, mut drains) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        // Unloading the topic empties its cache. Reopening it waits for the worker to finish doing so.
        wait(broker.unload_topic("backlog"))?;
        wait(broker.topic("backlog"))?;
        let (consumer, start) = (join(&round.to_string()), Instant::now());
        let reader = std::thread::spawn(move || -> Outcome<()> {
            (0..MESSAGES).try_for_each(|_| Ok(consumer.acknowledge(&wait(consumer.receive())?)?))
        });
        publish_while(&producer, &mut with, || !reader.is_finished())?;
        reader.join().map_err(|_| "the reader panicked")??;
        let drain = start.elapsed();
        publish_while(&producer, &mut without, || start.elapsed() < drain * 2)?;
        drains.push(drain);
    }
    drop(producer);
    wait(broker.close())?;
    drop(broker);
    let _unrun = pool.join();

    println!("median time to drain {MESSAGES} messages: {:.2?}", percentile(&mut drains, 50));
    let [with, without] = [("with", with), ("without", without)].map(|(name, mut times)| {
        let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&mut times, percent));
        println!("{} publishes {name} the reader: p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}", times.len());
        p99
    });
    let ratio = with.div_duration_f64(without);
    println!("p99 ratio: {ratio:.2} (target: at most {MAX_RATIO})");
    Ok(ratio)
}

/// Publishes one message at a time, with a pause of 1 ms, and records each latency.
fn publish_while(
    producer: &Producer,
    times: &mut Vec<Duration>,
    condition: impl Fn() -> bool,
) -> Outcome<()> {
    while condition() {
        let start = Instant::now();
        wait(producer.send(PAYLOAD)?)?;
        times.push(start.elapsed());
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    times[(times.len() * percent).div_ceil(100) - 1]
}

/// A directory or a file whose reads take [`READ_DELAY`] longer.
struct Slow<T>(T);

impl Directory for Slow<RealDirectory> {
    type File = Slow<RealFile>;
    type Lock = RealLock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<Self::File> {
        self.0.open(name, mode).map(Slow)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn lock(&self, name: &str, how: Hold) -> io::Result<RealLock> {
        self.0.lock(name, how)
    }
}

impl StoreFile for Slow<RealFile> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        std::thread::sleep(READ_DELAY);
        self.0.read_at(offset, into)
    }

    fn read_ahead(&self, range: std::ops::Range<u64>) {
        self.0.read_ahead(range);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.0.preallocate(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
}
