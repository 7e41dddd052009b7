//! The `folio` command.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "the command runs on the machine's own clock and signals")]

mod compare;
mod output;
mod perf;
mod repair;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use folio_ledger::inspect;
use folio_sync::test_util::alloc::{self, Counting};
use mimalloc::MiMalloc;

use crate::output::{Failure, print};

#[global_allocator]
static ALLOCATOR: Counting<MiMalloc> = Counting::new(MiMalloc);

/// How the command ends.
const EXIT_CODES: &str = "\
Exit codes:
  0  every message arrived once, whole and in order; a store is sound
  1  some did not, a run was stopped or given up, or a store is not sound; the output says which
  2  the command could not begin, or could not print";

/// Folio: lock-free building blocks for log brokers, and a broker made of them.
#[derive(Debug, Parser)]
#[command(name = "folio", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Performance scenarios with verified delivery.
    #[command(after_help = EXIT_CODES)]
    Perf {
        #[command(subcommand)]
        command: perf::Perf,
    },
    /// Look at a store in files: its ledgers and cursors, and whether every byte of it is sound.
    #[command(after_help = EXIT_CODES)]
    Inspect {
        /// The store's directory, which nobody has open.
        dir: PathBuf,
        /// One object of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Copy everything intact from a damaged store into a new one, and report what was lost.
    Repair(repair::Repair),
    /// Allow entries that `repair` rescued to be deleted without being consumed.
    Release(repair::Release),
}

fn main() -> ExitCode {
    // Who wants to know asks for it.
    alloc::pause();
    // What was wrong so far, should the output end before the command does.
    let mut good = true;
    let result = match Cli::parse().command {
        Command::Perf { command } => command.run(&mut good),
        Command::Inspect { dir, json } => look(&dir, json, &mut good),
        Command::Release(command) => command.run(),
        Command::Repair(command) => command.run(&mut good),
    };
    match result {
        Err(failure) => failure.exit(good),
        Ok(()) if good => ExitCode::SUCCESS,
        Ok(()) => ExitCode::FAILURE,
    }
}

fn look(dir: &Path, json: bool, good: &mut bool) -> Result<(), Failure> {
    let refused = |error| Failure::begin(format_args!("{error}"));
    let inspection = inspect(dir).map_err(refused)?;
    *good = inspection.is_sound();
    if json { print(&inspection.to_json().trim_end()) } else { print(&inspection) }
}
