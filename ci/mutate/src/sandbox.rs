//! A copy of the working tree, with its own target directory, in which mutants are built.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::Result;
use crate::table::Suite;
use crate::workspace::{Workspace, stdout_of};

pub(crate) struct Sandbox<'a> {
    directory: PathBuf,
    workspace: &'a Workspace,
    _lock: File,
}

/// The exit code of a command, and its standard output and error combined.
pub(crate) struct Output {
    pub(crate) code: Option<i32>,
    pub(crate) log: String,
}

impl<'a> Sandbox<'a> {
    /// Copies the working tree, including uncommitted changes. Builds of dependencies are reused.
    pub(crate) fn create(workspace: &'a Workspace, directory: &Path) -> Result<Self> {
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
        Ok(Self { directory: directory.canonicalize()?, workspace, _lock: lock })
    }

    /// Returns the path of the copy of `file`.
    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.join("tree").join(file)
    }

    /// Runs `cargo test` for `suite`, and stops the test binary after `seconds`.
    pub(crate) fn cargo_test(&self, suite: &Suite, seconds: u32, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new("cargo");
        // With `--foreground`, the test stays in this process group, where Ctrl-C reaches it.
        let runner = format!("target.'cfg(all())'.runner='timeout --foreground --kill-after=10 {seconds}'");
        command.args(["test", "--config", &runner, "-p", &suite.package]);
        match suite.target.as_str() {
            "lib" => command.arg("--lib"),
            target => command.args(["--test", target]),
        };
        if suite.loom {
            command.env("RUSTFLAGS", "--cfg loom").args(["--profile=loom", "--no-default-features"]);
            // Mutants fail early, so optimizing the mutated crate costs more time than it saves.
            command
                .args(["--config=profile.loom.opt-level=0", "--config=profile.loom.package.'*'.opt-level=3"]);
            // Unoptimized, the ledger's models overflow loom's small stacks.
            command.arg("--config=profile.loom.package.folio-ledger.opt-level=1");
            command.arg("--config=profile.loom.package.folio-log.opt-level=1");
            command.args(["--features", &self.workspace.loom_features(&suite.package)]);
        } else if suite.shuttle {
            command
                .env("RUSTFLAGS", "--cfg shuttle")
                .args(["--profile=loom", "--config=profile.loom.opt-level=1"]);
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
            .status()?;
        Ok(Output { code: status.code(), log: String::from_utf8_lossy(&fs::read(log_path)?).into_owned() })
    }
}
