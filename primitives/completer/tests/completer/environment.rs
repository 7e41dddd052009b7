//! The process-wide depth limit, tested in child processes.

use std::ffi::OsStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use folio_completer::{DEPTH_LIMIT_VARIABLE, InlineCompleter, depth_limit, depth_limit_source};
use folio_sync::test_util::ManualExecutor;

use crate::support::child_test;

/// Runs a child process with the variable set to `value`. Returns the limit and source that it prints, and
/// the number of warnings about the variable on standard error.
fn run_child(value: Option<&OsStr>) -> (String, usize) {
    let mut command = child_test("environment::in_a_child_process");
    command.env_remove(DEPTH_LIMIT_VARIABLE);
    if let Some(value) = value {
        command.env(DEPTH_LIMIT_VARIABLE, value);
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8(output.stdout).unwrap();
    let line =
        stdout.lines().find_map(|line| line.split("limit: ").nth(1)).unwrap_or_else(|| panic!("{stdout}"));
    let warnings = String::from_utf8(output.stderr)
        .unwrap()
        .lines()
        .filter(|line| line.contains(DEPTH_LIMIT_VARIABLE))
        .count();
    (line.to_owned(), warnings)
}

#[test]
fn variable_sets_the_limit_or_warns_once_if_malformed() {
    assert_eq!(run_child(None), ("10 Default".to_owned(), 0));
    for (value, expected, warnings) in [
        ("37", "37 Environment", 0),
        ("1", "1 Environment", 0),
        ("0x10", "16 Environment", 0),
        ("010", "8 Environment", 0),
        ("0o10", "8 Environment", 0),
        ("2147483647", "2147483647 Environment", 0),
        ("0", "1 Raised", 0),
        ("-1", "1 Raised", 0),
        ("", "10 Malformed", 1),
        ("invalid", "10 Malformed", 1),
        ("08", "10 Malformed", 1),
        ("2147483648", "10 Malformed", 1),
    ] {
        assert_eq!(run_child(Some(OsStr::new(value))), (expected.to_owned(), warnings), "{value:?}");
    }
}

#[cfg(unix)]
#[test]
fn non_utf8_variable_is_malformed() {
    use std::os::unix::ffi::OsStrExt;

    assert_eq!(run_child(Some(OsStr::from_bytes(b"\xff"))), ("10 Malformed".to_owned(), 1));
}

#[test]
fn builder_overrides_the_process_limit() {
    let limit = |builder: folio_completer::Builder| builder.build().depth_limit();
    let builder = || InlineCompleter::builder(folio_completer::Policy::Affine, ManualExecutor::new());
    assert_eq!(limit(builder()), depth_limit());
    assert_eq!(limit(builder().depth_limit(3)), 3);
    assert_eq!(limit(builder().depth_limit(0)), 1);
}

#[test]
#[ignore = "run as a child process by other tests"]
fn in_a_child_process() {
    // Four threads race to read the limit for the first time.
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    let readers: [_; 4] = std::array::from_fn(|_| {
        thread::spawn(|| {
            STARTED.fetch_add(1, Ordering::Relaxed);
            while STARTED.load(Ordering::Relaxed) < 4 {
                std::hint::spin_loop();
            }
            (depth_limit(), depth_limit_source())
        })
    });
    for reader in readers {
        assert_eq!(reader.join().unwrap(), (depth_limit(), depth_limit_source()));
    }
    let completer = InlineCompleter::affine(ManualExecutor::new());
    assert_eq!(completer.depth_limit(), depth_limit());
    println!("\nlimit: {} {:?}", depth_limit(), depth_limit_source());
    // The variable is read only once, so a later change has no effect and causes no warning.
    let limit = depth_limit();
    // SAFETY: this process runs only this test, and its other threads have been joined.
    unsafe { std::env::set_var(DEPTH_LIMIT_VARIABLE, "not a number, and not read") };
    assert_eq!((depth_limit(), InlineCompleter::affine(ManualExecutor::new()).depth_limit()), (limit, limit));
}
