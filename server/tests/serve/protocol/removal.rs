//! Checks that each test in `verdicts.txt` shows the effect of its fields.
//!
//! The test runs once for each field, in a process whose clients remove the field from all that they send. That is
//! equivalent to a server that ignores the field, so the test must fail.

use std::net::TcpStream;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use super::encoding::{sized, take_sized, without};
use super::verdicts::{Field, pulsar_fields, verdicts};

/// The environment variable with the numbers of the field to remove.
const VARIABLE: &str = "FOLIO_TEST_REMOVED_FIELD";
/// A field that no command has.
const UNUSED_FIELD: &str = "999";
/// Without a field, a response may never come. Each test must also pass with this timeout and all its fields.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// The magic number of an entry that has a checksum, and the size of both.
const CHECKSUM_MAGIC: [u8; 2] = [0x0e, 0x01];
const CHECKSUM_BYTES: usize = 6;

static REMOVED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());

/// Returns what a client must write instead of `frames`, if this process removes a field.
pub(crate) fn rewrite(stream: &TcpStream, mut frames: &[u8]) -> Option<Vec<u8>> {
    let field = REMOVED.as_deref()?;
    stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();

    let mut rewritten = Vec::new();
    while !frames.is_empty() {
        let frame = take_sized(&mut frames)?;
        rewritten.extend(sized(rewrite_frame(frame, field).as_deref().unwrap_or(frame)));
    }
    Some(rewritten)
}

/// Returns `None` if the frame does not have the field.
fn rewrite_frame(mut frame: &[u8], field: &str) -> Option<Vec<u8>> {
    let path: Vec<u64> = field.split('.').filter_map(|number| number.parse().ok()).collect();
    // A frame has a command, then an entry's metadata, and then that of the first message in a batch.
    let earlier_sections = match field.split('.').next()? {
        "metadata" => 1,
        "batched" => 2,
        _ => 0,
    };

    let mut rewritten = Vec::new();
    for _ in 0..earlier_sections {
        rewritten.extend(sized(take_sized(&mut frame)?));
        // The checksum would no longer match, and is optional.
        if frame.starts_with(&CHECKSUM_MAGIC) {
            frame = frame.get(CHECKSUM_BYTES..)?;
        }
    }

    let section = take_sized(&mut frame)?;
    rewritten.extend(sized(&without(section, &path).filter(|rest| rest != section)?));
    rewritten.extend(frame);
    Some(rewritten)
}

fn passes_without(numbers: &str, test: &str) -> bool {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).env(VARIABLE, numbers).output().unwrap().status.success()
}

#[test]
#[ignore = "starts a process for each field; `ci/protocol-fields` runs it"]
fn each_test_fails_without_each_of_its_fields() {
    let fields = pulsar_fields();
    let mut unproven = Vec::new();

    for verdict in verdicts() {
        let test = verdict.test;
        assert!(passes_without(UNUSED_FIELD, test), "{test} fails although no field is removed");

        // The runs mostly wait for their timeouts, so they overlap.
        let tested = fields.iter().filter(|field| verdict.fields.contains(&field.name));
        let start =
            |&Field { numbers, name }| (name, std::thread::spawn(move || passes_without(numbers, test)));
        let runs: Vec<_> = tested.map(start).collect();

        for (name, run) in runs {
            if run.join().unwrap() {
                unproven.push(format!("{test} passes without {name}"));
            }
        }
    }
    assert!(unproven.is_empty(), "{unproven:#?}");
}
