//! Checking the entries of many logs with large reads, in the order of their file.
//!
//! Logs that take turns have no two entries next to each other, so reading log by log takes one read for each entry.

use std::io;

use super::{Run, Task};
use crate::wal::files::{AnyFile, Files, read_padded};
use crate::wal::format::segment::{Location, ROW_BYTES, Segment};
use crate::wal::format::to_usize;
use crate::wal::spans::Locations;
use crate::wal::window::Window;

/// The entries that start in one block of this size share a read, whose buffer stays in the processor's cache.
const BLOCK_BYTES: u64 = 128 << 10;
/// The maximum number of rows that are decoded from one read of a table.
const MAX_ROWS: u64 = 4096;

#[derive(Clone, Copy)]
struct Entry {
    location: Location,
    /// The position of its run in the task.
    run: u32,
}

/// The buffers of one thread, which its tasks reuse.
#[derive(Default)]
pub(super) struct Sweep {
    /// The entries by the block in which they start.
    blocks: Vec<Vec<Entry>>,
    buffer: Vec<u8>,
}

impl Sweep {
    /// Returns the runs of `task` that could not be shown to be intact.
    pub(super) fn doubtful_runs<'a>(&mut self, task: &'a Task, files: &Files) -> Vec<&'a Run> {
        let Ok(file) = files.get(task.segment.number) else { return task.runs.iter().collect() };
        let mut is_doubtful = vec![false; task.runs.len()];

        self.blocks.resize_with(to_usize(task.segment.size / BLOCK_BYTES) + 1, Vec::new);
        let mut table = Window::new(file.clone(), task.segment.size);
        for (position, run) in (0..).zip(&task.runs) {
            is_doubtful[position as usize] = self.add_run(&task.segment, &mut table, run, position).is_err();
        }

        for entries in &mut self.blocks {
            check_block(&file, entries, &mut self.buffer, &mut is_doubtful);

            // The tasks of one segment can fill different blocks, whose capacities must not add up.
            let count = entries.len();
            entries.clear();
            entries.shrink_to(2 * count);
        }
        task.runs
            .iter()
            .zip(is_doubtful)
            .filter(|&(_, is_doubtful)| is_doubtful)
            .map(|(run, _)| run)
            .collect()
    }

    /// Adds the entries of a run to their blocks.
    fn add_run(&mut self, segment: &Segment, table: &mut Window, run: &Run, position: u32) -> io::Result<()> {
        let mut add = |location: Location| {
            if location.end() > segment.size {
                return Err(io::Error::from(io::ErrorKind::InvalidData));
            }
            self.blocks[to_usize(u64::from(location.offset) / BLOCK_BYTES)]
                .push(Entry { location, run: position });
            Ok(())
        };

        let state = run.log.state.lock();
        let span = state.contents.spans.starting_at(run.indexes.start).next().expect("a run is in a span");
        let rows = run.indexes.start - span.indexes.start..run.indexes.end - span.indexes.start;
        let first_row = match &span.locations {
            Locations::Memory(all) => {
                return all.range(to_usize(rows.start)..to_usize(rows.end)).copied().try_for_each(add);
            }
            Locations::Table { offset, .. } => *offset,
        };
        drop(state);

        for start in rows.clone().step_by(to_usize(MAX_ROWS)) {
            let mut offset = first_row + start * ROW_BYTES;
            let stored = table.bytes(offset, (rows.end - start).min(MAX_ROWS) * ROW_BYTES)?;
            for row in stored.chunks_exact(to_usize(ROW_BYTES)) {
                add(segment.decode_row(offset, row).location)?;
                offset += ROW_BYTES;
            }
        }
        Ok(())
    }
}

/// Reads the entries of one block, and marks the runs of those that are unreadable or damaged.
fn check_block(file: &AnyFile, entries: &[Entry], buffer: &mut Vec<u8>, is_doubtful: &mut [bool]) {
    let Some(start) = entries.iter().map(|entry| entry.location.offset).min() else { return };
    let end = entries.iter().map(|entry| entry.location.end()).max().unwrap_or(0);

    let length = to_usize(end - u64::from(start));
    buffer.resize(length.max(buffer.len()), 0);
    let is_read = read_padded(file, start.into(), &mut buffer[..length]).is_ok();

    for &Entry { location, run } in entries {
        let payload = &buffer[(location.offset - start) as usize..][..location.length as usize];
        if !is_read || crc32fast::hash(payload) != location.checksum {
            is_doubtful[run as usize] = true;
        }
    }
}
