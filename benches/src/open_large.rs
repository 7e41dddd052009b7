//! Measures the time and memory needed to open a large log after a crash.
//!
//! ```text
//! cargo run --release -p folio-benches -- open-large --dir DIR           # logs of 1 GiB and 10 GiB
//! cargo run --release -p folio-benches -- open-large --dir DIR --gib 3
//! ```
//!
//! A child process makes synced appends to a `FileStorage`. Once the log has the requested size, the child is
//! killed with appends in flight. A second child opens the log, reports the elapsed time and its peak memory,
//! verifies the first and the last confirmed entry, and exits without closing the store. The open is repeated
//! after evicting the log from the page cache, and the log is then deleted.
//!
//! This benchmark is separate from `ratios` because it needs minutes and gigabytes of disk space.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::channel;
use std::time::Instant;

use bytes::Bytes;
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{
    Append, Appended, Done, FileOptions, FileStorage, LogStorage, ReadLimits, StoreError,
};
use tempfile::TempDir;

use crate::runner::{Table, to_f64};

/// The gate and the goal for opening a log, in seconds.
const GATE: f64 = 10.0;
const GOAL: f64 = 2.0;

const LEDGER: i64 = 1;
const EPOCH: u64 = 1;
/// Bytes per entry, entries per append, and maximum appends in flight.
const ENTRY: usize = 1_024;
const ENTRIES: usize = 1_000;
const UNDER_WAY: usize = 4;

/// A child process that is killed on drop.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // Ignore errors: the child may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The measurements that the `open-log` child reports.
struct Opened {
    seconds: f64,
    peak_kib: u64,
    segments: u64,
    scanned: u64,
}

/// Runs the benchmark under `folder` for each of `sizes`, in GiB, and prints the results.
///
/// Returns failure on an error, or if an open takes longer than 10 seconds.
pub fn run(folder: &Path, sizes: &[u64]) -> ExitCode {
    match measure(folder, sizes) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(folder: &Path, sizes: &[u64]) -> io::Result<bool> {
    let titles = ["log", "page cache", "seconds", "peak MiB", "segments", "scanned", "gate", "goal"];
    let mut table = Table::new(&titles);
    let mut good = true;
    for &gib in sizes {
        let log = TempDir::with_prefix_in("open-large-", folder)?;
        let began = Instant::now();
        let last = write_and_kill(log.path(), gib)?;
        eprintln!("wrote {gib} GiB in {:.0} s, killed after entry {last}", began.elapsed().as_secs_f64());
        for (cache, forget) in [("warm", false), ("cold", true)] {
            if forget {
                forget_files(log.path())?;
            }
            let Opened { seconds, peak_kib, segments, scanned } = open_in_child(log.path(), last)?;
            let label = |most| if seconds <= most { "met" } else { "MISSED" };
            good &= seconds <= GATE;
            table.row(vec![
                format!("{gib} GiB"),
                cache.into(),
                format!("{seconds:.2}"),
                format!("{:.0}", to_f64(peak_kib) / 1024.0),
                segments.to_string(),
                scanned.to_string(),
                label(GATE).into(),
                label(GOAL).into(),
            ]);
        }
    }
    print!("{table}");
    Ok(good)
}

/// Spawns this executable with `arguments` followed by `folder`, and pipes its standard output.
fn child(arguments: &[&str], folder: &Path) -> io::Result<Killed> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments).arg(folder).stdin(Stdio::null()).stdout(Stdio::piped());
    command.spawn().map(Killed)
}

/// Returns the first line of the child's standard output.
fn first_line(child: &mut Killed) -> io::Result<String> {
    let output = child.0.stdout.take().ok_or_else(|| io::Error::other("the child's stdout is not piped"))?;
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line)?;
    if line.is_empty() { Err(io::Error::other("the child process produced no output")) } else { Ok(line) }
}

/// Runs a writer until the log holds `gib` GiB, then kills it. Returns the confirmed entry ID that it
/// reported.
fn write_and_kill(folder: &Path, gib: u64) -> io::Result<i64> {
    let mut writer = child(&["write-log", &gib.to_string()], folder)?;
    let line = first_line(&mut writer)?;
    // Kill the child while it is still appending.
    drop(writer);
    line.trim().parse().map_err(|_| io::Error::other(format!("invalid `write-log` output {line:?}")))
}

