//! Runs `folio-benches` as a child process and checks its output and exit codes.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "tests of a command are not model-checked"
)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

fn folio_benches(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_folio-benches")).args(arguments).output().expect("spawn failed")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_hanging_case_ends_the_run_and_is_named() {
    let output = folio_benches(&["selftest", "hang"]);
    assert_eq!(output.status.code(), Some(folio_benches::runner::HANG_EXIT_CODE));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("hang: planted/planted/case"), "{stderr}");
}

#[test]
fn a_missed_gate_fails_the_run() {
    let output = folio_benches(&["selftest", "slow"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stdout(&output).contains("MISSED"), "{}", stdout(&output));
}

#[test]
fn short_run_checks_allocation_targets_but_not_time_targets() {
    let output = folio_benches(&["selftest", "slow", "--rounds", "14"]);
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
    let text = stdout(&output);
    assert!(text.contains("not checked") && !text.contains("MISSED"), "{text}");
    let output = folio_benches(&["selftest", "allocation", "--rounds", "1"]);
    assert_eq!(output.status.code(), Some(1), "{}", stdout(&output));
}

#[test]
fn targets_of_several_groups_are_printed_in_one_final_table() {
    let only = ["--only", "unbounded-1/", "--only", "inline"];
    let output = folio_benches(&[&["ratios", "--smoke"], &only[..], &["handover", "completion"]].concat());
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
    let text = stdout(&output);
    assert_eq!(text.matches(": targets ==").count(), 1, "{text}");
    let (_, table) = text.split_once("== handover, completion: targets ==").expect("missing heading");
    assert!(!table.contains("== "), "the target table should come last: {text}");
    assert!(table.contains("\nhandover: ") && table.contains("\ncompletion: "), "{table}");
}

#[test]
fn met_gates_let_the_run_pass() {
    let output = folio_benches(&["selftest", "quick"]);
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
    assert!(!stdout(&output).contains("MISSED"), "{}", stdout(&output));
}

#[test]
fn unexpected_allocation_fails_the_run() {
    let output = folio_benches(&["selftest", "allocation"]);
    assert_eq!(output.status.code(), Some(1));
    let text = stdout(&output);
    let row = text.lines().find(|line| line.starts_with("planted allocations")).unwrap_or_default();
    let cells: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(cells, ["planted", "allocations", "gate", "0.0500", "1.00", "1.00", "1.00", "MISSED"]);
}

#[test]
fn filter_that_matches_no_case_is_an_error() {
    let output = folio_benches(&["ratios", "--smoke", "--only", "no-such-case", "turn"]);
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn filtered_smoke_run_runs_only_matching_cases_without_time_checks() {
    let output = folio_benches(&["ratios", "--smoke", "--only", "unbounded-1/crossbeam", "handover"]);
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
    let text = stdout(&output);
    assert!(text.contains("unbounded-1/crossbeam-channel") && !text.contains("kanal"), "{text}");
    assert!(!text.contains("MISSED"), "{text}");
}

#[test]
fn an_unknown_group_is_an_error_that_names_the_groups() {
    let output = folio_benches(&["ratios", "--smoke", "no-such-group"]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("turn"), "{stderr}");
}

#[test]
fn storage_group_reports_file_storage_and_its_baselines() {
    let output =
        folio_benches(&["ratios", "--smoke", "--only", "1,000 entries of 128 B a commit/", "storage"]);
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
    let text = stdout(&output);
    for case in ["raw loop", "FileStorage", "LMDB (heed)", "fjall"] {
        assert!(text.contains(&format!("\n1,000 entries of 128 B a commit/{case} ")), "{case}: {text}");
    }
    let judged = "1,000 entries of 128 B a commit: entries/s vs LMDB (heed)";
    let row = text.lines().find(|line| line.starts_with(judged)).unwrap_or_default();
    assert!(row.contains("gate") && row.contains("1.10") && row.contains("not checked"), "{text}");
}

#[test]
#[cfg(not(feature = "wal-peers"))]
fn wal_group_names_the_feature_that_it_needs() {
    let output = folio_benches(&["ratios", "--smoke", "wal"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("cannot run") && stderr.contains("--features wal-peers"), "{stderr}");
}

#[test]
fn open_large_reports_its_results_and_deletes_its_log() {
    let folder = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = folder.path().to_str().expect("the path should be UTF-8");
    let output = folio_benches(&["open-large", "--dir", path, "--gib", "0"]);
    let text = stdout(&output);
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with("0 GiB")).collect();
    assert_eq!(rows.len(), 2, "{text}{}", String::from_utf8_lossy(&output.stderr));
    // The time depends on the machine; the exit code must agree with the reported result.
    let is_met = rows.iter().all(|row| row.contains("met"));
    assert_eq!(output.status.code(), Some(i32::from(!is_met)), "{text}");
    let left = fs::read_dir(&folder).expect("the directory should still exist").count();
    assert_eq!(left, 0, "the command should delete its log");
}

/// Runs `ratios --smoke` with a shell script in place of the Java harness, or with no harness.
fn with_harness(script: Option<&str>, arguments: &[&str]) -> (Output, String) {
    let folder = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = folder.path().join("harness");
    if let Some(script) = script {
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("failed to write the script");
        fs::set_permissions(&path, PermissionsExt::from_mode(0o700)).expect("failed to set the mode");
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio-benches"));
    command.env("FOLIO_PULSAR_HARNESS", path).args(["ratios", "--smoke"]).args(arguments);
    let output = command.output().expect("spawn failed");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output, stderr)
}

#[test]
fn missing_java_harness_is_skipped_unless_its_group_is_named() {
    let (output, stderr) = with_harness(None, &["--only", "uncontended/Turn"]);
    assert_eq!(output.status.code(), Some(0), "{stderr}");
    assert!(
        stderr.contains("skipping group \"pulsar\"") && stderr.contains("benches/java/build"),
        "{stderr}"
    );
    let (output, stderr) = with_harness(None, &["pulsar"]);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("cannot run") && stderr.contains("benches/java/build"), "{stderr}");
}

#[test]
fn failure_of_the_java_harness_fails_the_run() {
    let (output, stderr) = with_harness(Some("read request; exit 7"), &["--only", "1k cached", "pulsar"]);
    assert!(!output.status.success());
    assert!(stderr.contains("failed on `tail 1000 100`: it ended with exit status: 7"), "{stderr}");
}
