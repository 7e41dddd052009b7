//! `folio inspect`, which prints its report while it reads it, so that it fits in the server's container.

mod logs;

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use folio::cli::Escaped;
use folio_broker::StoredSnapshots;
use folio_ledger::storage::ManagedReport;
use folio_ledger::unstable::CheckedStore;

use crate::output::Failure;
use crate::{owner, repair};

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  the store is intact
  1  the store is damaged, or its metadata does not match its log
  2  the command could not read the store, for example because it is open";

#[derive(Debug, Args)]
pub(crate) struct Inspect {
    /// The store's directory. The store must not be open.
    dir: PathBuf,
    /// Print the result as a JSON object, or with `--log` one for each entry.
    #[arg(long)]
    json: bool,
    /// Print the entries of this write-ahead log, one per line. Only those are checked.
    #[arg(long, value_name = "NAME")]
    log: Option<String>,
    /// The index of the first entry to print. By default, the log's first.
    #[arg(long, value_name = "INDEX", requires = "log")]
    from: Option<u64>,
    /// The maximum number of entries to print. By default, all.
    #[arg(long, value_name = "N", requires = "log")]
    count: Option<u64>,
}

impl Inspect {
    /// Prints the report, and sets `is_sound`.
    pub(crate) fn run(self, is_sound: &mut bool) -> Result<(), Failure> {
        let Self { dir, json, log, from, count } = self;
        repair::check_local(&dir)?;
        owner::check_owner(&dir)?;

        match log {
            Some(name) => logs::print_entries(&dir, &logs::Selection { name, from, count }, json),
            None if logs::is_log_store(&dir) => logs::list(&dir, json, is_sound),
            None => check_data_directory(&dir, json, is_sound),
        }
    }
}

fn check_data_directory(directory: &Path, as_json: bool, is_sound: &mut bool) -> Result<(), Failure> {
    let mut store = CheckedStore::open(directory).map_err(Failure::begin)?;
    let missing = missing_snapshots(&store).map_err(Failure::begin)?;
    store.findings.mismatches.extend(missing);
    *is_sound = store.findings.is_sound();

    let mut out = Escaped(BufWriter::new(io::stdout().lock()));
    let written = if as_json { store.write_json(&mut out) } else { store.write_text(&mut out) };
    written.map_err(|error| match error.kind() {
        // The system's own errors never have this kind.
        io::ErrorKind::Other => Failure::begin(error),
        _ => Failure::Output(error),
    })?;

    writeln!(out)?;
    Ok(out.flush()?)
}

/// Describes each topic that needs a compacted snapshot which the store lacks.
fn missing_snapshots(store: &CheckedStore) -> io::Result<Vec<String>> {
    let names = store.select_managed(|managed| {
        StoredSnapshots::topic_of(&managed.name).is_some().then_some(managed.name)
    })?;
    let snapshots = StoredSnapshots::new(names);

    store.select_managed(|ManagedReport { name, property_values, .. }| {
        snapshots
            .is_missing(&name, &property_values)
            .then(|| format!("the compacted snapshot of {name:?} is missing"))
    })
}
