//! One pass of a run: scans a range of the log, and merges it with the previous snapshot into a new one.

use folio_ledger::{Entry, ManagedCursor, ManagedLedger, Position, Promise, ReadBounds, ask};
use folio_sync::Arc;

use super::Run;
use super::filter::{Filter, awaits_chunks};
use super::range::Range;
use super::writer::Writer;
use crate::error::CompactionError;
use crate::snapshot::{Snapshot, SnapshotReader, Summary, Version};
use crate::util::time::unix_millis;

/// The upper bound on the memory for keys, which keeps offsets and message numbers within 32 bits.
const MAX_KEY_BYTES: usize = 512 << 20;
const MAX_STEP_ENTRIES: usize = 4_096;

/// The entries of one read of the scan.
struct Step {
    first: Position,
    last: Position,
    numbers: std::ops::Range<u32>,
}

pub(super) struct Pass<'a> {
    run: &'a Run<'a>,
    previous: Option<Arc<Snapshot>>,
    /// Retains the log while it is read.
    cursor: ManagedCursor,
    range: Range,
    steps: Vec<Step>,
    now_ms: u64,
    /// The number of the first message that is from the log.
    first_number: u32,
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
        let (compactor, summary) = (run.compactor, previous.as_ref().map(|previous| previous.summary));
        let options = &compactor.shared.options;
        let mut pass = Self {
            run,
            cursor: compactor
                .ledger
                .cursor(summary.map_or(Position::EARLIEST, |summary| summary.horizon), || ()),
            previous,
            range: Range::new(options.retains_keyless),
            steps: Vec::new(),
            now_ms: unix_millis(&*compactor.shared.clock),
            first_number: 0,
            is_partial: false,
        };
        if let Some((previous, first)) =
            pass.previous.as_ref().zip(summary.and_then(|summary| summary.first_unfinished))
        {
            let mut reader = SnapshotReader::at(previous, first).await?;
            while reader.fill(run.step_bytes()).await? {
                run.pause().await?;
                for record in reader.records.drain(..).filter(|record| awaits_chunks(record, pass.now_ms)) {
                    pass.range.add(&record.entry);
                }
            }
        }
        pass.first_number = pass.range.count;
        while !pass.is_partial {
            let (entries, start) = (pass.read(last).await?, pass.range.count);
            let Some(mut step) = entries.first().map(|first| Step::new(first.position, start)) else { break };
            let max_bytes =
                options.max_key_bytes.min(MAX_KEY_BYTES).saturating_sub(pass.steps.len() * size_of::<Step>());
            let participants = compactor.delivery_limits.participants();
            let (_, aborted) =
                participants.map(|participants| participants.check(&entries)).unwrap_or_default();
            for entry in entries {
                if aborted.binary_search(&entry.position).is_ok() {
                    pass.range.skip();
                } else {
                    pass.range.add(&entry.payload);
                }
                (step.last, step.numbers.end) = (entry.position, pass.range.count);
                pass.is_partial = pass.range.bytes() >= max_bytes;
                if pass.is_partial {
                    break;
                }
            }
            pass.steps.push(step);
        }
        pass.range.finish();
        Ok(pass)
    }

    async fn read(&self, max_position: Position) -> Result<Vec<Entry>, CompactionError> {
        let bounds =
            ReadBounds { max_entries: MAX_STEP_ENTRIES, max_bytes: self.run.step_bytes(), max_position };
        let entries = ask(|done| self.cursor.read(bounds, Vec::new(), |read| done.complete(read))).await?;
        self.run.pause().await?;
        Ok(entries)
    }

    /// Returns `false` if the new snapshot would be the same as the previous one.
    pub(super) fn is_needed(&self) -> bool {
        !self.steps.is_empty() || self.previous.as_ref().is_some_and(|previous| !previous.is_whole())
    }

    /// Returns the number of messages that the pass starts with, not counting hidden ones.
    pub(super) fn messages(&self) -> u64 {
        let old = self.previous.as_ref().map_or(0, |previous| previous.summary.messages);
        old + u64::from(self.range.count - self.first_number)
    }

    fn empty_summary(&self, version: Version) -> Summary {
        let previous = self.previous.as_ref().map(|previous| previous.summary);
        let horizon =
            self.steps.last().map(|step| step.last.next()).or(previous.map(|previous| previous.horizon));
        let first = self.steps.first().filter(|_| self.run.compactor.ledger.has_first_ledger());
        let origin = previous.map(|previous| previous.origin).or(first.map(|step| step.first));
        Summary::empty(version, horizon.unwrap_or(Position::EARLIEST), origin.unwrap_or(Position::EARLIEST))
    }

    /// Writes the new snapshot to the empty `ledger`.
    pub(super) async fn write(
        self,
        ledger: &ManagedLedger<Promise>,
        version: Version,
    ) -> Result<Summary, CompactionError> {
        let (run, mut writer) = (self.run, Writer::new(ledger, self.empty_summary(version)));
        let mut filter = Filter::new(&self.range, &run.compactor.shared.options, self.now_ms);
        if let Some(previous) = &self.previous {
            let mut reader = SnapshotReader::new(previous);
            while reader.fill(run.step_bytes()).await? {
                run.pause().await?;
                for record in reader.records.drain(..).filter_map(|record| filter.old_record(record)) {
                    writer.push(&record, run.max_bytes_in_flight()).await?;
                }
            }
        }
        for step in
            self.steps.iter().filter(|step| step.numbers.clone().any(|number| self.range.is_live(number)))
        {
            self.cursor.seek(step.first);
            filter.next = step.numbers.start;
            while filter.next < step.numbers.end {
                let entries = self.read(step.last).await?;
                if entries.is_empty() {
                    return Err(CompactionError::Stopped);
                }
                for record in
                    entries.into_iter().filter_map(|entry| filter.new_entry(entry.position, entry.payload))
                {
                    writer.push(&record, run.max_bytes_in_flight()).await?;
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
