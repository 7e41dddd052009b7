//! Checks the atomic operations in `primitives/` and `cache/` against the loom models of their crates.
//!
//! The operations are listed from the source, because one that never runs records nothing. Under loom,
//! `folio-sync` reports the location of each operation that does run, and weakens or splits the one that an
//! environment variable names. So one build serves all checks, and every weakening.

mod coverage;
mod exceptions;
mod models;
mod operation;
mod package;
mod source;
mod weaken;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use exceptions::Exceptions;
use operation::{Operation, Weakening};
use package::Package;

use crate::workspace::changed_files;
use crate::{Result, fail_on, take_shard};

/// The page that says how many orderings are shown to be needed.
const MANUAL: &str = "docs/internals/verification.md";

const USAGE: &str = "usage: ci/atomics.sh --check | coverage|weaken|split [OPTION]... [PATH]...

  --check             only check that the exceptions in ci/atomics apply, and that the manual counts them
  coverage            fail if no model executes an atomic operation
  weaken              weaken each ordering in turn, and fail if no model catches it
  split               replace each read-modify-write in turn by a load and a store, and fail if no model catches it

  PATH                select the operations in a folder, in a file, or at FILE:LINE
  --changed REVISION  select the files that differ from REVISION, and all of a crate whose models or exceptions do
  --shard I/N         divide each crate's selected operations into N shards, and take shard I, counted from 1
  --models TEXT       use only the models whose test names contain TEXT
  --within SECONDS    use only the models that take at most this long
  --unlisted          select the weakenings that a model must catch, and with --changed those whose exception is new
  --listed            select the weakenings that have an exception; each runs every model that reaches it

ATOMICS_JOBS sets the number of models that run at once (default 2).";

#[derive(Default)]
struct Options<'a> {
    paths: Vec<&'a str>,
    /// A revision, and the files that differ from it.
    changed: Option<(&'a str, BTreeSet<String>)>,
    shard: Option<&'a str>,
    model_filter: &'a str,
    within: Option<Duration>,
    /// Selects only the weakenings with an exception, or only those without one.
    is_listed: Option<bool>,
}

pub(crate) fn execute(arguments: &[&str]) -> Result<()> {
    let (check, options) = match arguments {
        ["--help" | "-h"] => {
            println!("{USAGE}");
            return Ok(());
        }
        ["--check"] => return check_manual(&load_packages()?),
        [check @ ("coverage" | "weaken" | "split"), options @ ..] => (*check, Options::parse(options)?),
        _ => return Err(USAGE.into()),
    };

    if check == "coverage" && options.is_listed.is_some() {
        return Err("--listed and --unlisted apply only to `weaken` and `split`".into());
    }

    let packages = load_packages()?;
    for path in &options.paths {
        if !packages.iter().flat_map(|package| &package.operations).any(|operation| is_at(operation, path)) {
            return Err(format!("there is no atomic operation in `{path}`").into());
        }
    }

    let mut failures = Vec::new();
    let mut has_checked = false;
    for package in &packages {
        let operations = options.operations_of(package)?;
        let weakenings = match check {
            "split" => operations.iter().filter_map(|operation| operation.split()).collect(),
            _ => operations.iter().flat_map(|operation| operation.weakenings()).collect(),
        };
        let weakenings = options.select_weakenings(package, weakenings)?;
        failures.extend(match check {
            "coverage" if !operations.is_empty() => {
                coverage::check(package, &operations, &options.models_of(package)?)
            }
            "weaken" | "split" if !weakenings.is_empty() => {
                weaken::check(package, &weakenings, &options.models_of(package)?)?
            }
            _ => continue,
        });
        has_checked = true;
    }

    if !has_checked {
        println!("atomics: the options select nothing to check");
    }
    fail_on("atomics", &failures)
}

/// Returns the crates, after checking that their exceptions apply.
fn load_packages() -> Result<Vec<Package>> {
    let packages = Package::load_all()?;

    let mut failures = Vec::new();
    for package in &packages {
        let errors = package.exceptions.invalid_entries(&package.operations);
        failures.extend(errors.iter().map(|error| format!("{}: {error}", package.table())));
    }
    fail_on("atomics", &failures)?;
    Ok(packages)
}

