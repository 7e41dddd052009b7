//! `folio inspect` for a store of write-ahead logs.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use folio::cli::Escaped;
use folio_log::storage::{METADATA_FILE, StoreError};
use folio_log::unstable::known_names;
use folio_log::{Log, LogEntry, LogError, LogStore, wait};
use serde::Serialize;

use crate::output::Failure;

/// The payload bytes of one read.
const READ_BYTES: usize = 1 << 20;
/// The entries of one read, which may all be empty.
const READ_ENTRIES: u64 = 4096;

/// The entries to print.
pub(super) struct Selection {
    pub(super) name: String,
    pub(super) from: Option<u64>,
    pub(super) count: Option<u64>,
}

#[derive(Serialize)]
struct Report {
    sound: bool,
    disk_bytes: u64,
    logs: Vec<LogReport>,
    /// The names of the logs that do not open.
    damaged_logs: Vec<String>,
    damages: Vec<String>,
    /// Where an incomplete write begins, which the next writer removes.
    cut: Option<String>,
    may_lack_unsynced_changes: bool,
}

#[derive(Serialize)]
struct LogReport {
    name: String,
    first_index: u64,
    next_index: u64,
    retained_bytes: u64,
    #[serde(rename = "value_base64", serialize_with = "serialize_base64")]
    value: Vec<u8>,
}

fn serialize_base64<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

pub(super) fn is_log_store(directory: &Path) -> bool {
    let is_own = |file: std::fs::DirEntry| file.file_name().as_encoded_bytes().starts_with(b"wal-");
    let has_own_file = directory.read_dir().is_ok_and(|files| files.flatten().any(is_own));
    has_own_file && !directory.join(METADATA_FILE).exists()
}

/// Verifies all entries, prints a line for each log, and sets `is_sound`.
pub(super) fn list(directory: &Path, as_json: bool, is_sound: &mut bool) -> Result<(), Failure> {
    let store = LogStore::builder().read_only(true).open(directory).map_err(Failure::begin)?;
    let report = Report::of(&store);
    *is_sound = report.sound;

    let mut out = Escaped(BufWriter::new(io::stdout().lock()));
    if as_json {
        writeln!(out, "{}", serde_json::to_string(&report).map_err(Failure::begin)?)?;
    } else {
        report.write_text(&mut out)?;
    }
    Ok(out.flush()?)
}

impl Report {
    fn of(store: &LogStore) -> Self {
        let recovery = store.recovery();
        let mut report = Self {
            sound: recovery.damages.is_empty(),
            disk_bytes: store.stats().disk_bytes,
            logs: Vec::new(),
            damaged_logs: Vec::new(),
            damages: recovery.damages.iter().map(ToString::to_string).collect(),
            cut: recovery.cut.as_ref().map(|cut| format!("{} at offset {}", cut.file, cut.offset)),
            may_lack_unsynced_changes: recovery.may_lack_unsynced_changes,
        };

        for name in known_names(store) {
            match wait(store.log(&name)) {
                Ok(log) => report.logs.push(LogReport {
                    name,
                    first_index: log.indexes().start,
                    next_index: log.indexes().end,
                    retained_bytes: log.stats().retained_bytes,
                    value: log.value().into(),
                }),
                Err(_) => report.damaged_logs.push(name),
            }
        }
        report
    }

    fn write_text(&self, out: &mut impl Write) -> io::Result<()> {
        for LogReport { name, first_index, next_index, retained_bytes, value } in &self.logs {
            write!(
                out,
                "log {name:?}: entries {first_index}..{next_index}, {retained_bytes} bytes, value \""
            )?;
            write_on_one_line(out, value)?;
            writeln!(out, "\"")?;
        }
        writeln!(out, "{} bytes on disk", self.disk_bytes)?;

        if let Some(cut) = &self.cut {
            writeln!(out, "the next writer removes an incomplete write in {cut}")?;
        }
        if self.may_lack_unsynced_changes {
            writeln!(out, "the store was not closed, so its last changes without a sync may be lost")?;
        }
        for damage in &self.damages {
            writeln!(out, "DAMAGED: {damage}")?;
        }
        if self.sound { writeln!(out, "sound") } else { Ok(()) }
    }
}

/// Prints entries up to the first that is damaged.
pub(super) fn print_entries(directory: &Path, selection: &Selection, as_json: bool) -> Result<(), Failure> {
    // Without a verification, a log with a damaged entry opens, and its other entries can be read.
    let options = LogStore::builder().read_only(true).verified_bytes(0);
    let store = options.open(directory).map_err(Failure::begin)?;
    let log = wait(store.log(&selection.name)).map_err(failure)?;
    if !known_names(&store).contains(&selection.name) {
        return Err(Failure::Begin(format!("{} has no log named {:?}", directory.display(), selection.name)));
    }

    let indexes = log.indexes();
    let start = selection.from.unwrap_or(indexes.start);
    if !(indexes.start..=indexes.end).contains(&start) {
        return Err(Failure::Begin(format!("the log has the entries {indexes:?}, so none is at {start}")));
    }
    let end = indexes.end.min(start.saturating_add(selection.count.unwrap_or(u64::MAX)));

    let mut out = Escaped(BufWriter::new(io::stdout().lock()));
    let printed = write_entries(&mut out, &log, start, end, as_json);
    out.flush()?;
    printed
}

fn write_entries(
    out: &mut impl Write,
    log: &Log,
    start: u64,
    end: u64,
    as_json: bool,
) -> Result<(), Failure> {
    let mut next = start;
    let mut max_count = READ_ENTRIES;
    while next < end {
        let entries = match log.blocking_read(next..end.min(next.saturating_add(max_count)), READ_BYTES) {
            // The entries before the damaged one are printed too.
            Err(LogError::Store(StoreError::Damaged(_))) if max_count > 1 => {
                max_count = 1;
                continue;
            }
            read => read.map_err(failure)?,
        };

        for LogEntry { index, payload, .. } in entries {
            if as_json {
                writeln!(out, r#"{{"index":{index},"payload_base64":"{}"}}"#, STANDARD.encode(&payload))?;
            } else {
                write!(out, "{index}\t")?;
                write_on_one_line(out, &payload)?;
                writeln!(out)?;
            }
            next = index + 1;
        }
    }
    Ok(())
}

/// Escapes what [`Escaped`] lets through, but would end a line or look like an escape.
fn write_on_one_line(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    for part in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\\')) {
        match part {
            [text @ .., special @ (b'\n' | b'\\')] => {
                out.write_all(text)?;
                write!(out, "{}", special.escape_ascii())?;
            }
            text => out.write_all(text)?,
        }
    }
    Ok(())
}

fn failure(error: LogError) -> Failure {
    match error {
        LogError::Store(StoreError::Damaged(damage)) => Failure::Wrong(damage.to_string()),
        error => Failure::begin(error),
    }
}
