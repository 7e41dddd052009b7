//! Queries to cargo and git about the working tree.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::Result;

pub(crate) struct Workspace {
    /// The output of `cargo metadata`.
    metadata: Value,
    /// The file and name of every function.
    functions: Vec<(String, String)>,
}

impl Workspace {
    pub(crate) fn load() -> Result<Self> {
        let metadata =
            serde_json::from_str(&stdout_of("cargo", &["metadata", "--no-deps", "--format-version=1"])?)?;
        let grep =
            ["grep", "--untracked", "--no-color", "--no-line-number", "-oE", "fn [a-z0-9_]+", "--", "*.rs"];
        let functions = stdout_of("git", &grep)?
            .lines()
            .filter_map(|line| line.split_once(":fn "))
            .map(|(file, name)| (file.to_owned(), name.to_owned()))
            .collect();
        Ok(Self { metadata, functions })
    }

    /// Returns the features of `package`, except for the thread pools that loom cannot model.
    pub(crate) fn loom_features(&self, package: &str) -> String {
        let features = self.package(package).and_then(|package| package["features"].as_object());
        let names = features.into_iter().flatten().map(|(name, _)| name.as_str());
        names.filter(|name| !["default", "rayon", "tokio"].contains(name)).collect::<Vec<_>>().join(",")
    }

    /// Returns the file of `target` that defines the function `test`, without building anything.
    ///
    /// The module path of `test` is not checked.
    pub(crate) fn test_file(&self, package: &str, target: &str, test: &str) -> Option<&str> {
        let targets = self.package(package)?["targets"].as_array()?;
        let target = targets.iter().find(|found| found["name"] == target || found["kind"][0] == target)?;
        let root = Path::new(target["src_path"].as_str()?)
            .strip_prefix(self.metadata["workspace_root"].as_str()?)
            .ok()?;
        // The modules of `tests/NAME.rs` are in `tests/NAME/`.
        let is_in_folder = root.ends_with("main.rs") || root.ends_with("lib.rs");
        let modules = if is_in_folder { root.parent()?.to_owned() } else { root.with_extension("") };
        let function = test.rsplit("::").next()?;
        let found = self.functions.iter().find(|(file, name)| {
            name == function && (root == Path::new(file) || Path::new(file).starts_with(&modules))
        });
        found.map(|(file, _)| file.as_str())
    }

    fn package(&self, name: &str) -> Option<&Value> {
        self.metadata["packages"].as_array()?.iter().find(|package| package["name"] == name)
    }
}

/// Returns the files that differ between a git revision and the working tree, including new and deleted ones.
pub(crate) fn changed_files(revision: &str) -> Result<BTreeSet<String>> {
    let changed =
        stdout_of("git", &["diff", "--name-only", "--no-renames", "--end-of-options", revision, "--"])?;
    let added = stdout_of("git", &["ls-files", "--others", "--exclude-standard"])?;
    Ok(changed.lines().chain(added.lines()).map(str::to_owned).collect())
}

/// Runs a program and returns its standard output.
pub(crate) fn stdout_of(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("`{program} {}` failed", arguments.join(" ")).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
