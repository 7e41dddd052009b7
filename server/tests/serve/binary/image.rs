//! `--pulsar-image`. `ci/install` tests the image itself.

use std::fs;
use std::process::Command;

use folio_test_support::TempDir;

use super::{Process, folio, refusal};

fn serve(folder: &TempDir) -> Command {
    folio(folder.path(), "serve --pulsar-image --listen 0 --http 0")
}

/// Starts and stops a server, and returns its standard output and standard error.
fn output(command: &mut Command) -> (String, String) {
    let mut process = Process::spawn(command);
    let mut lines = process.lines();
    let first = lines.next().unwrap_or_else(|| panic!("{:?}", process.finish()));
    let log = process.stop();
    (lines.fold(first, |text, line| text + "\n" + &line), log)
}

#[test]
fn only_the_first_start_reports_that_it_created_the_namespace() {
    let folder = TempDir::new("image-ready");
    for is_first in [true, false] {
        let (text, log) = output(&mut serve(&folder));
        assert!(text.contains("HTTP Service started at http://127.0.0.1:"), "{text}");
        assert!(text.contains("messaging service is ready"), "{text}");
        assert_eq!(text.contains("Created namespace public/default"), is_first, "{text}");
        assert_eq!(log, "");
    }
}

#[test]
fn unprefixed_variables_override_files_and_yield_to_prefixed_ones() {
    let folder = TempDir::new("image-variables");
    fs::write(folder.path().join("a.conf"), "authorizationEnabled=false\nsuperUserRoles=root").unwrap();
    fs::write(folder.path().join("b.conf"), "authorizationEnabled=true").unwrap();
    let mut command = serve(&folder);
    // The server does not start with authorization but without authentication.
    assert!(refusal(command.args(["--config", "a.conf", "--config", "b.conf"])).contains("authorization"));
    output(command.env("authorizationEnabled", "false"));
    assert!(refusal(command.env("PULSAR_PREFIX_authorizationEnabled", "true")).contains("authorization"));
}

#[test]
fn unprefixed_variables_are_checked_or_reported() {
    let folder = TempDir::new("image-unknown");
    for (name, value, expected) in [
        ("entryFilterNames", "filter", "must be empty"),
        ("authenticationEnabeld", "true", "did you mean `authenticationEnabled`"),
        ("defaultRetentionTimeInMinute", "-1", "did you mean `defaultRetentionTimeInMinutes`"),
        ("authenticationRefreshCheckSeconds", "soon", "or a number of seconds"),
        ("maxMessageSize", "large", "`maxMessageSize` must be"),
    ] {
        let error = refusal(serve(&folder).env(name, value));
        assert!(error.contains(&format!("variable {name}: ")) && error.contains(expected), "{error}");
    }
    let variables =
        [("authenticationRefreshCheckSeconds", "5"), ("authParams", "a"), ("numIOThreads", "false")];
    let (_, log) = output(serve(&folder).envs(variables));
    assert!(log.contains("Folio does not have: authParams, numIOThreads"), "{log}");
}
