//! Checks that tests catch deliberate faults.
//!
//! `ci/mutants.sh` applies the mutants in `ci/mutants`. `ci/atomics.sh` runs the subcommand [`atomics`].
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this tool is not model-checked")]

mod atomics;
mod edit;
mod run;
mod sandbox;
mod table;
mod tokens;
mod workspace;

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::ExitCode;

use table::Mutant;
use workspace::{Workspace, changed_files};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "usage: ci/mutants.sh --check | [--shard I/N] [--models] [--changed REVISION | PREFIX...]

  (no argument)       run all mutants
  --check             only check that every mutant applies
  --changed REVISION  run the mutants whose source file, test file or table entry differs from REVISION
  PREFIX...           run the mutants whose name (cache/page_) or file (cache/src/page) starts with PREFIX
  --models            run only the mutants that loom or shuttle must catch
  --shard I/N         divide the selected mutants into N shards, and run shard I, counted from 1

MUTANTS_JOBS sets the number of parallel builds (default 2), MUTANTS_SECONDS a test's timeout (default 300).";

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let (command, result) = match arguments.as_slice() {
        ["atomics", arguments @ ..] => ("atomics", atomics::execute(arguments)),
        arguments => ("mutants", execute(arguments)),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{command}: FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}

fn execute(arguments: &[&str]) -> Result<()> {
    if matches!(arguments, ["--help" | "-h"]) {
        println!("{USAGE}");
        return Ok(());
    }
    let mut mutants = table::load()?;
    let workspace = Workspace::load()?;
    let stale = mutants.iter().filter_map(|mutant| {
        let error = mutant.check(&workspace).err()?;
        Some(format!("{} does not apply to {}: {error}", mutant.name, mutant.file))
    });
    fail_on("mutants", &stale.collect::<Vec<_>>())?;
    println!("mutants: all {} apply", mutants.len());
    if arguments == ["--check"] {
        return Ok(());
    }
    select(&workspace, &mut mutants, arguments)?;
    let count = mutants.len();
    println!("mutants: {count} selected");
    let directory = PathBuf::from(std::env::var_os("MUTANTS_DIR").unwrap_or_else(|| "target-mutants".into()));
    let failures = run::run_all(
        &workspace,
        mutants,
        &directory,
        setting("MUTANTS_JOBS", 2)?,
        setting("MUTANTS_SECONDS", 300)?,
    )?;
    println!("mutants: {} of {count} caught", count - failures.len());
    fail_on("mutants", &failures)
}

/// Keeps the mutants that the command line selects.
fn select(workspace: &Workspace, mutants: &mut Vec<Mutant>, arguments: &[&str]) -> Result<()> {
    match arguments {
        [] => {}
        ["--shard", shard, selection @ ..] => {
            select(workspace, mutants, selection)?;
            *mutants = take_shard(std::mem::take(mutants), shard)?;
        }
        ["--models", selection @ ..] => {
            mutants.retain(|mutant| mutant.suite.loom || mutant.suite.shuttle);
            select(workspace, mutants, selection)?;
        }
        ["--changed", revision] => {
            let changed = changed_files(revision)?;
            let is_changed = |file: &str| changed.contains(file);
            let before = table::load_at(revision)?;
            mutants.retain(|mutant| {
                !before.contains(mutant)
                    || is_changed(&mutant.file)
                    || mutant.test_file(workspace).is_some_and(is_changed)
            });
        }
        prefixes => {
            let matches = |mutant: &Mutant, prefix: &str| {
                mutant.name.starts_with(prefix) || mutant.file.starts_with(prefix)
            };
            if let Some(unknown) =
                prefixes.iter().find(|prefix| !mutants.iter().any(|mutant| matches(mutant, prefix)))
            {
                return Err(format!("no mutant matches `{unknown}`\n\n{USAGE}").into());
            }
            mutants.retain(|mutant| prefixes.iter().any(|prefix| matches(mutant, prefix)));
        }
    }
    Ok(())
}

/// Returns every Nth item, starting with the Ith, for the shard `I/N`.
///
/// Neighbouring mutants tend to take a similar time, so interleaving balances the shards.
fn take_shard<T>(items: Vec<T>, shard: &str) -> Result<Vec<T>> {
    let invalid = || format!("the shard must be I/N with I between 1 and N, not `{shard}`");
    let (number, count) = shard.split_once('/').ok_or_else(invalid)?;
    let number: usize = number.parse().map_err(|_| invalid())?;
    let count: usize = count.parse().map_err(|_| invalid())?;
    if !(1..=count).contains(&number) {
        return Err(invalid().into());
    }

    Ok(items.into_iter().skip(number - 1).step_by(count).collect())
}

fn setting(variable: &str, default: u32) -> Result<u32> {
    let Ok(text) = std::env::var(variable) else { return Ok(default) };
    Ok(text
        .parse()
        .map(NonZeroU32::get)
        .map_err(|_| format!("{variable} must be a number greater than 0, not `{text}`"))?)
}

/// Returns an error with a line for each failure, if there is any.
fn fail_on(command: &str, failures: &[String]) -> Result<()> {
    if failures.is_empty() { Ok(()) } else { Err(failures.join(&format!("\n{command}: FAILED: ")).into()) }
}

#[cfg(test)]
mod tests {
    use super::take_shard;

    #[test]
    fn each_item_is_in_exactly_one_shard() {
        let shards = ["1/3", "2/3", "3/3"].map(|shard| take_shard(vec![1, 2, 3, 4], shard).unwrap());
        assert_eq!(shards, [vec![1, 4], vec![2], vec![3]]);
    }

    #[test]
    fn invalid_shard_is_refused() {
        for shard in ["", "1", "0/2", "3/2", "1/0", "one/2"] {
            assert!(take_shard(vec![1], shard).is_err(), "{shard}");
        }
    }
}
