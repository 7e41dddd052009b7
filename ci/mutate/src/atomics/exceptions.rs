//! The tables `ci/atomics/<crate>.toml`, which explain what the models do not show.

use std::collections::BTreeSet;
use std::{fs, io};

use serde::Deserialize;

use super::operation::{Operation, Weakening};
use crate::Result;
use crate::workspace::stdout_of;

/// The exceptions of one crate.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Exceptions {
    /// Operations that no model executes. The reason also explains their orderings.
    unexecuted: Vec<Exception>,
    /// Weakenings that no model catches.
    unproven: Vec<Exception>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Exception {
    file: String,
    /// The names of operations or of weakenings, as the checks print them.
    names: Vec<String>,
    reason: String,
}

impl Exceptions {
    /// Reads a table. A crate without exceptions needs none.
    pub(super) fn load(path: &str) -> Result<Self> {
        match fs::read_to_string(path) {
            Ok(text) => toml::from_str(&text).map_err(|error| format!("{path}: {error}").into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("{path}: {error}").into()),
        }
    }

    /// Reads a table as it was at a git revision.
    pub(super) fn load_at(revision: &str, path: &str) -> Result<Self> {
        if stdout_of("git", &["ls-tree", "--name-only", revision, "--", path])?.is_empty() {
            return Ok(Self::default());
        }
        Ok(toml::from_str(&stdout_of("git", &["show", &format!("{revision}:{path}")])?)?)
    }

    pub(super) fn is_unexecuted(&self, operation: &Operation) -> bool {
        lists(&self.unexecuted, &operation.file, &operation.name)
    }

    /// Returns `true` if the table explains why no model catches `weakening`.
    pub(super) fn explains(&self, weakening: &Weakening<'_>) -> bool {
        self.is_unexecuted(weakening.operation)
            || lists(&self.unproven, &weakening.operation.file, &weakening.name())
    }

    /// Returns a line for each entry that lacks a reason, is repeated, or names nothing in `operations`.
    pub(super) fn invalid_entries(&self, operations: &[Operation]) -> Vec<String> {
        let operation_names = operations.iter().map(|operation| (&*operation.file, operation.name.clone()));
        let weakening_names = operations
            .iter()
            .flat_map(|operation| operation.weakenings().into_iter().chain(operation.split()))
            .map(|weakening| (&*weakening.operation.file, weakening.name()));

        let mut errors = invalid_entries(&self.unexecuted, operation_names.collect());
        errors.extend(invalid_entries(&self.unproven, weakening_names.collect()));
        errors
    }
}

fn lists(entries: &[Exception], file: &str, name: &str) -> bool {
    entries.iter().any(|entry| entry.file == file && entry.names.iter().any(|listed| listed == name))
}

/// Checks `entries` against the file and name of everything that they may list.
fn invalid_entries<'a>(entries: &'a [Exception], mut unlisted: BTreeSet<(&'a str, String)>) -> Vec<String> {
    let mut errors = Vec::new();
    for Exception { file, names, reason } in entries {
        if names.is_empty() || reason.trim().is_empty() {
            errors.push(format!("an entry for {file} needs `names` and a `reason`"));
        }
        for name in names {
            if !unlisted.remove(&(file.as_str(), name.clone())) {
                errors.push(format!("\"{name}\" is listed twice, or does not exist in {file}"));
            }
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::Exceptions;
    use crate::atomics::source::scan;

    const SOURCE: &str = "fn f() { a.swap(1, Ordering::AcqRel); b.load(Ordering::Acquire); }";

    fn table(kind: &str, file: &str, names: &str, reason: &str) -> Exceptions {
        toml::from_str(&format!("[[{kind}]]\nfile = '{file}'\nnames = [{names}]\nreason = '{reason}'"))
            .unwrap()
    }

    #[test]
    fn entry_explains_only_what_it_names() {
        let operations = scan("a.rs", SOURCE).unwrap().operations;
        let explained = |table: Exceptions| -> Vec<_> {
            let weakenings = operations.iter().flat_map(super::Operation::weakenings);
            weakenings.map(|weakening| table.explains(&weakening)).collect()
        };

        let half = "'f: a.swap, AcqRel to Release'";
        assert_eq!(explained(table("unproven", "a.rs", half, "why")), [false, true, false]);
        assert_eq!(explained(table("unproven", "b.rs", half, "why")), [false, false, false]);
        assert_eq!(explained(table("unexecuted", "a.rs", "'f: a.swap'", "why")), [true, true, false]);
    }

    #[test]
    fn stale_repeated_and_unexplained_entries_are_refused() {
        let operations = scan("a.rs", SOURCE).unwrap().operations;
        let errors = |table: Exceptions| table.invalid_entries(&operations).len();

        assert_eq!(errors(table("unexecuted", "a.rs", "'f: b.load'", "why")), 0);
        assert_eq!(errors(table("unexecuted", "a.rs", "'f: b.load'", " ")), 1);
        assert_eq!(errors(table("unexecuted", "a.rs", "'f: b.load', 'f: b.load'", "why")), 1);
        assert_eq!(errors(table("unexecuted", "b.rs", "'f: b.load'", "why")), 1);
        assert_eq!(errors(table("unproven", "a.rs", "'f: b.load, Release to Relaxed'", "why")), 1);
    }
}
