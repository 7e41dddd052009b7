//! The mutant tables, `ci/mutants/<crate>.toml`.

use std::collections::{BTreeMap, HashSet};
use std::fs;

use serde::Deserialize;

use crate::Result;
use crate::edit::replace_once;
use crate::sandbox::stdout_of;

const TABLES: &str = "ci/mutants";

/// A deliberate fault in product code, and the test that must catch it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    /// `<table>/<key>`, such as `turn/demand_relaxed`.
    #[serde(skip)]
    pub(crate) name: String,
    pub(crate) file: String,
    find: String,
    replace: String,
    /// A second edit in the same file, for a mutant that moves code.
    also: Option<Edit>,
    pub(crate) suite: Suite,
    pub(crate) test: String,
    pub(crate) reason: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    find: String,
    replace: String,
}

/// A test binary.
#[derive(Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(deny_unknown_fields)]
pub(crate) struct Suite {
    #[serde(default)]
    pub(crate) loom: bool,
    pub(crate) package: String,
    /// The name of an integration test, or `lib` for the unit tests.
    pub(crate) target: String,
}

impl Mutant {
    /// Returns the mutated form of `source`.
    pub(crate) fn apply(&self, source: &str) -> Result<String> {
        let mutated = replace_once(source, &self.find, &self.replace)?;
        match &self.also {
            Some(edit) => replace_once(&mutated, &edit.find, &edit.replace),
            None => Ok(mutated),
        }
    }

    /// Checks that the mutant is complete and applies to product code in the working tree.
    pub(crate) fn check(&self) -> Result<()> {
        if self.test.trim().is_empty() || self.reason.trim().is_empty() {
            return Err("`test` and `reason` must not be empty".into());
        }
        let is_excluded = ["/tests", "/models", ".."].iter().any(|part| self.file.contains(part));
        if is_excluded || self.file.starts_with('/') || !self.file.contains("/src/") {
            return Err("`file` must be product code, relative to the repository root".into());
        }
        self.apply(&fs::read_to_string(&self.file)?).map(drop)
    }
}

/// Returns a line for each mutant whose test function is not in the sources, without building them.
pub(crate) fn missing_tests(mutants: &[Mutant]) -> Result<Vec<String>> {
    let found =
        stdout_of("git", &["grep", "--untracked", "--no-color", "-hoE", "fn [a-z0-9_]+", "--", "*.rs"])?;
    let functions: HashSet<_> = found.split_whitespace().collect();
    let exists = |test: &str| test.rsplit("::").next().is_some_and(|name| functions.contains(name));
    let missing = mutants.iter().filter(|mutant| !exists(&mutant.test));
    Ok(missing.map(|mutant| format!("{}: the test {} does not exist", mutant.name, mutant.test)).collect())
}

/// Reads all tables and returns their mutants, sorted by name.
pub(crate) fn load() -> Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(TABLES).map_err(|error| format!("{TABLES}: {error}"))? {
        let path = entry?.path();
        let parse =
            || -> Result<BTreeMap<String, Mutant>> { Ok(toml::from_str(&fs::read_to_string(&path)?)?) };
        let table = parse().map_err(|error| format!("{}: {error}", path.display()))?;
        let stem = path.file_stem().unwrap_or_default().display();
        mutants.extend(
            table.into_iter().map(|(key, mutant)| Mutant { name: format!("{stem}/{key}"), ..mutant }),
        );
    }
    if mutants.is_empty() {
        return Err(format!("{TABLES} has no mutants").into());
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}
