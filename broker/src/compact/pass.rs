//! One pass of a run: scans a range of the log, and merges it with the previous snapshot into a new one.

use folio_ledger::{Entry, ManagedCursor, ManagedLedger, Position, ReadBounds, ask};
use folio_sync::Arc;

use super::Run;
use super::filter::Filter;
use super::range::Range;
use super::writer::Writer;
use crate::error::CompactionError;
use crate::snapshot::{Contents, Snapshot, SnapshotReader, Summary, Version};
use crate::util::time::unix_millis;

/// The upper bound on the memory for keys, which keeps offsets and message numbers within 32 bits.
const MAX_KEY_BYTES: usize = 512 << 20;
const MAX_STEP_ENTRIES: usize = 4_096;

/// The entries of one read of the scan.
struct Step {
    first: Position,
    last: Position,
    /// The numbers that the [`Range`] has given to the messages of these entries.
    numbers: std::ops::Range<u32>,
}

/// A scanned range of the log, and the snapshot that it is merged with.
pub(super) struct Pass<'a> {
    run: &'a Run<'a>,
    previous: Option<Arc<Snapshot>>,
    /// Retains the log while it is read.
    cursor: ManagedCursor,
    range: Range,
    steps: Vec<Step>,
    /// The number of the first message from the log. Lower numbers are unfinished chunks of `previous`.
    first_log_number: u32,
    /// Whether the range has ended early, because the memory for keys is used up.
    pub(super) is_partial: bool,
}

impl<'a> Pass<'a> {
    /// Reads the log from the horizon of `previous` up to `last`, or until the memory for keys is used up.
    pub(super) async fn scan(
        run: &'a Run<'a>,
        previous: Option<Arc<Snapshot>>,
        last: Position,
    ) -> Result<Self, CompactionError> {
        let compactor = run.compactor;
        let options = &compactor.shared.options;
        let horizon = previous.as_ref().map_or(Position::EARLIEST, |previous| previous.summary.horizon);
        let cursor = compactor.ledger.cursor(horizon, || ());
        cursor.keep_entries_in_flight();

        let mut pass = Self {
            run,
            cursor,
            previous,
            range: Range::new(options.retains_keyless),
            steps: Vec::new(),
            first_log_number: 0,
            is_partial: false,
        };

        pass.add_unfinished_chunks().await?;
        pass.first_log_number = pass.range.count;

        while !pass.is_partial {
            let entries = pass.read(last).await?;
            if entries.is_empty() {
                break;
            }
            pass.add_step(entries);
        }

        pass.range.finish();
        Ok(pass)
    }

    /// Starts the range with the unfinished chunks of the previous snapshot, which the log may now complete.
    async fn add_unfinished_chunks(&mut self) -> Result<(), CompactionError> {
        let Some(previous) = &self.previous else { return Ok(()) };
        let Some(first) = previous.summary.first_unfinished else { return Ok(()) };

        let mut reader = SnapshotReader::at(previous, first).await?;
        while reader.fill(self.run.step_bytes()).await? {
            self.run.yield_now().await?;
            for record in reader.records.drain(..) {
                if record.contents == Contents::Unfinished {
                    self.range.add(&record.entry);
                }
            }
        }
        Ok(())
    }

    /// Adds `entries`, which must not be empty, to the range until the memory for keys is used up.
    fn add_step(&mut self, entries: Vec<Entry>) {
        let compactor = self.run.compactor;
        let budget = compactor.shared.options.max_key_bytes.min(MAX_KEY_BYTES);
        let max_bytes = budget.saturating_sub(self.steps.len() * size_of::<Step>());

        // The run ends before the entries of any open transaction, so only aborted entries must be left out.
        let aborted = match compactor.delivery_limits.participants() {
            Some(participants) => participants.check(&entries).aborted,
            None => Vec::new(),
        };

        let mut step = Step::new(entries[0].position, self.range.count);
        for entry in entries {
            if aborted.binary_search(&entry.position).is_ok() {
                self.range.skip();
            } else {
                self.range.add(&entry.payload);
            }
            step.last = entry.position;
            step.numbers.end = self.range.count;

            // Checked after the entry, so that each pass makes progress however small the budget is.
            if self.range.bytes() >= max_bytes {
                self.is_partial = true;
                break;
            }
        }
        self.steps.push(step);
    }

    /// Reads one step of the log, and then yields to the topic's other work.
    async fn read(&self, max_position: Position) -> Result<Vec<Entry>, CompactionError> {
        let bounds =
            ReadBounds { max_entries: MAX_STEP_ENTRIES, max_bytes: self.run.step_bytes(), max_position };
        let entries = ask(|done| self.cursor.read(bounds, Vec::new(), |read| done.complete(read))).await?;
        self.run.yield_now().await?;
        Ok(entries)
    }

    /// Returns `false` if the new snapshot would be the same as the previous one.
    pub(super) fn is_needed(&self) -> bool {
        !self.steps.is_empty() || self.previous.as_ref().is_some_and(|previous| !previous.is_whole())
    }

    /// Returns the number of messages that the pass starts with, not counting hidden ones.
    pub(super) fn messages(&self) -> u64 {
        let old = self.previous.as_ref().map_or(0, |previous| previous.summary.messages);
        old + u64::from(self.range.count - self.first_log_number)
    }

    /// Returns the summary of the new snapshot before any record is written.
    fn empty_summary(&self, version: Version) -> Summary {
        let previous = self.previous.as_ref().map(|previous| previous.summary);
        let horizon = match self.steps.last() {
            Some(step) => step.last.next(),
            None => previous.map_or(Position::EARLIEST, |previous| previous.horizon),
        };

        // The first scanned entry is the topic's first entry only if no ledger has been trimmed.
        let first_step = self.steps.first().filter(|_| self.run.compactor.ledger.has_first_ledger());
        let origin = match previous {
            Some(previous) => previous.origin,
            None => first_step.map_or(Position::EARLIEST, |step| step.first),
        };

        Summary::empty(version, horizon, origin)
    }

    /// Writes the new snapshot to the empty `ledger`.
    pub(super) async fn write(
        self,
        ledger: &ManagedLedger,
        version: Version,
    ) -> Result<Summary, CompactionError> {
        let run = self.run;
        let mut writer = Writer::new(ledger, self.empty_summary(version));
        let shared = &run.compactor.shared;
        let now_ms = unix_millis(&*shared.clock);
        let mut filter = Filter::new(&self.range, &shared.options, now_ms, run.compactor.first_unacked());

        if let Some(previous) = &self.previous {
            let mut reader = SnapshotReader::new(previous);
            while reader.fill(run.step_bytes()).await? {
                run.yield_now().await?;
                for record in reader.records.drain(..).filter_map(|record| filter.old_record(record)) {
                    writer.push(&record, run.max_bytes_in_flight()).await?;
                }
            }
        }

        // The scan has buffered no payloads, so each step that has a live message is read again.
        for step in &self.steps {
            if !step.numbers.clone().any(|number| self.range.is_live(number)) {
                continue;
            }

            self.cursor.seek(step.first);
            filter.next_number = step.numbers.start;
            while filter.next_number < step.numbers.end {
                let entries = self.read(step.last).await?;
                if entries.is_empty() {
                    return Err(CompactionError::Stopped);
                }

                for entry in entries {
                    if let Some(record) = filter.new_entry(entry.position, entry.payload) {
                        writer.push(&record, run.max_bytes_in_flight()).await?;
                    }
                }
            }
        }

        writer.finish().await
    }
}

impl Step {
    fn new(first: Position, number: u32) -> Self {
        Self { first, last: first, numbers: number..number }
    }
}
