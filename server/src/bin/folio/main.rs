//! The `folio` command.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "the command uses the real clock and OS signals")]

mod compare;
mod consume;
mod credentials;
mod output;
mod perf;
mod produce;
mod repair;
mod serve;
mod shell;
mod token;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use folio_ledger::inspect;
use folio_sync::test_util::alloc::{self, Counting};
use mimalloc::MiMalloc;

use crate::output::{Failure, print};

#[global_allocator]
static ALLOCATOR: Counting<MiMalloc> = Counting::new(MiMalloc);

/// Help text that lists the exit codes.
const EXIT_CODES: &str = "\
Exit codes:
  0  success: delivery was verified, or the store is intact
  1  verification failed, the run was interrupted or aborted, or the store is damaged
  2  the command could not start or could not write its output";

/// Run the Folio log broker, publish and consume messages, benchmark a broker, and inspect or repair stores.
#[derive(Debug, Parser)]
#[command(name = "folio", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker for Pulsar clients.
    #[command(after_help = serve::SETTINGS_HELP)]
    Serve(serve::Serve),
    /// Create keys and tokens for authentication.
    #[command(subcommand)]
    Token(token::Token),
    /// Publish messages, or the lines of standard input, to a topic.
    #[command(after_help = produce::EXIT_CODES)]
    Produce(produce::Produce),
    /// Print the messages of a topic, one per line.
    #[command(after_help = consume::EXIT_CODES)]
    Consume(consume::Consume),
    /// Run performance scenarios and verify message delivery.
    #[command(after_help = EXIT_CODES)]
    Perf {
        #[command(subcommand)]
        command: perf::Perf,
    },
    /// Check the integrity of a store, and list its ledgers and cursors.
    #[command(after_help = EXIT_CODES)]
    Inspect {
        /// The store's directory. The store must not be open.
        dir: PathBuf,
        /// Print the result as a JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Copy everything intact from a damaged store into a new one, and report what was lost.
    Repair(repair::Repair),
    /// Allow entries that `repair` rescued to be deleted without being consumed.
    ///
    /// Exits with code 1 if a named topic or managed ledger holds no rescued entries.
    Release(repair::Release),
}

fn main() -> ExitCode {
    // Counting slows allocations down, so it stays off unless a scenario sets `allocations`.
    alloc::pause();
    // Separate from `result`, so that the exit code reflects the outcome even after a broken pipe.
    let mut good = true;
    let result = match Cli::parse().command {
        Command::Serve(command) => command.run(),
        Command::Token(command) => command.run(),
        Command::Produce(command) => command.run(),
        Command::Consume(command) => command.run(),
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
    repair::check_local(dir)?;
    let refused = |error| Failure::begin(format_args!("{error}"));
    let inspection = inspect(dir).map_err(refused)?;
    *good = inspection.is_sound();
    if json { print(&inspection.to_json().trim_end()) } else { print(&inspection) }
}
