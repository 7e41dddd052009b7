//! Tests the output and exit codes of the `folio` binary.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{
    Append, Change, Done, Expected, FileOptions, FileStorage, LogStorage, METADATA_FILE, MetadataStore,
    RedbMetadata, RedbOptions,
};
use folio_ledger::{ask, wait};
use folio_test_support::TempDir;

/// Arguments for a short in-memory run.
const SMALL: [&str; 5] = ["key-shared-500x20", "--small", "--quiet", "--set", "broker.storage=memory"];

/// Runs `folio` and returns its exit code, standard output and standard error.
pub(crate) fn folio(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_folio")).args(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Runs a `folio perf` subcommand with the `SMALL` arguments followed by `more`.
fn small(command: &str, more: &[&str]) -> (Option<i32>, String, String) {
    folio(&[&["perf", command], &SMALL[..], more].concat())
}

#[test]
fn perf_run_prints_its_figures_and_succeeds() {
    let (code, out, err) = small("run", &[]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(
        out.starts_with("key-shared-500x20\n500 producers on 1 thread, 20 key-shared consumers, 128 bytes"),
        "{out}"
    );
    for row in ["delivered", "publish latency", "end-to-end latency", "CPU time", "peak backlog"] {
        assert!(out.contains(&format!("\n  {row} ")), "no {row:?} in:\n{out}");
    }
    assert!(out.ends_with("PASSED: all 20,000 messages arrived once, intact and in order.\n"), "{out}");
}

/// `--out` writes the report and the resolved settings, and rejects a non-empty directory.
#[test]
fn report_is_written_to_the_given_directory() {
    let temporary = TempDir::new("cli-report");
    let (folder, mine) = (temporary.path().join("report"), temporary.path().join("mine.yaml"));
    std::fs::write(&mine, "extends: key-shared-500x20\ntopics: 2\n").unwrap();
    let (at, mine) = (folder.to_str().unwrap(), mine.to_str().unwrap());
    let allocations = ["--set", "allocations=true", "--set", "broker.storage=memory"];
    let run = [&["perf", "run", mine, "--small", "-q", "--out", at][..], &allocations].concat();
    let (code, out, err) = folio(&run);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains(" in 2 topics") && out.contains("\n  allocations "), "{out}");
    assert!(out.trim_end().ends_with("report.html"), "{out}");
    assert!(std::fs::read_to_string(folder.join("resolved-config.yaml")).unwrap().contains("topics: 2"));
    let (code, _, err) = folio(&run);
    assert_eq!(code, Some(2));
    assert!(err.contains(&format!("cannot write the report to {at}: directory is not empty")), "{err}");
}

/// `--set` takes precedence over environment variables.
#[test]
fn perf_show_prints_the_resolved_settings() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["perf", "show", "key-shared-500x20", "--set", "topics=4"]);
    let output = command.env("FOLIO_PERF_TOPICS", "3").env("FOLIO_PERF_BROKER_CACHE", "7").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        output.status.success() && text.contains("\ntopics: 4\n") && text.contains("\n  cache: 7\n"),
        "{text}"
    );
    let (_, explained, _) = folio(&["perf", "show", "defaults"]);
    assert!(explained.starts_with("# All settings"), "{explained}");
}

#[test]
fn planted_fault_is_reported_with_exit_code_1() {
    for (fault, says) in [
        ("duplicate", "1 duplicated"),
        ("swap", "1 out of order"),
        ("loss", "1 lost"),
        ("corruption", "1 invalid"),
    ] {
        let (code, out, _) = small("run", &["--set", &format!("fault={fault}")]);
        assert_eq!(code, Some(1), "{fault}: {out}");
        assert!(out.contains("FAILED: sent 20,000 messages, ") && out.contains(says), "{fault}: {out}");
    }
}