/// Checks that the manual states the current number of orderings, and of those without an exception.
fn check_manual(packages: &[Package]) -> Result<()> {
    let mut orderings = 0;
    let mut needed = 0;
    for package in packages {
        for weakening in package.operations.iter().flat_map(Operation::weakenings) {
            orderings += 1;
            needed += usize::from(!package.exceptions.explains(&weakening));
        }
    }

    let sentence = format!("Of the {orderings} orderings above `Relaxed`, {needed} are shown to be needed");
    let manual = fs::read_to_string(MANUAL).map_err(|error| format!("{MANUAL}: {error}"))?;
    if !manual.replace('\n', " ").contains(&sentence) {
        return Err(format!("{MANUAL} must say: {sentence}").into());
    }
    println!("atomics: all exceptions apply, and {needed} of {orderings} orderings have none");
    Ok(())
}

/// Returns `true` if `path` is the operation's `file:line`, its file, or a folder of its file.
fn is_at(operation: &Operation, path: &str) -> bool {
    Path::new(&operation.file).starts_with(path) || format!("{}:{}", operation.file, operation.line) == path
}

impl<'a> Options<'a> {
    fn parse(arguments: &[&'a str]) -> Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
            match argument {
                "--changed" => {
                    let revision = value()?;
                    options.changed = Some((revision, changed_files(revision)?));
                }
                "--shard" => options.shard = Some(value()?),
                "--models" => options.model_filter = value()?,
                "--within" => {
                    let seconds = value()?.parse().map_err(|_| "--within needs a whole number of seconds")?;
                    options.within = Some(Duration::from_secs(seconds));
                }
                "--listed" | "--unlisted" if options.is_listed.is_some() => {
                    return Err("give only one of --listed and --unlisted".into());
                }
                "--listed" | "--unlisted" => options.is_listed = Some(argument == "--listed"),
                _ if argument.starts_with('-') => {
                    return Err(format!("unknown option `{argument}`\n\n{USAGE}").into());
                }
                path => options.paths.push(path.trim_start_matches("./")),
            }
        }
        Ok(options)
    }

    fn operations_of<'p>(&self, package: &'p Package) -> Result<Vec<&'p Operation>> {
        let mut operations: Vec<_> = package.operations.iter().collect();
        if !self.paths.is_empty() {
            operations.retain(|operation| self.paths.iter().any(|path| is_at(operation, path)));
        }

        // A changed model or a removed exception can leave any operation of the crate unexplained.
        if let Some((_, changed)) = &self.changed
            && !changed.iter().any(|file| package.is_model_file(file) || *file == package.table())
        {
            operations.retain(|operation| changed.contains(&operation.file));
        }

        match self.shard {
            Some(shard) => take_shard(operations, shard),
            None => Ok(operations),
        }
    }

    fn select_weakenings<'p>(
        &self,
        package: &Package,
        mut weakenings: Vec<Weakening<'p>>,
    ) -> Result<Vec<Weakening<'p>>> {
        let is_listed = |weakening: &Weakening<'_>| package.exceptions.explains(weakening);
        match (self.is_listed, &self.changed) {
            (None, _) => {}
            (Some(false), Some((revision, _))) => {
                let before = Exceptions::load_at(revision, &package.table())?;
                weakenings.retain(|weakening| !(is_listed(weakening) && before.explains(weakening)));
            }
            (Some(wanted), _) => weakenings.retain(|weakening| is_listed(weakening) == wanted),
        }
        Ok(weakenings)
    }

    fn models_of(&self, package: &Package) -> Result<Vec<models::Model>> {
        let mut models = models::load(&package.name(), self.model_filter)?;
        if let Some(within) = self.within {
            models.retain(|model| model.recording.duration <= within);
        }

        if models.is_empty() {
            return Err(format!("the options select no model of {}", package.name()).into());
        }
        Ok(models)
    }
}
