//! The baseline cost of a durable write.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use tempfile::NamedTempFile;

use crate::runner::{Case, Effort, Mark, Metric, Sample, sample_between};

const BLOCK: [u8; 4096] = [7; 4096];

/// The file size in blocks. The whole file is written before the first trial.
const BLOCKS: u64 = 256;

/// Returns the case that writes and syncs one block per operation.
pub(super) fn cases() -> Vec<Case> {
    let mut file = None;
    let sync = Case::new("fdatasync of 4 KiB, pre-allocated", move |effort| {
        if file.is_none() {
            file = Some(Scratch::create().expect("failed to create a file next to the executable"));
        }
        let scratch = file.as_ref().expect("the file was created above");
        trial(scratch.file.as_file(), effort).expect("failed to write or sync the scratch file")
    });
    vec![sync.documented(Metric::Wall, 200_000.0)]
}

fn trial(file: &File, effort: Effort) -> io::Result<Sample> {
    let writes = effort.pick(100, 2);
    let start = Mark::now();
    for write in 0..writes {
        file.write_all_at(&BLOCK, (write % BLOCKS) * 4096)?;
        file.sync_data()?;
    }
    Ok(sample_between(start, Mark::now(), writes))
}

/// A temporary file next to the executable, because the system's temporary directory may be in memory.
struct Scratch {
    file: NamedTempFile,
}

impl Scratch {
    fn create() -> io::Result<Self> {
        let mut parent = std::env::current_exe()?;
        parent.pop();
        let file = NamedTempFile::with_prefix_in("folio-benches.scratch-", parent)?;
        for block in 0..BLOCKS {
            file.as_file().write_all_at(&BLOCK, block * 4096)?;
        }
        file.as_file().sync_all()?;
        Ok(Self { file })
    }
}
