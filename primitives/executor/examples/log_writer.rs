//! Compares batched and unbatched writes from many producer threads to one log writer thread.
//!
//! Run with `cargo run --release -p folio-executor --example log_writer`. It takes a few seconds. Each run
//! writes a temporary file, reads it back, and fails if a line is missing, duplicated or out of order for its
//! producer.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "examples use `std` types directly")]

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use folio_executor::{BatchingExecutor, OrderedExecutor};
use tempfile::NamedTempFile;

const PRODUCERS: usize = 8;
const MESSAGES_EACH: usize = 50_000;
const TEXT: &str = "a sample log message of a fairly typical length.";

/// A log message, sent from a producer to the writer.
struct Message {
    producer: usize,
    number: usize,
}

/// The batching settings of one run.
struct Setting {
    name: &'static str,
    max_items: usize,
    /// The queue capacity. A producer that finds the queue full waits.
    max_queued: Option<usize>,
}

const SETTINGS: [Setting; 3] = [
    Setting { name: "unbatched", max_items: 1, max_queued: None },
    Setting { name: "batched", max_items: 1024, max_queued: None },
    Setting { name: "batched, queue capacity 4,096", max_items: 1024, max_queued: Some(4096) },
];

/// The measurements of one run.
struct Outcome {
    elapsed: Duration,
    cpu: Option<Duration>,
    batches: u64,
}

/// The log file and its first write error.
struct LogFile {
    lines: BufWriter<File>,
    failed: io::Result<()>,
}

impl LogFile {
    fn write(&mut self, message: &Message) {
        if self.failed.is_ok() {
            self.failed = writeln!(self.lines, "{} {} {TEXT}", message.producer, message.number);
        }
    }

    fn finish(&mut self) -> io::Result<()> {
        std::mem::replace(&mut self.failed, Ok(()))?;
        self.lines.flush()
    }
}

/// Returns the CPU time used by this process, or `None` if `/proc` is unavailable.
fn cpu_time() -> Option<Duration> {
    // The program name ends at the last parenthesis. User and system time are the 12th and 13th fields after
    // it.
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let ticks = fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 10))
}

/// Submits one producer's messages.
fn produce(log: &BatchingExecutor<Message>, producer: usize) -> Result<(), String> {
    (0..MESSAGES_EACH)
        .try_for_each(|number| log.submit_blocking(Message { producer, number }))
        .map_err(|rejected| rejected.to_string())
}

/// Writes all producers' messages to `path` and returns the measurements.
fn run(setting: &Setting, path: &Path) -> Result<Outcome, String> {
    let describe = |error: io::Error| error.to_string();
    let file = File::create(path).map_err(describe)?;
    let file = Arc::new(Mutex::new(LogFile { lines: BufWriter::new(file), failed: Ok(()) }));
    let threads = OrderedExecutor::builder().name("log-writer").threads(1).build().map_err(describe)?;
    let writer = threads.workers()[0].clone();

    let handler_file = Arc::clone(&file);
    let mut builder = BatchingExecutor::builder(move |message: Message| {
        handler_file.lock().expect("lock poisoned").write(&message);
    })
    .max_items(setting.max_items);
    if let Some(capacity) = setting.max_queued {
        builder = builder.max_queued(capacity);
    }
    let log = builder.build(writer.clone()).map_err(|error| error.to_string())?;

    let (start, cpu_before) = (Instant::now(), cpu_time());
    thread::scope(|scope| {
        let producers: Vec<_> = (0..PRODUCERS)
            .map(|producer| {
                scope.spawn({
                    let log = &log;
                    move || produce(log, producer)
                })
            })
            .collect();
        producers.into_iter().try_for_each(|producer| producer.join().map_err(|_| "a producer panicked")?)
    })?;
    log.finish().wait().map_err(|error| error.to_string())?;
    let (elapsed, cpu_after) = (start.elapsed(), cpu_time());

    let unstarted = threads.join().map_err(|error| error.to_string())?;
    if !unstarted.is_empty() {
        return Err(format!("{} batches did not run", unstarted.len()));
    }
    file.lock().expect("lock poisoned").finish().map_err(describe)?;
    let cpu = cpu_after.zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
    Ok(Outcome { elapsed, cpu, batches: writer.jobs() })
}