#[test]
fn invalid_scenario_is_reported_with_its_location_and_exit_code_2() {
    for (arguments, says) in [
        (&["run", "key-shared"][..], "folio: scenario: no file or built-in scenario named `key-shared`"),
        (&["run", "--set", "storage=memory"], "unknown setting `storage`; did you mean `broker.storage`?"),
        (&["run", "--set", "topics=many"], "folio: --set topics=many: `topics` must be an integer"),
        (&["run", "--extends", "nowhere"], "folio: --extends: no file or built-in scenario named `nowhere`"),
        (&["compare", "key-shared-500x20"], "error: "),
        (
            &["compare", "--small", "topics=1", "topics=0"],
            "folio: --set topics=0: `topics` must be an integer",
        ),
        (&["stages", "--batches", "1"], "10..=100000"),
        (&[], "Usage"),
    ] {
        let (code, out, err) = folio(&[&["perf"], arguments].concat());
        assert_eq!((code, out.as_str()), (Some(2), ""), "{arguments:?}: {err}");
        assert!(err.contains(says), "{arguments:?}: {err}");
        assert!(
            !says.starts_with("folio: ") || err.starts_with(says),
            "unexpected output before the error: {err}"
        );
    }
}

/// Runs are interleaved and summarized in one report.
#[test]
#[ignore = "slow"]
fn perf_compare_alternates_the_two_sides() {
    let temporary = TempDir::new("cli-compare");
    let folder = temporary.path().join("report");
    let this = env!("CARGO_BIN_EXE_folio");
    let sides =
        ["perf", "compare", "key-shared-500x20", "broker.completion=affine,broker.handover=single", this];
    let more =
        ["--small", "--runs", "2", "--set", "broker.storage=memory", "--out", folder.to_str().unwrap()];
    let (code, out, err) = folio(&[&sides[..], &more].concat());
    assert_eq!(code, Some(0), "{out}{err}");
    let turns: Vec<_> = err.lines().map(|line| line.split(": ").nth(1).unwrap()).collect();
    assert_eq!(turns, [sides[2], sides[3], this, this, sides[3], sides[2]], "{err}");
    assert!(out.starts_with("delivered\n  key-shared-500x20 "), "{out}");
    assert!(out.trim_end().ends_with("Medians and ranges of 2 interleaved runs per side."), "{out}");
    let settings = std::fs::read_to_string(folder.join("2-1/resolved-config.yaml")).unwrap();
    assert!(settings.contains("completion: affine") && settings.contains("handover: single"), "{settings}");
    assert!(
        std::fs::read_to_string(folder.join("report.html"))
            .unwrap()
            .contains("Comparison: key-shared-500x20")
    );
}

#[test]
#[cfg(unix)]
fn comparison_names_the_binary_that_failed() {
    // The shell stands in for another build: it runs its first argument, `perf`, as a script.
    let folder = TempDir::new("cli-other-build");
    std::fs::write(folder.path().join("perf"), "echo 'folio: unknown setting' >&2; exit 2").unwrap();
    let shell = std::fs::canonicalize("/bin/sh").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["perf", "compare", "/bin/sh", "topics=1"]).current_dir(folder.path());
    let output = command.output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(error.starts_with(&format!("folio: {}: ", shell.display())), "{error}");
}

/// Sends SIGINT with the shell's builtin, because minimal systems have no `kill` program.
#[cfg(unix)]
fn interrupt(child: &std::process::Child) {
    assert!(
        Command::new("sh").arg("-c").arg(format!("kill -INT {}", child.id())).status().unwrap().success()
    );
}

#[test]
#[cfg(unix)]
fn interrupted_run_reports_its_partial_results() {
    let temporary = TempDir::new("cli-interrupted");
    let folder = temporary.path().join("report");
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["perf", "run"]).args(SMALL).args(["--set", "messages=1000000000", "--out"]).arg(&folder);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The signal handler is installed before the directory is created.
    while !folder.exists() {
        std::thread::sleep(Duration::from_millis(5));
    }
    std::thread::sleep(Duration::from_millis(700));
    interrupt(&child);
    let output = child.wait_with_output().unwrap();
    let out = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{out}");
    assert!(out.contains("\nINCOMPLETE: the run was interrupted. PASSED: all "), "{out}");
    assert!(std::fs::read_to_string(folder.join("run-info.json")).unwrap().contains("\"complete\":false"));
}