fn open_in_child(folder: &Path, last: i64) -> io::Result<Opened> {
    let line = first_line(&mut child(&["open-log", &last.to_string()], folder)?)?;
    let mut words = line.split_whitespace();
    let mut next =
        || words.next().ok_or_else(|| io::Error::other(format!("incomplete `open-log` output {line:?}")));
    let number = |word: &str| word.parse().map_err(|_| io::Error::other(format!("invalid number {word:?}")));
    Ok(Opened {
        seconds: next()?.parse().map_err(io::Error::other)?,
        peak_kib: number(next()?)?,
        segments: number(next()?)?,
        scanned: number(next()?)?,
    })
}

/// Asks the kernel to evict the files in `folder` from the page cache.
#[cfg(target_os = "linux")]
pub(crate) fn forget_files(folder: &Path) -> io::Result<()> {
    use std::fs::File;

    use rustix::fs::{Advice, fadvise};

    for entry in fs::read_dir(folder)? {
        let file = File::open(entry?.path())?;
        // Dirty pages cannot be evicted.
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// Fails, because a figure from cached files would pass for that of a cold start.
#[cfg(not(target_os = "linux"))]
pub(crate) fn forget_files(_: &Path) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "evicting files from the page cache needs Linux"))
}

/// Appends to a new log until the process is killed. Returns only on an error.
///
/// Prints the ID of the last confirmed entry once `gib` GiB have been written.
pub fn write_log(folder: &Path, gib: u64) -> ExitCode {
    let bytes = gib << 30;
    let (store, _report) = match FileStorage::open(RealDirectory::new(folder), FileOptions::default()) {
        Ok(opened) => opened,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let (tell, told) = channel();
    let made = tell.clone();
    store.create("large", LEDGER, EPOCH, Done::new(move |answer| drop(made.send(answer.map(|()| -1)))));
    let entries: Vec<Bytes> = (0..ENTRIES).map(|n| Bytes::from(payload(n as u64))).collect();
    let (mut first, mut under_way, mut said) = (0, 1, false);
    while let Ok(Ok(last)) = told.recv() {
        under_way -= 1;
        let written = u64::try_from(last + 1).unwrap_or(0) * ENTRY as u64;
        if last >= 0 && written >= bytes && !said {
            println!("{last}");
            // Ignore errors: the parent may have exited.
            let _ = io::stdout().flush();
            said = true;
        }
        while under_way < UNDER_WAY {
            let append = Append { ledger: LEDGER, epoch: EPOCH, first, entries: entries.clone() };
            let tell = tell.clone();
            let done = Done::new(move |answer: Result<Appended, StoreError>| {
                drop(tell.send(answer.map(|appended| appended.last)));
            });
            store.append(append, done);
            first += i64::try_from(ENTRIES).unwrap_or(0);
            under_way += 1;
        }
    }
    eprintln!("failed to create the ledger or append to it");
    ExitCode::FAILURE
}

/// Returns the deterministic payload of the entry at index `n` of an append.
fn payload(n: u64) -> Vec<u8> {
    let mut state = n.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..ENTRY / 8).flat_map(|_| next()).collect()
}

/// Opens a log, verifies entries 0 and `last`, and exits the process without closing the log.
///
/// Prints the elapsed seconds, the peak memory in KiB, and the numbers of segments found and scanned. Returns
/// only on an error.
pub fn open_log(folder: &Path, last: i64) -> ExitCode {
    let began = Instant::now();
    let opened = FileStorage::open(RealDirectory::new(folder), FileOptions::default());
    let seconds = began.elapsed().as_secs_f64();
    let peak = peak_kib();
    let (store, report) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    for entry in [0, last] {
        let (tell, told) = channel();
        let limits = ReadLimits { entries: 1, bytes: usize::MAX };
        store.read(LEDGER, entry, limits, Done::new(move |answer| drop(tell.send(answer))));
        let expected = payload(entry.unsigned_abs() % ENTRIES as u64);
        if !told.recv().is_ok_and(|read| read.is_ok_and(|read| read.iter().all(|read| **read == expected))) {
            eprintln!("confirmed entry {entry} is missing or corrupt");
            return ExitCode::FAILURE;
        }
    }
    println!("{seconds} {} {} {}", peak.unwrap_or(0), report.segments, report.scanned);
    // Ignore errors: the parent may have exited.
    let _ = io::stdout().flush();
    std::process::exit(0)
}

/// Returns the peak resident set size of this process in KiB, if `/proc` reports it.
pub(crate) fn peak_kib() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.split_whitespace().next()?.parse().ok()
}
