//! Measures a `FileStorage` as it grows to millions of closed ledgers.
//!
//! Each ledger has one entry of 200 bytes, and belongs to one of a million groups. After a tenth of the ledgers
//! and after all of them, the log is opened with a cold page cache, and random ledgers are read and verified.

use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use bytes::Bytes;
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{Append, FileOptions, FileStorage, LogStorage, ReadLimits, StoreError};
use folio_ledger::{ask, wait};
use tempfile::TempDir;

use crate::open_large::{forget_files, peak_kib};

const GROUPS: i64 = 1_000_000;
/// The number of ledgers that are written at once.
const WINDOW: i64 = 2_000;
const READS: u32 = 2_000;

/// Runs the benchmark under `folder`, and prints the results.
pub fn run(folder: &Path, millions: u16) -> ExitCode {
    match measure(folder, i64::from(millions) * 1_000_000) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(folder: &Path, total: i64) -> Result<(), Box<dyn Error>> {
    let directory = TempDir::with_prefix_in("ledgers-", folder)?;
    let open = || FileStorage::open(RealDirectory::new(directory.path()), FileOptions::default());

    for ledgers in [0..total / 10, total / 10..total] {
        let started = Instant::now();
        write(&open()?.0, ledgers.clone())?;
        println!("wrote the ledgers {ledgers:?} in {:.1?}", started.elapsed());

        forget_files(directory.path())?;
        let files = std::fs::read_dir(directory.path())?.map(|file| Ok(file?.metadata()?.len()));
        let sizes = files.collect::<std::io::Result<Vec<_>>>()?;
        println!("  disk: {} MiB in {} files", sizes.iter().sum::<u64>() >> 20, sizes.len());

        let started = Instant::now();
        let (log, report) = open()?;
        println!("  opened {} ledgers in {:.0?}", report.ledgers, started.elapsed());

        let started = Instant::now();
        read_randomly(&log, ledgers.end)?;
        println!("  mean time to read a random ledger: {:.0?}", started.elapsed() / READS);
        println!("  peak memory so far: {} MiB", peak_kib().ok_or("the peak memory is unknown")? >> 10);
    }
    Ok(())
}

fn payload(ledger: i64) -> Bytes {
    ledger.to_le_bytes().repeat(25).into()
}

fn write(log: &FileStorage, ledgers: Range<i64>) -> Result<(), StoreError> {
    let submit = |ledger| {
        let group = format!("tenant/namespace/topic-{}", ledger % GROUPS);
        let append = Append { ledger, epoch: 1, first: 0, entries: vec![payload(ledger)] };
        let created = ask(|done| log.create(&group, ledger, 1, done));
        let appended = ask(|done| log.append(append, done));
        (created, appended, ask(|done| log.close(ledger, 1, done)))
    };

    for window in ledgers.start / WINDOW..ledgers.end / WINDOW {
        let pending: Vec<_> = (window * WINDOW..(window + 1) * WINDOW).map(submit).collect();
        for (created, appended, closed) in pending {
            wait(created)?;
            wait(appended)?;
            wait(closed)?;
        }
    }
    Ok(())
}

fn read_randomly(log: &FileStorage, ledgers: i64) -> Result<(), Box<dyn Error>> {
    for index in 0..READS {
        let ledger = i64::from(index) * 2_654_435_761 % ledgers;
        let limits = ReadLimits { entries: 100, bytes: 1 << 20 };
        if wait(ask(|done| log.read(ledger, 0, limits, done)))? != [payload(ledger)] {
            return Err(format!("ledger {ledger} has the wrong entries").into());
        }
    }
    Ok(())
}
