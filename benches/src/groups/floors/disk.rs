//! The baseline cost of a durable write.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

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
        trial(&scratch.file, effort).expect("failed to write or sync the scratch file")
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
    file: File,
    path: PathBuf,
}

impl Scratch {
    fn create() -> io::Result<Self> {
        let path = std::env::current_exe()?.with_extension(format!("scratch-{}", std::process::id()));
        let file = OpenOptions::new().write(true).create(true).truncate(true).open(&path)?;
        let scratch = Self { file, path };
        for block in 0..BLOCKS {
            scratch.file.write_all_at(&BLOCK, block * 4096)?;
        }
        scratch.file.sync_all()?;
        Ok(scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = fs::remove_file(&self.path);
    }
}
