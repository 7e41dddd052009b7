//! A child process that says what it was answered, and is killed.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use folio_test_support::HANG_TIMEOUT;

/// Says something to whoever has started this process.
pub(crate) fn say(line: &str) {
    let mut out = io::stdout().lock();
    // Whoever listened may be gone.
    drop(writeln!(out, "{line}").and_then(|()| out.flush()));
}

/// Returns whether to run another round after `rounds` of them.
///
/// How far a child gets before it is killed depends on the machine. A test therefore runs `kills`
/// rounds, and then continues until `is_covered` says that it has seen the situations it needs.
#[track_caller]
pub(crate) fn needs_round(rounds: usize, kills: usize, is_covered: bool) -> bool {
    assert!(is_covered || rounds < 500 + 10 * kills, "coverage was not reached in {rounds} rounds");
    rounds < kills || !is_covered
}

/// When a child is killed.
#[derive(Clone, Copy)]
pub(crate) enum Since {
    /// A while after it was started.
    Start,
    /// A while after it was answered for the first time, however long that takes.
    Answer,
}

/// Starts this test of this binary with these in its environment, and kills it after a while; what it has said, as `hear` puts it together, which
/// says whether that was an answer.
pub(crate) fn run_child<S: Default + Send + 'static>(
    test: &str,
    environment: &[(&str, &OsStr)],
    hear: fn(&mut S, &str) -> bool,
    since: Since,
    after: Duration,
) -> S {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .envs(environment.iter().copied())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let out = child.stdout.take().unwrap();
    let (begun, begins) = mpsc::channel();
    let reader = std::thread::spawn(move || {
        let mut said = S::default();
        for line in BufReader::new(out).lines().map_while(Result::ok) {
            if hear(&mut said, &line) {
                // Nobody listens any more, or will.
                begun.send(()).unwrap_or_default();
            }
        }
        said
    });
    if let Since::Answer = since {
        // It has ended, or is killed too late: that shows in what it said.
        let _answered = begins.recv_timeout(HANG_TIMEOUT);
    }
    std::thread::sleep(after);
    child.kill().unwrap();
    child.wait().unwrap();
    reader.join().unwrap()
}
