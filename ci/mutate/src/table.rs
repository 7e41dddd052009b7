//! The mutant tables, `ci/mutants/<crate>.toml`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::Deserialize;

use crate::Result;
use crate::edit::replace_once;
use crate::workspace::{Workspace, stdout_of};

const TABLES: &str = "ci/mutants";

/// A deliberate fault in product code, and the test that must catch it.
#[derive(Debug, Deserialize, PartialEq)]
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

#[derive(Debug, Deserialize, PartialEq)]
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
    #[serde(default)]
    pub(crate) shuttle: bool,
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

    /// Returns the file that defines the mutant's test.
    pub(crate) fn test_file<'a>(&self, workspace: &'a Workspace) -> Option<&'a str> {
        workspace.test_file(&self.suite.package, &self.suite.target, &self.test)
    }

    /// Checks that the mutant is complete and applies to product code in the working tree.
    pub(crate) fn check(&self, workspace: &Workspace) -> Result<()> {
        if self.test.trim().is_empty() || self.reason.trim().is_empty() {
            return Err("`test` and `reason` must not be empty".into());
        }
        if self.test_file(workspace).is_none() {
            let Suite { package, target, .. } = &self.suite;
            return Err(
                format!("the test {} does not exist in target `{target}` of {package}", self.test).into()
            );
        }
        let is_excluded = ["/tests", "/models", ".."].iter().any(|part| self.file.contains(part));
        if is_excluded || self.file.starts_with('/') || !self.file.contains("/src/") {
            return Err("`file` must be product code, relative to the repository root".into());
        }
        self.apply(&fs::read_to_string(&self.file)?).map(drop)
    }
}

/// Returns the mutants in the working tree, sorted by name.
pub(crate) fn load() -> Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(TABLES).map_err(|error| format!("{TABLES}: {error}"))? {
        let path = entry?.path();
        let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        mutants.extend(parse(&path, &text)?);
    }
    if mutants.is_empty() {
        return Err(format!("{TABLES} has no mutants").into());
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

/// Returns the mutants at a git revision.
pub(crate) fn load_at(revision: &str) -> Result<Vec<Mutant>> {
    let files = stdout_of("git", &["ls-tree", "-r", "--name-only", revision, TABLES])?;
    let mut mutants = Vec::new();
    for path in files.lines().map(Path::new).filter(|path| path.extension() == Some("toml".as_ref())) {
        mutants
            .extend(parse(path, &stdout_of("git", &["show", &format!("{revision}:{}", path.display())])?)?);
    }
    Ok(mutants)
}

fn parse(path: &Path, text: &str) -> Result<Vec<Mutant>> {
    let table: BTreeMap<String, Mutant> =
        toml::from_str(text).map_err(|error| format!("{}: {error}", path.display()))?;
    let stem = path.file_stem().unwrap_or_default().display();
    Ok(table.into_iter().map(|(key, mutant)| Mutant { name: format!("{stem}/{key}"), ..mutant }).collect())
}