/// Checks that `log` contains each message exactly once, in order for each producer.
fn check(log: &str, producers: usize, each: usize) -> Result<(), String> {
    let mut next = vec![0; producers];
    for (line_number, line) in (1..).zip(log.lines()) {
        let mut words = line.splitn(3, ' ');
        let mut number = || words.next().and_then(|word| word.parse::<usize>().ok());
        let (Some(producer), Some(number), Some(TEXT)) = (number(), number(), words.next()) else {
            return Err(format!("line {line_number} is malformed: {line:?}"));
        };
        let Some(expected) = next.get_mut(producer) else {
            return Err(format!("line {line_number} has unknown producer {producer}"));
        };
        if number != *expected {
            return Err(format!(
                "line {line_number} is message {number} of producer {producer} instead of {expected}"
            ));
        }
        *expected += 1;
    }
    match next.iter().position(|written| *written != each) {
        Some(producer) => {
            Err(format!("producer {producer} has {} messages in the log instead of {each}", next[producer]))
        }
        None => Ok(()),
    }
}

/// Verifies that `check` detects lost, duplicated and reordered lines.
fn check_the_check() -> Result<(), String> {
    let line = |producer: usize, number: usize| format!("{producer} {number} {TEXT}\n");
    let good = [line(0, 0), line(1, 0), line(0, 1), line(1, 1)].concat();
    let lost = [line(0, 0), line(1, 0), line(0, 1)].concat();
    let twice = [line(0, 0), line(0, 0), line(1, 0), line(0, 1), line(1, 1)].concat();
    let swapped = [line(0, 1), line(1, 0), line(0, 0), line(1, 1)].concat();
    let seen = [good, lost, twice, swapped].map(|log| check(&log, 2, 2).is_ok());
    if seen == [true, false, false, false] {
        Ok(())
    } else {
        Err(format!("the log checker failed its self-test: {seen:?}"))
    }
}

fn per_message(time: Option<Duration>) -> String {
    let messages = (PRODUCERS * MESSAGES_EACH) as u128;
    time.map_or_else(|| "-".into(), |time| format!("{} ns", time.as_nanos() / messages))
}

fn ratio(messages: u64, batches: u64) -> f64 {
    let to_f64 = |number: u64| f64::from(u32::try_from(number).unwrap_or(u32::MAX));
    to_f64(messages) / to_f64(batches.max(1))
}

fn compare() -> Result<(), String> {
    check_the_check()?;
    println!("{PRODUCERS} threads write {MESSAGES_EACH} messages each through one writer thread.\n");
    println!(
        "{:<33} {:>9} {:>9} {:>11} {:>22} {:>15}",
        "", "messages", "time", "batches", "messages per batch", "CPU per message"
    );
    let mut times = Vec::new();
    for setting in &SETTINGS {
        let file = NamedTempFile::new().map_err(|error| format!("failed to create the log: {error}"))?;
        let outcome = run(setting, file.path())?;
        let log = fs::read_to_string(&file).map_err(|error| format!("failed to read the log: {error}"))?;
        check(&log, PRODUCERS, MESSAGES_EACH)?;
        file.close().map_err(|error| format!("failed to remove the log: {error}"))?;
        let messages = (PRODUCERS * MESSAGES_EACH) as u64;
        if setting.max_items == 1 && outcome.batches < messages {
            return Err(format!(
                "expected at least {messages} batches with `max_items` set to 1, got {}",
                outcome.batches
            ));
        }
        println!(
            "{:<33} {:>9} {:>6} ms {:>11} {:>22.1} {:>15}",
            setting.name,
            messages,
            outcome.elapsed.as_millis(),
            outcome.batches,
            ratio(messages, outcome.batches),
            per_message(outcome.cpu),
        );
        times.push(outcome.elapsed);
    }
    if let [unbatched, batched, ..] = times[..] {
        let speedup = unbatched.as_secs_f64() / batched.as_secs_f64();
        println!("\nBatching was {speedup:.1} times as fast.");
    }
    println!("Every log contained each message exactly once, in order for each producer.");
    Ok(())
}

fn main() -> ExitCode {
    match compare() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("log_writer: {error}");
            ExitCode::FAILURE
        }
    }
}
