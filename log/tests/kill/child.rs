//! Runs a test as a child process that reports its progress on stdout, and kills it.
//!
//! The ledger's tests share this file through a symbolic link.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use folio_test_support::HANG_TIMEOUT;

/// Sends a line to the parent process.
pub(crate) fn report(line: &str) {
    let mut out = io::stdout().lock();
    // The parent may have exited.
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

/// The event from which the delay before the kill is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DelayFrom {
    /// The start of the process.
    Start,
    /// The first reported acknowledgement, however long it takes.
    FirstAck,
}

/// Runs `test` of this binary in a child process, kills it after a delay, and returns its parsed output.
///
/// `parse_line` folds each line into the result, and returns `true` if the line is an acknowledgement.
pub(crate) fn run_child<S: Default + Send + 'static>(
    test: &str,
    environment: &[(&str, &OsStr)],
    parse_line: fn(&mut S, &str) -> bool,
    delay_from: DelayFrom,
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
    let (ack_sender, ack_receiver) = mpsc::channel();
    let reader = std::thread::spawn(move || {
        let mut output = S::default();
        for line in BufReader::new(out).lines().map_while(Result::ok) {
            if parse_line(&mut output, &line) {
                // The receiver may have been dropped.
                ack_sender.send(()).unwrap_or_default();
            }
        }
        output
    });
    if delay_from != DelayFrom::Start {
        // If the child exits or hangs instead, the caller's checks of its output show that.
        let _first_ack = ack_receiver.recv_timeout(HANG_TIMEOUT);
    }
    std::thread::sleep(after);
    child.kill().unwrap();
    child.wait().unwrap();
    reader.join().unwrap()
}
