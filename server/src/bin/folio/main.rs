//! The `folio` command.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "the command uses the real clock and OS signals")]

mod compare;
mod consume;
mod credentials;
mod import;
mod inspect;
mod output;
mod owner;
mod pause;
mod perf;
mod produce;
mod repair;
mod restore;
mod serve;
mod shell;
mod sources;
mod token;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use folio_alloc::Allocator;
use folio_sync::alloc::{self, Counting};

use crate::output::{Failure, print};

#[global_allocator]
static ALLOCATOR: Counting<Allocator> = Counting::new(Allocator);

/// The version, and the commit that it was built from.
const VERSION: &str = git_version::git_version!(
    args = ["--always", "--abbrev=8", "--dirty=-modified", "--exclude=*"],
    prefix = concat!(env!("CARGO_PKG_VERSION"), " ("),
    suffix = ")",
    fallback = concat!(env!("CARGO_PKG_VERSION"), " (unknown commit)"),
);

const EXIT_CODES: &str = "\
Exit codes:
  0  the command succeeded
  1  the command started, and then failed or found a fault; a command's own help has details
  2  the command could not start or could not write its output";

/// Run and manage the Folio log broker, publish and consume messages, benchmark a broker, and inspect or repair stores.
#[derive(Debug, Parser)]
#[command(name = "folio", version = VERSION, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker for Pulsar clients.
    #[command(after_help = serve::HELP)]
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
    /// Copy namespaces from a running Apache Pulsar, with their backlogs and subscription positions.
    #[command(after_help = folio::cli::migrate::EXIT_CODES)]
    Migrate(Box<folio::cli::migrate::Migrate>),
    /// Prepare the way back from Folio to Apache Pulsar, or check that the clients can take it now.
    Failback(Box<folio::cli::failback::Failback>),
    /// Run performance scenarios and verify message delivery.
    #[command(after_help = perf::EXIT_CODES)]
    Perf {
        #[command(subcommand)]
        command: perf::Perf,
    },
    /// Check the integrity of a store, and list its ledgers and cursors, or its write-ahead logs.
    #[command(after_help = inspect::EXIT_CODES)]
    Inspect(inspect::Inspect),
    /// Copy everything intact from a damaged store into a new one, or repair a cluster, and report what was lost.
    Repair(repair::Repair),
    /// Allow entries that `repair` rescued to be deleted without being consumed.
    ///
    /// Exits with code 1 if a named topic or managed ledger holds no rescued entries.
    Release(repair::Release),
    /// Verify a backup, and make a data directory of it.
    Restore(restore::Restore),
    /// Copy a stopped server's store, or a backup, into an empty cluster.
    Import(import::Import),
    /// Print a script that completes the commands and options of `folio` in a shell.
    Completions {
        /// The shell. For bash, add `source <(folio completions bash)` to ~/.bashrc.
        shell: Shell,
    },
}

fn command() -> clap::Command {
    Cli::command()
        .subcommand(folio::cli::command().display_order(1))
        .subcommand(folio::cli::backup::command().display_order(5))
}

fn main() -> ExitCode {
    // Counting slows allocations down, so it stays off unless a scenario sets `allocations`.
    alloc::pause();
    // `admin` has the option syntax and the exit codes of `pulsar-admin`, so it parses its own arguments.
    let arguments: Vec<_> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|word| word == "admin") {
        return folio::cli::run(&arguments[2..], VERSION);
    }
    let matches = command().get_matches_from(arguments);
    if let Some(arguments) = matches.subcommand_matches("backup") {
        return folio::cli::backup::run(arguments);
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // Separate from `result`, so that the exit code reflects the outcome even after a broken pipe.
    let mut good = true;
    let result = match cli.command {
        Command::Serve(command) => command.run(),
        Command::Token(command) => command.run(),
        Command::Produce(command) => command.run(),
        Command::Consume(command) => command.run(),
        Command::Migrate(command) => command.run(&mut good).map_err(Failure::Begin),
        Command::Failback(command) => command.run(&mut good).map_err(Failure::Begin),
        Command::Perf { command } => command.run(&mut good),
        Command::Inspect(command) => command.run(&mut good),
        Command::Release(command) => command.run(),
        Command::Repair(command) => command.run(&mut good),
        Command::Restore(command) => command.run(),
        Command::Import(command) => command.run(),
        Command::Completions { shell } => print_completions(shell),
    };
    match result {
        Err(failure) => failure.exit(good),
        Ok(()) if good => ExitCode::SUCCESS,
        Ok(()) => ExitCode::FAILURE,
    }
}

fn print_completions(shell: Shell) -> Result<(), Failure> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "folio", &mut script);
    print(&String::from_utf8_lossy(&script).trim_end())
}
