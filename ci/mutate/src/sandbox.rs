//! A copy of the working tree, with its own target directory, in which mutants are built.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::Result;
use crate::table::Suite;

pub(crate) struct Sandbox {
    directory: PathBuf,
    /// The output of `cargo metadata`.
    metadata: Value,
    _lock: File,
}

/// The exit code of a command, and its standard output and error combined.
pub(crate) struct Output {
    pub(crate) code: Option<i32>,
    pub(crate) log: String,
}

impl Sandbox {
    /// Copies the working tree, including uncommitted changes. Builds of dependencies are reused.
    pub(crate) fn create(directory: &Path) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let lock = File::create(directory.join("lock"))?;
        lock.try_lock()
            .map_err(|error| format!("{} is in use by another run: {error}", directory.display()))?;
        let tree = directory.join("tree");
        if tree.exists() {
            fs::remove_dir_all(&tree)?;
        }
        let files = stdout_of("git", &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        for file in files.split('\0').map(Path::new).filter(|file| file.is_file()) {
            let copy = tree.join(file);
            fs::create_dir_all(copy.parent().unwrap_or(&tree))?;
            // Unlike `fs::copy`, this always sets a new modification time, so cargo cannot reuse a
            // mutated build from an earlier run.
            fs::write(copy, fs::read(file)?)?;
        }
        let metadata =
            serde_json::from_str(&stdout_of("cargo", &["metadata", "--no-deps", "--format-version=1"])?)?;
        Ok(Self { directory: directory.canonicalize()?, metadata, _lock: lock })
    }

    /// Returns the path of the copy of `file`.
    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.join("tree").join(file)
    }

    /// Runs `cargo test` for `suite`, and stops it after `seconds`.
    pub(crate) fn cargo_test(&self, suite: &Suite, seconds: u32, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new("timeout");
        command.args(["--kill-after=10", &seconds.to_string(), "cargo", "test", "-p", &suite.package]);
        match suite.target.as_str() {
            "lib" => command.arg("--lib"),
            target => command.args(["--test", target]),
        };
        if suite.loom {
            command.env("RUSTFLAGS", "--cfg loom").args(["--profile=loom", "--no-default-features"]);
            // Mutants fail early, so optimizing the mutated crate costs more time than it saves.
            command
                .args(["--config=profile.loom.opt-level=0", "--config=profile.loom.package.'*'.opt-level=3"]);
            command.args(["--features", &self.loom_features(&suite.package)]);
        } else {
            command.arg("--all-features");
        }
        let log_path = self.directory.join("log");
        let log = File::create(&log_path)?;
        let status = command
            .args(arguments)
            .current_dir(self.path(""))
            .env("CARGO_TARGET_DIR", self.directory.join("target"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()
            .map_err(|error| format!("cannot run `timeout`: {error}"))?;
        Ok(Output { code: status.code(), log: String::from_utf8_lossy(&fs::read(log_path)?).into_owned() })
    }

    /// Returns the features of `package`, except for the thread pools that loom cannot model.
    fn loom_features(&self, package: &str) -> String {
        let packages = self.metadata["packages"].as_array().into_iter().flatten();
        let features: Vec<_> = packages
            .filter(|found| found["name"] == package)
            .filter_map(|found| found["features"].as_object())
            .flat_map(|features| features.keys().map(String::as_str))
            .filter(|feature| !["default", "rayon", "tokio"].contains(feature))
            .collect();
        features.join(",")
    }
}

/// Runs a program and returns its standard output.
pub(crate) fn stdout_of(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("`{program} {}` failed", arguments.join(" ")).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