#[test]
#[cfg(unix)]
fn interrupted_comparison_reports_the_interrupt() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["perf", "compare", "topics=1", "topics=2", "--small", "--runs", "100"]);
    command.args(["--set", "broker.storage=memory"]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut told = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(told.next().unwrap().unwrap().starts_with("  run 1 of 100: topics=1: "));
    interrupt(&child);
    let last = told.last().unwrap().unwrap();
    assert!(last.starts_with("Interrupted in round ") && last.ends_with(" of 100."), "{last}");
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

#[test]
fn scenarios_and_stages_are_listed() {
    let (code, out, err) = folio(&["perf", "list"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(out.lines().count() > 20 && out.contains("\nkey-shared-500x20  "), "{out}");
    let (code, out, err) = folio(&["perf", "stages", "--batches", "10"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(out.lines().last().unwrap().starts_with("total "), "{out}");
}

#[test]
fn each_command_lists_its_own_exit_codes() {
    let of_perf = ["  0  success: delivery was verified", "  1  verification failed"];
    for (arguments, expected) in [
        (&["--help"][..], ["  0  the command succeeded", "  1  the command started"]),
        (&["serve", "--help"], ["  0  the server stopped cleanly", "  1  the server did not stop"]),
        (&["inspect", "--help"], ["  0  the store is intact", "  1  the store is damaged"]),
        (&["perf", "--help"], of_perf),
        (&["perf", "run", "-h"], of_perf),
        (&["perf", "compare", "-h"], of_perf),
    ] {
        let (code, out, _) = folio(arguments);
        assert_eq!(code, Some(0));
        for line in expected.into_iter().chain(["  2  the command could not"]) {
            assert!(out.contains(line), "no {line:?} in:\n{out}");
        }
    }
}

#[test]
fn the_version_names_the_commit() {
    let (code, out, _) = folio(&["--version"]);
    let head = Command::new("git").args(["rev-parse", "--short=8", "HEAD"]).output().ok();
    let head = head.filter(|output| output.status.success()).map(|output| output.stdout);
    let commit =
        head.map_or("unknown commit".to_owned(), |id| String::from_utf8(id).unwrap().trim().to_owned());
    assert_eq!(code, Some(0));
    assert_eq!(out.replace("-modified", ""), format!("folio {} ({commit})\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn inspect_reports_the_contents_and_damage_of_a_store() {
    let temporary = TempDir::new("cli-inspect");
    let dir = temporary.path().to_owned();
    let at = dir.to_str().unwrap();
    let options = FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() };
    let (store, _) = FileStorage::open(RealDirectory::new(&dir), options).unwrap();
    store.create("orders", 7, 1, Done::new(|made| assert_eq!(made, Ok(()))));
    let entries = vec![Bytes::from_static(b"an entry that is found in its file"); 3];
    let append = Append { ledger: 7, epoch: 1, first: 0, entries };
    let (tell, told) = mpsc::channel();
    store.append(append, Done::new(move |appended| tell.send(appended).unwrap()));
    assert_eq!(told.recv().unwrap().unwrap().last, 2);
    let metadata = RedbMetadata::open(dir.join(METADATA_FILE), &RedbOptions::default()).unwrap();
    let change = |key: &str, value: &'static [u8]| Change {
        key: key.to_owned(),
        expected: Expected::Absent,
        value: Some(Bytes::from_static(value)),
    };
    // Managed ledger 9 contains ledger 7, and its cursor has acknowledged the first entry.
    let orders = change("ledgers/orders", &[1, 4, 9, 0, 0, 0, 0, 1, 7, 0, 0, 0]);
    let billing = change("cursors/0000000000000009/0000/billing", &[1, 4, 1, 7, 1, 0, 0, 0]);
    let (tell, told) = mpsc::channel();
    metadata.commit(vec![orders, billing], Done::new(move |made| tell.send(made).unwrap()));
    assert_eq!(told.recv().unwrap().unwrap(), [Some(1), Some(2)]);
    drop(metadata);
    let (code, _, err) = folio(&["inspect", at]);
    assert_eq!(code, Some(2), "the store is still open");
    assert!(err.contains("open elsewhere"), "{err}");
    drop(store);

    let (code, out, err) = folio(&["inspect", at]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains("orders") && out.trim_end().ends_with("sound"), "{out}");
    assert!(out.contains("metadata") && out.contains("cursor billing: first unacknowledged 7:1,"), "{out}");
    let (code, out, _) = folio(&["inspect", at, "--json"]);
    assert_eq!(code, Some(0));
    assert!(out.starts_with('{') && out.trim_end().ends_with('}'), "{out}");
    assert!(out.contains("\"metadata\":{\"values\":2,"), "{out}");
    assert!(out.contains("{\"name\":\"billing\",\"ledger\":7,\"entry\":1,"), "{out}");

    let mut flipped = 0;
    for file in std::fs::read_dir(&dir).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let wanted = b"an entry that is found";
        if let Some(found) = bytes.windows(wanted.len()).position(|window| window == wanted) {
            bytes[found] ^= 1;
            std::fs::write(&path, bytes).unwrap();
            flipped += 1;
        }
    }
    assert_eq!(flipped, 1);
    let (code, out, _) = folio(&["inspect", at]);
    assert_eq!(code, Some(1), "{out}");
    assert!(out.contains("DAMAGED") && out.contains("7:0"), "{out}");
    let (code, out, _) = folio(&["inspect", at, "--json"]);
    assert_eq!(code, Some(1), "{out}");
    assert!(out.starts_with("{\"sound\":false,") && out.contains("\"ledger\":7,\"entry\":0,"), "{out}");
    let other = dir.join("other");
    std::fs::create_dir(&other).unwrap();
    std::fs::write(other.join("letters"), "a").unwrap();
    let (code, _, err) = folio(&["inspect", other.to_str().unwrap()]);
    assert_eq!(code, Some(2), "the directory is not a store");
    assert!(err.contains("there is no store in"), "{err}");
    drop(temporary);

    let (code, _, err) = folio(&["inspect", at]);
    assert_eq!(code, Some(2), "there is no such directory");
    assert!(!err.is_empty());
}

/// Runs `folio` with a closed pipe as standard output. Returns its exit code and standard error.
fn folio_unread(arguments: &[&str]) -> (Option<i32>, String) {
    let (read, write) = std::io::pipe().unwrap();
    drop(read);
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    let output = command.args(arguments).stdout(Stdio::from(write)).stderr(Stdio::piped()).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn closed_pipe_ends_the_command_quietly() {
    let run = [&["perf", "run"], &SMALL[..]].concat();
    for arguments in [&run[..], &["perf", "list"], &["perf", "show"], &["--help"]] {
        assert_eq!(folio_unread(arguments), (Some(0), String::new()), "{arguments:?}");
    }
    let wrong = [&run[..], &["--set", "fault=loss"]].concat();
    assert_eq!(folio_unread(&wrong), (Some(1), String::new()), "a failed run must still exit with 1");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: writes to /dev/full")]
fn write_error_is_reported_with_exit_code_2() {
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output =
        Command::new(env!("CARGO_BIN_EXE_folio")).args(["perf", "list"]).stdout(full).output().unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{told}");
    assert!(told.starts_with("folio: cannot write to standard output: "), "{told}");
}

#[test]
fn repair_and_release_report_what_they_did() {
    let (source, parent) = (TempDir::new("cli-source"), TempDir::new("cli-repaired"));
    let options = FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() };
    let (store, _) = FileStorage::open(RealDirectory::new(source.path()), options).unwrap();
    wait(ask(|done| store.create("orders", 7, 1, done))).unwrap();
    wait(ask(|done| {
        store.append(Append { ledger: 7, epoch: 1, first: 0, entries: vec!["abc".into(); 2] }, done);
    }))
    .unwrap();
    drop(store);
    let paths = [source.path().to_owned(), parent.path().join("new"), parent.path().join("again")];
    let [source, new, again] = paths.each_ref().map(|path| path.to_str().unwrap());

    let (code, out, err) = folio(&["repair", source, "--into", new]);
    assert_eq!(code, Some(1), "{err}");
    assert!(out.contains("metadata.redb is missing") && out.contains("copied 2 entries (6 bytes)"), "{out}");
    assert!(err.ends_with("repairing: 100%\n"), "{err}");
    let (code, _, err) = folio(&["repair", source, "--into", new]);
    assert!(code == Some(2) && err.contains("is not empty"), "{err}");
    let (code, out, err) = folio(&["repair", new, "--into", again, "--quiet"]);
    assert!(code == Some(0) && out.contains("rescued: \"orders\"") && err.is_empty(), "{out}{err}");

    assert_eq!(folio(&["release", new]).0, Some(2));
    assert_eq!(folio(&["release", new, "order"]).0, Some(1));
    assert!(folio(&["inspect", new]).1.contains("holds rescued entries"));
    assert_eq!(
        folio(&["release", new, "--all"]),
        (Some(0), "released \"orders\"\n".to_owned(), String::new())
    );
    assert!(!folio(&["inspect", new]).1.contains("holds rescued entries"));
}
